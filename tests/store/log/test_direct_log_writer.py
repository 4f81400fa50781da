"""The log writer that uses direct I/O: ordering, group commit, errors, and the thread fallback."""

from __future__ import annotations

import platform
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from threading import Event

import pytest

from coord.model.errors import StorageError
from coord.raft.types import Index
from coord.store.engine import direct_io
from coord.store.log.direct_log_writer import DirectLogWriter, writer_of
from coord.store.log.log_records import CleanShutdownMarker
from coord.store.log.log_writer import ThreadLogWriter
from coord.store.log.raft_log import LogWrite, RaftLog
from coord.store.log.redo_environment import RedoEnvironment, open_log
from tests.store.select_loop import SelectLoop
from tests.support.store.log_fixtures import (
    MAP_BYTES,
    lmdb_log_env,
    make_slice,
    memory_log_env,
    read_all,
    redo_log_env,
    snapshot,
)


class Bench:
    """A log with its writer. ``done`` lists the completed writes in order."""

    def __init__(self, env: RedoEnvironment) -> None:
        self.env = env
        self.log = RaftLog(env)
        self.loop = SelectLoop()
        self.writer = DirectLogWriter(self.log, env, self.loop.post, self.loop.watch)
        self.done: list[tuple[int, BaseException | None]] = []

    def submit(self, index: int, payload: bytes = b"x") -> None:
        """One entry."""
        self.writer.submit(LogWrite([make_slice(index, [payload])]), self.noting(index))

    def noting(self, index: int) -> Callable[[BaseException | None], None]:
        """Reports into ``done``."""
        return lambda error: self.done.append((index, error))

    def wait(self, count: int) -> None:
        """Run the loop until ``count`` writes have completed."""
        while len(self.done) < count:
            self.loop.turn()

    def close(self) -> None:
        """Stop."""
        self.writer.close()
        self.env.close()
        self.loop.close()


@pytest.fixture(params=[lmdb_log_env, redo_log_env], ids=["large", "small"])
def bench(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Bench]:
    """With a redo file of normal size, and with one so small that it constantly switches halves."""
    if request.param is lmdb_log_env:
        env = lmdb_log_env(tmp_path / "log", sync=True)
    else:
        env = redo_log_env(tmp_path / "log")
    assert isinstance(env, RedoEnvironment)
    made = Bench(env)
    yield made
    made.close()


def test_writes_share_commits_and_complete_in_order_and_survive_reopening(
    bench: Bench, tmp_path: Path
) -> None:
    for index in range(1, 201):
        bench.submit(index, b"%d " % index * (1 if index % 9 else 3_000))
        if index % 7 == 0:
            bench.wait(index // 2)
    bench.wait(200)
    assert bench.done == [(index, None) for index in range(1, 201)]
    assert bench.writer.writes == 200
    assert bench.writer.commits < 200
    assert bench.log.last_index() == 200
    bench.writer.close()
    bench.env.close()
    again = open_log(tmp_path / "log", map_bytes=MAP_BYTES)
    assert len(read_all(RaftLog(again))) == 200
    again.close()


def test_an_entry_is_not_visible_until_it_is_durable(bench: Bench) -> None:
    bench.submit(1)
    assert bench.log.last_index() == 0
    bench.wait(1)
    assert bench.log.last_index() == 1


def test_a_metadata_write_waits_for_the_commit_in_flight(bench: Bench) -> None:
    """The callback of that commit must still be called."""
    for index in range(1, 40):
        bench.submit(index)
        shutdown_marker = CleanShutdownMarker(False, f"boot {index}", 1, 2, index)
        bench.log.write_shutdown_marker(shutdown_marker)
        assert bench.log.shutdown_marker == shutdown_marker
        assert bench.log.last_index() == index
    bench.wait(39)
    assert bench.done == [(index, None) for index in range(1, 40)]


@pytest.mark.uncompiled
@pytest.mark.parametrize("ending", ["wait", "close"])
def test_the_first_write_after_a_quiet_period_cannot_block_its_caller(bench, monkeypatch, ending):
    """On ext4, submitting a write blocks while the journal waits for a paused disk."""
    disk_works, write, waited = Event(), direct_io.DirectFile.write, []

    def blocking(*arguments):
        waited.append(disk_works.wait(10))
        write(*arguments)

    monkeypatch.setattr(direct_io.DirectFile, "write", blocking)
    monkeypatch.setattr(f"{DirectLogWriter.__module__}.perf_counter_ns", lambda: 2**62)
    bench.submit(1)
    disk_works.set()
    if ending == "wait":
        bench.wait(1)
    bench.writer.close()

    assert waited == [True]
    assert bench.log.last_index() == 1


def test_the_log_is_written_when_no_more_threads_can_start(bench, monkeypatch):
    """A record that does not fit in the current half needs a thread, and must not leave the log
    locked.
    """

    def refuse(_thread):
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr("threading.Thread.start", refuse)
    large = bytes(bench.env.file.half_bytes)
    bench.submit(1, large)
    bench.wait(1)
    bench.submit(2, large)
    bench.writer.close()

    assert bench.done[0] == (1, None)
    assert bench.log.last_index() == 2


@pytest.mark.uncompiled
@pytest.mark.parametrize("bench", [redo_log_env], ids=["small"], indirect=True)
def test_close_waits_for_a_commit_that_runs_on_a_thread(bench, monkeypatch, tmp_path):
    """The commit would otherwise be reported as durable before it was written."""
    persist, finish, is_finished, was_early = RedoEnvironment.persist, RaftLog.finish, Event(), []

    def late_persist(*arguments):
        was_early.append(is_finished.wait(0.1))
        persist(*arguments)

    monkeypatch.setattr(RedoEnvironment, "persist", late_persist)
    monkeypatch.setattr(RaftLog, "finish", lambda *it: is_finished.set() or finish(*it))
    large = bytes(bench.env.file.half_bytes)
    bench.submit(1, large)
    bench.writer.close()
    bench.wait(1)
    bench.env.close()

    assert was_early == [False]
    assert bench.done == [(1, None)]
    with closing(open_log(tmp_path / "log", map_bytes=MAP_BYTES)) as again:
        assert read_all(RaftLog(again)) == [(1, 1, large)]


def test_close_commits_all_queued_writes(bench: Bench) -> None:
    for index in range(1, 60):
        bench.submit(index)
    bench.writer.close()
    bench.writer.close()
    assert bench.log.last_index() == 59


@pytest.mark.slow
def test_an_idle_writer_finishes_a_compaction(bench: Bench) -> None:
    """Compacted records are deleted even if no further writes arrive."""
    for index in range(1, 601):
        bench.log.write([LogWrite([make_slice(index, [b"x"])])])
    bench.log.set_snapshot(snapshot(600))
    bench.writer.submit(LogWrite(compact_before=Index(591)), bench.noting(0))
    while bench.log.has_backlog:
        bench.loop.turn()
    bench.writer.close()
    with bench.env.read() as txn:
        assert txn.count(bench.env.table("log")) == 10


@pytest.mark.uncompiled
def test_a_disk_error_fails_the_current_and_the_queued_write(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    bench.submit(1)
    bench.wait(1)
    failure = OSError(5, "Input/output error")
    monkeypatch.setattr(direct_io.DirectFile, "result", _failing(failure))
    bench.submit(2)
    bench.submit(3)
    bench.wait(3)
    assert [type(error) for _, error in bench.done] == [type(None), StorageError, StorageError]
    assert "redo: commit failed: Input/output error" in str(bench.done[1][1])
    assert bench.log.last_index() == 1


@pytest.mark.uncompiled
@pytest.mark.parametrize("bench", [redo_log_env], ids=["small"], indirect=True)
@pytest.mark.parametrize(
    ("call", "halves"),
    [
        pytest.param("coord.store.engine.direct_io.DirectFile.write", 0, id="direct"),
        pytest.param("os.pwrite", 0.75, id="thread-to-the-other-half"),
        pytest.param("coord.store.log.redo_environment._write", 1.5, id="thread-to-lmdb"),
    ],
)
def test_a_commit_that_raises_is_not_reported_as_durable(bench, monkeypatch, call, halves):
    """The record's size, here in halves of the redo file, decides how it is written."""

    def fail(*_arguments):
        raise OSError(5, "Input/output error")

    bench.submit(1)
    bench.wait(1)
    with monkeypatch.context() as patched:
        patched.setattr(call, fail)
        bench.submit(2, bytes(int(halves * bench.env.file.half_bytes)))
        bench.wait(2)
    bench.submit(3)
    bench.wait(3)

    assert [type(error) for _, error in bench.done] == [type(None), StorageError, StorageError]
    assert "Input/output error" in str(bench.done[1][1])
    assert bench.log.last_index() == 1


def test_a_background_checkpoint_failure_fails_all_later_writes(bench: Bench) -> None:
    bench.submit(1)
    bench.wait(1)
    bench.env.fail(StorageError("data.mdb: commit failed"))
    bench.submit(2)
    bench.submit(3)
    bench.wait(3)
    assert [type(error) for _, error in bench.done] == [type(None), StorageError, StorageError]
    assert "data.mdb: commit failed" in str(bench.done[1][1])
    with pytest.raises(StorageError):
        bench.log.write_shutdown_marker(CleanShutdownMarker(True, "boot", 1, 2, 3))


def _failing(failure: OSError) -> Callable[[direct_io.DirectFile], OSError]:
    result = direct_io.DirectFile.result

    def fail(disk: direct_io.DirectFile) -> OSError:
        result(disk)
        return failure

    return fail


def test_an_assertion_error_in_a_write_is_passed_to_its_callback(bench: Bench) -> None:
    bench.submit(5)
    bench.wait(1)
    assert isinstance(bench.done[0][1], AssertionError)


@pytest.mark.uncompiled
def test_the_thread_writer_is_used_if_direct_io_is_disabled_or_unavailable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("coord.store.engine.file_system.kind_of", lambda _: "ext4")
    loop, env = SelectLoop(), lmdb_log_env(tmp_path / "log", sync=True)
    log = RaftLog(env)
    writers = [
        writer_of(log, loop.post, loop.watch, direct=False),
        writer_of(RaftLog(memory_log_env()), loop.post, loop.watch, direct=True),
    ]
    for name, value in ("platform.machine", lambda: "pdp11"), ("sys.platform", "darwin"):
        with monkeypatch.context() as elsewhere:
            elsewhere.setattr(name, value)
            writers.append(writer_of(log, loop.post, loop.watch, direct=True))
    monkeypatch.setattr(direct_io.DirectFile, "result", _failing(OSError(22, "Invalid argument")))
    writers.append(writer_of(log, loop.post, loop.watch, direct=True))
    assert [type(writer) for writer in writers] == [ThreadLogWriter] * 5
    for writer in writers:
        writer.close()
    env.close()
    loop.close()


@pytest.mark.parametrize("refused", [0, 2, 3], ids=["io_setup", "io_getevents", "io_submit"])
def test_the_thread_writer_is_used_if_an_async_io_system_call_fails(tmp_path, monkeypatch, refused):
    """A container can forbid any of them. The server must still start, and leak no file."""
    monkeypatch.setattr("coord.store.engine.file_system.kind_of", lambda _: "ext4")
    calls = list(direct_io._CALLS[platform.machine()])
    calls[refused] = -1  # No system call has this number.
    monkeypatch.setitem(direct_io._CALLS, platform.machine(), tuple(calls))
    loop, env = SelectLoop(), lmdb_log_env(tmp_path / "log", sync=True)
    open_before = set(Path("/proc/self/fd").iterdir())

    writer = writer_of(RaftLog(env), loop.post, loop.watch, direct=True)
    writer.close()

    assert type(writer) is ThreadLogWriter
    assert set(Path("/proc/self/fd").iterdir()) <= open_before
    env.close()
    loop.close()


@pytest.mark.parametrize(
    ("kind", "expected"),
    [
        ("ext4", DirectLogWriter),
        ("xfs", DirectLogWriter),
        ("btrfs", ThreadLogWriter),
        ("zfs", ThreadLogWriter),
        ("overlay", ThreadLogWriter),
        (None, ThreadLogWriter),
    ],
)
def test_direct_io_is_used_only_on_ext4_and_xfs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: str | None, expected: type
) -> None:
    """Elsewhere a direct write may not be synced, so a power loss could lose acknowledged
    writes.
    """
    monkeypatch.setattr("coord.store.engine.file_system.kind_of", lambda _: kind)
    loop, env = SelectLoop(), lmdb_log_env(tmp_path / "log", sync=True)
    writer = writer_of(RaftLog(env), loop.post, loop.watch, direct=True)
    assert type(writer) is expected
    writer.close()
    env.close()
    loop.close()
