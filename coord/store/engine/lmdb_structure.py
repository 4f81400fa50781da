"""Checks the pages of an LMDB file with py-lmdb's verifier, and ignores its false alarms."""

from __future__ import annotations

import os
import re
import sys
from collections import Counter
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import BinaryIO, Final

import lmdb.verify

from coord.model.errors import CorruptionError, StorageError
from coord.store.engine.lmdb_pages import Pages, check_end

_LIVE_PASSES: Final = 3
_PAST_THE_END: Final = ("beyond EOF", "unreadable (overflow)")
"""Phrases in the verifier's messages about a page beyond the end of the file."""
_EXTENT: Final = re.compile(r"(.+) DB: overflow page \d+ header mp_pages (\d+) != \S+=(\d+)")
_TOTAL: Final = re.compile(r"(.+) DB: walked (\d+) overflow pages, record says (\d+)")
_LEAK: Final = re.compile(r"(\d+) page\(s\) are neither reachable nor in the freeDB")
_verify: Final[Callable[[str], list[str]]] = lmdb.verify.verify


class GrewError(StorageError):
    """Commits kept a check from finishing, which says nothing about the file."""


def structural_problems(file: Path) -> list[str]:
    """List the problems in an LMDB file's pages without using LMDB, which can abort on corruption.

    This reads the pages in Python, which is slow, so call it only in a child process. Raises
    CorruptionError if the file is missing or not an LMDB file, and StorageError if reading fails.
    """
    try:
        problems = _verify(str(file))
        return _cut_values(file) if _are_spare_pages(problems) else problems
    except (lmdb.verify.VerifyError, FileNotFoundError, NotADirectoryError) as error:
        raise CorruptionError(f"{file}: {error}") from error
    except OSError as error:
        raise StorageError(f"{file}: {error.strerror}") from error


def _cut_values(file: Path) -> list[str]:
    """Report a file that ends inside a large value, of which the verifier reads only the first
    page. LMDB would die of SIGBUS on the rest, as it does on a bad sector."""
    with file.open("rb") as opened:
        try:
            check_end(partial(_read_at, opened), os.fstat(opened.fileno()).st_size)
        except CorruptionError as error:
            return [str(error)]
    return []


def offsets_in_use(file: Path, offsets: range) -> list[int]:
    """Return the offsets in a verified file that are outside its free pages, which LMDB overwrites
    without reading them. If the file is being written, the caller holds a read transaction."""
    with file.open("rb") as opened:
        return Pages(partial(_read_at, opened), sys.maxsize).in_use(offsets)


def _read_at(file: BinaryIO, offset: int, size: int) -> bytes:
    file.seek(offset)
    return file.read(size)


def live_structural_problems(file: Path) -> list[str]:
    """Run ``structural_problems`` on a file that another process is writing. The caller holds a
    read transaction, so that the pages being checked are not reused. Raises StorageError if the
    check is inconclusive.

    py-lmdb's verifier reads the file's size and then the meta pages, without a lock. If a commit
    grows the file in between, the new pages seem to lie beyond its end. The check is therefore
    repeated, and reports problems only if every pass finds some.
    """
    for _ in range(_LIVE_PASSES - 1):
        if not structural_problems(file):
            return []
    size = file.stat().st_size
    problems = structural_problems(file)
    if file.stat().st_size > size and any(text in it for it in problems for text in _PAST_THE_END):
        raise GrewError(f"{file}: the file grew at the start of each attempt to verify it")
    return problems


def _are_spare_pages(problems: list[str]) -> bool:
    """Whether ``problems`` only describe values that occupy more pages than they need.

    If a transaction writes a value and then shrinks it, LMDB can keep its pages. This happens to
    LMDB's free list after a large delete. The verifier then reports the spare pages three times: in
    the value's page header, in the table's total, and as leaked pages. The three counts must agree.
    """
    spare: Counter[str] = Counter()
    uncounted: Counter[str] = Counter()
    leaked = 0
    for problem in problems:
        if (found := _EXTENT.match(problem)) and int(found[2]) > int(found[3]):
            spare[found[1]] += int(found[2]) - int(found[3])
        elif found := _TOTAL.match(problem):
            uncounted[found[1]] += int(found[3]) - int(found[2])
        elif found := _LEAK.match(problem):
            leaked = int(found[1])
        else:
            return False
    return spare == uncounted and leaked == spare.total()
