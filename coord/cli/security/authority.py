"""Keeps a CA and the certificates that it has issued in a directory."""

from __future__ import annotations

import os
import secrets
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final, NamedTuple

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key

from coord.model.errors import ConfigError
from coord.tls import authority, certificates, revocation
from coord.tls.authority import Holder, Identity
from coord.tls.files import CA_FILE, CERT_FILE, CRL_FILE, KEY_FILE, read_certificates, read_file
from coord_client.files import replace_file

CA_KEY_FILE: Final = "ca.key"
REPLACED_DIRECTORY: Final = ".replaced"
"""A renewed certificate stays valid, so it is kept here for ``revoke`` to find."""
CA_LIFETIME: Final = timedelta(days=3_650)
CERTIFICATE_DAYS: Final = 730
"""Apple's systems refuse server certificates that last longer than 825 days."""


class Outcome(NamedTuple):
    """A certificate after a command. ``result``: "created", "renewed", "kept" or "revoked"."""

    path: Path
    subject: str
    hosts: list[str]
    expires: datetime
    result: str

    @classmethod
    def of(cls, path: Path, certificate: x509.Certificate, result: str) -> Outcome:
        """Describe ``certificate``."""
        names = certificates.alternative_names(certificate)
        hosts = [str(it.value) for it in names if isinstance(it, x509.DNSName | x509.IPAddress)]
        subject = certificates.subject_of(certificate)
        return cls(path, subject, hosts, certificate.not_valid_after_utc, result)


class CertificateDirectory:
    """Call ``open_ca`` first. All methods raise ConfigError."""

    def __init__(self, path: Path, lifetime: timedelta = timedelta(days=CERTIFICATE_DAYS)) -> None:
        self._path = path
        self._lifetime = lifetime
        self._now = datetime.fromtimestamp(time.time(), UTC)
        self._ca: Identity
        self._trusted = b""
        """All of ca.crt, which holds two CAs while one replaces the other."""
        self._lists: list[revocation.RevocationList] = []

    def open_ca(self, *, create: bool) -> Outcome:
        """Load the CA. An existing CA file is never overwritten."""
        cert, key = self._path / CA_FILE, self._path / CA_KEY_FILE
        is_new = not (os.path.lexists(cert) or os.path.lexists(key))
        if is_new and not create:
            raise ConfigError(f"{self._path} has no CA: run `coord certs init`, or pass --dir")
        if is_new:
            made = authority.create_ca(self._now, CA_LIFETIME)
            _write(self._path, {CA_KEY_FILE: made.key_pem(), CA_FILE: made.certificate_pem()})
        self._ca = _load(cert, key)
        self._trusted = read_certificates(cert).encode()
        if self._ca.certificate.not_valid_after_utc <= self._now:
            raise ConfigError(f"the CA {cert} has expired: create another in a new directory")
        crl = self._path / CRL_FILE
        if os.path.lexists(crl):
            self._lists = revocation.parse_lists(read_file(crl), crl, [self._ca.certificate])
        return Outcome.of(cert, self._ca.certificate, "created" if is_new else "kept")

    def ensure(self, holder: Holder) -> Outcome:
        """Issue a certificate unless the holder has a good one."""
        cert_dir, holder = self._path / holder.name, self._with_known_hosts(holder)
        try:
            found = _load(cert_dir / CERT_FILE, cert_dir / KEY_FILE).certificate
        except ConfigError:
            return self.issue(holder)
        is_revoked = revocation.serial_of(found) in revocation.serials_in(self._lists)
        if is_revoked or not self._has_issued(found):
            return self.issue(holder)
        start, end = found.not_valid_before_utc, found.not_valid_after_utc
        is_fresh = start <= self._now < end - (end - start) / 3
        if not is_fresh or {*certificates.alternative_names(found)} != {*holder.alternative_names}:
            return self.issue(holder)
        if not (cert_dir / CA_FILE).exists() or read_file(cert_dir / CA_FILE) != self._trusted:
            _write(cert_dir, {CA_FILE: self._trusted})
        if holder.alternative_names:
            _write(cert_dir, self._list_file())
        return Outcome.of(cert_dir, found, "kept")

    def issue(self, holder: Holder) -> Outcome:
        """Write a new key and certificate."""
        cert_dir, holder = self._path / holder.name, self._with_known_hosts(holder)
        made = authority.issue(self._ca, holder, self._now, self._lifetime)
        files = {CA_FILE: self._trusted}
        if holder.alternative_names:
            files |= self._list_file()
        else:
            password = secrets.token_urlsafe(16).encode()
            files["tls.pem"] = made.certificate_pem() + made.key_pem()
            files["tls.p12"] = made.pkcs12(holder.name, password)
            files["tls.p12.password"] = password + b"\n"
        # The certificate comes last: after an interruption, `ensure` sees that the key differs.
        files = {KEY_FILE: made.key_pem(), **files, CERT_FILE: made.certificate_pem()}
        result = "renewed" if os.path.lexists(cert_dir / CERT_FILE) else "created"
        if previous := _certificate_in(cert_dir / CERT_FILE):
            name = f"{holder.name}.{previous.serial_number:x}.crt"
            _write(self._path / REPLACED_DIRECTORY, {name: previous.public_bytes(Encoding.PEM)})
        _write(cert_dir, files)
        return Outcome.of(cert_dir, made.certificate, result)

    def files_of(self, holder: Holder, *, only_replaced: bool) -> list[Path]:
        """The certificates that this CA has issued to a holder, at least one."""
        files = sorted((self._path / REPLACED_DIRECTORY).glob(f"{holder.name}.*.crt"))
        if not only_replaced:
            files.append(self._path / holder.name / CERT_FILE)
        found = [
            file
            for file in filter(os.path.lexists, files)
            if self._has_issued(each := certificates.load_certificates(file)[0])
            and certificates.subject_of(each) == f"CN={holder.name}"
        ]
        if not found:
            kind = "replaced certificate" if only_replaced else "certificate"
            raise ConfigError(
                f"{self._path} has no {kind} of {holder.name}: check the name, or pass the"
                " certificate's file with --cert"
            )
        return found

    def revoke(self, files: list[Path]) -> list[Outcome]:
        """Add certificates to the revocation list, and copy it to each server's directory."""
        found = {file: certificates.load_certificates(file)[0] for file in files}
        for file, certificate in found.items():
            if certificate == self._ca.certificate:
                raise ConfigError(f"{file} is the CA itself: replace the CA instead")
            if not self._has_issued(certificate):
                raise ConfigError(f"{file} was not issued by the CA in {self._path}")
        own = [each for each in self._lists if revocation.signer_of(each, [self._ca.certificate])]
        others = [each for each in self._lists if each not in own]
        serials = {each.serial_number for each in found.values()}
        self._lists = [authority.revoke(self._ca, own, serials, self._now), *others]
        _write(self._path, self._list_file())
        for file in self._path.glob(f"server*/{CERT_FILE}"):
            if (each := _certificate_in(file)) and certificates.server_ids(each):
                _write(file.parent, self._list_file())
        return [Outcome.of(file, each, "revoked") for file, each in found.items()]

    def _list_file(self) -> dict[str, bytes]:
        pem = b"".join(each.public_bytes(Encoding.PEM) for each in self._lists)
        return {CRL_FILE: pem} if pem else {}

    def _has_issued(self, certificate: x509.Certificate) -> bool:
        try:
            certificate.verify_directly_issued_by(self._ca.certificate)
        except (ValueError, TypeError, InvalidSignature):
            return False
        return True

    def _with_known_hosts(self, holder: Holder) -> Holder:
        found = _certificate_in(self._path / holder.name / CERT_FILE)
        if found is None or not holder.keeps_hosts:
            return holder
        names = dict.fromkeys([*certificates.alternative_names(found), *holder.alternative_names])
        return holder._replace(alternative_names=tuple(names))


def _certificate_in(file: Path) -> x509.Certificate | None:
    try:
        return certificates.load_certificates(file)[0]
    except ConfigError:
        return None


def _load(cert: Path, key_file: Path) -> Identity:
    """The certificate in ``cert`` that belongs to the key."""
    found = certificates.load_certificates(cert)
    try:
        key = load_pem_private_key(read_file(key_file), password=None)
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
