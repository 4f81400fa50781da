"""Locates certificate files and builds SSL contexts from them."""

from __future__ import annotations

import json
import os
import re
import ssl
from pathlib import Path
from typing import Final, NamedTuple, NoReturn

from coord.file_lookup import exists
from coord.model.causes import Cause
from coord.model.errors import ConfigError
from coord.model.user_input import decode_text

CA_FILE: Final = "ca.crt"
CERT_FILE: Final = "tls.crt"
KEY_FILE: Final = "tls.key"
"""The file names in a certificate directory, which match those in a Kubernetes TLS Secret."""
CRL_FILE: Final = "ca.crl"
FILE_BYTES_MAX: Final = 16 * 1_024 * 1_024

_CERTIFICATE: Final = re.compile(
    r"-----BEGIN CERTIFICATE-----[A-Za-z0-9+/=\s]+-----END CERTIFICATE-----", re.ASCII
)

Location = str | os.PathLike[str] | None


class TlsFiles(NamedTuple):
    """PEM files. Without ``ca`` the system's CAs are trusted; without ``key``, ``cert`` holds the
    key."""

    ca: Path | None
    cert: Path | None
    key: Path | None

    @classmethod
    def of(cls, directory: Location, ca: Location, cert: Location, key: Location) -> TlsFiles:
        """Use the given files, or else those in ``directory``. The directory's key is not used if
        ``cert`` is given. Raises ConfigError.

        The directory may lack both certificate and key, as for a client that only verifies servers.
        """
        if directory:
            cert_dir = Path(directory)
            if not os.path.isdir(cert_dir):  # noqa: PTH112 - Path.is_dir raises PermissionError
                raise ConfigError(
                    f"the TLS directory {cert_dir} does not exist or is not a directory"
                )
            ca = ca or cert_dir / CA_FILE
            if not cert and any(os.path.lexists(cert_dir / name) for name in (CERT_FILE, KEY_FILE)):
                cert, key = cert_dir / CERT_FILE, key or cert_dir / KEY_FILE
        if key and not cert:
            raise ConfigError(f"the TLS key {os.fspath(key)} was given without its certificate")
        return cls(*(Path(each).absolute() if each else None for each in (ca, cert, key)))

    def contents(self) -> tuple[bytes, ...]:
        """All files' bytes, to detect a change. Raises ConfigError."""
        return tuple(read_file(path) for path in self if path is not None)


def is_present(path: Path) -> bool:
    """Whether a file or link exists. Raises ConfigError if that cannot be determined."""
    try:
        return exists(path, follow_symlinks=False)
    except OSError as error:
        raise ConfigError(f"cannot read {path}: {error.strerror}") from error


def read_file(path: Path) -> bytes:
    try:
        with path.open("rb") as stream:
            data = stream.read(FILE_BYTES_MAX)
        if not data and path.is_fifo():
            text = f"{path} is a pipe, but TLS files are read repeatedly; use a file"
            raise ConfigError(text).because(Cause.UNSUITABLE)
    except OSError as error:
        raise ConfigError(f"cannot read {path}: {error.strerror}") from error
    return data


def read_certificates(path: Path) -> str:
    """The PEM certificates in a file, without any text around them. Raises ConfigError."""
    data = read_file(path)
    if data.startswith(b"\x30\x82"):
        text = f"{path} is in DER or PKCS #12 format; convert it to PEM"
        raise ConfigError(text).because(Cause.UNSUITABLE)
    text = decode_text(data, os.fspath(path))
    found = _CERTIFICATE.findall(text)
    if len(found) != text.count("-----BEGIN CERTIFICATE-----"):
        problem = f"{path} contains an incomplete certificate"
        raise ConfigError(problem).because(Cause.AWAITS_RENEWAL)
    if not found:
        raise _lacking(path, data, "certificate")
    return "\n".join(found) + "\n"


def _lacking(path: Path, data: bytes, what: str) -> ConfigError:
    """The error for a file without the expected PEM block. An empty file is assumed to be still
    being written."""
    error = ConfigError(f"{path} contains no PEM {what}")
    return error if data else error.because(Cause.AWAITS_RENEWAL)


def configure(context: ssl.SSLContext, files: TlsFiles) -> ssl.SSLContext:
    """Load ``files`` into ``context``, which must be new, and return it. Raises ConfigError."""
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.options |= ssl.OP_NO_RENEGOTIATION
    # Trust an intermediate CA without its root: cert-manager may put one in ca.crt.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    # Do not call ``set_ecdh_curve``. It allows a single elliptic curve, and in TLS 1.2 the server's
    # certificate would then have to use that curve.
    if files.ca is None:
        context.load_default_certs()
    else:
        try:
            context.load_verify_locations(cadata=read_certificates(files.ca))
        except ssl.SSLError as error:
            raise ConfigError(f"{files.ca} contains a damaged certificate") from error
    if files.cert is not None:
        _load_identity(context, files.cert, files.key or files.cert)
    return context


def read_utf8(path: Path) -> bytes:
    """Read a file for OpenSSL, which rejects UTF-16 without naming it. Raises ConfigError."""
    data = read_file(path)
    if not (encoding := json.detect_encoding(data)).startswith("utf-8"):
        text = f"{path} is encoded as {encoding.upper()}; save it as UTF-8"
        raise ConfigError(text).because(Cause.UNSUITABLE)
    return data


def _load_identity(context: ssl.SSLContext, cert: Path, key: Path) -> None:
    def refuse_password() -> NoReturn:
        # Without a callback, OpenSSL would wait for a password on the terminal.
        text = f"{key} is encrypted; decrypt it with `openssl pkey`"
        raise ConfigError(text).because(Cause.UNSUITABLE)

    read_certificates(cert)
    data = read_file(key)
    if "PRIVATE KEY-----" not in decode_text(data, os.fspath(key), errors="replace"):
        raise _lacking(key, data, "private key")
    for path in (cert, key):  # OpenSSL reads these two files itself.
        read_utf8(path)
    try:
        context.load_cert_chain(cert, key, refuse_password)
    except OSError as error:
        reason = getattr(error, "reason", None) or "damaged file"
        if reason in {"KEY_VALUES_MISMATCH", "KEY_TYPE_MISMATCH", "NO_CERTIFICATE_ASSIGNED"}:
            raise ConfigError(f"{key} is not the key of the certificate {cert}") from error
        text = f"cannot load {cert} with the key {key}: {reason.lower().replace('_', ' ')}"
        raise ConfigError(text).because(Cause.AWAITS_RENEWAL) from error
