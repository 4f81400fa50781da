"""A store that uses kazoo, against ZooKeeper or coord."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

from kazoo import exceptions
from kazoo.client import KazooClient
from kazoo.handlers.threading import AsyncResult, SequentialThreadingHandler

from coord_client._network.hosts import Host
from jepsen_lite.clients.calls import plain
from jepsen_lite.clients.store import (
    Check,
    ConflictError,
    ExistsError,
    InDoubtError,
    Make,
    NoNodeError,
    Part,
    Put,
    RefusedError,
    Store,
    StoreError,
    UnavailableError,
    Value,
    Written,
)
from jepsen_lite.history import UNKNOWN_REVISION, Call, Outcome

if TYPE_CHECKING:
    from kazoo.interfaces import IAsyncResult

    from coord.tls.files import TlsFiles
    from jepsen_lite.history_file import Writer

REFUSALS: Final[tuple[tuple[type[Exception], type[RefusedError]], ...]] = (
    (exceptions.NoNodeError, NoNodeError),
    (exceptions.NodeExistsError, ExistsError),
    (exceptions.BadVersionError, ConflictError),
    (exceptions.NotEmptyError, ConflictError),
    (exceptions.RolledBackError, ConflictError),
)
OPEN_WITHIN_S: Final = 15.0
_RETRY: Final = {"max_tries": -1, "delay": 0.05, "max_delay": 0.5, "backoff": 2}

logging.getLogger("kazoo.client").setLevel(logging.CRITICAL)


def translated(error: Exception) -> StoreError:
    for kind, refusal in REFUSALS:
        if isinstance(error, kind):
            return refusal(str(error))
    return InDoubtError(f"{type(error).__name__} {error}")


def _rotated(hosts: str, first: int) -> str:
    listed, slash, chroot = hosts.partition("/")
    addresses = listed.split(",")
    first %= len(addresses)
    return ",".join(addresses[first:] + addresses[:first]) + slash + chroot


class _Result(AsyncResult):  # type: ignore[misc]
    """A result that saves the client's session id and last zxid when the reply arrives, before
    later replies can change them."""

    def set(self, value: Any = None) -> None:
        client = self._handler.client
        self.session, self.zxid = (client.client_id or (0,))[0], client.last_zxid
        super().set(value)


class _Handler(SequentialThreadingHandler):  # type: ignore[misc]
    """Remembers the address of the latest connection, which kazoo does not expose."""

    address = ""
    client: Any = None

    def async_result(self) -> _Result:
        return _Result(self)

    def create_connection(self, address: tuple[str, int], **options: Any) -> Any:
        connection = super().create_connection(address=address, **options)
        self.address = str(Host(*address))
        return connection


class KazooStore(Store):
    """A session over ZooKeeper's protocol.

    ``barrier`` is the request that precedes ``get`` and ``children`` to make them linearizable:
    "sync", "write" or "none". A sync is enough for coord. ZooKeeper needs a write, because its sync
    does not contact a quorum.

    With ``first_host``, the client tries the hosts in order from that position, not at random.
    """

    kind = "kazoo"

    def __init__(
        self,
        hosts: str,
        number: int,
        *,
        barrier: str,
        session_timeout_s: float,
        request_timeout_s: float,
        tls: TlsFiles | None = None,
        auth: Sequence[tuple[str, str]] = (),
        first_host: int | None = None,
        writer: Writer | None = None,
    ) -> None:
        files = zip(("ca", "certfile", "keyfile"), tls or (), strict=False)
        self._client: Any = KazooClient(
            hosts=hosts if first_host is None else _rotated(hosts, first_host),
            randomize_hosts=first_host is None,
            handler=_Handler(),
            timeout=session_timeout_s,
            connection_retry=_RETRY,
            command_retry={"max_tries": 0},
            auth_data=list(auth),
            use_ssl=tls is not None,
            **{name: str(path) for name, path in files if path},
        )
        self._client.handler.client = self._client
        self._writer = writer
        self._barrier = barrier
        self._own = f"/jepsen-barrier-{number}"
        self._timeout_s = request_timeout_s

    @property
    def session_id(self) -> int:
        known = self._client.client_id
        return 0 if known is None else int(known[0])

    async def open(self) -> None:
        connected = self._client.start_async()
        if not await asyncio.to_thread(connected.wait, OPEN_WITHIN_S):
            raise UnavailableError("timed out opening a session")
        if self._barrier == "write":
            await self.ensure(self._own)

    async def close(self) -> None:
        await asyncio.to_thread(self._stop)

    def _stop(self) -> None:
        self._client.stop()
        self._client.close()

    async def _ask(self, asked: IAsyncResult) -> Any:
        """Await the result of a request. Raises StoreError."""
        loop = asyncio.get_running_loop()
        answered = asyncio.Event()

        def completed(address: str) -> None:
            if asked.exception is None or isinstance(translated(asked.exception), RefusedError):
                self.note_reply(address)
            answered.set()

        # Read the address in kazoo's thread, because kazoo may reconnect before the loop runs.
        asked.rawlink(lambda _: loop.call_soon_threadsafe(completed, self._client.handler.address))
        try:
            async with asyncio.timeout(self._timeout_s):
                await answered.wait()
        except TimeoutError:
            raise InDoubtError("request timed out") from None
        if asked.exception is not None:
            raise translated(asked.exception) from asked.exception
        return asked.value

    async def _pipelined(self, path: str, data: bytes | None) -> int:
        """Send a write, or a read without a preceding sync, and record it for the ``order``
        checker. Returns the reply's zxid."""
        assert self._writer is not None
        if data is None:
            call = Call(0, 0, "get", [path], time.monotonic_ns(), level=1)
            asked = self._client.get_async(path)
        else:
            call = Call(0, 0, "set", [path, plain(data), -1], time.monotonic_ns())
            asked = self._client.set_async(path, data)
        try:
            body = plain(await self._ask(asked))
            call.outcome, call.body = Outcome.OK, body if data is None else [body]
            call.session, call.revision = asked.session, asked.zxid
            call.node = self.last_reply.server if self.last_reply else None
        finally:
            call.complete_ns = time.monotonic_ns()
            self._writer.call(call)
        return call.revision

    async def _fresh(self, path: str) -> None:
        """Make the next read linearizable, unless ``barrier`` is "none"."""
        if self._barrier == "write":
            await self._ask(self._client.set_async(self._own, b""))
        elif self._barrier == "sync":
            await self._ask(self._client.sync_async(path))

    async def get(self, path: str) -> Value:
        await self._fresh(path)
        data, stat = await self._ask(self._client.get_async(path))
        return Value(data, stat.version, stat.czxid)

    async def children(self, path: str) -> list[str]:
        await self._fresh(path)
        return list(await self._ask(self._client.get_children_async(path)))

    async def create(
        self, path: str, data: bytes = b"", *, ephemeral: bool = False, sequential: bool = False
    ) -> Written:
        made, stat = await self._ask(
            self._client.create_async(
                path, data, ephemeral=ephemeral, sequence=sequential, include_data=True
            )
        )
        return Written(made, stat.version, stat.czxid, stat.mzxid)

    async def set(self, path: str, data: bytes, version: int = -1) -> Written:
        stat = await self._ask(self._client.set_async(path, data, version))
        return Written(path, stat.version, stat.czxid, stat.mzxid)

    async def delete(self, path: str, version: int = -1) -> int:
        await self._ask(self._client.delete_async(path, version))
        return UNKNOWN_REVISION

    async def commit(self, parts: Sequence[Part]) -> int:
        txn = self._client.transaction()
        for part in parts:
            if isinstance(part, Check):
                txn.check(part.path, part.version)
            elif isinstance(part, Put):
                txn.set_data(part.path, part.data, part.version)
            elif isinstance(part, Make):
                txn.create(part.path, part.data)
            else:
                txn.delete(part.path, part.version)
        results = await self._ask(txn.commit_async())
        failed = [each for each in results if isinstance(each, Exception)]
        if failed:
            raise ConflictError(", ".join(type(each).__name__ for each in failed))
        return UNKNOWN_REVISION
