"""A real server on a simulated disk, which clients reach through a faulty network in memory.

The hosts n1, n2 and n3 all lead to one ``Node``, so they behave like servers that never lag. Its
clock follows that of the clients' event loop, which may be virtual. Bytes travel by ``call_soon``,
and the server finishes each request before it reads the next, so tests are repeatable.
"""

from __future__ import annotations

import asyncio
import threading
from collections import deque
from contextlib import contextmanager
from functools import partial
from typing import NamedTuple

from coord.model import commands
from coord.model import requests as rq
from coord.model.acl import ALL, READ, Acl
from coord.model.errors import SessionExpiredError, TooLargeError
from coord.model.limits import JOURNAL_BLOCK_ENTRIES, TICK_MS
from coord.model.operations import SEQUENCED
from coord.model.paths import join
from coord.model.znode import Stat
from coord.node.periodic import UPKEEP_MS
from coord.protocol.framing import FrameSplitter, frame
from coord.protocol.native.server import NativeCodec
from coord_client._network.cluster_choice import IDENTIFY
from tests.support.node import accounts
from tests.support.node.single import Single, create

HOSTS = ("n1", "n2", "n3")
CLIENT_IP = "10.0.0.1"


class Znode(NamedTuple):
    """A znode as the server stores it."""

    data: bytes
    stat: Stat
    children: list[str]


class MemoryCluster:
    """The server and its network. ``settings`` are those of ``Single``."""

    connect_string = ",".join(HOSTS)

    def __init__(self, **settings):
        self.server = Single(**settings)
        self.connections: list[Connection] = []
        self.dials: list[str] = []
        self.received = []
        """Every request that was not lost, as (xid, request, seq, acked)."""
        self.applied = []
        """Every write that entered the log, including those that failed there."""
        self.heard_s: dict[int, float] = {}
        """The loop's time at each session's last request, by session id."""
        self.down: set[str] = set()
        """The hosts that refuse new connections."""
        self.frozen: set[str] = set()
        """The hosts that accept connections but read nothing."""
        self.requests_to_lose = 0
        """This many requests, other than handshakes, break their connection instead of arriving."""
        self.replies_to_lose = 0
        """This many writes break their connection between their commit and their reply."""
        self.withheld: set[type] = set()
        """Requests of these types vanish."""
        self.request_delay_s = lambda _request, _seq: 0
        """How late a request reaches the server. Later ones may overtake it."""
        self.reply_delay_s = 0
        self.pages_only = False
        """Whether a listing of children is refused as too large unless it is paged."""
        self.before_request = lambda _request: None
        """Called just before the server reads each request."""
        self.before_multi = None
        """Called once, just before the server reads the next transaction."""
        self.keeps_time = True
        """If False, the server's timers never fire: it expires no session, and answers pings at
        once. Set that in tests that last for virtual hours, which its idle ticks would slow."""
        self._refusals: dict[type, deque] = {}
        self._lock = threading.RLock()  # A blocking client runs the server on its own thread.
        self._loop = None
        self._offset_ms = 0

    # --- running the server ---------------------------------------------------------------------

    async def dial(self, host, link):
        """The ``dial`` argument of a client."""
        self.dials.append(host.name)
        await asyncio.sleep(0)
        if host.name in self.down or host.name not in HOSTS:
            raise ConnectionRefusedError(f"{host} refuses")
        link.connection_made(self.accept(host.name, link))

    def accept(self, host, protocol):
        """Connect an ``asyncio.Protocol`` to the server, and return its transport."""
        loop = asyncio.get_running_loop()
        with self._lock:
            if loop is not self._loop:
                self._loop = loop
                self._offset_ms = self.server.hands.now_ms - round(loop.time() * 1_000)
                self._keep_time(loop)
        with self.running():
            self.connections.append(connection := Connection(self, host, protocol))
        return connection

    def _keep_time(self, loop):
        if loop is self._loop and self.keeps_time:
            with self.running():
                loop.call_later(UPKEEP_MS / 1_000, self._keep_time, loop)

    @contextmanager
    def running(self):
        """Bring the server up to the present, and let it finish the work that the block starts."""
        with self._lock:
            server = self.server
            if self._loop is not None and self._loop.is_running():
                behind_ms = round(self._loop.time() * 1_000) + self._offset_ms - server.hands.now_ms
                # With all hosts down the cluster has stopped, so its sessions do not age.
                if self.keeps_time and (self.connections or not self.down.issuperset(HOSTS)):
                    server.pass_ms(behind_ms - behind_ms % TICK_MS)
                else:
                    self._offset_ms -= behind_ms
            yield server.node
            server.run()
            assert server.fatal is None

    def set_wall_clock(self, clock):
        """Make the server take the time of day from ``clock``, which returns seconds."""
        self.server.hands.wall_ms = lambda: round(clock() * 1_000)

    # --- the server's state ---------------------------------------------------------------------

    @property
    def nodes(self):
        """The znodes by path, without the server's own below /zookeeper."""
        found, paths = {}, ["/"]
        with self.running() as node:
            for path in paths:
                (data, stat), names = node.reader.get(path), node.reader.children(path)[0]
                found[path] = Znode(data, Stat.unpack(stat), sorted(names))
                paths += {join(path, name) for name in names} - {"/zookeeper"}
        return dict(sorted(found.items()))

    @property
    def sessions(self):
        """The rows of the open sessions, by id."""
        with self.running() as node:
            return {row.id: row for row in node.store.machine.sessions}

    @property
    def sessions_opened(self):
        """How many sessions there have ever been."""
        return self.server.node.liveness.controls[commands.OPEN_SESSION]

    @property
    def revision(self):
        """The index of the last applied entry."""
        return self.server.store.machine.applied_index

    @property
    def watched(self):
        """The path of each open watch stream, sorted."""
        with self.running() as node:
            return sorted(it.path for it in node.registry.streams() if not it.owner.is_lost)

    def connection_of(self, session):
        """The newest connection to which the session was attached."""
        return next(it for it in reversed(self.connections) if it.conn.session == session)

    def host_of(self, session):
        """The host through which the session is attached."""
        return self.connection_of(session).host

    # --- what other clients and the leader do ---------------------------------------------------

    def write(self, *requests):
        """Send requests in a session of their own, from loopback. Each must succeed."""
        with self.running():
            peer = self.server.client("127.0.0.1:4000")
            for request in (*requests, rq.Close()):
                reply = peer.call(request)
                assert reply.code == 0, reply
            self.server.node.gateway.lost(peer.conn)

    def create(self, path, data=b""):
        """Create a persistent znode."""
        self.write(create(path, data))

    def remove(self, path):
        self.write(rq.Delete(path, -1))

    def add_user(self, name, password):
        """Create an account. Without one, the server accepts any password for the name."""
        self.write(accounts.request("add_user", name=name, password=password))

    def set_readable(self, path, *, readable):
        """Give everyone all permissions on a znode, or all except that to read it."""
        self.write(rq.SetAcl(path, (Acl(ALL if readable else ALL - READ, "world", "anyone"),), -1))

    def expire(self, session, **reason):
        """Expire a session now, as the leader does after its timeout."""
        with self.running() as node:
            if row := node.store.machine.sessions.get(session):
                node.forwarder.forward(commands.expire_session(session, row.generation, reason))

    def expire_silently(self, session):
        """Expire a session and lose the notice. The client's next request meets a reset."""
        for connection in self.connections:
            connection.is_mute |= connection.conn.session == session
        self.expire(session)

    def compact(self):
        """Drop all history, and the records of ended sessions whose retention is over."""
        with self.running() as node:
            # Only complete blocks can be dropped, so repeat the command to complete the last one.
            for _ in range(JOURNAL_BLOCK_ENTRIES + 1):
                node.forwarder.forward(commands.drop_history(self.revision + 1))

    # --- faults ---------------------------------------------------------------------------------

    def cut(self):
        """Reset every connection."""
        for connection in tuple(self.connections):
            connection.reset()

    def kill(self, host):
        """Make the host refuse connections, and reset those that it has."""
        self.down.add(host)
        for connection in tuple(self.connections):
            if connection.host == host:
                connection.reset()

    def freeze(self, host):
        """Make the host read nothing, although it still accepts connections."""
        self.frozen.add(host)

    def delay_commits(self, delay_s):
        """Make each write to the log take this long. ``write`` cannot be used afterwards."""
        hands = self.server.hands
        submit = hands.submit

        def finish(*write):
            with self.running():
                submit(*write)

        hands.submit = partial(self._loop.call_later, delay_s, finish)

    def refusals(self, kind):
        """The errors that answer the next requests of this type, in place of the server.

        A SessionExpiredError also expires the session, so it arrives before the server's notice.
        """
        return self._refusals.setdefault(kind, deque())


class Connection(asyncio.Transport):
    """A client's transport. ``conn`` is the server's record of the connection."""

    def __init__(self, cluster, host, protocol):
        super().__init__()
        self.host = host
        self.writes = 0
        """The number of the client's socket writes."""
        self.is_deaf = False
        """Whether what the client sends vanishes."""
        self.is_mute = False
        """Whether what the server sends vanishes."""
        self.has_gap = False
        """Whether anything has vanished in either of these ways."""
        self.cut_after = 0
        """The number of frames that reach the client before a reset, or 0 for no reset."""
        self._cluster = cluster
        self._protocol = protocol
        self._loop = asyncio.get_running_loop()
        self._codec = NativeCodec()
        self._splitter = FrameSplitter()
        self._to_client = deque()
        self._is_gone = False
        self._gateway = cluster.server.node.gateway
        self.conn = self._gateway.open(_ServerEnd(self), self._codec, f"{CLIENT_IP}:5")

    def write(self, data):
        self.writes += 1
        self._loop.call_soon(self._arrive, bytes(data))

    def abort(self):
        """Close the connection from the client's side."""
        self._end(None)

    close = abort

    def is_closing(self):
        return self._is_gone

    def reset(self):
        self._end(ConnectionResetError("reset by peer"))

    def _end(self, error):
        with self._cluster.running():
            if not self._is_gone:
                self._is_gone = True
                self._cluster.connections.remove(self)
                if not self.is_deaf:
                    self._gateway.closed_by_client(self.conn)
                self._gateway.lost(self.conn)
                self._loop.call_soon(self._protocol.connection_lost, error)

    # --- towards the server ---------------------------------------------------------------------

    def _arrive(self, data):
        cluster = self._cluster
        self.has_gap |= self.is_deaf
        if self._is_gone or self.is_deaf or self.host in cluster.frozen:
            return
        if self.conn.is_lost and self.is_mute:
            self.reset()  # The client has missed the close.
            return
        for item in self._codec.feed(data):
            if delay_s := cluster.request_delay_s(*item[1:3]):
                self._loop.call_later(delay_s, self._take, item)
            else:
                self._take(item)

    def _take(self, item):
        cluster, (xid, request, seq, _) = self._cluster, item
        if self.conn.is_lost:
            return
        if cluster.requests_to_lose and type(request) is not rq.Connect and request != IDENTIFY:
            cluster.requests_to_lose -= 1
            self.reset()
            return
        cluster.received.append(item)
        is_write = type(request) in SEQUENCED
        is_next = is_write and seq == self.conn.next_seq
        # The server itself refuses the writes that follow a refused one, as out of sequence.
        is_refusable = is_next if is_write else request != IDENTIFY
        if is_refusable and (errors := cluster.refusals(type(request))):
            self.send(self._codec.error(xid, cluster.revision, error := errors.popleft()))
            if isinstance(error, SessionExpiredError):
                cluster.expire(self.conn.session)
        elif cluster.pages_only and type(request) is rq.Children and not request.limit:
            self.send(self._codec.error(xid, cluster.revision, TooLargeError("list it in pages")))
        elif type(request) not in cluster.withheld:
            self._serve(item, is_next=is_next)
            if is_write and cluster.replies_to_lose:
                cluster.replies_to_lose -= 1
                self.reset()

    def _serve(self, item, *, is_next):
        cluster, (_, request, seq, _) = self._cluster, item
        cluster.before_request(request)
        if is_next and type(request) is rq.Multi and cluster.before_multi:
            action, cluster.before_multi = cluster.before_multi, None
            action()
        with cluster.running() as node:
            if not self.conn.is_lost:
                self._gateway.receive(self.conn, [item])
            if type(request) is rq.Ping and not cluster.keeps_time:
                node.liveness.send_batch()
        cluster.heard_s[self.conn.session] = self._loop.time()
        if is_next and self.conn.next_seq > seq:
            cluster.applied.append(request)

    # --- towards the client ---------------------------------------------------------------------

    def send(self, data):
        """Send the client these frames, one at a time."""
        for payload in self._splitter.feed(data):
            self._later(partial(self._deliver, frame(payload)))

    def closed_by_server(self):
        """Close the connection after the frames that are on their way."""
        self._cluster.server.hands.call_soon(partial(self._gateway.lost, self.conn))
        self._later(self.abort)

    def _later(self, call):
        if self._is_gone:
            return
        self._to_client.append(call)  # Timers with the same deadline may fire in any order.
        if self._cluster.reply_delay_s:
            self._loop.call_later(self._cluster.reply_delay_s, self._next)
        else:
            self._loop.call_soon(self._next)

    def _next(self):
        call = self._to_client.popleft()
        self.has_gap |= self.is_mute
        if not self._is_gone and not self.is_mute:
            call()

    def _deliver(self, data):
        self._protocol.data_received(data)
        if self.cut_after:
            self.cut_after -= 1
            if not self.cut_after:
                self.reset()


class _ServerEnd:
    """The ``ClientLink`` of a connection. The network has unlimited buffers."""

    def __init__(self, connection):
        self.write = connection.send
        self.close = connection.closed_by_server

    def pause_reading(self):
        pass

    def resume_reading(self):
        pass
