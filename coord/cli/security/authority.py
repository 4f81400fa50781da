"""Keeps a CA and the certificates that it has issued in a directory."""

from __future__ import annotations

import secrets
import time
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final, NamedTuple

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key

from coord.cli.common import output
from coord.cli.security.replacement import Replacement
from coord.file_lookup import matching
from coord.model.errors import ConfigError
from coord.tls import authority, certificates, chains, revocation
from coord.tls.authority import Holder, Identity
from coord.tls.files import (
    CA_FILE,
    CERT_FILE,
    CRL_FILE,
    KEY_FILE,
    is_present,
    read_certificates,
    read_file,
    read_utf8,
)
from coord_client._runtime.files import replace_file

CA_KEY_FILE: Final = "ca.key"
REPLACED_DIRECTORY: Final = ".replaced"
"""The directory of superseded certificates. Renewal does not revoke them, so they are kept
for ``revoke``."""
REPLACEMENT_FILE: Final = ".replacement"
"""Records a CA replacement in progress."""
CA_LIFETIME: Final = timedelta(days=3_650)
CERTIFICATE_DAYS: Final = 730
"""The default lifetime. Apple's systems refuse server certificates of more than 825 days."""


class Outcome(NamedTuple):
    """A command's outcome for one certificate.

    ``result`` is "created", "renewed", "kept", "revoked" or "skipped". A CA can be "removed".
    """

    path: Path
    subject: str
    hosts: list[str]
    expires: datetime
    result: str

    @classmethod
    def of(cls, path: Path, certificate: x509.Certificate, result: str) -> Outcome:
        names = certificates.alternative_names(certificate)
        hosts = [str(it.value) for it in names if isinstance(it, x509.DNSName | x509.IPAddress)]
        subject = certificates.subject_of(certificate)
        return cls(path, subject, hosts, certificate.not_valid_after_utc, result)


class CertificateDirectory:
    """A CA and its certificates. Call ``open_ca`` first, except for ``replace_ca``. Failures raise
    ConfigError."""

    def __init__(self, path: Path, days: int | None = None) -> None:
        self._path = path
        self._days = days
        self._now = datetime.fromtimestamp(time.time(), UTC)
        self._ca: Identity
        self._cas: list[Identity] = []
        """The CAs in use: ``_ca``, or both the old and the new CA until a replacement finishes."""
        self._trusted = b""
        """All certificates in ca.crt, which may hold several CAs."""
        self._lists: list[revocation.RevocationList] = []

    def open_ca(self, *, create: bool) -> Outcome:
        replacement = self._read_replacement()
        if replacement:
            replacement.require_done()
        outcome = self._open(replacement, create=create)
        if outcome.expires <= self._now:
            raise ConfigError(
                f"the CA in {self._path} has expired: replace it with `coord certs replace-ca`"
            )
        return outcome

    def _open(self, replacement: Replacement | None, *, create: bool = False) -> Outcome:
        cert, key = self._path / CA_FILE, self._path / CA_KEY_FILE
        is_new = not (is_present(cert) or is_present(key))
        if is_new and not create:
            raise ConfigError(
                f"{self._path} has no CA: run this command where the cluster's CA is kept, or pass"
                " --dir. For a new cluster, create a CA with `coord certs init`"
            )
        if is_new:
            made = authority.create_ca(self._now, CA_LIFETIME)
            try:
                _write(self._path, {CA_KEY_FILE: made.key_pem(), CA_FILE: made.certificate_pem()})
            except ConfigError:
                # Remove the unused key. The next run would take it for a CA that lost its ca.crt.
                with suppress(OSError):
                    key.unlink()
                raise
        self._ca = replacement.issuer if replacement else _load(cert, key)
        self._cas = replacement.cas if replacement else [self._ca]
        self._trusted = read_certificates(cert).encode()
        crl = self._path / CRL_FILE
        if is_present(crl):
            self._lists = revocation.parse_lists(read_file(crl), crl, [self._ca.certificate])
        return Outcome.of(cert, self._ca.certificate, "created" if is_new else "kept")

    def ensure(self, holder: Holder) -> Outcome:
        """Issue a certificate, unless the holder has a valid one from the issuing CA that has the
        right hosts and server ids and is not due for renewal."""
        cert_dir, holder = self._path / holder.name, self._with_known_hosts(holder)
        try:
            found = _load(cert_dir / CERT_FILE, cert_dir / KEY_FILE).certificate
        except ConfigError as error:
            _raise_if_unreadable(error)
            return self.issue(holder)
        if self._is_revoked(found) or self._issuer_of(found) is not self._ca:
            return self.issue(holder)
        start, end = found.not_valid_before_utc, found.not_valid_after_utc
        is_fresh = start <= self._now < end - (end - start) / 3
        if not is_fresh or {*certificates.alternative_names(found)} != {*holder.alternative_names}:
            return self.issue(holder)
        return self._keep(holder, found)

    def _keep(self, holder: Holder, found: x509.Certificate) -> Outcome:
        cert_dir = self._path / holder.name
        if not (cert_dir / CA_FILE).exists() or read_file(cert_dir / CA_FILE) != self._trusted:
            _write(cert_dir, {CA_FILE: self._trusted})
        if holder.alternative_names:
            _write(cert_dir, self._list_file())
        return Outcome.of(cert_dir, found, "kept")

    def issue(self, holder: Holder, default_days: int = CERTIFICATE_DAYS) -> Outcome:
        cert_dir, holder = self._path / holder.name, self._with_known_hosts(holder)
        made = authority.issue(self._ca, holder, self._now, timedelta(self._days or default_days))
        files = {CA_FILE: self._trusted}
        if holder.alternative_names:
            self._require_list("the server would accept revoked certificates")
            files |= self._list_file()
        else:
            password = secrets.token_urlsafe(16).encode()
            files["tls.pem"] = made.certificate_pem() + made.key_pem()
            files["tls.p12"] = made.pkcs12(holder.name, password)
            files["tls.p12.password"] = password + b"\n"
        # Write the certificate last. After an interruption, `ensure` then finds no certificate that
        # matches the key, and issues a new one.
        files = {KEY_FILE: made.key_pem(), **files, CERT_FILE: made.certificate_pem()}
        result = "renewed" if is_present(cert_dir / CERT_FILE) else "created"
        if previous := _certificate_in(cert_dir / CERT_FILE):
            name = f"{holder.name}.{previous.serial_number:x}.crt"
            _write(self._path / REPLACED_DIRECTORY, {name: previous.public_bytes(Encoding.PEM)})
        _write(cert_dir, files)
        return Outcome.of(cert_dir, made.certificate, result)

    def files_of(self, holder: Holder, *, only_replaced: bool) -> list[Path]:
        """The files of a holder's certificates from this CA. Raises ConfigError if none."""
        files = _matching(self._path / REPLACED_DIRECTORY, f"{holder.name}.*.crt")
        if not only_replaced:
            files.append(self._path / holder.name / CERT_FILE)
        found = [
            file
            for file in filter(is_present, files)
            if self._issuer_of(each := certificates.load_certificates(file)[0])
            and certificates.subject_of(each) == f"CN={holder.name}"
        ]
        if not found:
            kind = "replaced certificate" if only_replaced else "certificate"
            remedy = "renew it first with `coord certs issue`, " if only_replaced else ""
            raise ConfigError(
                f"{self._path} has no {kind} of {holder.name} from its present CA: {remedy}check"
                " the name, or pass the certificate's file with --cert"
            )
        return found

    def revoke(self, files: list[Path]) -> list[Outcome]:
        """Add certificates to the revocation list, and copy it to each server's directory."""
        found = {file: certificates.load_certificates(file)[0] for file in files}
        for file, certificate in found.items():
            if any(certificate == ca.certificate for ca in self._cas):
                raise ConfigError(f"{file} is the CA itself: replace the CA instead")
            if not self._issuer_of(certificate):
                raise ConfigError(f"{file} was not issued by the CA in {self._path}")
        self._require_list("the new list would lack the earlier revocations")
        servers = self._holders("server*")
        for ca in self._cas:
            serials = {it.serial_number for it in found.values() if self._issuer_of(it) is ca}
            if serials and ca.certificate.not_valid_after_utc > self._now:
                self._extend_list(ca, serials)
        _write(self._path, self._list_file())
        for cert_dir, each in servers.items():
            if certificates.server_ids(each):
                _write(cert_dir, self._list_file())
        return [Outcome.of(file, each, "revoked") for file, each in found.items()]

    def _require_list(self, consequence: str) -> None:
        """Raise ConfigError if the revocation list is missing although a server has a copy. A copy
        that was left by an earlier CA does not count."""
        if self._lists:
            return
        cas = x509.load_pem_x509_certificates(self._trusted)
        copies = [
            file
            for file in self._files("server*", CRL_FILE)
            for each in revocation.parse_lists(read_file(file), file, cas)
            if not revocation.is_foreign(each, cas)
        ]
        if copies:
            raise ConfigError(
                f"{self._path / CRL_FILE} is missing, so {consequence}: restore it, for example"
                f" from {copies[0]}"
            )

    def _files(self, pattern: str, name: str) -> list[Path]:
        """The files called ``name`` in the subdirectories that match ``pattern``."""
        directories = (it for it in _matching(self._path, pattern) if it.name != "lost+found")
        return [it / name for it in directories if is_present(it / name)]

    def _holders(self, pattern: str) -> dict[Path, x509.Certificate]:
        """Map the subdirectories that match ``pattern`` to their certificates."""
        found = {}
        for file in self._files(pattern, CERT_FILE):
            if certificate := _certificate_in(file):
                found[file.parent] = certificate
            else:
                output.note(f"warning: skipped {file.parent}, because its {CERT_FILE} is damaged")
        return found

    def _extend_list(self, ca: Identity, serials: set[int]) -> None:
        own = [each for each in self._lists if revocation.signer_of(each, [ca.certificate])]
        others = [each for each in self._lists if each not in own]
        self._lists = [authority.revoke(ca, own, serials, self._now), *others]

    def replace_ca(self, step: str) -> list[Outcome]:
        """Take or repeat a step of the replacement, and update the holders' directories."""
        earlier = self._read_replacement()
        self._open(earlier)
        replacement = earlier.advanced_to(step) if earlier else self._new_replacement(step)
        self._require_list("revoked holders would get new certificates")
        # Read the holders first, because an unfinished step blocks the other commands.
        found = self._holders("*")
        _write(self._path, {REPLACEMENT_FILE: replacement.encode()})
        self._adopt(replacement)
        holders = [self._update(cert_dir, each) for cert_dir, each in found.items()]
        if step != "finish":
            _write(self._path, {REPLACEMENT_FILE: replacement._replace(is_done=True).encode()})
        else:
            try:
                (self._path / REPLACEMENT_FILE).unlink()
            except OSError as error:
                raise ConfigError(f"cannot write to {self._path}: {error.strerror}") from error
        old, new, file = (
            replacement.old.certificate,
            replacement.new.certificate,
            self._path / CA_FILE,
        )
        return [
            Outcome.of(file, old, "removed" if step == "finish" else "kept"),
            Outcome.of(file, new, "kept" if earlier else "created"),
            *holders,
        ]

    def _read_replacement(self) -> Replacement | None:
        file = self._path / REPLACEMENT_FILE
        try:
            return Replacement.decode(read_file(file)) if is_present(file) else None
        except (ValueError, TypeError, KeyError) as error:
            raise ConfigError(f"{file} is damaged: restore it from a backup") from error

    def _new_replacement(self, step: str) -> Replacement:
        if step != "start":
            raise ConfigError(
                f"the CA in {self._path} is not being replaced: either the replacement is finished,"
                " or it must begin with `coord certs replace-ca start`"
            )
        if not authority.is_coord_ca(self._ca.certificate.subject):
            # Other systems may need this CA's key, which replacing would delete, or trust its
            # parent, which would not sign the new CA.
            raise ConfigError(
                f"the CA in {self._path} was not created by `coord certs`: see"
                " docs/operations/tls.md for how to change it"
            )
        return Replacement(self._ca, authority.create_ca(self._now, CA_LIFETIME), step)

    def _adopt(self, replacement: Replacement) -> None:
        """Write the CA's own files. Other CAs that the operator has added to ca.crt stay."""
        self._ca, self._cas = replacement.issuer, replacement.cas
        ours = [ca.key.public_key() for ca in (replacement.old, replacement.new)]
        listed = x509.load_pem_x509_certificates(self._trusted)
        trusted = [ca.certificate for ca in self._cas]
        trusted += [each for each in listed if each.public_key() not in ours]
        self._trusted = b"".join(each.public_bytes(Encoding.PEM) for each in trusted)
        if replacement.step == "finish" and self._lists:
            old = [replacement.old.certificate]
            self._lists = [each for each in self._lists if not revocation.signer_of(each, old)]
            # Write a list even if it is empty, so that copying it overwrites a server's old list.
            self._extend_list(self._ca, set())
        files = {CA_FILE: self._trusted, CA_KEY_FILE: self._ca.key_pem(), **self._list_file()}
        _write(self._path, files)

    def _update(self, cert_dir: Path, found: x509.Certificate) -> Outcome:
        """Update a holder's files for the replacement. Skip a certificate from an unknown CA: that
        CA may have revoked it, and renewal would restore the holder's access."""
        if self._is_revoked(found):
            return Outcome.of(cert_dir, found, "revoked")
        issuer = self._issuer_of(found)
        if issuer is None or certificates.subject_of(found) != f"CN={cert_dir.name}":
            return Outcome.of(cert_dir, found, "skipped")
        holder = Holder(cert_dir.name, tuple(certificates.alternative_names(found)))
        if issuer is self._ca:
            return self._keep(holder, found)
        if found.not_valid_after_utc >= issuer.certificate.not_valid_after_utc:
            # Do not copy the old lifetime: the old CA's expiry cut it short.
            return self.issue(holder)
        return self.issue(
            holder, (found.not_valid_after_utc - found.not_valid_before_utc).days or 1
        )

    def _is_revoked(self, certificate: x509.Certificate) -> bool:
        return revocation.serial_of(certificate) in revocation.serials_in(self._lists)

    def _list_file(self) -> dict[str, bytes]:
        # Drop revocation lists of earlier CAs, which a file restored from a server may include.
        cas = x509.load_pem_x509_certificates(self._trusted)
        lists = [each for each in self._lists if not revocation.is_foreign(each, cas)]
        pem = b"".join(each.public_bytes(Encoding.PEM) for each in lists)
        return {CRL_FILE: pem} if pem else {}

    def _issuer_of(self, certificate: x509.Certificate) -> Identity | None:
        return next(
            (ca for ca in self._cas if chains.has_issued(ca.certificate, certificate)), None
        )

    def _with_known_hosts(self, holder: Holder) -> Holder:
        found = _certificate_in(self._path / holder.name / CERT_FILE)
        if found is None or not holder.keeps_hosts:
            return holder
        names = dict.fromkeys([*certificates.alternative_names(found), *holder.alternative_names])
        return holder._replace(alternative_names=tuple(names))


def _certificate_in(file: Path) -> x509.Certificate | None:
    try:
        return certificates.load_certificates(file)[0]
    except ConfigError as error:
        _raise_if_unreadable(error)
        return None


def _raise_if_unreadable(error: ConfigError) -> None:
    """Raise ``error`` unless it shows that the file is missing or damaged."""
    cause = error.__cause__
    if isinstance(cause, OSError) and not isinstance(cause, FileNotFoundError | NotADirectoryError):
        raise error


def _matching(directory: Path, pattern: str) -> list[Path]:
    try:
        return matching(directory, pattern)
    except OSError as error:
        raise ConfigError(f"cannot read {directory}: {error.strerror}") from error


def _load(cert: Path, key_file: Path) -> Identity:
    """Load the key, and the certificate in ``cert`` that matches it."""
    found = certificates.load_certificates(cert)
    try:
        key = load_pem_private_key(read_utf8(key_file), password=None)
    except (ValueError, TypeError, UnsupportedAlgorithm) as error:
        raise ConfigError(f"{key_file} is not an unencrypted PEM private key") from error
    if not isinstance(key, authority.Key):
        raise ConfigError(f"{key_file} is not an RSA or elliptic curve key")
    for certificate in found:
        if certificate.public_key() == key.public_key():
            return Identity(certificate, key)
    raise ConfigError(f"{key_file} is not the key of the certificate {cert}")


def _write(directory: Path, files: dict[str, bytes]) -> None:
    try:
        directory.mkdir(parents=True, exist_ok=True)
        for name, data in files.items():
            is_public = name.endswith((".crt", ".crl"))
            replace_file(directory / name, data, mode=0o644 if is_public else 0o600)
    except OSError as error:
        raise ConfigError(f"cannot write to {directory}: {error.strerror}") from error
