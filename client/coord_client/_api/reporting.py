"""Reports a program's exclusive work to ``jepsen-lite run --app``."""

from __future__ import annotations

import contextlib
import os
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Self
from urllib.parse import quote

from coord.model.errors import GuardError, TransactionError


class Effect:
    """One write, as returned by ``with work.effect() as write``."""

    def __init__(self) -> None:
        self.is_refused = False
        """Whether :meth:`refused` has been called.

        :meta private:
        """

    def refused(self) -> None:
        """Note that the resource refused the write's fencing token. Call this inside the block."""
        self.is_refused = True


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
    def effect(self) -> Iterator[Effect]:
        """Mark a ``with`` block that makes one write and waits for its outcome.

        The write counts as refused if the block calls :meth:`Effect.refused`, or raises the
        TransactionError or GuardError for a guard that the server has refused. After any other
        exception, including a GuardError that the client raises by itself, its outcome is unknown.
        Otherwise it counts as accepted. If two blocks of one object overlap, at most one has its
        outcome reported.
        """
        write = Effect()
        # Report one attempt at a time: jepsen-lite pairs each outcome with the preceding attempt.
        if not self._in_effect.acquire(blocking=False):
            self._report("working")
            yield write
            return
        with contextlib.ExitStack() as stack:
            stack.callback(self._in_effect.release)
            self._report("attempt")
            outcome = "failed"
            try:
                yield write
                outcome = "effect"
            except (GuardError, TransactionError) as error:
                # A recipe raises GuardError from the server's error. One without that cause only
                # shows that the client knew of the loss, which does not fence a write.
                answer = error.__cause__ if isinstance(error, GuardError) else error
                if isinstance(answer, TransactionError) and GuardError.code in answer.results:
                    write.refused()
                raise
            finally:
                self._report("refused" if write.is_refused else outcome)

    def _report(self, event: str) -> None:
        if path := os.environ.get("JEPSEN_LITE_REPORTS"):
            copy = f"{os.environ.get('JEPSEN_LITE_COPY')}:{os.getpid()}"
            token = "" if self._token is None else f" {self._token}"
            with Path(path).open("ab", buffering=0) as file:
                file.write(f"{copy} {event} {quote(self._name) or '-'}{token}\n".encode())
