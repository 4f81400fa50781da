"""A store that uses coord's native client and records its requests."""

from __future__ import annotations

import contextlib
import ssl
from collections.abc import Awaitable, Sequence
from typing import TYPE_CHECKING, Any, Final, TypeVar
from weakref import WeakSet

from coord.model import errors
from coord.model.znode import CreateMode
from coord_client._api.client import Client
from coord_client._network.hosts import Host
from coord_client._network.transport import Link, TcpDialer
from coord_client._session.settings import SessionSettings
from jepsen_lite.clients import store
from jepsen_lite.clients.calls import RecordedSession
from jepsen_lite.clients.store import Check, Make, Part, Put, Store, Value, Written
from jepsen_lite.history import UNKNOWN_REVISION

if TYPE_CHECKING:
    from jepsen_lite.history_file import Writer

T = TypeVar("T")

OPEN_WITHIN_S: Final = 15.0
REFUSALS: Final[dict[type[errors.CoordError], type[store.RefusedError]]] = {
    errors.NoNodeError: store.NoNodeError,
    errors.NodeExistsError: store.ExistsError,
    errors.BadVersionError: store.ConflictError,
    errors.NotEmptyError: store.ConflictError,
    errors.TransactionError: store.ConflictError,
    errors.GuardError: store.ConflictError,
}


def translated(error: errors.CoordError) -> store.StoreError:
    kind = REFUSALS.get(type(error))
    if kind is not None:
        return kind(str(error))
    if error.definite:
        return store.UnavailableError(f"{type(error).__name__} {error}")
    if isinstance(error, errors.SessionExpiredError):
        return store.SessionLostError(str(error))
    return store.InDoubtError(f"{type(error).__name__} {error}")


async def ask(work: Awaitable[T]) -> T:
    """Await a ``coord_client`` call. Raises StoreError."""
    try:
        return await work
    except errors.CoordError as error:
        raise translated(error) from error


class _Dial:
    """A TCP dialer that can drop its connections and refuse new ones, to imitate a crash."""

    def __init__(self, tls: ssl.SSLContext | None) -> None:
        self._dial = TcpDialer(tls)
        self._links: WeakSet[Link] = WeakSet()
        """The connections to drop. There may be several, as when the client changes servers."""
        self._is_over = False

    async def __call__(self, host: Host, link: Link) -> None:
        if self._is_over:
            raise ConnectionRefusedError("the workload disconnected this client")
        self._links.add(link)
        await self._dial(host, link)

    def hang_up(self) -> None:
        self._is_over = True
        for link in list(self._links):
            link.abort("vanished")


class NativeStore(Store):
    kind = "native"

    def __init__(
        self,
        hosts: str,
        writer: Writer,
        *,
        name: str = "jepsen-lite",
        session_timeout_s: float,
        request_timeout_s: float,
        tls: ssl.SSLContext | None = None,
        takeover_s: float = 0.0,
        auth: Sequence[tuple[str, str]] = (),
    ) -> None:
        self.session_timeout_s = session_timeout_s
        self._dial = _Dial(tls)
        self._writer = writer
        self.client = Client(
            hosts,
            SessionSettings(round(session_timeout_s * 1_000), name),
            takeover_ms=round(takeover_s * 1_000),
            request_timeout_s=request_timeout_s,
            machine=self._make_session,
            dial=self._dial,
            auth=auth,
        )
        self._is_open = False

    def _make_session(self, *arguments: Any) -> RecordedSession:
        self._session = RecordedSession(self._writer, self._replied, *arguments)
        return self._session

    @property
    def session_id(self) -> int:
        return self.client.session_id

    def _replied(self) -> str:
        # The last host dialed may not be the one that replied: the client also queries others.
        return self.note_reply(str(self.client._connector.host))

    async def open(self) -> None:
        await ask(self.client.start(OPEN_WITHIN_S))
        self._is_open = True

    async def close(self) -> None:
        if self._is_open:
            with contextlib.suppress(errors.CoordError):
                await self.client.close()

    async def end_session(self) -> None:
        """Close the session. Raises InDoubtError if the session's end is not confirmed."""
        await self.close()
        if not self._session.was_closed:
            raise store.InDoubtError("no reply to the close request")

    def vanish(self) -> None:
        """Imitate a crash: drop the connections for good without ending the session."""
        self._dial.hang_up()

    async def owner(self, path: str) -> tuple[int, int]:
        """Return the znode's ephemeral owner and the read's revision. Raises NoNodeError."""
        node = await ask(self.client.get(path))
        return node.stat.ephemeral_owner, node.revision

    async def get(self, path: str) -> Value:
        node = await ask(self.client.get(path))
        return Value(node.data, node.stat.version, node.stat.czxid, node.revision)

    async def children(self, path: str) -> list[str]:
        return await ask(self.client.children(path))

    async def create(
        self, path: str, data: bytes = b"", *, ephemeral: bool = False, sequential: bool = False
    ) -> Written:
        mode = CreateMode((1 if ephemeral else 0) | (2 if sequential else 0))
        made = await ask(self.client.create(path, data, mode=mode))
        return Written(made.path, made.stat.version, made.stat.czxid, made.stat.mzxid)

    async def set(self, path: str, data: bytes, version: int = -1) -> Written:
        stat = await ask(self.client.set(path, data, version=version))
        return Written(path, stat.version, stat.czxid, stat.mzxid)

    async def delete(self, path: str, version: int = -1) -> int:
        await ask(self.client.delete(path, version=version))
        call = self._session.last_delete
        return call.revision if call and call.args[0].endswith(path) else UNKNOWN_REVISION

    async def commit(self, parts: Sequence[Part]) -> int:
        txn = self.client.transaction()
        for part in parts:
            if isinstance(part, Check):
                txn.check(part.path, part.version)
            elif isinstance(part, Put):
                txn.set(part.path, part.data, version=part.version)
            elif isinstance(part, Make):
                txn.create(part.path, part.data)
            else:
                txn.delete(part.path, version=part.version)
        await ask(txn.commit())
        return UNKNOWN_REVISION
