"""How a migration reports progress and problems to its caller."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Protocol, TypeVar

T = TypeVar("T")


class Reporter(Protocol):
    def progress(self, stage: str, count: int) -> None:
        """Report progress. ``stage`` labels ``count``, as in "500 znodes stored". Called often."""

    def note(self, text: str) -> None:
        """Show a message, such as a warning."""


def counted(items: Iterable[T], stage: str, reporter: Reporter) -> Iterator[T]:
    for count, item in enumerate(items, 1):
        yield item
        if not count % 1_000:
            reporter.progress(stage, count)


def shown(path: bytes) -> str:
    return path.decode(errors="backslashreplace")
