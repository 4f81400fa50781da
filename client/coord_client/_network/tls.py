"""Builds the SSL context for ``connect(tls=…)``."""

from __future__ import annotations

import ssl
import time
from typing import Any, Final

from coord.model.errors import ConfigError
from coord.tls.files import Location, TlsFiles, configure
from coord_client._runtime.log import log

CHECK_INTERVAL_S: Final = 1.0
"""The minimum time between checks for changed certificate files."""


class ReloadingContext(ssl.SSLContext):
    """A context that reloads changed certificate files for new asyncio connections."""

    files: TlsFiles
    _contents: tuple[bytes, ...]
    _renewed: ssl.SSLContext | None = None
    _checked_s = 0.0
    _problem = ""

    def load(self, files: TlsFiles) -> None:
        """Read the files for the first time. Raises ConfigError."""
        self.files = files
        self._contents = files.contents()
        configure(self, files)

    def current(self) -> ssl.SSLContext:
        """Check the files if a check is due, and return the latest valid context."""
        if time.monotonic() >= self._checked_s + CHECK_INTERVAL_S:
            self._checked_s = time.monotonic()
            self._reload()
        return self._renewed or self

    def wrap_bio(self, *args: Any, **kwargs: Any) -> ssl.SSLObject:
        """Delegate to the current context."""
        return ssl.SSLContext.wrap_bio(self.current(), *args, **kwargs)

    def _reload(self) -> None:
        # Build a new context. OpenSSL cannot remove a CA from an existing one, and a failed load
        # would leave it half updated.
        try:
            contents = self.files.contents()
            if contents == self._contents:
                return
            renewed = configure(ssl.SSLContext(self.protocol), self.files)
        except ConfigError as error:
            if str(error) != self._problem:
                self._problem = str(error)
                log.warning("keeping the previous TLS certificates: %s", error)
            return
        for name in ("check_hostname", "verify_mode", "verify_flags", "minimum_version"):
            setattr(renewed, name, getattr(self, name))
        self._renewed, self._contents, self._problem = renewed, contents, ""


def tls_context(
    directory: Location = None, *, ca: Location = None, cert: Location = None, key: Location = None
) -> ssl.SSLContext:
    """A context that verifies the servers and presents a client certificate, if there is one.

    ``directory`` holds ca.crt, tls.crt and tls.key, as written by ``coord certs`` or mounted from a
    Kubernetes Secret. ``ca``, ``cert`` and ``key`` name PEM files to use instead. Without ``ca`` or
    ``directory``, the system's CAs are trusted. New connections use renewed files within a second.

    Raises ConfigError if a needed file is missing or invalid.
    """
    context = ReloadingContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load(TlsFiles.of(directory, ca, cert, key))
    return context
