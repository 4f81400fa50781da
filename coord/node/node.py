"""Builds one server from its components and passes the driver's events to them.

The clock, scheduler, transport and store are arguments. ``Node`` opens no socket and starts no
thread, so ``coord.app`` and the simulator run the same code.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from coord.model.features import LIMITS_LEVEL
from coord.node.account_admin import AccountAdmin
from coord.node.admin import CALL_MS_MAX, Admin
from coord.node.core.digest_exchange import DigestExchange
from coord.node.core.driver import Driver
from coord.node.core.features import FeatureKeeper
from coord.node.core.forwarding import PROGRESS_CHECK_MS, Forwarder
from coord.node.core.housekeeping import Housekeeping
from coord.node.core.leaders import LeaderBook
from coord.node.core.quota_warnings import QuotaWarnings
from coord.node.core.replacement import MembershipKeeper
from coord.node.core.space_tracker import SpaceBook
from coord.node.disk_guard import DiskGuard
from coord.node.gateway.attach import Attachments
from coord.node.gateway.barrier import ReadBarrier
from coord.node.gateway.early_replies import EarlyReplies
from coord.node.gateway.gateway import Gateway
from coord.node.gateway.hashing import HashQueue
from coord.node.gateway.liveness import Liveness
from coord.node.gateway.logins import Logins
from coord.node.gateway.multi_reads import MultiReads
from coord.node.gateway.queries import Questions
from coord.node.gateway.reads import ReadRounds, ReadServer
from coord.node.gateway.sampler import ADJUST_MS
from coord.node.gateway.sasl import SaslLogins
from coord.node.gateway.streams import Streams
from coord.node.gateway.time_slices import Turns
from coord.node.gateway.traffic import NodeTraffic
from coord.node.gateway.verifier import Verifier
from coord.node.gateway.watch_requests import WatchRequests
from coord.node.inspection import BASELINE_MS, Inspector
from coord.node.peer_router import PeerRouter
from coord.node.periodic import PeriodicTasks
from coord.node.reconfig import Reconfigurer
from coord.node.status import NodeStatus, describe
from coord.node.ticker import Ticker
from coord.node.time_slices import TimeSlices
from coord.raft import NO_NODE, Index, MemberRole, RaftNode
from coord.session.expiry import CHECK_INTERVAL_MS
from coord.session.heartbeats import BATCH_INTERVAL_MS
from coord.store.query.reader import TreeReader
from coord.watch.notify import BOOKMARK_MS
from coord.watch.registry import WatchRegistry

if TYPE_CHECKING:
    from collections.abc import Callable

    from coord.node.ports import Clock, Offload, Scheduler, Transport
    from coord.node.settings import NodeSettings
    from coord.raft.types import NodeId, SnapshotMeta, Term
    from coord.store.apply.applied import AppliedBatch
    from coord.store.log.log_writer import LogWriter
    from coord.store.store import MemberStore

UPKEEP_MS: Final = 100
HANDSHAKE_CHECK_MS: Final = 200
HOUSEKEEPING_MS: Final = 1_000
STUCK_LOOK_MS: Final = 200
REAP_AGAIN_MS: Final = 40
"""Between two batches of nodes to reap when one look has found many."""
BARRIER_MS_MAX: Final = 2_000
"""How long a failed login or an account request waits for this server to catch up."""


def _inline(scheduler: Scheduler) -> Offload:
    """For simulations and tests, which have no threads."""

    def offload(work: Callable[[], Any], done: Callable[[Any], None]) -> None:
        scheduler.call_soon(lambda: done(work()))

    return offload


class Node:
    """A member of the cluster. All methods run on one thread."""

    def __init__(
        self,
        settings: NodeSettings,
        store: MemberStore,
        clock: Clock,
        scheduler: Scheduler,
        transport: Transport,
        log_writer: LogWriter,
        random_bytes: Callable[[int], bytes],
        jitter: Callable[[int], int],
        on_fatal: Callable[[BaseException], None],
        offload: Offload | None = None,
    ) -> None:
        self.settings = settings
        self.store = store
        self.clock = clock
        self._transport = transport
        self._on_fatal = on_fatal
        self.started_ms = clock.monotonic_ms()
        self.id = settings.raft.id
        raft = RaftNode(settings.raft, store.log, jitter, Index(store.machine.applied_index))
        self.raft = raft
        self.log_writer = log_writer
        self.driver = driver = Driver(raft, store, log_writer, transport, scheduler, clock, self)
        self.leaders = LeaderBook(self.id, clock, self.is_linked)
        self.driver.on_transfer = self.leaders.handing_over
        self.reader = TreeReader(store.tree)
        self.registry = WatchRegistry(settings.watches_per_connection_max, settings.watch_bytes_max)
        self.rounds = ReadRounds()
        self.slices = TimeSlices(scheduler, clock)
        self.slices.priority = self.driver.priority
        self.driver.applier.report = self.slices.report
        self.slices.before_turn = self.driver.flush_if_due
        self.turns = Turns(self.slices)
        self.reads = ReadServer(self.reader, self.registry, clock)
        self.streams = Streams(self.registry, self.reader, store, self.turns)
        self.streams.on_crowd = self.driver.outbox.hurry
        self.streams.hold_apply = self._hold_apply
        self.forwarder = Forwarder(self.driver, scheduler)
        self.spaces = SpaceBook(self.id, raft, store, self.is_linked)
        self.liveness = Liveness(
            driver, store, clock, scheduler, self.id, self.rounds, self.spaces, settings.grace_ms
        )
        self.driver.applier.on_quorum = self.liveness.expiry.on_round_confirmed
        self.keeper = MembershipKeeper(self.driver, self.id)
        self.features = FeatureKeeper(self.driver, store, self.id, settings.feature_level)
        self.housekeeping = Housekeeping(self.driver, store, log_writer)
        self._make_accounts(offload or _inline(scheduler), random_bytes)
        self.admin = self._make_admin()
        self.gateway = self._make_gateway(scheduler, random_bytes)
        self.gateway.attachments = self._attachments(random_bytes)
        self.admin.gateway = self.gateway
        self.liveness.gateway = self.gateway
        self.forwarder.bind(self._unapplied)
        self.ticker = Ticker(clock, scheduler, self._tick, self.woke_after_stall, settings.stall_ms)
        self.quota_warnings = QuotaWarnings(clock, lambda: self.driver.is_leader)
        self.digests = DigestExchange(self.id, self.driver, store, on_fatal)
        self.disk_guard = DiskGuard(self.driver, self.spaces, self.gateway)
        self.peers = PeerRouter(
            self.driver,
            self.forwarder,
            self.liveness,
            self.admin,
            self.digests,
            self.keeper,
            self.features,
        )
        self.inspector = Inspector(self, jitter)
        self._membership = raft.membership
        self._periodic = PeriodicTasks(self._upkeep_table())

    def _make_accounts(self, offload: Offload, random_bytes: Callable[[int], bytes]) -> None:
        store, clock, settings, forwarder = self.store, self.clock, self.settings, self.forwarder
        hashing = HashQueue(offload)
        self._barrier = barrier = ReadBarrier(self.rounds, forwarder.wake, clock, BARRIER_MS_MAX)
        self.logins = Logins(
            Verifier(
                lambda: store.machine.accounts,
                settings,
                clock,
                hashing,
                barrier,
                self.turns.slices,
                random_bytes,
            ),
            clock,
            lambda: self.reader.revision,
            forwarder.forward,
            is_required=settings.auth_required,
        )
        self.account_admin = AccountAdmin(
            store,
            forwarder,
            barrier,
            hashing,
            clock,
            random_bytes,
            settings.super_digest,
            self.slices,
        )

    def _make_admin(self) -> Admin:
        return Admin(
            self.driver,
            self.store,
            self.reader,
            self.keeper,
            self.housekeeping,
            self._status_dict,
            self.settings.super_digest,
            self.account_admin,
        )

    def _make_gateway(self, scheduler: Scheduler, random_bytes: Callable[[int], bytes]) -> Gateway:
        turns, applier = self.turns, self.driver.applier
        early = EarlyReplies(
            self.store,
            applier,
            self.reads,
            self.rounds,
            self.registry,
            self.clock,
            self.settings.ephemerals_per_session_max,
        )
        applier.on_behind = early.on_behind
        gateway = Gateway(
            self.store,
            self.reads,
            self.rounds,
            self.streams,
            (
                Questions(self.reads, turns),
                MultiReads(self.reads, turns, self.settings.multi_bytes_max),
                WatchRequests(self.registry, self.reads, turns),
                SaslLogins(self.logins, random_bytes),
                Reconfigurer(
                    self.admin,
                    self.raft,
                    self.store,
                    self.clock,
                    scheduler,
                    is_allowed=self.settings.reconfig,
                ),
            ),
            self.forwarder,
            self.liveness,
            self.admin,
            NodeTraffic(self.clock),
            turns,
            self.logins,
            self.clock,
            early,
            offers_read_only=self.settings.read_only,
            multi_bytes_max=self.settings.multi_bytes_max,
            ephemerals_max=self.settings.ephemerals_per_session_max,
        )
        turns.gateway = gateway
        self.driver.proposals.is_contended = gateway.admission.pacer.is_contended
        return gateway

    def _attachments(self, random_bytes: Callable[[int], bytes]) -> Attachments:
        return Attachments(
            self.gateway,
            self.store,
            self.forwarder,
            self.rounds,
            self.clock,
            random_bytes,
            self.settings.clamp_timeout_ms,
            self._handshake_info,
            self.driver.applier.cost,
            self.settings.sessions_max,
        )

    def _upkeep_table(self) -> tuple[tuple[int, Callable[[], None]], ...]:
        """(interval in ms, what to do that often)."""
        return (
            (UPKEEP_MS, self.keeper.upkeep),
            (UPKEEP_MS, self.features.upkeep),
            (UPKEEP_MS, self._settle),
            (CHECK_INTERVAL_MS, self.liveness.expiry.check),
            (BATCH_INTERVAL_MS, self.liveness.send_batch),
            (HANDSHAKE_CHECK_MS, self.gateway.attachments.expire),
            (PROGRESS_CHECK_MS, self.forwarder.check_progress),
            (PROGRESS_CHECK_MS, self.reads.pages.expire),
            (HOUSEKEEPING_MS, self.housekeeping.check),
            (HOUSEKEEPING_MS, self.disk_guard.check_space),
            (STUCK_LOOK_MS, self.disk_guard.check_log),
            (CALL_MS_MAX, self.admin.expire),
            (HOUSEKEEPING_MS, self.account_admin.expire),
            (HOUSEKEEPING_MS, self.logins.expire),
            (HANDSHAKE_CHECK_MS, self._barrier.check),
            (CALL_MS_MAX, self.gateway.close_idle),
            (self.settings.reap_interval_ms, self._reap),
            (REAP_AGAIN_MS, self._reap_more),
            (BOOKMARK_MS // 2, self._bookmark),
            (ADJUST_MS, self.inspector.sampler.adjust),
            (BASELINE_MS, self.inspector.take_baseline),
        )

    # --- life -----------------------------------------------------------------------------------

    def start(self) -> None:
        """Begin to tick and to talk to peers."""
        self._transport.set_members(self.raft.membership)
        self._transport.start(self.peers)
        self.ticker.start()
        self.driver.wake()

    def stop(self) -> None:
        """Stop at once; the store is closed by the caller."""
        self.ticker.stop()
        self.driver.stop()
        self.reads.pages.close()
        self.reader.close()

    def drain(self) -> None:
        """Send clients to other nodes; they resume there. Leadership is handed over first by
        the caller (:meth:`hand_over`)."""
        self.gateway.draining = True
        self.gateway.end_all("draining", "this server is stopping; reconnect to another")

    def hand_over(self) -> bool:
        """Transfer leadership; False if this server is not the leader or has no successor."""
        return self.driver.hand_over()

    def woke_after_stall(self, gap_ms: int) -> None:
        """The process did not run for ``gap_ms``: its beliefs are stale. Called before any queued
        input is handled."""
        del gap_ms
        self.liveness.slept()
        self.raft.woke_after_stall()
        self.driver.wake()

    def _tick(self) -> None:
        self.liveness.now_ms = self.clock.monotonic_ms()
        self.slices.tick(self.liveness.now_ms)
        self.gateway.tick(has_space=self.store.writes_allowed())
        self.driver.tick()
        if self.liveness.expiry.has_more:
            self.liveness.expiry.check()
        self._periodic.tick()

    @property
    def is_stuck(self) -> bool:
        """Its disk takes nothing: clients are sent away for as long as that lasts."""
        return self.raft.disk_is_stuck or self.driver.applier.is_stuck

    def _settle(self) -> None:
        if self.housekeeping.settle():
            self._transport.settled()

    def _reap(self) -> None:
        self.housekeeping.reap(self.reader)

    def _reap_more(self) -> None:
        if self.housekeeping.has_more_to_reap:
            self._reap()

    def _bookmark(self) -> None:
        self.streams.bookmark(self.gateway.send)
        self.gateway.flush()

    def _hold_apply(self, is_held: bool) -> None:
        self.driver.applier.is_held = is_held
        if not is_held:
            self.driver.wake()

    # --- DriverEvents ---------------------------------------------------------------------------

    def wants_flush(self) -> bool:
        """``on_flush`` would hand something over: a read round waits for a leader, say."""
        return (
            bool(self.forwarder.commands)
            or (self.rounds.is_wanted and self.raft.leader != NO_NODE)
            or self.raft.membership is not self._membership
        )

    def on_flush(self) -> None:
        """Hand gathered commands and read rounds to the core."""
        if self.forwarder.commands:
            self.forwarder.flush()
        if self.rounds.is_wanted:
            self.rounds.start(self.driver)
        if self.raft.membership is not self._membership:
            self._membership = self.raft.membership
            self._transport.set_members(self._membership)
            self.keeper.report()

    def on_send_failed(self, peer: NodeId) -> None:
        """Forwarded commands may be among what was dropped."""
        if peer == self.raft.leader:
            self.forwarder.on_dropped()

    def on_applied(self, batch: AppliedBatch) -> None:
        """Entries were applied: answer, notify, compare."""
        if self.store.machine.feature_level < LIMITS_LEVEL <= self.settings.feature_level:
            self.features.upkeep()  # The first clients of a new cluster need its full limits.
        self.gateway.on_applied(batch)
        if batch.over_quota:
            self.quota_warnings.note(batch.over_quota)
        self.liveness.expiry.on_applied()
        self.digests.on_applied()

    def on_apply_stalled(self) -> None:
        """Writes to the tree keep failing."""
        self.disk_guard.on_apply_stalled()

    def on_reads_confirmed(self, read_id: int) -> None:
        """Serve the reads of that round."""
        self.gateway.on_reads_confirmed(read_id)
        self._barrier.check()

    def on_reads_dropped(self) -> None:
        """Ask again for everything that waits."""
        self.rounds.retry()

    def on_leadership(self, term: Term, leader: NodeId) -> None:
        """Whatever the old leader had not done goes to the new one."""
        self.leaders.changed(term, leader)
        self.liveness.on_leadership()
        self.admin.on_leadership()
        self.rounds.retry()
        if leader:
            self.forwarder.resend()
        self.liveness.expiry.on_applied()

    def on_installed(self) -> None:
        """The tree is another one: every client comes back and resumes."""
        self.gateway.abandon_all("draining", "this server has installed a snapshot; reconnect")
        self.gateway.early.reset()
        self.reads.pages.close()
        self.reader.close()
        self.reader = TreeReader(self.store.tree)
        self.reads.reader = self.streams.reader = self.admin.reader = self.reader
        self.account_admin.abandon()

    def on_snapshot_refused(self, meta: SnapshotMeta) -> None:
        """A follower could not use it."""
        self.housekeeping.on_snapshot_refused(meta)

    def on_fatal(self, error: BaseException) -> None:
        """The node cannot go on."""
        self._on_fatal(error)

    # --- facts ----------------------------------------------------------------------------------

    def _unapplied(self) -> list[bytes]:
        handshakes, accounts = self.gateway.attachments.unapplied(), self.account_admin.unapplied()
        return [*handshakes, *accounts, *self.gateway.unapplied()]

    def is_linked(self, peer: NodeId) -> bool:
        """Whether a link to the peer is up."""
        return peer in self.peers.linked

    @property
    def digest_alarm(self) -> bool:
        """The voters' states differ and none has a majority."""
        return self.digests.alarm

    @property
    def has_joined(self) -> bool:
        """The configuration lists this data directory, and not as one that is yet to vote: until
        then a majority needs the others, however much has been applied here."""
        member = self.raft.membership.find(self.id)
        return (
            member is not None
            and member.incarnation == self.store.incarnation
            and member.role is not MemberRole.JOINING
        )

    def statistics(self) -> NodeStatus:
        """An immutable picture of this node, for status, logs and metrics."""
        return describe(self)

    def _status_dict(self) -> dict[str, Any]:
        return self.statistics().as_dict()

    def _handshake_info(self) -> dict[str, Any]:
        return {
            "node": int(self.id),
            "version": self.settings.version,
            "history_id": self.store.machine.history_id,
            "leader": int(self.raft.leader),
            "drift_ppm": self.settings.drift_ppm,
        }
