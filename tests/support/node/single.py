"""A real Node on a simulated disk, alone in its cluster. The test drives time and scheduling."""

from __future__ import annotations

import functools
import hashlib
import random
from collections import deque
from typing import TYPE_CHECKING, Any

from coord.model import requests as rq
from coord.model.acl import OPEN
from coord.model.operations import SEQUENCED
from coord.node.no_host import NO_HOST
from coord.node.node import Node
from coord.node.settings import NodeSettings
from coord.protocol.native.client import ClientCodec, encode_request
from coord.protocol.native.server import NativeCodec
from coord.protocol.sniff import HELLO, VERSION
from coord.raft import Member, Membership, NodeId, RaftConfig
from coord.store.apply.applied import ApplyLimits
from coord.store.memory_store import SimDisk, open_memory_store
from coord.store.store import StoreOptions

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from coord.node.ports import Host, Transport
    from coord.store.log.raft_log import LogWrite

# These servers draw their salts from a seed, so tests ask for the same few password hashes again
# and again. Each takes over 100 ms.
hashlib.scrypt = functools.lru_cache(maxsize=1_024)(hashlib.scrypt)


class Hands:
    """A fake clock, event loop and log writer, which advance only when the test drives them."""

    def __init__(self) -> None:
        self.now_ms = 1_000
        self.soon: deque[Callable[[], object]] = deque()
        self.later: list[tuple[int, int, Callable[[], object], list[bool]]] = []
        self.writes: deque[tuple[LogWrite, Callable[[BaseException | None], None]]] = deque()
        self.disk_works = True
        self.step_ms = 0
        """How far the stopwatch advances at each reading. With 0, no time slice ever ends."""
        self._elapsed_ms = 0

    def stopwatch(self) -> int:
        """Read the clock that measures time slices."""
        self._elapsed_ms += self.step_ms
        return self._elapsed_ms

    def take_ms(self, duration_ms: int) -> None:
        """Advance the clocks as if the current step took ``duration_ms``."""
        self.now_ms += duration_ms
        self._elapsed_ms += duration_ms

    def monotonic_ms(self) -> int:
        return self.now_ms

    def wall_ms(self) -> int:
        return 1_700_000_000_000 + self.now_ms

    def call_soon(self, call: Callable[[], object], /) -> None:
        self.soon.append(call)

    def call_later(self, delay_ms: int, call: Callable[[], object]) -> _Timer:
        cancelled = [False]
        self.later.append((self.now_ms + delay_ms, len(self.later), call, cancelled))
        return _Timer(cancelled)

    def submit(self, write: LogWrite, on_done: Callable[[BaseException | None], None]) -> None:
        """Queue a log write. It stays pending while ``disk_works`` is False."""
        self.writes.append((write, on_done))

    def close(self) -> None:
        """Nothing to release."""


class _Timer:
    def __init__(self, cancelled: list[bool]) -> None:
        self._cancelled = cancelled

    def cancel(self) -> None:
        self._cancelled[0] = True


class NoPeers:
    """A transport for a cluster of one."""

    received_bytes = 0

    def start(self, handler: object) -> None:
        """Do nothing."""

    def set_members(self, membership: Membership) -> None:
        """Do nothing."""

    def set_feature_level(self, level: int) -> None:
        """Do nothing."""

    def settled(self) -> None:
        """Do nothing."""

    def send(self, to: NodeId, messages: Sequence[Any]) -> bool:
        raise AssertionError(f"{messages} for {to} in a cluster of one")

    def close(self) -> None:
        """Do nothing."""


class Link:
    """A fake client connection that decodes and records the node's output."""

    def __init__(self) -> None:
        self.received: list[Any] = []
        self.writes = 0
        self.is_closed = False
        self.is_paused = False
        self._codec = ClientCodec()

    def write(self, data: bytes) -> None:
        assert not self.is_closed, "nothing is sent after close"
        self.writes += 1
        self.received.extend(self._codec.feed(data))

    def close(self) -> None:
        self.is_closed = True

    def pause_reading(self) -> None:
        self.is_paused = True

    def resume_reading(self) -> None:
        self.is_paused = False


class Peer:
    """A client speaking the native protocol."""

    def __init__(self, single: Single, address: str = "198.51.100.7:4000") -> None:
        self.single = single
        self.link = Link()
        self.seq = 0
        self._xid = 0
        self._codec = NativeCodec()
        gateway = single.node.gateway
        self.conn = gateway.open(self.link, self._codec, address)
        self._codec.feed(HELLO + bytes([VERSION]))

    def send(self, *requests: rq.Request, acked: int = 0) -> list[int]:
        """Deliver the requests as one socket read, and return their xids."""
        frames, xids = [], []
        for request in requests:
            self._xid += 1
            seq = 0
            if type(request) in SEQUENCED:
                self.seq += 1
                seq = self.seq
            frames.append(encode_request(self._xid, request, seq, acked))
            xids.append(self._xid)
        self.single.node.gateway.receive(self.conn, self._codec.feed(b"".join(frames)))
        return xids

    def send_raw(self, xid: int, request: rq.Request, seq: int) -> None:
        """Send a request with the given xid and sequence number."""
        self._xid = max(self._xid, xid)
        items = self._codec.feed(encode_request(xid, request, seq, 0))
        self.single.node.gateway.receive(self.conn, items)

    def call(self, request: rq.Request) -> Any:
        """Send a request, run the node until it is idle, and return the reply or None."""
        (xid,) = self.send(request)
        self.single.run()
        return self.reply(xid)

    def reply(self, xid: int) -> Any:
        """The reply to a request, or None if it has not arrived."""
        return next((m for m in self.link.received if getattr(m, "xid", None) == xid), None)

    def connect(self, session: int = 0, secret: bytes = b"", timeout_ms: int = 10_000) -> Any:
        """Open a session or attach to one, and return the reply."""
        return self.call(rq.Connect(session, secret, timeout_ms, 0, "test"))


class Moved:
    """Node 1, driven by the test through ``hands``. ``others`` are the remaining members."""

    def __init__(
        self,
        transport: Transport,
        others: tuple[Member, ...],
        audit: Any = None,
        host: Host = NO_HOST,
        cluster_id: bytes = b"c" * 16,
        seed: int = 7,
        limits: ApplyLimits | None = None,
        **settings: Any,
    ) -> None:
        self.hands = Hands()
        noise = random.Random(seed)
        options = StoreOptions(NodeId(1), noise.randbytes, limits or ApplyLimits())
        store = open_memory_store(SimDisk(), options)
        me = Member(NodeId(1), store.incarnation)
        self.membership = Membership((me, *others))
        store.bootstrap(cluster_id, self.membership)
        store.attach(self.hands.call_soon, self.hands)
        self.store = store
        self.node = Node(
            NodeSettings(
                RaftConfig(NodeId(1), store.incarnation), **{"trust_loopback": True, **settings}
            ),
            store,
            self.hands,
            self.hands,
            transport,
            self.hands,
            noise.randbytes,
            noise.randrange,
            self._fatal,
            stopwatch=self.hands.stopwatch,
            audit=audit,
            host=host,
        )
        self.fatal: BaseException | None = None
        self.node.start()

    def _fatal(self, error: BaseException) -> None:
        self.fatal = error

    def run(self) -> None:
        """Run callbacks and log writes until the node is idle, without firing timers."""
        hands = self.hands
        while hands.soon or (hands.writes and hands.disk_works):
            while hands.soon:
                hands.soon.popleft()()
            if hands.writes and hands.disk_works:
                write, done = hands.writes.popleft()
                self.store.log.write([write])
                done(None)

    def pass_ms(self, duration_ms: int) -> None:
        """Let time pass, tick by tick."""
        end_ms = self.hands.now_ms + duration_ms
        self.run()
        while self.hands.now_ms < end_ms:
            self.hands.now_ms += 10
            due = [timer for timer in self.hands.later if timer[0] <= self.hands.now_ms]
            self.hands.later = [t for t in self.hands.later if t[0] > self.hands.now_ms]
            for _, _, call, cancelled in sorted(due, key=lambda timer: timer[:2]):
                if not cancelled[0]:
                    call()
            self.run()


class Single(Moved):
    """The only member of its cluster, already elected leader."""

    def __init__(self, step_ms: int = 0, **settings: Any) -> None:
        super().__init__(NoPeers(), (), **settings)
        self.pass_ms(2_000)
        self.hands.step_ms = step_ms
        assert self.node.driver.accepts_proposals

    def client(self, address: str = "198.51.100.7:4000") -> Peer:
        """A connected client with a session."""
        peer = Peer(self, address)
        assert peer.connect().code == 0
        return peer


def create(path: str, data: bytes = b"") -> rq.Create:
    """A request to create a persistent znode with an open ACL."""
    return rq.Create(path, data, OPEN, 0, 0)


def put(path: str, data: bytes) -> rq.Set:
    """A request to set a znode's data, whatever its version."""
    return rq.Set(path, data, -1)


def get(path: str, level: int = 1, *, watch: bool = False) -> rq.Get:
    """A get request, by default at the session read level."""
    return rq.Get(path, watch, level)
