"""The data directories that release 0.1.0 wrote."""

from __future__ import annotations

import tarfile

from tests.compat.releases import PINNED

RELEASE = PINNED / "0.1.0"


def unpacked(name, directory):
    """Unpack a recorded data directory."""
    with tarfile.open(RELEASE / f"{name}.tar.gz") as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # From Python 3.11.4.
        archive.extractall(directory)  # noqa: S202
    return directory
