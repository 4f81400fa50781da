"""A server's TLS: its listeners' acceptors, the reloading of certificates, and their status."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import ssl
import time
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from cryptography import x509

from coord.config.loader import tls_files
from coord.model.errors import ConfigError
from coord.tls import certificates
from coord.tls.acceptor import Acceptor
from coord.tls.failures import HandshakeError, explain
from coord.tls.files import TlsFiles, configure
from coord.tls.peers import PeerTls

if TYPE_CHECKING:
    from coord.config import Config

RELOAD_INTERVAL_S: Final = 2.0
_VERIFY: Final = {
    "required": ssl.CERT_REQUIRED,
    "optional": ssl.CERT_OPTIONAL,
    "off": ssl.CERT_NONE,
}

log = logging.getLogger(__name__)


class Credentials(NamedTuple):
    """One checked version of the files. ``contexts``: by listener, and "dial" for peers."""

    contents: tuple[bytes, ...]
    contexts: dict[str, ssl.SSLContext]
    subject: str
    host_names: list[str]
    expires: datetime
    ca_expires: datetime | None


def load_credentials(config: Config) -> Credentials:
    """Read and check the files. Raises ConfigError."""
    files, now = tls_files(config), datetime.fromtimestamp(time.time(), UTC)
    assert files.cert is not None
    contents = files.contents()
    chain = certificates.load_certificates(files.cert)
    own = chain[0]
    if now < own.not_valid_before_utc:
        raise ConfigError(f"{files.cert} is not valid until {own.not_valid_before_utc:%F %T} UTC")
    if now > own.not_valid_after_utc:
        raise ConfigError(f"{files.cert} expired on {own.not_valid_after_utc:%F %T} UTC")
    contexts = {
        "client": _server_context(files, config.tls.client_auth),
        "http": _server_context(files, config.tls.http_auth or config.tls.client_auth),
    }
    if config.tls.peers != "off":
        if config.node.id not in certificates.server_ids(own):
            raise ConfigError(
                f"{files.cert} ({certificates.subject_of(own)}) is not a certificate for server"
                f" {config.node.id}: it lacks the subject alternative name"
                f" URI:{certificates.server_uri(config.node.id)}. Use the directory"
                f" server-{config.node.id} from `coord certs`, or add that name"
            )
        contexts["peer"] = _server_context(files, "required")
        contexts["dial"] = configure(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), files)
        contexts["dial"].check_hostname = False
        _check_handshake(contexts["dial"], contexts["peer"], files)
    trusted = certificates.load_certificates(files.ca) if files.ca else []
    return Credentials(
        contents,
        contexts,
        certificates.subject_of(own),
        certificates.host_names(own),
        min(each.not_valid_after_utc for each in chain),
        _ca_expiry(chain, trusted),
    )


def _ca_expiry(chain: list[x509.Certificate], trusted: list[x509.Certificate]) -> datetime | None:
    """When the CA that signed the chain expires; an old CA left in the bundle is no concern."""
    issuers = {each.issuer for each in chain}
    signers = [each for each in trusted if each.subject in issuers] or trusted
    return max((each.not_valid_after_utc for each in signers), default=None)


def _server_context(files: TlsFiles, client_auth: str) -> ssl.SSLContext:
    context = configure(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), files)
    context.verify_mode = _VERIFY[client_auth]
    # A resumed session would skip verification, and so outlive its certificate.
    context.num_tickets = 0
    context.options |= ssl.OP_NO_TICKET
    return context


def _check_handshake(dial: ssl.SSLContext, accept: ssl.SSLContext, files: TlsFiles) -> None:
    """Connect to ourselves in memory: peers would find the same fault in our certificate."""
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = dial.wrap_bio(down, up), accept.wrap_bio(up, down, server_side=True)
    try:
        for end in ends * 3:
            with contextlib.suppress(ssl.SSLWantReadError):
                end.do_handshake()
    except ssl.SSLError as error:
        found = explain(error, "server")
        hint = "; it needs serverAuth and clientAuth" if found.cause == "wrong_usage" else ""
        raise ConfigError(
            f"{files.cert} fails verification against {files.ca}: {found.text}{hint}"
        ) from error


def _identify(der: bytes | None) -> dict[str, object]:
    if der is None:
        return {"subject": ""}
    try:
        certificate = x509.load_der_x509_certificate(der)
        return {
            "subject": certificates.subject_of(certificate),
            "server_ids": certificates.server_ids(certificate),
        }
    except certificates.MALFORMED as error:
        raise HandshakeError("rejected", f"the certificate is malformed: {error}") from error


def _identify_peer(der: bytes | None) -> dict[str, object]:
    found = _identify(der)
    if not found.get("server_ids"):
        raise HandshakeError(
            "wrong_name", f"{found['subject']} is not a server's certificate and cannot be a peer"
        )
    return found


class ServerTls:
    """The TLS of one server. ``acceptors`` has the listeners whose mode is not "off"."""

    def __init__(self, config: Config) -> None:
        """Raises ConfigError."""
        self._config = config
        self._credentials = load_credentials(config)
        self._error = ""
        self._modes = {"peer": config.tls.peers, "client": config.tls.clients}
        if config.node.http:
            self._modes["http"] = config.tls.http
        self.http_names = {*config.node.http_names}
        """Names for the Host header: the configured ones and those of the certificate."""
        self._add_names()
        self.acceptors = self.make_acceptors()

    def make_acceptors(self) -> dict[str, Acceptor]:
        """New acceptors. Each belongs to one event loop."""
        return {
            listener: self._acceptor(listener, mode)
            for listener, mode in self._modes.items()
            if mode != "off"
        }

    def _acceptor(self, listener: str, mode: str) -> Acceptor:
        return Acceptor(
            listener,
            lambda: self._credentials.contexts[listener],
            _identify_peer if listener == "peer" else _identify,
            # Health probes may use plaintext; a middleware refuses the other HTTP requests.
            allow_plaintext=mode == "optional" or listener == "http",
        )

    def _add_names(self) -> None:
        self.http_names.update(name.lower() for name in self._credentials.host_names)

    def peers(self) -> PeerTls | None:
        """TLS for the peer transport; None if it is off."""
        if "peer" not in self.acceptors:
            return None
        return PeerTls(self.acceptors["peer"], lambda: self._credentials.contexts["dial"])

    def drop_pending(self) -> None:
        """Close all connections whose handshake is not complete."""
        for acceptor in self.acceptors.values():
            acceptor.drop_pending()

    async def keep_reloading(self) -> None:
        """Check the files until cancelled."""
        while True:
            await asyncio.sleep(RELOAD_INTERVAL_S)
            await self.reload()

    async def reload(self) -> None:
        """Use changed files for new connections, or report why they cannot be used."""
        try:
            changed = await asyncio.to_thread(self._load_if_changed)
        except ConfigError as error:
            if str(error) != self._error:
                log.error("keeping the previous TLS certificates: %s", error)
            self._error = str(error)
            return
        self._error = ""
        if changed is not None:
            self._credentials = changed
            self._add_names()
            log.info("reloaded the TLS certificates", extra={"expires": f"{changed.expires:%F}"})

    def _load_if_changed(self) -> Credentials | None:
        if tls_files(self._config).contents() == self._credentials.contents:
            return None
        return load_credentials(self._config)

    def status(self) -> dict[str, Any]:
        """The ``tls`` field of the server's status. Times are Unix milliseconds."""
        credentials, acceptors = self._credentials, self.acceptors
        ca_expires = credentials.ca_expires
        return {
            "modes": dict(self._modes),
            "subject": credentials.subject,
            "expires_ms": int(credentials.expires.timestamp() * 1_000),
            "ca_expires_ms": int(ca_expires.timestamp() * 1_000) if ca_expires else None,
            "reload_error": self._error,
            "failures": {name: dict(each.failures.counts) for name, each in acceptors.items()},
            "plaintext": {
                name: each.plaintext_connections()
                for name, each in acceptors.items()
                if self._modes[name] == "optional"
            },
        }
