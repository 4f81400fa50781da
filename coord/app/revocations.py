"""Loads a server's revocation lists, and keeps a copy of those in force in its data directory."""

from __future__ import annotations

import logging
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from cryptography import x509

from coord.file_lookup import exists
from coord.model.causes import Cause
from coord.model.errors import ConfigError
from coord.model.user_input import decode_text
from coord.store.datadir.files import REVOKED_FILE
from coord.store.engine.durability import replacing
from coord.tls import revocation
from coord.tls.certificates import MALFORMED
from coord.tls.files import CA_FILE, CRL_FILE, is_present, read_file
from coord.tls.revoked import Revoked, Source

if TYPE_CHECKING:
    from coord.config import Config

log = logging.getLogger(__name__)


class RevocationFiles:
    """Manages the revocation list files. ``reload`` and ``save`` block, and must not overlap."""

    def __init__(self, config: Config, cas: Sequence[x509.Certificate], bundle: bytes) -> None:
        """Load the lists without writing, because the data directory is not locked yet. Raises
        ConfigError."""
        self._config = config
        self._path = Path(config.tls.crl or Path(config.tls.dir, CRL_FILE))
        self._copy = config.node.dir / REVOKED_FILE
        self._inputs: object = None
        self._save_error = ""
        self.revoked = _read_copy(self._copy)
        self._saved = self.revoked
        try:
            self.reload(cas, bundle)
        except ConfigError as error:
            if not self.revoked.source.lists:
                raise
            raise ConfigError(f"{error}; the last good lists are in {self._copy}") from error

    def reload(self, cas: Sequence[x509.Certificate], bundle: bytes) -> bool:
        """Reread the lists, and return whether anything changed. Raises ConfigError.

        ``bundle`` is the contents of the CA file, in which OpenSSL also looks for lists.
        """
        tls = self._config.tls
        has_file = tls.crl or (tls.dir and is_present(self._path))
        contents = read_file(self._path) if has_file else None
        if (contents, bundle, cas) == self._inputs:
            return False
        lists = [] if contents is None else revocation.parse_lists(contents, self._path, cas)
        ca_file = Path(tls.ca or Path(tls.dir, CA_FILE))
        if revocation.PEM_BEGIN in decode_text(bundle, str(ca_file)):
            lists += revocation.parse_lists(bundle, ca_file, cas)
        try:
            self.revoked = Revoked(Source(lists, cas), self.revoked.source)
        except MALFORMED as error:
            raise ConfigError(f"a revocation list or its CA is damaged: {error}") from error
        self._inputs = contents, bundle, cas
        self._log(lists, cas)
        return True

    def _log(self, lists: list[revocation.RevocationList], cas: Sequence[x509.Certificate]) -> None:
        for each in lists:
            fields = {"issuer": each.issuer.rfc4514_string()}
            if not revocation.cas_named_in(each, cas):
                log.warning(
                    "a revocation list is from a CA that this server does not know", extra=fields
                )
            if each.next_update_utc and each.next_update_utc.timestamp() < time.time():
                log.warning("a revocation list is out of date, but still applies", extra=fields)
        if count := self.revoked.withdrawn:
            log.warning("a CA's new list drops earlier revocations", extra={"dropped": count})
        for text in self._warnings():
            log.warning("%s", text)

    def save(self) -> None:
        """Copy the lists in force to the data directory. A failure shows in ``status``."""
        if self.revoked is self._saved:
            return
        try:
            if (contents := self.revoked.pem()) != self._saved.pem():
                with replacing(self._copy) as file:
                    file.write(contents)
        except OSError as error:
            text = f"cannot save the revocation lists in {self._copy}: {error.strerror}"
            if text != self._save_error:
                log.error("%s", text)
            self._save_error = text
        else:
            self._saved, self._save_error = self.revoked, ""

    def _warnings(self) -> list[str]:
        found = [
            f"the trusted CA {issuer} did not sign the revocation list in its name:"
            " install that CA's own list, or trust the CA that signed this one"
            for issuer in self.revoked.unverified
        ]
        found += [
            f"the revocation list from {issuer} has no effect, because this server does not trust"
            " that CA: revoke with the present CA and install its list"
            for issuer in self.revoked.untrusted
        ]
        if count := self.revoked.missing:
            found.append(
                f"{self._path} lacks {count} earlier revocation{'s' * (count > 1)}, which this"
                f" server still applies: restore the complete list, or copy {self._copy} there"
            )
        return found

    def status(self) -> dict[str, Any]:
        """The fields about revocation in the ``tls`` field of the server's status."""
        return {
            "revoked": self.revoked.count,
            "revoked_digest": self.revoked.digest,
            "revocation_warnings": [*self._warnings(), *filter(None, [self._save_error])],
        }


def _read_copy(path: Path) -> Revoked:
    try:
        has_copy = False
        # A user who cannot enter the data directory may check the settings, but cannot serve.
        with suppress(PermissionError):
            has_copy = exists(path, follow_symlinks=False)
        if not (has_copy and (data := path.read_bytes())):
            return Revoked(Source(), Source())
        has_cas = b"-----BEGIN CERTIFICATE-----" in data
        cas = x509.load_pem_x509_certificates(data) if has_cas else []
        return Revoked(Source(), Source(revocation.parse_lists(data, path, []), cas))
    except OSError as error:
        raise ConfigError(f"cannot read {path}: {error.strerror}") from error
    except (ConfigError, *MALFORMED) as error:
        raise ConfigError(
            f"{path} is damaged: replace it with another server's, or delete it if the installed"
            " revocation lists are complete"
        ).because(Cause.UNSUITABLE) from error
