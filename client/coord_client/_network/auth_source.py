"""Chooses the credentials for each login of a command whose ``--auth-file`` may be rotated."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

from coord.model.errors import CoordError
from coord_client._runtime.log import log

Offer = tuple[tuple[str, str], ...]
"""The (scheme, credential) pairs of one login."""


class AuthSource:
    """A file's latest credentials, with those that worked before as a fallback.

    Only a server can tell that a token is truncated, or that a password is not in force yet. Each
    login therefore calls :meth:`offer`, and then :meth:`accepted` or :meth:`refused`. All
    connections of a process share one source.
    """

    def __init__(self, name: str, first: Offer, read: Callable[[], Offer]) -> None:
        """``read`` raises CoordError while the file is unusable."""
        self._name = name
        self._read = read
        self._latest = self._next = first
        self._problem = ""
        self.working = first
        """What was accepted last, or read at the start. Empty once that has been refused."""

    @classmethod
    def of(cls, auth: Iterable[tuple[str, str]]) -> AuthSource:
        """``auth`` itself if it is a source, and otherwise one that never changes."""
        if isinstance(auth, AuthSource):
            return auth
        fixed = tuple(auth)
        return cls("", fixed, lambda: fixed)

    def __iter__(self) -> Iterator[tuple[str, str]]:
        """The present choice, without reading the file."""
        return iter(self._next)

    def offer(self) -> Offer:
        """Read the file, and return the credentials for a login."""
        try:
            found = self._read()
        except CoordError as error:
            if str(error) != self._problem:
                self._problem = str(error)
                log.warning("keeping the previous credentials: %s", error)
            return self._next
        self._problem = ""
        if found != self._latest:
            log.info("the credentials in %s have changed", self._name)
            self._latest = found
            self._prefer_latest()
        return self._next

    def accepted(self, offer: Offer) -> None:
        """Record that a server has accepted all of ``offer``."""
        self.working = offer
        self._prefer_latest()

    def _prefer_latest(self) -> None:
        # A file that is cut off between two lines would log in, but without an identity.
        self._next = self.working if len(self._latest) < len(self.working) else self._latest

    def refused(self, offer: Offer) -> bool:
        """Record a refusal, and return whether there are other credentials to try."""
        if offer == self.working:
            self.working, self._next = (), self._latest
        elif offer == self._next and self.working:
            log.warning("the credentials in %s were refused; trying the previous ones", self._name)
            self._next = self.working
        return self._next != offer
