"""A server's TLS: its listeners' acceptors, the reloading of certificates, and their status."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import ssl
import time
from collections import Counter
from datetime import UTC, datetime
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from cryptography import x509

from coord.app.revocations import RevocationFiles
from coord.config.loader import tls_files
from coord.model.errors import ConfigError
from coord.tls import certificates
from coord.tls.acceptor import Acceptor, Contexts
from coord.tls.expiry import expiry_warnings
from coord.tls.failures import HandshakeError, explain
from coord.tls.files import TlsFiles, configure
from coord.tls.peers import PeerTls
from coord.tls.revoked import Revoked

if TYPE_CHECKING:
    from coord.config import Config

RELOAD_INTERVAL_S: Final = 2.0
EXPIRY_REMINDER_S: Final = 86_400
CHECKED_AT_ONCE: Final = 100
"""Open connections that are compared with a new revocation list, and closed, in one step."""
_VERIFY: Final = {
    "required": ssl.CERT_REQUIRED,
    "optional": ssl.CERT_OPTIONAL,
    "off": ssl.CERT_NONE,
}

log = logging.getLogger(__name__)


class Credentials(NamedTuple):
    """One checked version of the files. ``contexts`` is by listener; ``dial`` connects to peers."""

    contents: tuple[bytes, ...]
    contexts: dict[str, Contexts]
    dial: ssl.SSLContext
    subject: str
    host_names: list[str]
    expires: datetime
    ca_expires: datetime | None
    chain: list[x509.Certificate]
    trusted: list[x509.Certificate]
    bundle: bytes
    """The contents of the CA file."""

    @property
    def cas(self) -> list[x509.Certificate]:
        """The trusted CAs, and the intermediate CAs of the server's own certificate."""
        return [*self.trusted, *self.chain[1:]]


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
        "client": _server_contexts(files, config.tls.client_auth),
        "http": _server_contexts(files, config.tls.http_auth or config.tls.client_auth),
    }
    dial = configure(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), files)
    dial.check_hostname = False
    if config.tls.peers != "off":
        if config.node.id not in certificates.server_ids(own):
            raise ConfigError(
                f"{files.cert} ({certificates.subject_of(own)}) is not a certificate for server"
                f" {config.node.id}: it lacks the subject alternative name"
                f" URI:{certificates.server_uri(config.node.id)}. Use the directory"
                f" server-{config.node.id} from `coord certs`, or add that name"
            )
        contexts["peer"] = _server_contexts(files, "required")
        _check_handshake(dial, contexts["peer"][0], files)
    trusted = certificates.load_certificates(files.ca) if files.ca else []
    return Credentials(
        contents,
        contexts,
        dial,
        certificates.subject_of(own),
        certificates.host_names(own),
        min(each.not_valid_after_utc for each in chain),
        _ca_expiry(chain, trusted),
        chain,
        trusted,
        contents[0] if files.ca else b"",
    )


def _ca_expiry(chain: list[x509.Certificate], trusted: list[x509.Certificate]) -> datetime | None:
    """When the CA that signed the chain expires; an old CA left in the bundle is no concern."""
    issuers = {each.issuer for each in chain}
    signers = [each for each in trusted if each.subject in issuers] or trusted
    return max((each.not_valid_after_utc for each in signers), default=None)


def _server_contexts(files: TlsFiles, client_auth: str) -> Contexts:
    return _server_context(files, client_auth), _server_context(files, client_auth)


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


def _identify(chain: list[bytes], revoked: Revoked) -> dict[str, object]:
    if not chain:
        return {"subject": ""}
    try:
        parsed = list(map(x509.load_pem_x509_certificate, chain))
        subject, server_ids = certificates.subject_of(parsed[0]), certificates.server_ids(parsed[0])
        found = revoked.find(parsed)
    except certificates.MALFORMED as error:
        raise HandshakeError("rejected", f"the certificate is malformed: {error}") from error
    if found is not None:
        whose = subject if found is parsed[0] else f"the CA of {subject}"
        raise HandshakeError("revoked", f"the certificate of {whose} has been revoked")
    return {"subject": subject, "server_ids": server_ids, "chain": parsed}


class ServerTls:
    """The TLS of one server. ``acceptors`` has the listeners whose mode is not "off"."""

    def __init__(self, config: Config) -> None:
        """Raises ConfigError."""
        self._config = config
        self._credentials = load_credentials(config)
        self._lists = RevocationFiles(config, self._credentials.cas, self._credentials.bundle)
        self._check_own_certificate()
        self._error = ""
        self._reminded: tuple[list[str], float] = ([], 0)
        """The expiry warnings that were logged last, and when."""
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
            partial(self._identify, listener),
            # Health probes may use plaintext; a middleware refuses the other HTTP requests.
            allow_plaintext=mode == "optional" or listener == "http",
        )

    def _identify(self, listener: str, chain: list[bytes]) -> dict[str, object]:
        found = _identify(chain, self._lists.revoked)
        if listener == "peer" and not found.get("server_ids"):
            text = f"{found['subject']} is not a server's certificate and cannot be a peer"
            raise HandshakeError("wrong_name", text)
        return found

    def _check_own_certificate(self) -> None:
        own = self._credentials
        if self._lists.revoked.find(own.chain):
            raise ConfigError(
                f"this server's certificate ({own.subject}) has been revoked: install a new one"
            )

    def _add_names(self) -> None:
        self.http_names.update(name.lower() for name in self._credentials.host_names)

    def peers(self) -> PeerTls | None:
        """TLS for the peer transport; None if it is off."""
        if "peer" not in self.acceptors:
            return None
        return PeerTls(self.acceptors["peer"], lambda: self._credentials.dial)

    def drop_pending(self) -> None:
        """Close all connections whose handshake is not complete."""
        for acceptor in self.acceptors.values():
            acceptor.drop_pending()

    async def keep_reloading(self) -> None:
        """Check the files until cancelled. The data directory must be locked."""
        while True:
            await self.reload()
            await asyncio.sleep(RELOAD_INTERVAL_S)

    async def reload(self) -> None:
        """Use changed files, or report why they cannot be used.

        The two halves are independent: a faulty certificate must not delay a revocation.
        """
        problems = []
        for reload, outcome in (
            (self._reload_credentials, "keeping the previous TLS certificates"),
            (self._reload_revoked, "keeping the previous revocation lists"),
        ):
            try:
                await reload()
            except ConfigError as error:
                problems.append((outcome, str(error)))
        await asyncio.to_thread(self._lists.save)
        try:
            self._check_own_certificate()
        except ConfigError as error:
            problems.append(("other servers will refuse this one", str(error)))
        for outcome, problem in problems:
            if problem not in self._error:
                log.error("%s: %s", outcome, problem)
        self._error = "; ".join(problem for _, problem in problems)
        self._warn_of_expiry()

    def _warn_of_expiry(self) -> None:
        now_s, (logged, logged_s) = time.time(), self._reminded
        warnings = expiry_warnings(self.status(), now_s)
        if warnings != logged or now_s - logged_s >= EXPIRY_REMINDER_S:
            self._reminded = warnings, now_s
            for cause in warnings:
                log.warning("a certificate needs renewal", extra={"cause": cause})

    async def _reload_credentials(self) -> None:
        changed = await asyncio.to_thread(self._load_if_changed)
        if changed is not None:
            self._credentials = changed
            self._add_names()
            log.info("reloaded the TLS certificates", extra={"expires": f"{changed.expires:%F}"})

    async def _reload_revoked(self) -> None:
        own = self._credentials
        if await asyncio.to_thread(self._lists.reload, own.cas, own.bundle):
            log.info("reloaded the revocation lists", extra={"revoked": self._lists.revoked.count})
            for listener, acceptor in self.acceptors.items():
                await self._close_revoked(listener, acceptor)

    async def _close_revoked(self, listener: str, acceptor: Acceptor) -> None:
        closed: Counter[str] = Counter()
        for number, stream in enumerate(list(acceptor.certified), 1):
            if not stream.is_closing() and self._lists.revoked.find(stream.info["chain"]):
                closed[stream.info["subject"]] += 1
                stream.abort()  # A close would wait for a client that does not read.
            if not number % CHECKED_AT_ONCE:
                await asyncio.sleep(0)
        for subject, count in closed.items():
            fields = {"listener": listener, "subject": subject, "connections": count}
            log.warning("closed the connections of a revoked certificate", extra=fields)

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
            **self._lists.status(),
            "reload_error": self._error,
            "failures": {name: dict(each.failures.counts) for name, each in acceptors.items()},
            "plaintext": {
                name: each.plaintext_connections()
                for name, each in acceptors.items()
                if self._modes[name] == "optional"
            },
        }
