"""A server's TLS: its listeners' acceptors, the reloading of certificates, and their status."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import ssl
import time
from collections import Counter, defaultdict
from collections.abc import Callable
from datetime import UTC, datetime
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from cryptography import x509

from coord.app.refusals import REVOKED_REPLIES
from coord.app.revocations import RevocationFiles
from coord.config.loader import tls_files
from coord.model.causes import Cause
from coord.model.errors import ConfigError
from coord.tls import certificates
from coord.tls.acceptor import Acceptor, Contexts
from coord.tls.authority import is_coord_ca
from coord.tls.expiry import Credential, date_of, expiry_warnings
from coord.tls.failures import HandshakeError, explain
from coord.tls.files import TlsFiles, configure
from coord.tls.peers import PeerTls
from coord.tls.revoked import Revoked
from coord.tls.stream import TlsStream
from coord.tls.trust import Trust, full_name

if TYPE_CHECKING:
    from coord.config import Config

RELOAD_INTERVAL_S: Final = 2.0
EXPIRY_REMINDER_S: Final = 86_400
CHECKED_AT_ONCE: Final = 100
"""After a reload, this many connections are rechecked per event loop iteration."""
SUBJECTS_MAX: Final = 100
"""The status lists at most this many subjects per CA."""
_VERIFY: Final = {
    "required": ssl.CERT_REQUIRED,
    "optional": ssl.CERT_OPTIONAL,
    "off": ssl.CERT_NONE,
}

log = logging.getLogger(__name__)


class Validity(NamedTuple):
    expires_ms: int
    lifetime_ms: int

    @classmethod
    def of(cls, certificate: x509.Certificate) -> Validity:
        end_ms = int(certificate.not_valid_after_utc.timestamp() * 1_000)
        return cls(end_ms, end_ms - int(certificate.not_valid_before_utc.timestamp() * 1_000))


class Credentials(NamedTuple):
    """One validated version of the TLS files. ``contexts`` is keyed by listener name, and ``dial``
    is for connecting to peers."""

    contents: tuple[bytes, ...]
    contexts: dict[str, Contexts]
    dial: ssl.SSLContext
    subject: str
    host_names: list[str]
    validity: Validity
    ca_validity: Validity | None
    chain: list[x509.Certificate]
    trusted: list[x509.Certificate]
    bundle: bytes
    """The contents of the CA file."""
    trust: Trust
    root: x509.Certificate | None
    """The trusted CA that ``chain`` leads to, if any."""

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
        text = f"{files.cert} is not valid until {own.not_valid_before_utc:%F %T} UTC"
        raise ConfigError(text).because(Cause.AWAITS_RENEWAL)
    if now > own.not_valid_after_utc:
        text = f"{files.cert} expired on {own.not_valid_after_utc:%F %T} UTC"
        raise ConfigError(text).because(Cause.AWAITS_RENEWAL)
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
            ).because(Cause.UNSUITABLE)
        contexts["peer"] = _server_contexts(files, "required")
        _check_handshake(dial, contexts["peer"][0], files)
    trusted = certificates.load_certificates(files.ca) if files.ca else []
    trust = Trust(trusted)
    return Credentials(
        contents,
        contexts,
        dial,
        certificates.subject_of(own),
        certificates.host_names(own),
        min(map(Validity.of, _needed(chain, trusted))),
        _ca_expiry(chain, trusted),
        chain,
        trusted,
        contents[0] if files.ca else b"",
        trust,
        trust.root_of(chain),
    )


def _ca_name(trust: Trust, chain: list[x509.Certificate]) -> str | None:
    """Name the chain's CA, or return None if it is not trusted.

    If the system's CAs are used, return "". The handshake has already checked the chain, and those
    CAs are assumed not to change.
    """
    if not trust.count:
        return ""
    root = trust.root_of(chain)
    return trust.names[root] if root else None


def _needed(
    chain: list[x509.Certificate], trusted: list[x509.Certificate]
) -> list[x509.Certificate]:
    """The part of the chain below the first trusted root. A handshake ignores the rest, such as a
    cross-signature by an older root, even after it has expired."""
    roots = {ca.subject for ca in trusted if ca.subject == ca.issuer}
    above = {ca.subject: ca for ca in sorted(chain[1:], key=Validity.of)}
    path = chain[:1]
    while (issuer := path[-1].issuer) in above and issuer not in roots:
        path.append(above.pop(issuer))
    return path


def _ca_expiry(chain: list[x509.Certificate], trusted: list[x509.Certificate]) -> Validity | None:
    """The latest expiry among the chain's trusted issuers. If the chain has none, all trusted CAs
    are considered."""
    issuers = {each.issuer for each in chain}
    signers = [each for each in trusted if each.subject in issuers] or trusted
    return max(map(Validity.of, signers), default=None)


def _server_contexts(files: TlsFiles, client_auth: str) -> Contexts:
    return _server_context(files, client_auth), _server_context(files, client_auth)


def _server_context(files: TlsFiles, client_auth: str) -> ssl.SSLContext:
    context = configure(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), files)
    context.verify_mode = _VERIFY[client_auth]
    # Disable session tickets, because resuming a session would skip certificate verification.
    context.num_tickets = 0
    context.options |= ssl.OP_NO_TICKET
    return context


def _check_handshake(dial: ssl.SSLContext, accept: ssl.SSLContext, files: TlsFiles) -> None:
    """Test this server's certificate with an in-memory handshake, as a peer would."""
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = dial.wrap_bio(down, up), accept.wrap_bio(up, down, server_side=True)
    try:
        for end in ends * 3:
            with contextlib.suppress(ssl.SSLWantReadError):
                end.do_handshake()
    except ssl.SSLError as error:
        found = explain(error, "server")
        text = f"{files.cert} fails verification against {files.ca}: {found.text}"
        if found.cause == "wrong_usage":
            text += "; it needs serverAuth and clientAuth"
            raise ConfigError(text).because(Cause.UNSUITABLE) from error
        if found.cause == "expired":
            raise ConfigError(text).because(Cause.AWAITS_RENEWAL) from error
        raise ConfigError(text) from error


def _identify(chain: list[bytes], revoked: Revoked, trust: Trust) -> dict[str, object]:
    if not chain:
        return {"subject": ""}
    try:
        parsed = list(map(x509.load_pem_x509_certificate, chain))
        subject, server_ids = certificates.subject_of(parsed[0]), certificates.server_ids(parsed[0])
        found = revoked.find(parsed)
        # A certificate with alternative names may have an empty subject.
        name = subject or f"with serial number {parsed[0].serial_number:X}"
        # Take the chain's earliest expiry. Skip the root: it comes from this server's trust store,
        # so the other end cannot renew it.
        credential = Credential.of_certificate(name, *min(map(Validity.of, parsed[:-1] or parsed)))
    except certificates.MALFORMED as error:
        raise HandshakeError("rejected", f"the certificate is malformed: {error}") from error
    if found is not None:
        whose = subject if found is parsed[0] else f"the CA of {subject}"
        raise HandshakeError("revoked", f"the certificate of {whose} has been revoked")
    # Recheck trust: the CA may have been removed since the handshake began.
    if (ca := _ca_name(trust, parsed)) is None:
        raise HandshakeError("unknown_ca", f"the CA of {subject} is no longer trusted")
    return {
        "subject": subject,
        "server_ids": server_ids,
        "chain": parsed,
        "ca": ca,
        "credential": credential,
    }


class ServerTls:
    """The TLS of one server. ``acceptors`` has the listeners whose mode is not "off"."""

    def __init__(self, config: Config) -> None:
        """Load the TLS files. Raises ConfigError."""
        self._config = config
        self._credentials = load_credentials(config)
        self._lists = RevocationFiles(config, self._credentials.cas, self._credentials.bundle)
        self._check_own_certificate()
        self._error = ""
        self._has_new_trust = False
        """Whether open connections have yet to be compared with the trusted CAs."""
        self._left_abruptly: set[x509.Certificate] = set()
        """This server's former CAs that were replaced and distrusted in the same reload.
        ``_check_direction`` allows going back to them."""
        self._dropped_cas: dict[str, list[x509.Certificate]] = {}
        """The chains that this server was using when it stopped trusting their CA, by CA name. A
        chain is removed once it is trusted again."""
        self._reminded: tuple[list[str], float] = ([], 0)
        """The expiry warnings that were logged last, and when."""
        self._modes = {"peer": config.tls.peers, "client": config.tls.clients}
        if config.node.http:
            self._modes["http"] = config.tls.http
        self.http_names = {*config.node.http_names}
        """Host header names that HTTPS accepts: the configured names, and those in this server's
        certificates loaded so far."""
        self._add_names()
        self.acceptors = self.make_acceptors()
        self._subjects = self._subjects_by_ca()

    def make_acceptors(self) -> dict[str, Acceptor]:
        """Create acceptors, by listener name, for one event loop."""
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
            # HTTP accepts plaintext for health probes. If TLS is required, a middleware enforces it
            # for other requests.
            allow_plaintext=mode == "optional" or listener == "http",
            revoked_reply=REVOKED_REPLIES.get(listener),
        )

    def _identify(self, listener: str, chain: list[bytes]) -> dict[str, object]:
        found = _identify(chain, self._lists.revoked, self._credentials.trust)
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
        if "peer" not in self.acceptors:
            return None
        return PeerTls(self.acceptors["peer"], lambda: self._credentials.dial)

    def drop_pending(self) -> None:
        for acceptor in self.acceptors.values():
            acceptor.drop_pending()

    async def keep_reloading(self) -> None:
        """Reload changed TLS files until cancelled. The data directory must be locked."""
        while True:
            await self.reload()
            await asyncio.sleep(RELOAD_INTERVAL_S)

    async def reload(self) -> None:
        """Use changed files, or report why they cannot be used.

        Certificates and revocation lists reload independently, because a faulty certificate must
        not delay a revocation.
        """
        problems, before = [], self._credentials
        for reload, outcome in (
            (self._reload_credentials, "keeping the previous TLS certificates"),
            (self._reload_revoked, "keeping the previous revocation lists"),
        ):
            try:
                await reload()
            except ConfigError as error:
                problems.append((outcome, str(error)))
        await self._close_untrusted(before)
        await asyncio.to_thread(self._lists.save)
        try:
            self._check_own_certificate()
        except ConfigError as error:
            problems.append(("other servers will refuse this one", str(error)))
        for outcome, problem in problems:
            if problem not in self._error:
                log.error("%s: %s", outcome, problem)
        self._error = "; ".join(problem for _, problem in problems)
        self._subjects = self._subjects_by_ca()
        self._warn_of_expiry()

    def _subjects_by_ca(self) -> dict[str, dict[str, Any]]:
        """List the certificate subjects that depend on each CA, if there are several CAs.

        Peers are left out. A peer reports its certificate in its own status, and its open
        connections may still use an older one.
        """
        own = self._credentials
        if own.trust.count < 2:
            return {}
        found: defaultdict[str, set[str]] = defaultdict(set)
        if own.root:
            found[own.trust.names[own.root]].add(own.subject)
        for listener in self.acceptors.keys() - {"peer"}:
            for stream in self.acceptors[listener].certified:
                if not stream.is_closing():
                    found[stream.info["ca"]].add(stream.info["subject"])
        return {
            ca: {"subjects": sorted(subjects)[:SUBJECTS_MAX], "count": len(subjects)}
            for ca, subjects in found.items()
        }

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
            self._check_direction(changed)
            self._note_dropped_cas(changed)
            self._credentials = changed
            self._add_names()
            expires = date_of(changed.validity.expires_ms)
            log.info("reloaded the TLS certificates", extra={"expires": expires})

    def _check_direction(self, new: Credentials) -> None:
        """Raise ConfigError if ``new`` goes back to an older coord CA and distrusts the present CA.

        Any other abrupt replacement of the CA is accepted, because cert-manager replaces the CA in
        that way on all servers together. Such a replacement may be a mistake, so going back to the
        CA that it replaced is allowed.
        """
        present = self._credentials
        if not (present.root and new.root) or new.trust.root_of(present.chain):
            return
        if (
            is_coord_ca(new.root.subject)
            and new.root.not_valid_before_utc < present.root.not_valid_before_utc
            and new.root not in self._left_abruptly
        ):
            raise ConfigError(
                f"the files go back to the older CA {new.trust.names[new.root]} and do not trust"
                f" {present.trust.names[present.root]}, which may cut this server off: install"
                " files from the present CA's directory, or restart the server to use these"
            )
        self._left_abruptly.add(present.root)

    def _note_dropped_cas(self, new: Credentials) -> None:
        """Record this server's present CA if ``new`` stops trusting it, so that the status can name
        it. OpenSSL does not reveal a rejected certificate's issuer."""
        present, admits = self._credentials, new.trust.admits
        dropped = {name: chain for name, chain in self._dropped_cas.items() if not admits(chain)}
        if present.root and present.trust.admits(present.chain) and not admits(present.chain):
            name = full_name(present.root)
            dropped[name] = present.chain
            text = "the CA was replaced without an overlap, which cuts off its clients"
            log.warning(text, extra={"ca": name})
        self._dropped_cas = dropped

    async def _close_untrusted(self, before: Credentials) -> None:
        """Close the connections whose CA was untrusted both before and after this reload.

        A single reload is not enough, because it may have read a half-written ca.crt.
        """

        def has_lost_ca(stream: TlsStream) -> bool:
            ca = _ca_name(self._credentials.trust, stream.info["chain"])
            stream.info["ca"] = ca or stream.info["ca"]
            return ca is None and _ca_name(before.trust, stream.info["chain"]) is None

        if self._has_new_trust:
            await self._close(has_lost_ca, "a certificate whose CA is no longer trusted")
        self._has_new_trust = self._credentials.trusted != before.trusted

    async def _reload_revoked(self) -> None:
        own = self._credentials
        if await asyncio.to_thread(self._lists.reload, own.cas, own.bundle):
            log.info("reloaded the revocation lists", extra={"revoked": self._lists.revoked.count})
            find = self._lists.revoked.find
            await self._close(lambda it: bool(find(it.info["chain"])), "a revoked certificate")

    async def _close(self, is_refused: Callable[[TlsStream], bool], whose: str) -> None:
        closed: Counter[tuple[str, str, str]] = Counter()
        streams = [(name, it) for name, each in self.acceptors.items() for it in each.certified]
        for number, (listener, stream) in enumerate(streams, 1):
            if not stream.is_closing() and is_refused(stream):
                closed[listener, stream.info["subject"], stream.info["ca"]] += 1
                stream.abort()  # A close would wait for a client that does not read.
            if not number % CHECKED_AT_ONCE:
                await asyncio.sleep(0)
        for (listener, subject, ca), count in closed.items():
            fields = {"listener": listener, "subject": subject, "ca": ca, "connections": count}
            log.warning("closed the connections of %s", whose, extra=fields)

    def _load_if_changed(self) -> Credentials | None:
        if tls_files(self._config).contents() == self._credentials.contents:
            return None
        return load_credentials(self._config)

    def status(self) -> dict[str, Any]:
        """The ``tls`` field of the server's status. Times are Unix milliseconds."""
        credentials, acceptors = self._credentials, self.acceptors
        own, ca = credentials.validity, credentials.ca_validity
        return {
            "modes": dict(self._modes),
            "subject": credentials.subject,
            "expires_ms": own.expires_ms,
            "lifetime_ms": own.lifetime_ms,
            "ca_expires_ms": ca.expires_ms if ca else None,
            "ca_lifetime_ms": ca.lifetime_ms if ca else None,
            "dropped_cas": list(self._dropped_cas),
            "meets_unknown_ca": any(
                each.failures.is_recent("unknown_ca")
                for name, each in acceptors.items()
                if name != "peer"
            ),
            "cas_digest": credentials.trust.digest,
            "coord_cas_digest": credentials.trust.coord_digest,
            "subjects_by_ca": self._subjects,
            **self._lists.status(),
            "reload_error": self._error,
            "failures": {name: dict(each.failures.counts) for name, each in acceptors.items()},
            "plaintext": {
                name: each.plaintext_connections()
                for name, each in acceptors.items()
                if self._modes[name] == "optional"
            },
        }
