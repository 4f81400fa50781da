"""Reports a program's exclusive work to ``jepsen-lite run --app``."""

from __future__ import annotations

import contextlib
import os
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Self
from urllib.parse import quote


class ExclusiveWork:
    """Marks a ``with`` block that only one copy of the program may be in at a time.

    It takes no lock. Under ``jepsen-lite run --app`` it reports when the block begins and ends, and
    otherwise it does nothing. Enter it after acquiring the lock or leadership, and leave it before
    releasing that. ``name`` identifies the work, and ``token`` is its fencing token, if it has one.
    """

    def __init__(self, name: str, token: int | None = None) -> None:
        self._name = name
        self._token = token
        self._in_effect = threading.Lock()

    def __enter__(self) -> Self:
        self._report("begin")
        return self

    def __exit__(self, *_: object) -> None:
        self._report("end")

    @contextlib.contextmanager
    def effect(self) -> Iterator[None]:
        """Mark a ``with`` block that makes one write. It counts as accepted unless it raises.

        Of several blocks that run concurrently, only the first is reported.
        """
        # The checker takes an effect to have happened after the report before it.
        if not self._in_effect.acquire(blocking=False):
            yield
            return
        try:
            self._report("attempt")
            yield
            self._report("effect")
        finally:
            self._in_effect.release()

    def _report(self, event: str) -> None:
        if path := os.environ.get("JEPSEN_LITE_REPORTS"):
            copy = f"{os.environ.get('JEPSEN_LITE_COPY')}:{os.getpid()}"
            token = "" if self._token is None else f" {self._token}"
            with Path(path).open("ab", buffering=0) as file:
                file.write(f"{copy} {event} {quote(self._name) or '-'}{token}\n".encode())
