"""Writes the file of an export."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

from coord.store.engine.durability import sync_directory


@contextmanager
def replacing(path: Path) -> Iterator[BinaryIO]:
    """Yield a file that atomically replaces ``path``. Only its owner can read it, because znode
    ACLs do not protect a file."""
    with tempfile.TemporaryDirectory(prefix=".coord-tmp-", dir=path.parent) as temporary:
        draft = Path(temporary, path.name)
        draft.touch(mode=0o600)
        with draft.open("wb") as file:
            yield file
            file.flush()
            os.fsync(file.fileno())
        draft.replace(path)
    sync_directory(path.parent)
