"""Whole stores for tests: on a directory and on a simulated disk, and entries to fill them."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from pathlib import Path
from typing import Protocol

from coord.model import commands
from coord.model.acl import OPEN
from coord.model.requests import Create, Set
from coord.raft.types import EntryKind, HardState, Index, LogSlice, NodeId, SnapshotMeta, Term
from coord.store.datadir.open import MemberStore, StoreOptions, open_member_store
from coord.store.datadir.verify_snapshot import verify
from coord.store.engine.lmdb_kv import DATA_FILE
from coord.store.log.log_writer import OnDone
from coord.store.log.raft_log import LogWrite, RaftLog
from coord.store.memory_store import SimDisk, open_memory_store
from coord.store.recovery.snapshot_store import SnapshotPolicy
from tests.support.store.log_fixtures import MEMBERS

CLUSTER = b"cluster of tests"
MAP_BYTES = 256 * 1024 * 1024
POLICY = SnapshotPolicy(log_bytes_min=20_000, log_entries_kept=10)
OPTIONS = StoreOptions(
    NodeId(1),
    bytes,
    snapshots=POLICY,
    map_bytes=MAP_BYTES,
    reserve_bytes=1 << 20,
    redo_half_bytes=1 << 16,
)


class Loop:
    """A fake event loop. The test runs the calls that are posted to it."""

    def __init__(self) -> None:
        self.calls: deque[Callable[[], None]] = deque()

    def post(self, call: Callable[[], None]) -> None:
        """Queue a call. Any thread may do so."""
        self.calls.append(call)


class StepWriter:
    """A log writer whose writes become durable, and are reported, one step at a time."""

    def __init__(self, log: RaftLog, loop: Loop) -> None:
        self._log = log
        self._loop = loop

    def submit(self, write: LogWrite, on_done: OnDone) -> None:
        """Make the write durable in one posted call, and report it in a second."""

        def commit() -> None:
            self._log.write([write])
            self._loop.post(lambda: on_done(None))

        self._loop.post(commit)

    def close(self) -> None:
        """Do nothing, as there is no thread to stop."""


class Machine(Protocol):
    """A machine with a disk, on which a store is opened, killed and opened again."""

    loop: Loop

    def open(self) -> MemberStore:
        """Open the store, as a starting process does."""
        ...

    def kill(self, store: MemberStore) -> None:
        """End the process as kill -9 does."""
        ...

    def lose_power(self, store: MemberStore) -> None:
        """Simulate a power failure and a reboot."""
        ...

    def step(self, store: MemberStore) -> bool:
        """Run one posted call. Return False if there was none."""
        ...

    def damage_snapshot(self, meta: SnapshotMeta) -> None:
        """Flip a bit in a kept snapshot."""
        ...


class DirectoryMachine:
    """A ``Machine`` on a real directory. A kill closes the store without marking it clean."""

    def __init__(self, directory: Path, options: StoreOptions = OPTIONS) -> None:
        self.directory = directory
        self.options = options
        self.boot = 1
        self.loop = Loop()
        self.checks: list[Path] = []
        self.free_bytes: Callable[[], int] | None = lambda: 1 << 40
        """Reports the free disk space. If None, the file system is asked."""

    def open(self) -> MemberStore:
        """Open the directory under the current boot. Snapshots are checked in this process, because
        the child process that does so in a server has its own tests."""
        self.loop = Loop()
        store = open_member_store(
            self.directory,
            self.options,
            free_bytes=self.free_bytes,
            boot_id=f"boot {self.boot}",
            check_snapshot=self._check,
        )
        store.attach(self.loop.post, StepWriter(store.log, self.loop))
        return store

    def open_under_real_boot(self) -> MemberStore:
        """Open a directory that a real process has left, using the real boot id."""
        return open_member_store(self.directory, self.options, check_snapshot=self._check)

    def _check(self, path: Path) -> None:
        self.checks.append(path)
        verify(path).close()

    def kill(self, store: MemberStore) -> None:
        store.close(clean=False)

    def lose_power(self, store: MemberStore) -> None:
        """Reboot, and corrupt the tree's file, which a power failure may leave in any state."""
        tree = self.directory / f"tree-{store.log.shutdown_marker.generation}" / DATA_FILE
        store.close(clean=False)
        self.boot += 1
        if tree.exists():
            with tree.open("r+b") as file:
                file.write(b"\xff" * 65536)

    def step(self, store: MemberStore) -> bool:
        """Run one posted call, after the worker thread is done."""
        assert store.wait_worker(20)
        if not self.loop.calls:
            return False
        self.loop.calls.popleft()()
        return True

    def damage_snapshot(self, meta: SnapshotMeta) -> None:
        path = self.directory / "snapshots" / f"{meta.index:016d}-{meta.term}.snapshot"
        with path.open("r+b") as file:
            file.seek(meta.length // 2)
            byte = file.read(1)
            file.seek(meta.length // 2)
            file.write(bytes([byte[0] ^ 1]))


class SimMachine:
    """A ``Machine`` on a simulated disk."""

    def __init__(self) -> None:
        self.disk = SimDisk()
        self.loop = Loop()

    def open(self) -> MemberStore:
        self.loop = Loop()
        store = open_memory_store(self.disk, OPTIONS)
        store.attach(self.loop.post, StepWriter(store.log, self.loop))
        return store

    def kill(self, store: MemberStore) -> None:
        self.disk.crash()

    def lose_power(self, store: MemberStore) -> None:
        self.disk.crash(power=True)

    def step(self, store: MemberStore) -> bool:
        if not self.loop.calls:
            return False
        self.loop.calls.popleft()()
        return True

    def damage_snapshot(self, meta: SnapshotMeta) -> None:
        kept, data = self.disk.kept[meta.checksum]
        middle = len(data) // 2
        flipped = bytes([data[middle] ^ 1])
        self.disk.kept[meta.checksum] = (kept, data[:middle] + flipped + data[middle + 1 :])


def settle(machine: Machine, store: MemberStore) -> None:
    """Run everything that was posted."""
    while machine.step(store):
        pass


def bootstrapped(machine: Machine) -> MemberStore:
    """A store that has bootstrapped its cluster and applied the first entry."""
    store = machine.open()
    assert store.is_empty()
    store.bootstrap(CLUSTER, MEMBERS)
    catch_up(store)
    return store


def entry(number: int) -> bytes:
    """Return command ``number``. The first sixteen create znodes, and the rest set them in turn."""
    stamp = commands.STAMP.pack(1_000 + number, 1_000 + number)
    path, data = f"/n{number % 16}", b"value %d " % number * 20
    request = Create(path, data, OPEN, 0, 0) if number < 16 else Set(path, data, -1)
    return stamp + commands.encode_write(request, 0, 0, 0, 0, None)


def write(store: MemberStore, count: int, term: int = 1) -> None:
    """Append commands to the log, durably, and apply nothing."""
    first = Index(store.log.last_index() + 1)
    payloads = [entry(first + at - 2) for at in range(count)]
    entries = LogSlice(first, Term(term), EntryKind.NORMAL, payloads)
    hard_state = HardState(entries.term) if term > store.log.initial_state()[0].term else None
    store.log.write([LogWrite([entries], hard_state)])


def catch_up(store: MemberStore) -> None:
    """Apply all unapplied log entries."""
    while store.machine.applied_index < store.log.last_index():
        first = Index(store.machine.applied_index + 1)
        store.machine.apply(store.log.slices(first, store.log.last_index(), 10_000))


def grow(store: MemberStore, count: int) -> None:
    """Append ``count`` commands and apply them."""
    write(store, count)
    catch_up(store)


def take(machine: Machine, store: MemberStore) -> SnapshotMeta:
    """Take a snapshot and wait until it is complete."""
    taken: list[SnapshotMeta | BaseException] = []
    assert store.snapshots.take(taken.append)
    settle(machine, store)
    (outcome,) = taken
    assert isinstance(outcome, SnapshotMeta), outcome
    return outcome


def state_of(store: MemberStore) -> tuple[int, int]:
    """Return (applied index, digest), on which stores with the same log must agree."""
    store.machine.flush_tree()
    return store.machine.applied_index, store.machine.digest
