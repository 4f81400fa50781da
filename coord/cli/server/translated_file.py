"""The ``--output`` option of the commands that translate another system's configuration."""

from __future__ import annotations

from pathlib import Path

import click

from coord.file_lookup import exists
from coord.model.errors import ConfigError

output_option = click.option(
    "--output",
    "-o",
    "target",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="Write to this new file instead of standard output.",
)


def write_new_file(target: Path, text: str) -> None:
    """Create the file. Raises ConfigError if it exists or cannot be written."""
    from coord_client._runtime.files import replace_file

    try:
        if exists(target, follow_symlinks=False):
            raise ConfigError(f"{target} already exists: remove it, or choose another --output")
        target.parent.mkdir(parents=True, exist_ok=True)
        replace_file(target, text.encode(), mode=0o644)
    except OSError as error:
        raise ConfigError(f"cannot write {target}: {error.strerror}") from error
