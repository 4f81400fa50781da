"""One simulated server: a real Node, store and bootstrap procedure on a simulated machine."""

from __future__ import annotations

import logging
from collections.abc import Callable, Generator, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final

from coord.model import requests as rq
from coord.model.errors import CorruptionError, NewerFormatError, ProtocolError, StorageError
from coord.node.gateway.base.connection import Pause
from coord.node.node import Node
from coord.node.peers.bootstrap import Bootstrapper, Join, NewCluster, Wait, digest_of, hello_after
from coord.node.peers.hello import PROCESS_BYTES, Hello
from coord.node.peers.messages import PEER_TYPES
from coord.node.peers.roster import Roster
from coord.node.settings import NodeSettings
from coord.protocol.native.server import NativeCodec
from coord.protocol.sniff import Front, sniff
from coord.protocol.zookeeper.server import ZooKeeperCodec
from coord.raft import RaftConfig
from coord.raft.types import Incarnation, NodeId
from coord.raft.violation import InvariantViolation, require
from coord.store.apply.applied import ApplyLimits
from coord.store.engine.memory_kv import MemoryEnvironment
from coord.store.log.raft_log import RaftLog
from coord.store.memory_store import SimDisk, open_memory_store
from coord.store.recovery.snapshot_store import SnapshotPolicy
from coord.store.store import MemberStore, StoreOptions
from tests.support.raft_invariants import Key
from tests.support.store.subtree import subtree
from tests.system.sim import rare_paths, upgrade
from tests.system.sim.clients import PORT
from tests.system.sim.engine.disk import SimLogWriter
from tests.system.sim.engine.kernel import US_PER_S, Killed
from tests.system.sim.engine.network import End
from tests.system.sim.engine.peers import SimTransport, host_name
from tests.system.sim.engine.process import Process, ProcessClock
from tests.system.sim.invariants import DurableView
from tests.system.sim.live_digest import LiveDigest
from tests.system.sim.time_slices import SlicedLoop

if TYPE_CHECKING:
    from coord.node.gateway.base.connection import Connection
    from coord.raft import LogSlice
    from coord.store.apply.applied import AppliedBatch
    from coord.store.apply.state_machine import StateMachine
    from tests.system.sim.cluster import Cluster

logging.getLogger("coord.node").addHandler(logging.NullHandler())
"""Silences the servers' warnings, such as those about quotas."""

OWN_MESSAGES: Final = frozenset(PEER_TYPES.values())
_NAMES: Final[dict[type, str]] = {NewerFormatError: "entries-are-known-to-every-member"}
"""The name of the invariant that is violated if a server with a healthy disk fails with this type
of error. Other types are reported as ``healthy-nodes-start`` or ``healthy-nodes-stay``."""
POST_MS_MAX: Final = 20
"""The maximum delay before background work, such as a snapshot, reports its completion."""

FREE_BYTES: Final = 1 << 40

Points = Callable[[str], None]
"""A callback that gets the name of each point at which a test can kill the server
(``kills.POINTS``). It kills the server by raising Killed."""
FULL_SOCKET_MS: Final = 100


class Member:
    """A machine with a disk, on which a server can start, crash and restart.

    ``points`` is called whenever the server reaches one of ``kills.POINTS``.
    """

    def __init__(self, cluster: Cluster, node_id: int, drift_ppm: int) -> None:
        kernel = cluster.kernel
        self.id: int = node_id
        clock = ProcessClock(kernel, rate_ppm=drift_ppm, boot_ms=1_000_000 * node_id)
        self.process = Process(kernel, host_name(node_id), clock)
        self.disk = SimDisk()
        self.disk.tells_boots = cluster.plan.boot_ids
        self.store: MemberStore | None = None
        self.node: Node | None = None
        self.writer: SimLogWriter | None = None
        self.points: Points = lambda _name: None
        self.given: Callable[[list[LogSlice]], list[LogSlice]] = lambda slices: slices
        """A hook that can alter committed entries before they are applied. ``test_controls`` uses
        it to corrupt them, to show that the checkers notice."""
        self.lives = 0
        self.version = cluster.plan.level
        """The highest feature level that the coord version installed on this machine supports."""
        self.digest: LiveDigest
        """The simulator's own computation of the state digest, for the state machine that
        ``watch_machine`` wrapped last."""
        self.may_give_up = False
        """Whether a disk error was injected since the server started. If so, the server may
        exit."""
        self.gave_up: Callable[[], None] = lambda: None
        """Called when the server exits after a disk error, to schedule its restart."""
        self.checked_index = -1
        """The applied index at the last check of the invariants."""
        self._cluster = cluster
        self._random = kernel.streams.get(f"node/{node_id}")
        self._transport: SimTransport | None = None
        self._machine: StateMachine | None = None
        self._key = (NodeId(node_id), Incarnation(0))
        self._view: DurableView | None = None
        """The durable log, read through the running store or else from the disk image."""
        self._lost: dict[Key, DurableView] = {}
        """The logs of wiped data directories. The checker still needs them, because an
        acknowledgement sent before the wipe may count towards a quorum."""
        self.process.on_death.append(self._died)

    @property
    def key(self) -> Key:
        """The (node id, incarnation) by which the Raft checker identifies this data directory."""
        return self._key

    @property
    def leads(self) -> bool:
        """Whether this server believes that it is the leader."""
        return self.node is not None and self.node.driver.is_leader

    @property
    def is_upgraded(self) -> bool:
        """Whether the simulated next version of coord is installed (see ``upgrade``)."""
        return self.version > self._cluster.plan.level

    def holds_everything(self, last: int) -> bool:
        """Whether the server is running and its durable log reaches index ``last``."""
        return self.store is not None and self.store.log.last_index() >= last

    def voters(self) -> frozenset[Key]:
        """Return the voters in this server's membership. The set is empty if the server is down or
        the membership is a joint configuration."""
        if self.node is None or self.node.raft.membership.is_joint:
            return frozenset()
        return frozenset((m.id, m.incarnation) for m in self.node.raft.membership.voters)

    def durable(self, key: Key) -> DurableView | None:
        """Return the durable log of data directory ``key``, which may since have been wiped."""
        if key != self._key:
            return self._lost.get(key)
        if self._view is None:
            image = self.disk.log_image
            if image is None:
                return None
            self._view = DurableView(RaftLog(MemoryEnvironment.from_image(image)))
        return self._view

    def tree(self) -> dict[str, tuple[bytes, bytes]]:
        """Return path → (data, stat) for every znode."""
        assert self.node is not None
        entries = subtree(self.node.reader, "/")
        return {path: (bytes(data), bytes(stat)) for path, data, stat in entries}

    # --- lifecycle ------------------------------------------------------------------------------

    def start(self) -> None:
        """Start the process unless it is running."""
        if not self.process.alive:
            self.process.start()
            self.process.call_soon(self._boot)

    def mend_disk(self) -> None:
        """Clear all injected disk faults."""
        self.disk.free_bytes = FREE_BYTES
        self.disk.snapshot_error = None
        self.disk.fail_tree(None)
        self.disk.fail_log(None)
        if self.writer is not None:
            self.writer.stalled_until_us = 0
            self.writer.release()

    def wipe(self) -> None:
        """Kill the process and delete its data directory."""
        self.process.crash()
        held = self.durable(self._key)
        if held is not None:
            self._lost[self._key] = held
        self.disk.wipe()
        self._key, self._view = (NodeId(self.id), Incarnation(0)), None
        self._cluster.kernel.emit(self.process.name, "wipe")

    def _boot(self) -> None:
        self.points("start")
        self.lives += 1
        self.may_give_up = False
        cluster = self._cluster
        knobs = cluster.plan.knobs
        options = StoreOptions(
            NodeId(self.id),
            self._random.randbytes,
            limits=self._limits()(
                history_entries=knobs.history_entries,
                results_after_end_ms=knobs.results_after_end_ms,
                feature_level=self.version,
            ),
            snapshots=SnapshotPolicy(knobs.log_bytes_min, knobs.log_entries_kept),
        )
        try:
            store = self.store = open_memory_store(self.disk, options)
        except (CorruptionError, NewerFormatError) as error:
            # No simulated fault corrupts stored data, so this error reveals a bug in the server.
            name = _NAMES.get(type(error), "healthy-nodes-start")
            raise InvariantViolation(name, f"node {self.id}: {error}") from error
        self._key, self._view = (store.node_id, store.incarnation), DurableView(store.log)
        self.watch_machine()
        _, membership, _ = store.log.initial_state()
        peer, client = cluster.addresses(self.id)
        own = Hello(
            store.node_id,
            store.incarnation,
            self._random.randbytes(PROCESS_BYTES),
            cluster_id=store.cluster_id or b"",
            empty=store.is_empty() or store.log.is_unlisted,
            membership=membership,
            initial=digest_of(cluster.initial),
            feature_level=self.version,
            upgrade_hold=cluster.plan.holds,
            peer=peer,
            client=client,
            observer=self.id > cluster.plan.nodes + cluster.plan.spares,
        )
        roster = Roster(own.node_id, {m.id: m.peer for m in cluster.initial}, {})
        roster.set_members(membership, 0)
        transport = self._transport = SimTransport(
            cluster.network, self.process, own, roster, lambda: store.machine.applied_index
        )
        if store.is_empty():
            self._found_or_join(transport, store)
        else:
            self._run(transport, store)

    def _found_or_join(self, transport: SimTransport, store: MemberStore) -> None:
        """Bootstrap a new cluster or join an existing one, as ``coord.app`` does."""

        def on_decided(decision: NewCluster | Join) -> None:
            try:
                if isinstance(decision, NewCluster):
                    store.bootstrap(decision.cluster_id, decision.membership)
                else:
                    store.join(decision.cluster_id)
            except StorageError as error:  # A real server exits, and its supervisor restarts it.
                if not any(it.env and it.env.commit_error for it in self.disk.trees.values()):
                    raise
                self._cluster.kernel.schedule(US_PER_S, self.start)
                raise Killed("gave-up") from error
            self._cluster.kernel.emit(self.process.name, type(decision).__name__.lower())
            transport.introduce(hello_after(transport.own, decision))
            self.process.call_soon(lambda: self._run(transport, store))

        def on_waiting(wait: Wait) -> None:
            assert not wait.alarm, wait.reason

        bootstrapper = Bootstrapper(transport.own, self._cluster.initial, on_decided, on_waiting)
        transport.start(bootstrapper)
        bootstrapper.start()

    def _run(self, transport: SimTransport, store: MemberStore) -> None:
        cluster = self._cluster
        stream = cluster.kernel.streams.get(f"disk/{self.id}")
        writer = SimLogWriter(self.process, store.log, stream, cluster.disk)
        writer.points = self._point
        writer.lies = cluster.disks_lie
        self.writer = writer
        store.attach(self._post, writer)
        raft = RaftConfig(store.node_id, store.incarnation, **cluster.plan.knobs.of_raft())
        slices = cluster.kernel.streams.get(f"slices/{self.id}")
        self.loop = loop = SlicedLoop(self.process, slices, cluster.plan.knobs.slice_end_percent)
        settings = NodeSettings(
            raft,
            feature_level=self.version,
            hold=cluster.plan.holds,
            trust_loopback=True,
            read_only=cluster.plan.read_only,
            linearizable_reads=cluster.plan.linearizable_reads,
        )
        node = self.node = Node(
            replace(settings, **cluster.settings),
            store,
            self.process.clock,
            loop,
            _CheckedTransport(self, transport),
            writer,
            self._random.randbytes,
            self._random.randrange,
            self._fatal,
            stopwatch=loop.stopwatch,
        )
        cluster.invariants.started(self, node)
        cluster.sabotage(self)
        node.start()
        cluster.network.listen(self.process, PORT, self._accept)
        if self.is_upgraded:
            upgrade.Marker(self, node)

    def _limits(self) -> type[ApplyLimits]:
        return upgrade.next_limits(self.version) if self.is_upgraded else ApplyLimits

    def reached(self, situation: str) -> None:
        """Count one of ``run.SITUATIONS``."""
        self._cluster.invariants.reached[situation] += 1

    def _post(self, call: Callable[[], None]) -> None:
        def answer() -> None:
            self.points("before-answer")
            call()
            self.points("after-answer")

        self.process.call_later(self._random.randrange(POST_MS_MAX), answer)

    def _fatal(self, error: BaseException) -> None:
        if not self.may_give_up:
            raise InvariantViolation(_NAMES.get(type(error), "healthy-nodes-stay"), str(error))
        self.reached("disk error ended a node")
        self.gave_up()
        raise Killed("gave-up")

    def _died(self, power: bool) -> None:
        if self.writer is not None:
            self.writer.process_died()
        self.disk.crash(power=power)
        self._cluster.network.process_died(self.process, power=power)
        if self.node is not None:
            self._cluster.invariants.reached["apply stalled"] += self.node.disk_guard.apply_stalls
            self._cluster.invariants.stopped(self)
        self.node = self.store = self.writer = self._transport = self._machine = None
        self._view = None

    # --- hooks for the checks -------------------------------------------------------------------

    def has_moved(self) -> bool:
        """Whether the state machine or its applied index has changed since the last check.

        This is called after every event of the server.
        """
        store = self.store
        if store is None:
            return False
        machine = store.machine
        return machine is not self._machine or machine.applied_index != self.checked_index

    def watch_machine(self) -> None:
        """Wrap a newly opened or installed state machine, so that what it applies is checked."""
        assert self.store is not None
        machine = self.store.machine
        if machine is self._machine:
            return
        self._machine = machine
        if upgrade.met_both_widths(machine):
            self.reached("records of both widths")
        self.digest = LiveDigest(machine)
        apply_steps = machine.apply_steps

        def watched(
            slices: list[LogSlice], changes_max: int = 0
        ) -> Generator[None, None, AppliedBatch]:
            self._point("before-apply")
            self._cluster.invariants.applying(self, slices, self._cluster.kernel.now_us)
            batch = yield from apply_steps(self.given(slices), changes_max)
            self._point("after-apply")
            return batch

        # Patch only this instance, not its class.
        machine.apply_steps = watched  # type: ignore[method-assign]

    def _point(self, name: str) -> None:
        self.points(name)

    def sent(self, messages: Sequence[Any]) -> None:
        """Check messages that the server is about to send to a peer."""
        if self.writer is not None and self.writer.has_failed:
            detail = f"node {self.id} knows that its log may not hold what it says"
            raise InvariantViolation("silent-after-failed-sync", detail)
        for message in messages:
            if type(message) not in OWN_MESSAGES:
                self._cluster.invariants.sent(self, message)

    # --- clients --------------------------------------------------------------------------------

    def _accept(self, end: End, greeting: str) -> str | None:
        if self.node is None:
            return None
        end.handler = _Front(self, self.node, end, greeting, self._cluster.plan.full_socket_percent)
        return "welcome"


class _CheckedTransport:
    """A transport that checks each message against the invariants before sending it."""

    def __init__(self, member: Member, inner: SimTransport) -> None:
        self._member = member
        self._inner = inner
        self.start = inner.start
        self.set_members = inner.set_members
        self.set_feature_level = inner.set_feature_level
        self.settled = inner.settled
        self.reset = inner.reset
        self.close = inner.close

    @property
    def received_bytes(self) -> int:
        return self._inner.received_bytes

    def send(self, to: NodeId, messages: Sequence[Any]) -> bool:
        self._member.sent(messages)
        return self._inner.send(to, messages)


class _Front:
    """The server's end of a simulated client connection, in place of
    ``coord.server.connection``."""

    def __init__(
        self, member: Member, node: Node, end: End, address: str, full_percent: int
    ) -> None:
        self._full_percent = full_percent
        self._is_full = False
        self._wants_pipelining = False
        self._member = member
        self._node = node
        self._end = end
        self._address = address
        self._codec: NativeCodec | ZooKeeperCodec | None = None
        self._conn: Connection | None = None

    def on_item(self, item: bytes) -> None:
        self._node.ticker.check()
        if self._codec is None or self._conn is None:
            self._codec = ZooKeeperCodec() if sniff(item) is Front.ZOOKEEPER else NativeCodec()
            self._conn = self._node.gateway.open(self, self._codec, self._address)
        try:
            items = self._codec.feed(item)
        except ProtocolError as error:
            raise AssertionError(f"a simulated client broke the protocol: {error}") from error
        if items:
            if self._conn.session and rare_paths.is_observer(self._node):
                self._member.reached("client on an observer")
            self._wants_pipelining |= any(type(it[1]) is rq.Pipeline for it in items)
            overtaken = self._conn.overtaken
            self._node.gateway.receive(self._conn, items)
            if self._conn.overtaken > overtaken:
                self._note_overtaken(self._conn, self._conn.overtaken - overtaken)

    def _note_overtaken(self, conn: Connection, count: int) -> None:
        """Check and count the last ``count`` requests that the connection's writes overtook."""
        if conn.is_zookeeper:
            self._member.reached("ZooKeeper read overtaken")
            return
        require(
            self._wants_pipelining,
            "overtaking-on-request",
            f"a write of {conn.client} overtook a read, but the client did not ask for pipelining",
        )
        groups = self._node.gateway.dispatcher.pipelining.commands.values()
        reads = [read for group in groups if group.conn is conn for read in group.reads]
        for read in reads[-count:]:
            if name := rare_paths.NATIVE_OVERTAKEN.get(type(read.request)):
                self._member.reached(name)

    def on_end(self) -> None:
        if self._conn is not None:
            self._node.gateway.closed_by_client(self._conn)
            self._node.gateway.lost(self._conn)

    def write(self, data: bytes) -> None:
        self._member.points("before-reply")
        self._end.write(data)
        if self._full_percent and self._conn is not None:
            self._fill(self._conn)

    def _fill(self, conn: Connection) -> None:
        """Sometimes report a full socket, from within the write as asyncio does.

        Once the faults have ended, a client reads replayed events at full speed. Its replies follow
        those events, so it would never be served if it read them more slowly than they occur.
        """
        if self._member._cluster.is_healed and conn.pause_reasons & int(Pause.REPLAY):
            return
        stream = self._end.network.kernel.streams.get("full-sockets")
        if not self._is_full and stream.randrange(100) < self._full_percent:
            self._is_full = True
            self._node.gateway.congested(conn)
            self._member.process.call_later(
                stream.randrange(FULL_SOCKET_MS), lambda: self._drain(conn)
            )
            if conn.overtaken:
                self._member.reached("overtaken on a full socket")

    def _drain(self, conn: Connection) -> None:
        self._is_full = False
        if not self._end.closed:
            self._node.gateway.drained(conn)

    def close(self) -> None:
        self._end.close()

    def pause_reading(self) -> None:
        self._end.pause_reading()

    def resume_reading(self) -> None:
        self._end.resume_reading()
