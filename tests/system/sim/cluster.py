"""A simulated cluster with its servers, clients and faults, and the phases of a run."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from typing import Any, Final

from coord.model.types import SessionId
from coord.node.peers.bootstrap import InitialMember
from coord.raft.types import NodeId
from coord.raft.violation import require
from coord.session.tracker import extension_ms_max
from tests.system.sim import apps, bulk_and_user_programs, programs
from tests.system.sim.app_client import AppClient
from tests.system.sim.chores import EndState, Setup
from tests.system.sim.clients import SimClient
from tests.system.sim.engine.disk import DiskConditions
from tests.system.sim.engine.kernel import US_PER_MS, US_PER_S, Kernel
from tests.system.sim.engine.network import Conditions, Network
from tests.system.sim.engine.peers import host_name
from tests.system.sim.engine.trace import Trace
from tests.system.sim.faults import accounts
from tests.system.sim.faults.clocks import WILD_PPM
from tests.system.sim.healing import Settled, Stuck, banish, choose_core
from tests.system.sim.history import FINAL_READER, History
from tests.system.sim.invariants import Invariants
from tests.system.sim.library import LibraryClient
from tests.system.sim.member import Member
from tests.system.sim.nemesis import Nemesis
from tests.system.sim.operator import PATIENCE_US, Operator
from tests.system.sim.pipelines import Pipeline
from tests.system.sim.plan import Plan
from tests.system.sim.quota_and_read_programs import Asker, Directory, Limited, Reader
from tests.system.sim.rolling import RollingRestart, check_ready
from tests.system.sim.zk_client import ZkClient
from tests.system.sim.zk_query_clients import AskingClient, ReadOnlyClient

SETUP_US: Final = 30 * US_PER_S
SETUP_TIMEOUT_MS: Final = 30_000
ENOUGH_US: Final = 60 * US_PER_S
"""The time allowed after healing to complete the plan's ``operations_min``."""
WRITABLE_US: Final = 8 * US_PER_S
"""Ten election timeouts: the time allowed after healing for the cluster to serve its clients."""
CONVERGED_US: Final = 24 * US_PER_S
"""Thirty election timeouts: the limit for all members to reach the same index and digest."""
ROOM_US: Final = 200 * US_PER_MS
"""Ten ticks: the limit for a server to notice that its disk has free space again."""


PAIRED: Final = frozenset({"holder", "restricted"})
"""Workloads that run on two clients, because a single client would have no competitor."""
PlainClient = SimClient | LibraryClient | ZkClient
Client = PlainClient | AppClient
_CLIENTS: Final[dict[str, tuple[type[PlainClient], ...]]] = {
    "restricted": (SimClient,),
    "user": (SimClient,),
    "limited": (SimClient, LibraryClient),
    "reader": (ReadOnlyClient,),
    "asker": (AskingClient,),
}
"""Workloads that need particular client types. For example, ``limited`` cannot use a ZooKeeper
client, which gets the same error code for an exceeded quota and a full disk."""


class Cluster:
    """The servers, clients, network and history of one run."""

    def __init__(self, plan: Plan, trace: Trace | None = None) -> None:
        self.plan = plan
        self.kernel = Kernel(plan.seed, trace)
        self.network = Network(self.kernel, Conditions())
        self.disks_lie = False
        self.settings: dict[str, Any] = {}
        """Fields of ``NodeSettings`` that a scenario sets on every server."""
        self.sabotage: Callable[[Member], None] = lambda _member: None
        """Called at each start of a server, so that ``test_controls`` can break it on purpose."""
        self.is_healed = False
        self.history = History(
            clocks_within_bounds=not plan.wild_clocks,
            linearizable_reads=plan.linearizable_reads,
        )
        self.disk = DiskConditions()
        self.initial = [
            InitialMember(NodeId(node), *self.addresses(node)) for node in range(1, plan.nodes + 1)
        ]
        drifts = (0, plan.drift_ppm, -plan.drift_ppm)
        machines = plan.nodes + plan.spares + plan.observers
        self.members = {
            node: Member(self, node, drifts[(node - 1) % len(drifts)])
            for node in range(1, machines + 1)
        }
        self.invariants = Invariants(plan, self.history, self.members)
        self.clients: list[Client] = []
        self.final = EndState()
        self.operator = Operator(self.network)
        self.nemesis = Nemesis(self)
        for member in self.members.values():
            member.process.observer = partial(self._observe, member)

    def _observe(self, member: Member) -> None:
        if member.has_moved():
            self.invariants.check(member)
        if self.nemesis.waiting:
            self.nemesis.look()

    def addresses(self, node: int) -> tuple[str, str]:
        """Return the peer and client addresses that a server advertises.

        The last spare server (see ``Plan.spares``) advertises a wildcard client address, which no
        client can dial.
        """
        name, plan = host_name(node), self.plan
        if not plan.addresses:
            return name, ""
        is_last = node == plan.nodes + plan.spares and plan.spares > 0
        return f"{name}:2281", "0.0.0.0:2181" if is_last else f"{name}:2181"

    def active(self) -> list[Client]:
        """The clients that a fault has not killed."""
        return [client for client in self.clients if not client.vanished]

    def running(self) -> list[Member]:
        """The servers that are running, including those outside the membership."""
        return [member for member in self.members.values() if member.node is not None]

    # --- phases ---------------------------------------------------------------------------------

    def prepare(self) -> None:
        """Start the servers without faults, and create the initial znodes and accounts."""
        for member in self.members.values():
            member.start()
        intents = programs.setup(self.plan.keys) + bulk_and_user_programs.setup(self.plan.programs)
        program = Setup(intents)
        wanted = len(intents)
        client = SimClient(
            self.network,
            "setup",
            self.plan.nodes,
            program,
            self.history,
            timeout_ms=SETUP_TIMEOUT_MS,
            patience_ms=self.plan.patience_ms,
        )
        client.start()
        self._until(lambda: program.done == wanted, SETUP_US, "set up")
        client.stopping = True
        client.hang_up()
        client.process.crash()
        self._until(self._is_complete, SETUP_US, "raise the level and add the observers")
        if "user" in self.plan.programs:
            for change in accounts.FIRST_CHANGES:
                self._set_up_account(change)

    def _is_complete(self) -> bool:
        """Whether all initial members and observers have joined and reached ``plan.level``."""
        members, plan = self._in_force(), self.plan
        return len(members) == plan.nodes + plan.observers and all(
            it.store is not None and it.store.machine.feature_level == plan.level for it in members
        )

    def _set_up_account(self, change: dict[str, Any]) -> None:
        request = accounts.ask(self, 1, change)
        self._until(lambda: request.code == 0, SETUP_US, "set up accounts")

    def add_clients(self) -> None:
        """Start the clients, assigning the plan's programs to them in turn."""
        plan = self.plan
        for number in range(plan.clients):
            name = f"c{number + 1}"
            kind = plan.programs[number % len(plan.programs)]
            for which in ("", "b") if kind in PAIRED else ("",):
                self.clients.append(self._made(kind, name + which, number))
        for client in self.clients:
            client.start()

    def _made(self, kind: str, name: str, number: int) -> Client:
        if kind in apps.APPS:
            return self._app_client(kind, name)
        program, plan = self._program(kind, name), self.plan
        made = self._kind_of_client(kind, number)
        return self._client(name, program, plan.depth, plan.think_ms, made=made)

    def _kind_of_client(self, kind: str, number: int) -> type[PlainClient]:
        plan = self.plan
        if kind in _CLIENTS:
            choice = _CLIENTS[kind]
            return choice[number % len(choice)]
        if plan.zookeeper_every and number % plan.zookeeper_every == plan.zookeeper_every - 1:
            return ZkClient
        if plan.library_every and number % plan.library_every == 0:
            return LibraryClient
        return SimClient

    def _client(
        self,
        name: str,
        program: programs.Program,
        depth: int,
        think_ms: int,
        *,
        made: type[PlainClient] = SimClient,
    ) -> PlainClient:
        return made(
            self.network,
            name,
            len(self.members),
            program,
            self.history,
            depth=depth,
            think_ms=think_ms,
            timeout_ms=self.plan.session_timeout_ms,
            patience_ms=self.plan.patience_ms,
        )

    def _app_client(self, kind: str, name: str) -> AppClient:
        return AppClient(
            self.network,
            name,
            len(self.members),
            apps.make(kind, self.kernel.streams.get(f"program/{name}"), self.plan.keys),
            self.history,
            think_ms=self.plan.think_ms,
            timeout_ms=self.plan.session_timeout_ms,
            patience_ms=self.plan.patience_ms,
        )

    def _program(self, kind: str, name: str) -> programs.Program:
        stream = self.kernel.streams.get(f"program/{name}")
        entry_bytes = self.plan.knobs.command_bytes
        made: dict[str, Callable[[], programs.Program]] = {
            "register": lambda: programs.Register(name, stream, self.plan.keys),
            "counter": programs.Counter,
            "sequence": programs.Sequence,
            "tree": lambda: programs.Tree(name, stream),
            "transactions": lambda: programs.Transactions(name, stream),
            "restricted": lambda: programs.Restricted(name, stream),
            "ephemerals": lambda: programs.Ephemerals(name, stream),
            "pipeline": lambda: Pipeline(name, stream),
            "limited": lambda: Limited(name, stream),
            "directory": lambda: Directory(stream),
            "reader": lambda: Reader(name, stream, self.plan.keys),
            "asker": lambda: Asker(name, stream),
            "bulk": lambda: bulk_and_user_programs.Bulk(name, stream, entry_bytes),
            "user": lambda: bulk_and_user_programs.User(name, stream, self.history),
        }
        return made[kind]()

    def suffer(self) -> None:
        """Run the fault phase, and then the plan's rolling restart."""
        self.restore_conditions()
        if self.plan.wild_clocks:
            stream = self.kernel.streams.get("clocks")
            self._set_clocks(lambda: stream.choice(WILD_PPM))
        self.nemesis.start()
        self.kernel.run_until(self.kernel.now_us + self.plan.fault_ms * US_PER_MS)
        self.nemesis.stop()
        if self.plan.restarts:
            RollingRestart(self).run()

    def _set_clocks(self, rate_ppm: Callable[[], int]) -> None:
        """Set the clock rate of every server and client."""
        for one in (*self.members.values(), *self.clients):
            one.process.clock.rate_ppm = rate_ppm()

    def restore_conditions(self) -> None:
        """Apply the plan's network and disk conditions for the fault phase."""
        self._set_conditions(self.plan.network, self.plan.disk)

    def heal(self) -> None:
        """End the faults for a random set of servers that is sufficient to make progress, and stop
        or isolate the other servers."""
        self.kernel.emit("nemesis", "heal")
        self.is_healed = True
        self._set_conditions(Conditions(), DiskConditions())
        self.network.heal_all()
        if self.plan.wild_clocks:  # The time limits for recovery assume correct clocks.
            self._set_clocks(lambda: 0)
        for client in self.clients:
            client.process.resume()
            client.hurry()
        self._end_changes()
        core = choose_core(self)
        self._restore(core)
        if len(core) < len(self.members):
            self.invariants.reached["minority left out"] += 1
            banish(self, core)

    def _end_changes(self) -> None:
        """Wait, for a limited time, until pending membership changes have finished.

        Otherwise ``choose_core`` could leave out a voter that the new membership needs. A reply to
        the operator means only that the change has begun, so this also waits for joint
        configurations to end.
        """
        # A membership change whose outcome the operator never learned may still reach the leader
        # over a healed link, so allow time for it to arrive.
        if self.operator.has_lost_change:
            self.kernel.run_until(self.kernel.now_us + 100 * US_PER_MS)
        end_us = self.kernel.now_us + PATIENCE_US
        self.kernel.run_while(self._is_changing, end_us)

    def _is_changing(self) -> bool:
        return self.operator.waiting > 0 or any(
            member.node is not None and member.node.raft.membership.is_joint
            for member in self.running()
        )

    def _heal_rest(self) -> None:
        """Heal the servers that ``heal`` left out."""
        self.kernel.emit("nemesis", "heal-rest")
        self.history.healed_us = self.kernel.now_us
        self.repair()

    def repair(self) -> None:
        """End the faults of all links and disks, and run every server."""
        self.network.heal_all()
        self._restore(list(self.members))

    def _restore(self, ids: list[int]) -> None:
        for member in [self.members[node] for node in ids]:
            member.mend_disk()
            member.process.unlimit_cpu()
            member.process.resume()
            member.start()

    def _set_conditions(self, network: Conditions, disk: DiskConditions) -> None:
        self.network.conditions, self.disk = network, disk
        for member in self.running():
            if member.writer is not None:
                member.writer.conditions = disk

    def survives_without(self, one: int) -> bool:
        """Whether server ``one`` can lose its disk now without the loss of a committed entry.

        A majority of the voters must be running without it, agree on who the voters are, and have
        every committed entry on disk. No membership change may be pending.
        """
        if self.operator.changes:
            return False
        last = self.committed()
        whole = [
            m
            for m in self.running()
            if m.id != one and not m.process.paused and m.holds_everything(last)
        ]
        voters = {m.voters() for m in whole}
        if len(voters) != 1:
            return False
        (voting,) = voters
        return sum(m.key in voting for m in whole) > len(voting) // 2

    def committed(self) -> int:
        """Return the highest index that any server knows to be committed."""
        commits = [int(m.node.raft.commit) for m in self.running() if m.node is not None]
        return max([len(self.history.log), *commits])

    def recover(self) -> None:
        """Check that the cluster recovers after ``heal``. Raises Stuck if it does not.

        First the healed majority alone must serve every client. Then the other servers return, the
        sessions of dead clients must expire, and all members must reach the same state.
        """
        clients = self.active()
        before = {client: client.writes_done + client.reads_done for client in clients}

        def waits() -> bool:
            return any(c.writes_done + c.reads_done == before[c] for c in clients)

        self._until(lambda: not waits(), self._served_us(), "serve every client")
        settled = Settled(self)
        self._heal_rest()
        self._until(self._has_done_enough, ENOUGH_US, "do enough")
        self.settle(settled.check)

    def settle(self, on_converged: Callable[[], None] = lambda: None) -> None:
        """Stop the clients of a cluster without faults, and check the state that it ends in."""
        clients = self.active()
        for client in clients:
            client.stopping = True
        self._until(lambda: all(c.is_idle for c in clients), WRITABLE_US, "answer everything")
        self._until(lambda: not self._orphans(), self._expired_us(), "end the sessions of the gone")
        reader = self._client(FINAL_READER, self.final, depth=2, think_ms=0)
        reader.start()
        self._until(lambda: self.final.is_done, self._served_us(), "read the end state")
        self._until(self._has_converged, CONVERGED_US, "converge")
        on_converged()
        self._check_configurations()
        self._check_room()
        check_ready(self, self._in_force())
        # Time passes in these checks, so the leader may have committed more, such as a TTL expiry.
        self._until(self._has_converged, CONVERGED_US, "converge")
        self.history.final_tree = self._in_force()[0].tree()

    def _served_us(self) -> int:
        """A client may have to try every server and wait ``patience_ms`` at each."""
        return WRITABLE_US + len(self.members) * self.plan.patience_ms * US_PER_MS

    def _expired_us(self) -> int:
        """A late report from a server that was cut off can extend a killed client's session."""
        timeout_ms = self.plan.session_timeout_ms
        grace_ms = max(member.node.settings.grace_ms for member in self.running() if member.node)
        return (timeout_ms + extension_ms_max(timeout_ms) + grace_ms) * US_PER_MS

    def _check_configurations(self) -> None:
        """Check that the converged members all have the same membership."""
        known = {member.node.raft.membership for member in self._in_force() if member.node}
        require(len(known) == 1, "configurations-agree", f"in force at once: {known}")

    def _check_room(self) -> None:
        """Check that every member accepts writes again, now that all disks have free space.

        A server that refuses writes checks its disk once per tick, and the last disks may have been
        repaired less than a tick ago, so this waits briefly.
        """
        self.kernel.run_while(lambda: bool(self._refusing()), self.kernel.now_us + ROOM_US)
        refusing = self._refusing()
        require(not refusing, "full-disks-recover", f"nodes {refusing} refuse writes")

    def _refusing(self) -> list[int]:
        nodes = {member.id: member.node for member in self._in_force()}
        return [it for it, node in nodes.items() if node and not node.gateway.window.has_space]

    def _has_done_enough(self) -> bool:
        done = sum(client.writes_done + client.reads_done for client in self.clients)
        return done >= self.plan.operations_min

    def _orphans(self) -> list[int]:
        """Return the sessions of killed clients that are still open on any member."""
        gone = [client.session for client in self.clients if client.vanished]
        return [
            session
            for session in gone
            for member in self._in_force()
            if member.store is not None and member.store.machine.sessions.get(SessionId(session))
        ]

    def _in_force(self) -> list[Member]:
        """Return the members according to the running server with the highest commit index. The
        checks use this to skip removed servers, which may never catch up."""
        running = [m.node.raft for m in self.running() if m.node is not None]
        membership = max(running, key=lambda raft: raft.commit).membership
        return [self.members[member.id] for member in membership.members]

    def _has_converged(self) -> bool:
        """Whether all members are running with the same applied index, digest and last index.

        The last index matters because the leader appends entries on its own, for example to promote
        a learner that has caught up.
        """
        members = self._in_force()
        states = {
            (member.store.machine.applied_index, member.digest.value, member.node.raft.last_index)
            for member in members
            if member.node is not None and member.store is not None
        }
        return len(states) == 1 and all(member.node is not None for member in members)

    def _until(self, reached: Callable[[], bool], within_us: int, what: str) -> None:
        deadline_us = self.kernel.now_us + within_us
        if not self.kernel.run_while(lambda: not reached(), deadline_us):
            raise Stuck(f"no cluster to {what} within {within_us // US_PER_S} s: {self.describe()}")

    def close(self) -> None:
        """Cancel the remaining tasks of every ``AppClient``, even if closing one client fails."""
        with ExitStack() as ending:
            for client in self.clients:
                if isinstance(client, AppClient):
                    ending.callback(client.close)

    def describe(self) -> str:
        """Describe the state of every server and client, for a failure report."""
        parts = []
        for member in self.members.values():
            node = member.node
            if node is None:
                parts.append(f"n{member.id} down")
            else:
                raft = node.raft
                parts.append(
                    f"n{member.id} {raft.role} term {raft.term} leader {raft.leader} "
                    f"commit {raft.commit} applied {raft.applied_index} last {raft.last_index}"
                )
        parts += [f"{c.process.name} session {c.session} idle {c.is_idle}" for c in self.clients]
        return "; ".join(parts)
