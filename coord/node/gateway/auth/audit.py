"""Turns requests and their results into audit records: who, from where, what, allowed or denied.

Every reply is encoded by its connection's codec, so auditing wraps that codec in one that also
records the result. A handler that replies thus cannot forget to audit.

A record has the request fields that ``coord.model.operations`` declares, or the arguments of an
administrative call with its secrets masked. Records omit znode values and credentials. They also
omit error messages, which may quote either.
"""

from __future__ import annotations

import re
from collections import deque
from functools import cache
from typing import TYPE_CHECKING, Any, ClassVar, Final, Protocol, cast

from coord.model import requests as rq
from coord.model.acl import Acl
from coord.model.errors import (
    BY_CODE,
    OK,
    AuthFailedError,
    CoordError,
    NoAuthError,
    TransactionError,
)
from coord.model.operations import (
    ADMIN,
    ALWAYS_AUDITED,
    OPERATIONS,
    Effect,
    Needs,
    needing,
    with_effect,
)
from coord.model.paths import ROOT
from coord.node.gateway.auth.disclosure import Disclosure, of_comparisons, of_reply
from coord.node.gateway.auth.identity import is_digest_of, user_names

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from coord.model.acl import Identity
    from coord.model.events import WatchEvent
    from coord.node.gateway.base.connection import Connection
    from coord.node.ports import Codec

Record = dict[str, Any]

TEXT_CHARS_MAX: Final = 4_096
"""Longer text is shortened, so that an oversized request cannot fill the audit log."""
ITEMS_MAX: Final = 256
_DENIALS: Final = frozenset({NoAuthError.code, AuthFailedError.code})
_WRITES: Final = with_effect(Effect.WRITE, Effect.CLUSTER_CHANGE)
_LOGINS: Final = with_effect(Effect.LOGIN)
_ALWAYS: Final = with_effect(*ALWAYS_AUDITED)
_HAS_PARTS: Final = needing(Needs.EACH_PART)
_MASK: Final = "***"
_SECRET_NAME: Final = re.compile("passw|secret|token|credential", re.IGNORECASE)
"""Detects secret arguments by part of their name, so that future ones are masked too."""
_TOKEN: Final = re.compile(r"(coord_[0-9a-f]{16}_)[0-9a-f]+")
_OPCODES: Final = {number: name.lower() for name, number in vars(rq).items() if type(number) is int}


class Sink(Protocol):
    """Stores records without blocking, and counts them."""

    written: int
    dropped: int
    errors: int

    def write(self, record: Record) -> None:
        """Add the time and the server's id, and queue the record if there is room."""
        ...


class Audit:
    """The audit log of one server. It records denied requests and the kinds of request in
    ALWAYS_AUDITED. If ``reads`` is true, it also records ordinary reads, watches and session
    requests, but not heartbeats."""

    def __init__(self, sink: Sink, *, reads: bool) -> None:
        self.sink = sink
        self.reads = reads

    def received(self, conn: Connection, items: Sequence[tuple[int, Any, int, int]]) -> None:
        codec = conn.codec
        if not isinstance(codec, _AuditedCodec):
            codec = _AuditedCodec(self, conn)
            conn.wrap_codec(codec)
        for xid, request, _, _ in items:
            if type(request) is not rq.Ping:
                codec.pending.setdefault(xid, deque()).append(request)

    def lost(self, conn: Connection) -> None:
        """Record a closed connection's unanswered requests of the kinds that are always audited.
        Their result is "unknown", because a write may still commit."""
        codec = conn.codec
        if isinstance(codec, _AuditedCodec):
            for requests in codec.pending.values():
                for request in requests:
                    if _is_always_recorded(request):
                        record = {**_origin(conn), **_what(request), "result": "unknown"}
                        self.sink.write(record | disclosure_fields(of_comparisons(request)))
            codec.pending.clear()

    def answered(
        self, conn: Connection, request: Any, revision: int, code: int, detail: Any
    ) -> None:
        """Record a request's result, if it is audited. After a success, ``detail`` is the reply's
        body. After a TransactionError, it has the operations' result codes."""
        kind, has_body = type(request), code == OK
        codes: Sequence[int] = ()
        if code == TransactionError.code and isinstance(detail, list | tuple):
            codes = detail
            code = next((one for one in detail if one in _DENIALS), code)
        elif kind is rq.MultiRead and code == OK:
            code = next((one[0] for one in detail if one[0] in _DENIALS), OK)
        is_denied = code in _DENIALS or (code != OK and kind in _LOGINS)
        if kind is rq.Sasl and code == OK and conn.sasl.is_unfinished:
            return  # The login has no result yet.
        # The HTTP server audits its reads and denials itself (``coord.server.http.audit``), because
        # only some of them reach the gateway.
        is_wanted = (is_denied or self.reads) and _protocol(conn) != "http"
        if not (is_wanted or _is_always_recorded(request)):
            return
        record = {**_origin(conn), **_what(request)}
        if kind is rq.Sasl and conn.sasl.user:
            record["user"] = clip(conn.sasl.user)
        record["result"] = "denied" if is_denied else "allowed"
        if code != OK:
            record["error"] = _name(BY_CODE.get(code, CoordError)).removesuffix("_error")
        elif kind in _WRITES:
            record["revision"] = revision
            _name_created(record, request, detail)
        if kind is rq.Multi:
            record |= disclosure_fields(of_comparisons(request, codes))
        elif has_body:
            record |= disclosure_fields(of_reply(request, detail))
        self.sink.write(record)


def disclosure_fields(disclosure: Disclosure) -> Record:
    """Return the record fields that say which znode values the client may have learned.

    A search of the audit log would miss a path that ``clip`` had shortened or masked. For such a
    path, ``values_under`` instead lists an ancestor that needs no clipping.
    """
    fields: Record = {}
    for key, paths in disclosure.bounded()._asdict().items():
        for path in paths:
            if clip(path) == path:
                fields.setdefault(key, []).append(path)
            else:
                intact = _TOKEN.split(path[:TEXT_CHARS_MAX], 1)[0]
                fields.setdefault("values_under", []).append(intact.rpartition("/")[0] or ROOT)
    return fields


def clip(text: str) -> str:
    """Shorten text that a client sent, and mask the secret part of any access token in it. A client
    may send a token by mistake in place of a name or an id."""
    return _TOKEN.sub(r"\1***", text[:TEXT_CHARS_MAX])


def who(identities: Iterable[Identity]) -> list[str]:
    """Return the identities as ``scheme:name``, without password hashes."""
    # A digest identity is ``user:hash``. If the credential had no colon, ``user`` is the whole
    # credential and may be a password, so it is left out.
    safe = [
        (scheme, "" if scheme == "digest" and is_digest_of(name.partition(":")[0], name) else name)
        for scheme, name in identities
    ]
    return [clip(f"{scheme}:{name}") for scheme, name in user_names(safe)]


def _protocol(conn: Connection) -> str:
    if conn.is_zookeeper:
        return "zookeeper"
    return "http" if getattr(conn.link, "is_http", False) else "native"


def _origin(conn: Connection) -> Record:
    return {
        "protocol": _protocol(conn),
        "address": conn.address,
        "session": conn.session,
        "who": who(conn.identities or ()),
    }


def _name(kind: type) -> str:
    return _snake_case(kind.__name__)


@cache
def _snake_case(name: str) -> str:
    return re.sub(r"(?<!^)(?=[A-Z])", "_", name).lower()


def _is_always_recorded(request: Any) -> bool:
    if type(request) is rq.Admin:
        return request.op not in ADMIN or ADMIN[request.op].effect in ALWAYS_AUDITED
    return type(request) in _ALWAYS


def _what(request: Any) -> Record:
    kind = type(request)
    if kind is rq.Admin:
        return {"op": _OPCODES.get(request.op, str(request.op)), "arguments": _arguments(request)}
    if kind not in OPERATIONS:
        return {"op": "invalid"}
    what: Record = {"op": _name(kind)}
    for field in OPERATIONS[kind].audited:
        value = getattr(request, field)
        if field == "acl":
            what[field] = [_entry(entry) for entry in value[:ITEMS_MAX] if type(entry) is Acl]
        elif type(value) is not str:
            what[field] = _argument(value)
        elif value:
            what[field] = clip(value)
    if kind in _HAS_PARTS:
        what["operations"] = [_what(operation) for operation in request[0]]
    elif kind is rq.Auth and request.scheme == "digest" and b":" in request.credential:
        what["user"] = clip(request.credential.partition(b":")[0].decode(errors="replace"))
    return what


def _arguments(request: rq.Admin) -> Record:
    masked = ADMIN[request.op].masked if request.op in ADMIN else ()
    arguments: Record = {}
    for key, value in request.arguments.items():
        if value is not None:
            name = clip(key)
            is_secret = name in masked or _SECRET_NAME.search(name) is not None
            arguments[name] = _MASK if is_secret else _argument(value)
    return arguments


def _argument(value: Any) -> Any:
    """Make a value fit for a JSON record. Bytes are masked: they may be a secret or znode data."""
    if isinstance(value, list | tuple):
        return [_argument(item) for item in value[:ITEMS_MAX]]
    if isinstance(value, str):
        return clip(value)
    return value if value is None or isinstance(value, int) else _MASK


def _entry(entry: Acl) -> str:
    """Format an ACL entry as ``scheme:id:permissions``. A digest's hash is left out, and so is the
    id of an ``auth`` entry, which may be a password."""
    name = "" if entry.scheme == "auth" else entry.id
    if entry.scheme == "digest":
        name = name.partition(":")[0]
    rights = "".join(letter for bit, letter in enumerate("rwcda") if entry.perms >> bit & 1)
    return f"{clip(entry.scheme)}:{clip(name)}:{rights}"


def _name_created(what: Record, request: Any, body: Any) -> None:
    """Replace the requested prefix of each sequential znode with the path that was created."""
    if type(request) is rq.Create:
        what["path"] = clip(body[0])
    elif type(request) is rq.Multi:
        for one, operation, result in zip(what["operations"], request[0], body, strict=False):
            _name_created(one, operation, result[1:])


class _AuditedCodec:
    """Wraps a connection's codec and passes replies, except those to pings, to ``Audit``."""

    is_zookeeper: ClassVar[bool] = False
    """Present only to satisfy the ``Codec`` protocol. Callers read ``Connection.is_zookeeper``."""

    def __init__(self, audit: Audit, conn: Connection) -> None:
        self.pending: dict[int, deque[Any]] = {}
        """Unanswered requests by xid, oldest first. A ZooKeeper client may use one xid for several
        requests, which are then answered in order."""
        self.inner: Codec = conn.codec
        self._audit = audit
        self._conn = conn

    @property
    def read_only_allowed(self) -> bool | None:
        return cast("Any", self.inner).read_only_allowed  # type: ignore[no-any-return]

    @property
    def is_read_only(self) -> bool:
        return bool(cast("Any", self.inner).is_read_only)

    @is_read_only.setter
    def is_read_only(self, value: bool) -> None:
        cast("Any", self.inner).is_read_only = value

    def _answered(self, xid: int, revision: int, code: int, detail: Any) -> None:
        requests = self.pending.get(xid)
        if requests is not None:
            request = requests.popleft()
            if not requests:
                del self.pending[xid]
            self._audit.answered(self._conn, request, revision, code, detail)

    def reply(self, xid: int, revision: int, body: tuple[Any, ...]) -> bytes:
        self._answered(xid, revision, OK, body)
        return self.inner.reply(xid, revision, body)

    def value_reply(self, xid: int, revision: int, body: tuple[Any, ...]) -> tuple[bytes, ...]:
        self._answered(xid, revision, OK, body)
        return self.inner.value_reply(xid, revision, body)

    def error(
        self,
        xid: int,
        revision: int,
        error: CoordError | int,
        message: str = "",
        detail: object = None,
    ) -> bytes:
        code = error if isinstance(error, int) else error.code
        self._answered(xid, revision, code, getattr(error, "results", None) or detail)
        return self.inner.error(xid, revision, error, message, detail)

    def cancelled(self, watch_id: int, revision: int, error: CoordError) -> bytes:
        if error.code in _DENIALS:
            self._audit.sink.write({**_origin(self._conn), "op": "watch", "result": "denied"})
        return self.inner.cancelled(watch_id, revision, error)

    def closes_on(self, error: CoordError | int) -> bool:
        return self.inner.closes_on(error)

    def changes(self, events: Sequence[WatchEvent], *, with_values: bool) -> bytes:
        return self.inner.changes(events, with_values=with_values)

    def events(
        self, watch_id: int, revision: int, part: int, complete: bool, changes: bytes
    ) -> bytes:
        return self.inner.events(watch_id, revision, part, complete, changes)

    def one_shot(self, event: WatchEvent) -> bytes:
        return self.inner.one_shot(event)

    def notice(self, revision: int, reason: str, message: str) -> bytes:
        return self.inner.notice(revision, reason, message)
