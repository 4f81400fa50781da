"""Chooses the credentials for each login. An ``--auth-file`` may change while a command runs."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Final

from coord.model.errors import CoordError
from coord_client._runtime.log import log

Offer = tuple[tuple[str, str], ...]
"""The (scheme, credential) pairs of one login."""
READ_WAIT_S: Final = 0.25
"""How long a login waits for the file before it uses the previous credentials."""


class AuthSource:
    """Supplies credentials, fixed or from a file. If new ones fail, it offers those that worked.

    Only a server can tell that a token is truncated, or that a password is not in force yet. A
    login therefore calls :meth:`offer`, and reports the server's verdict with :meth:`accepted` or
    :meth:`refused`. Several connections can share one source.
    """

    def __init__(self, name: str, first: Offer, read: Callable[[], Offer] | None = None) -> None:
        """``read`` returns the current credentials, or raises CoordError for an unusable file."""
        self._name = name
        self._read = read
        self._reader: threading.Thread | None = None
        self._found: Offer | CoordError = first
        self._latest = self._next = first
        self._warnings: set[str] = set()
        self.working = first
        """The last accepted credentials (initially ``first``). Cleared if a server refuses them."""

    @classmethod
    def of(cls, auth: Iterable[tuple[str, str]]) -> AuthSource:
        return auth if isinstance(auth, AuthSource) else cls("", tuple(auth))

    def __iter__(self) -> Iterator[tuple[str, str]]:
        """Iterate over the next login's credentials, without reading the file."""
        return iter(self._next)

    def offer(self) -> Offer:
        """Reread the file, if any, and return the credentials for a login."""
        if self._read and not (self._reader and self._reader.is_alive()):
            # Read on a thread, so that a hung file system blocks the event loop only briefly.
            self._reader = threading.Thread(target=self._load, args=[self._read], daemon=True)
            with suppress(RuntimeError):  # No thread can start; the next login tries again.
                self._reader.start()
                self._reader.join(READ_WAIT_S)
            if self._reader.is_alive():
                self._warn(f"keeping the previous credentials: {self._name} is slow to read")
        found = self._found
        if isinstance(found, CoordError):
            self._warn(f"keeping the previous credentials: {found}")
        elif found != self._latest:
            log.info("the credentials in %s have changed", self._name)
            self._latest, self._warnings = found, set()
            self._prefer_latest()
        return self._next

    def _load(self, read: Callable[[], Offer]) -> None:
        try:
            self._found = read()
        except CoordError as error:
            self._found = error

    def _warn(self, text: str) -> None:
        if text not in self._warnings:
            self._warnings.add(text)
            log.warning("%s", text)

    def accepted(self, offer: Offer) -> None:
        self.working = offer
        self._prefer_latest()

    def _prefer_latest(self) -> None:
        # Ignore a file that has fewer credentials than ``working``. It may be truncated, and the
        # login would then succeed with an identity missing.
        self._next = self.working if len(self._latest) < len(self.working) else self._latest
        if self._next != self._latest:
            self._warn(f"{self._name} has fewer credentials than before; keeping the previous ones")

    def refused(self, offer: Offer) -> bool:
        """Record a refusal, and return whether there are other credentials to try."""
        if offer == self.working:
            self.working, self._next = (), self._latest
        elif offer == self._next and self.working:
            self._warn(f"the credentials in {self._name} were refused; trying the previous ones")
            self._next = self.working
        return self._next != offer
