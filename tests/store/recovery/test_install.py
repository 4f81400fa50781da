"""Receiving and installing a snapshot: resumed transfers, rejected files, and crashes."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from threading import Thread, current_thread
from typing import Any

import pytest

from coord.model.errors import CorruptionError, ForeignDataError, StorageError
from coord.raft.types import Index, SnapshotMeta, Term
from coord.store.apply.state_machine import StateMachine
from coord.store.datadir.files import SNAPSHOTS, snapshot_path
from coord.store.engine.worker import deliver, outcome_of
from coord.store.log.log_records import CleanShutdownMarker
from coord.store.store import MemberStore
from tests.support.store.log_fixtures import MEMBERS, MORE_MEMBERS, read_all, snapshot
from tests.support.store.store_fixtures import (
    CLUSTER,
    DirectoryMachine,
    Machine,
    SimMachine,
    StepWriter,
    bootstrapped,
    catch_up,
    grow,
    settle,
    state_of,
    take,
    write,
)

CHUNK = 10_000


class Kind:
    """Makes machines of one kind."""

    def __init__(self, name: str, directory: Path) -> None:
        self._name = name
        self._directory = directory
        self._count = 0

    def machine(self) -> Machine:
        """A new one."""
        self._count += 1
        if self._name == "simulated":
            return SimMachine()
        return DirectoryMachine(self._directory / f"machine-{self._count}")


@pytest.fixture(params=["directory", "simulated"])
def kind(request: pytest.FixtureRequest, tmp_path: Path) -> Kind:
    """Machines on directories or on simulated disks."""
    return Kind(request.param, tmp_path)


class Leader:
    """Has a snapshot at entry 151, term 2, and sends it."""

    def __init__(self, kind: Kind, cluster: bytes = CLUSTER) -> None:
        machine = kind.machine()
        store = machine.open()
        store.bootstrap(cluster, MEMBERS)
        catch_up(store)
        grow(store, 50)
        write(store, 100, term=2)
        catch_up(store)
        self.meta = take(machine, store)
        self.state = state_of(store)
        data = store.snapshots.read_chunk(self.meta.checksum, 0, self.meta.length)
        assert data is not None
        self.data = data
        store.close(clean=True)

    def send(self, store: MemberStore, offset: int = 0, until: int | None = None) -> int:
        """Send chunks from where the receiver wants them; returns what it wants next."""
        while offset < (self.meta.length if until is None else until):
            piece = self.data[offset : offset + CHUNK]
            offset = store.snapshots.receive_chunk(self.meta, offset, piece)
        return offset


def follower(kind: Kind) -> tuple[Machine, MemberStore]:
    """A follower that has applied 31 entries of term 1, with ten more that the snapshot
    replaces.
    """
    machine = kind.machine()
    store = bootstrapped(machine)
    grow(store, 30)
    write(store, 10)
    return machine, store


def install(machine: Machine, store: MemberStore, meta: SnapshotMeta) -> BaseException | None:
    """Install to the end; returns what was reported."""
    reported: list[BaseException | None] = []
    store.snapshots.install(meta, reported.append)
    settle(machine, store)
    (outcome,) = reported
    return outcome


def assert_installed(store: MemberStore, leader: Leader) -> None:
    """Log and tree are the snapshot's."""
    meta = leader.meta
    assert state_of(store) == leader.state
    assert (store.log.first_index(), store.log.last_index()) == (meta.index + 1, meta.index)
    assert store.log.term(meta.index) == meta.term
    assert store.log.initial_state()[1] == meta.membership
    assert store.snapshots.newest() == store.log.snapshot() == meta
    assert store.machine.cluster_id == CLUSTER


def assert_unchanged(store: MemberStore) -> None:
    """Log and tree are as they were before."""
    assert (store.log.first_index(), store.log.last_index()) == (1, 41)
    assert store.machine.applied_index == 31
    assert store.snapshots.newest() is None


def test_install_replaces_log_and_tree(kind: Kind) -> None:
    """The server then accepts new entries and keeps them across a restart."""
    leader, (machine, store) = Leader(kind), follower(kind)
    old, reader = store.machine, store.reader()
    leader.send(store)
    assert install(machine, store, leader.meta) is None
    del reader
    assert store.machine is not old
    assert_installed(store, leader)
    assert store.log.shutdown_marker.generation == 2
    write(store, 5, term=2)
    catch_up(store)
    before = state_of(store)
    machine.kill(store)
    store = machine.open()
    assert store.rebuilt_because == ""
    assert state_of(store) == before
    assert read_all(store.log)[0][:2] == (152, 2)
    store.close(clean=True)


def test_an_installation_resets_the_retry_delay_after_a_failed_snapshot(
    tmp_path, monkeypatch
) -> None:
    """The delay is measured as a size of the old log, which the new log may take long to reach."""
    kind = Kind("directory", tmp_path)
    leader, (machine, store) = Leader(kind), follower(kind)

    def fail(_: Path) -> None:
        raise StorageError("cannot be checked")

    with monkeypatch.context() as patch:
        patch.setattr("tests.support.store.store_fixtures.verify", fail)
        store.snapshots.take(lambda _outcome: None)
        settle(machine, store)
    assert store.snapshots.newest() is None
    leader.send(store)
    assert install(machine, store, leader.meta) is None
    write(store, 5, term=2)
    catch_up(store)
    store.space.headroom_bytes = store.space.worth_a_snapshot_bytes = 0
    assert store.snapshots.should_take()
    store.close(clean=True)


def test_the_old_tree_is_readable_in_the_install_callback_and_deleted_afterwards(
    tmp_path: Path,
) -> None:
    kind = Kind("directory", tmp_path)
    leader, (machine, store) = Leader(kind), follower(kind)
    assert isinstance(machine, DirectoryMachine)
    store.machine.flush_tree()
    reader, old = store.reader().pin(), store.tree
    seen: list[int] = []
    leader.send(store)
    store.snapshots.install(leader.meta, lambda _: seen.append(reader.revision))
    settle(machine, store)
    assert seen == [31]
    with pytest.raises(StorageError, match="cannot read"):
        old.flushed_engine().read()
    assert [path.name for path in machine.directory.glob("tree-*")] == ["tree-2"]
    store.close(clean=True)


def test_deleted_snapshots_and_trees_are_freed_by_a_thread(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Freeing a large file could block the event loop long enough for a leader to lose its
    followers. The file is therefore unlinked but stays open until a thread closes it.
    """
    removals = held_removals(monkeypatch)
    kind = Kind("directory", tmp_path)
    leader, (machine, store) = Leader(kind), follower(kind)
    assert isinstance(machine, DirectoryMachine)
    dropped = take(machine, store)
    store.snapshots.note_failure(dropped.checksum, CorruptionError("wrong checksum"))
    leader.send(store)
    assert install(machine, store, leader.meta) is None

    snapshot_file = snapshot_path(machine.directory / SNAPSHOTS, dropped)
    assert nameless(machine.directory) == {snapshot_file, machine.directory / "tree-1/data.mdb"}
    for removal in removals:
        removal.run()
    assert nameless(machine.directory) == set()
    store.close(clean=True)


def held_removals(monkeypatch: pytest.MonkeyPatch) -> list[Thread]:
    """Collect the threads that free deleted files, instead of starting them."""
    held: list[Thread] = []
    start = Thread.start

    def start_others(thread: Thread) -> None:
        if thread.name == "store-remover":
            held.append(thread)
        else:
            start(thread)

    monkeypatch.setattr(Thread, "start", start_others)
    return held


def nameless(directory: Path) -> set[Path]:
    """Files that were removed from a directory and are still open here."""
    links = [link for link in Path("/proc/self/fd").iterdir() if link.is_symlink()]
    names = [str(link.readlink()) for link in links]
    gone = [Path(name.removesuffix(" (deleted)")) for name in names if name.endswith(" (deleted)")]
    # An O_TMPFILE is shown as #INODE. It never had a name.
    return {path for path in gone if path.is_relative_to(directory) and path.name[0] != "#"}


def test_transfer_resumes_where_it_stopped_across_a_restart(kind: Kind) -> None:
    """The receiver returns the next offset that it needs, and ignores chunks that do not
    fit there.
    """
    leader, (machine, store) = Leader(kind), follower(kind)
    assert store.snapshots.receive_chunk(leader.meta, 0, b"") == 0
    assert leader.send(store, until=2 * CHUNK) == 2 * CHUNK
    ask = store.snapshots.receive_chunk
    assert ask(leader.meta, 0, leader.data[:CHUNK]) == 2 * CHUNK
    assert ask(leader.meta, 2 * CHUNK + 1, b"x") == 2 * CHUNK
    assert ask(leader.meta, 2 * CHUNK, leader.data[2 * CHUNK :] + b"x") == 2 * CHUNK
    machine.kill(store)
    store = machine.open()
    assert store.snapshots.receive_chunk(leader.meta, 0, b"") == 2 * CHUNK
    assert leader.send(store, 2 * CHUNK) == leader.meta.length
    assert install(machine, store, leader.meta) is None
    assert_installed(store, leader)
    assert store.snapshots.receive_chunk(leader.meta, 0, b"") == leader.meta.length
    store.close(clean=True)


def test_a_snapshot_is_received_only_if_there_is_disk_space_for_all_of_it(tmp_path: Path) -> None:
    """A partial file would use space that the log needs."""
    kind = Kind("simulated", tmp_path)
    leader, (machine, store) = Leader(kind), follower(kind)
    assert isinstance(machine, SimMachine)
    needed = leader.meta.length + machine.disk.reserve.size // 2
    machine.disk.free_bytes = needed - 1
    with pytest.raises(StorageError, match="space to receive a snapshot: disk: "):
        leader.send(store)
    with pytest.raises(StorageError, match="space to receive a snapshot: disk: "):
        store.snapshots.receive_chunk(leader.meta, 0, b"")
    machine.disk.free_bytes = needed
    assert store.snapshots.receive_chunk(leader.meta, 0, b"") == 0
    assert leader.send(store) == leader.meta.length
    store.close(clean=True)


def test_another_transfer_replaces_an_unfinished_one(kind: Kind) -> None:
    """Partial files from deposed leaders must not accumulate."""
    leader, (machine, store) = Leader(kind), follower(kind)
    other = SnapshotMeta(Index(99), Term(1), MEMBERS, bytes(32), 50_000)
    assert store.snapshots.receive_chunk(other, 0, bytes(CHUNK)) == CHUNK
    leader.send(store)
    assert store.snapshots.receive_chunk(other, CHUNK, bytes(CHUNK)) == 0
    assert install(machine, store, leader.meta) is None
    store.close(clean=True)


def test_a_chunk_with_invalid_snapshot_metadata_raises_corruption_error(kind: Kind) -> None:
    """A peer's mistake must fail only that transfer."""
    machine, store = follower(kind)
    receive = store.snapshots.receive_chunk
    with pytest.raises(CorruptionError, match="invalid metadata"):
        receive(snapshot(99), 0, b"x")
    with pytest.raises(CorruptionError, match="invalid metadata"):
        receive(SnapshotMeta(Index(99), Term(1), MEMBERS, bytes(32), 10), 11, b"x")
    machine.kill(store)


def test_a_damaged_file_is_refused_and_can_be_sent_again(kind: Kind) -> None:
    leader, (machine, store) = Leader(kind), follower(kind)
    good, middle = leader.data, leader.meta.length // 2
    leader.data = good[:middle] + bytes([good[middle] ^ 4]) + good[middle + 1 :]
    leader.send(store)
    error = install(machine, store, leader.meta)
    assert isinstance(error, CorruptionError)
    assert "SHA-256 is" in str(error)
    assert_unchanged(store)
    assert store.snapshots.receive_chunk(leader.meta, 0, b"") == 0
    leader.data = good
    leader.send(store)
    assert install(machine, store, leader.meta) is None
    assert_installed(store, leader)
    store.close(clean=True)


def test_a_snapshot_that_does_not_match_its_announced_metadata_is_rejected(kind: Kind) -> None:
    leader, (machine, store) = Leader(kind), follower(kind)
    leader.send(store)
    meta = leader.meta
    lie = SnapshotMeta(Index(meta.index + 1), meta.term, MORE_MEMBERS, meta.checksum, meta.length)
    error = install(machine, store, lie)
    assert isinstance(error, CorruptionError)
    assert "announced" in str(error)
    assert_unchanged(store)
    store.close(clean=True)


def test_a_snapshot_of_another_cluster_is_refused(kind: Kind) -> None:
    leader, (machine, store) = Leader(kind, b"another cluster!"), follower(kind)
    leader.send(store)
    assert isinstance(install(machine, store, leader.meta), ForeignDataError)
    assert_unchanged(store)
    store.close(clean=True)


def test_an_empty_server_that_has_joined_can_install_a_snapshot(kind: Kind) -> None:
    leader, machine = Leader(kind), kind.machine()
    store = machine.open()
    store.join(CLUSTER)
    leader.send(store)
    assert install(machine, store, leader.meta) is None
    assert_installed(store, leader)
    machine.lose_power(store)
    store = machine.open()
    assert_installed(store, leader)
    store.close(clean=True)


class ManualWorker:
    """A worker whose jobs the test runs explicitly."""

    def __init__(self) -> None:
        self.jobs: list[Callable[[], None]] = []

    def run(self, job: Callable[[], Any], on_done: Callable[[Any], None]) -> None:
        """Remember the job."""
        self.jobs.append(lambda: deliver(outcome_of(job), on_done))

    def wait(self, timeout_s: float) -> bool:
        """Whether no job is queued."""
        return not self.jobs


def test_install_waits_for_a_snapshot_that_is_being_taken(kind: Kind) -> None:
    """The tree must not be replaced while it is being copied."""
    leader, (machine, store) = Leader(kind), follower(kind)
    worker = ManualWorker()
    store.snapshots.attach(worker, StepWriter(store.log, machine.loop))
    leader.send(store)
    order: list[str] = []
    assert store.snapshots.take(lambda _: order.append("taken"))
    store.snapshots.install(leader.meta, lambda _: order.append("installed"))
    assert len(worker.jobs) == 1
    assert not store.snapshots.take(lambda _: order.append("never"))
    while worker.jobs or machine.loop.calls:
        settle(machine, store)
        for job in [worker.jobs.pop() for _ in worker.jobs]:
            job()
    assert order == ["taken", "installed"]
    assert_installed(store, leader)
    store.close(clean=True)


def test_a_received_snapshot_deleted_before_its_installation_can_be_sent_again(kind: Kind) -> None:
    """This happens if the installation is delayed, for example by a stalled disk, while the server
    is offered another snapshot and takes a local one.
    """
    leader, (machine, store) = Leader(kind), follower(kind)
    leader.send(store)
    store.snapshots.receive_chunk(SnapshotMeta(Index(999), Term(1), MEMBERS, bytes(32), 10), 0, b"")
    take(machine, store)
    assert isinstance(install(machine, store, leader.meta), CorruptionError)
    leader.send(store)
    assert install(machine, store, leader.meta) is None
    assert_installed(store, leader)
    store.close(clean=True)


def steps_of_an_installation(kind: Kind, leader: Leader) -> int:
    """How many steps it takes from start to end."""
    machine, store = follower(kind)
    leader.send(store)
    reported: list[BaseException | None] = []
    store.snapshots.install(leader.meta, reported.append)
    steps = 0
    while machine.step(store):
        steps += 1
    assert reported == [None]
    machine.kill(store)
    return steps


@pytest.mark.slow
@pytest.mark.parametrize("power", [False, True], ids=["kill", "power"])
def test_a_crash_during_installation_leaves_either_the_old_or_the_new_state(
    kind: Kind, power: bool
) -> None:
    """From the old state, the next attempt installs the snapshot."""
    leader = Leader(kind)
    steps = steps_of_an_installation(kind, leader)
    assert steps >= 5
    outcomes = []
    for crash_after in range(steps + 1):
        machine, store = follower(kind)
        leader.send(store)
        store.snapshots.install(leader.meta, lambda _: None)
        for _ in range(crash_after):
            assert machine.step(store)
        (machine.lose_power if power else machine.kill)(store)
        store = machine.open()
        if store.log.first_index() == 1:
            outcomes.append("before")
            catch_up(store)
            assert store.log.last_index() == store.machine.applied_index == 41
            assert store.snapshots.newest() is None
            assert store.compaction_limit() == 1
            if store.snapshots.receive_chunk(leader.meta, 0, b"") < leader.meta.length:
                leader.send(store, store.snapshots.receive_chunk(leader.meta, 0, b""))
            assert install(machine, store, leader.meta) is None
        else:
            outcomes.append("after")
        assert_installed(store, leader)
        store.close(clean=True)
    assert outcomes == sorted(outcomes, reverse=True)
    assert {"before", "after"} == set(outcomes)


def test_after_the_log_was_replaced_a_failure_is_fatal(kind: Kind) -> None:
    """The old state cannot be restored, so the error must not be a ``CorruptionError``, which only
    rejects the file.
    """
    leader, (machine, store) = Leader(kind), follower(kind)
    leader.send(store)
    reported: list[BaseException | None] = []
    store.snapshots.install(leader.meta, reported.append)
    while store.log.shutdown_marker.generation == 1:
        assert machine.step(store)
    machine.damage_snapshot(leader.meta)
    settle(machine, store)
    (error,) = reported
    assert isinstance(error, StorageError)
    assert not isinstance(error, CorruptionError)
    assert "cannot be installed" in str(error)
    machine.kill(store)
    if isinstance(machine, DirectoryMachine):
        assert list(machine.directory.glob("*.new")) == [], "what was half built takes no room"


@pytest.mark.parametrize("good_writes", [0, 1])
def test_log_corruption_during_installation_is_reported_as_storage_error(
    kind, good_writes, monkeypatch
):
    """A CorruptionError would make the server ask for the snapshot again instead of stopping."""
    leader, (machine, store) = Leader(kind), follower(kind)
    leader.send(store)
    submit, writes = StepWriter.submit, []

    def submit_or_fail(writer, write, on_done):
        writes.append(write)
        if len(writes) <= good_writes:
            submit(writer, write, on_done)
        else:
            machine.loop.post(lambda: on_done(CorruptionError("a bad page")))

    monkeypatch.setattr(StepWriter, "submit", submit_or_fail)
    error = install(machine, store, leader.meta)
    assert type(error) is StorageError
    assert "a bad page" in str(error)
    assert type(error.__cause__) is CorruptionError, "it makes the next start verify the log"
    machine.kill(store)


def test_the_log_and_the_tree_generation_change_in_one_transaction(kind: Kind) -> None:
    """Otherwise a crash could leave the new log with a shutdown marker that names the old tree."""
    leader, (machine, store) = Leader(kind), follower(kind)
    leader.send(store)
    store.snapshots.install(leader.meta, lambda _: None)
    while store.log.first_index() == 1:
        assert store.log.shutdown_marker.generation == 1
        assert machine.step(store)
    assert store.log.shutdown_marker == CleanShutdownMarker(False, "boot 1", 0, 0, 2)
    settle(machine, store)
    store.close(clean=True)


@pytest.mark.uncompiled
def test_the_sessions_of_a_snapshot_are_loaded_by_the_worker(tmp_path, monkeypatch):
    """With many ephemeral znodes, loading them would block the event loop for seconds."""
    kind = Kind("directory", tmp_path)
    leader, (machine, store) = Leader(kind), follower(kind)
    leader.send(store)
    threads, load = [], StateMachine._load_sessions
    monkeypatch.setattr(
        StateMachine, "_load_sessions", lambda *it: threads.append(current_thread()) or load(*it)
    )

    assert install(machine, store, leader.meta) is None

    assert len(threads) == 1
    assert threads[0] is not current_thread()
    assert_installed(store, leader)
    store.close(clean=True)
