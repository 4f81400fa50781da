"""Writes the Raft log from the event loop with asynchronous direct I/O, usually without a thread.

A log transaction is encoded as one record for the redo file (see ``redo_environment``). Writes that
arrive while a record is in flight are grouped into the next record.

The file has two halves, which are filled alternately. A record that does not fit in the current
half may have to wait until the other half is checkpointed into LMDB, so a thread writes
that record. A half holds 4 MiB by default.

Submitting a direct write updates the file's modification time, which blocks while the file system's
journal waits for a disk that has paused. A thread therefore also submits the first write after a
quiet period. Under load, the write in flight hangs first, and no other is submitted.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from queue import SimpleQueue
from threading import Lock, Thread
from time import perf_counter_ns
from typing import TYPE_CHECKING, Final, cast

from coord.model.errors import StorageError
from coord.store.engine.direct_io import ALIGNMENT, DirectFile
from coord.store.engine.file_system import syncs_direct_writes
from coord.store.log.log_writer import MeasuredLogWriter, OnDone, Post, ThreadLogWriter
from coord.store.log.redo_environment import RedoEnvironment, Staged

if TYPE_CHECKING:
    from coord.store.log.raft_log import Begun, LogWrite, RaftLog
    from coord.store.log.redo_views import RedoWriter


Watch = Callable[[int, Callable[[], None]], object]
"""Registers a callback that runs whenever a descriptor is readable."""
QUIET_NS: Final = 20_000_000
"""The event loop submits a write itself only if the previous one finished less than this long ago,
which shows that the disk works."""


class _Writing:
    """A transaction in flight."""

    __slots__ = ("began_ns", "begun", "dones", "error", "is_direct", "on_thread", "staged")

    def __init__(self, begun: Begun, staged: Staged, dones: list[OnDone]) -> None:
        self.begun = begun
        self.staged = staged
        self.dones = dones
        self.began_ns = perf_counter_ns()
        self.is_direct = False
        """Whether the record was submitted as an asynchronous direct write."""
        self.on_thread: Lock | None = None
        """Held until the writer's thread has written or submitted the record, if it does so."""
        self.error: BaseException | None = None
        """Why writing the record failed, or None."""

    def wait_for_thread(self) -> None:
        if self.on_thread is not None:
            self.on_thread.acquire()
            self.on_thread = None


class DirectLogWriter(MeasuredLogWriter):
    """A ``LogWriter`` for a log in a ``RedoEnvironment``. Only the event loop may call it.

    Invariant: at most one transaction, ``_writing``, is in flight. The code that finishes a
    transaction also starts or schedules the next one, so queued writes never stall.
    """

    def __init__(
        self,
        log: RaftLog,
        env: RedoEnvironment,
        post: Post,
        watch: Watch,
    ) -> None:
        """Raises OSError if asynchronous direct I/O is not available."""
        super().__init__()
        assert env.file is not None, "the environment is open for writing"
        self._log = log
        self._env = env
        self._file: Final = env.file
        self._post = post
        self._queue: list[LogWrite] = []
        self._dones: list[OnDone] = []
        """The callback of each write in ``_queue``."""
        self._writing: _Writing | None = None
        self._finished_ns = perf_counter_ns()
        self._jobs: SimpleQueue[tuple[Callable[[], None], Lock] | None] = SimpleQueue()
        self._job_thread = Thread(target=self._run_jobs, name="log-writer", daemon=True)
        """Runs ``_jobs``. It is kept, because starting one for each write costs much more."""
        self._is_closed = False
        self._disk = DirectFile(self._file.path, self._file.half_bytes)
        try:
            self._try()
        except OSError:
            self._disk.close()
            raise
        self._job_thread.start()
        watch(self._disk.event, self._on_event)
        log.wait_for_writer = self._wait

    def _try(self) -> None:
        """Make a test write, because some file systems open a file with O_DIRECT but refuse to
        write to it. The write goes where the next record will be, so it overwrites nothing that is
        still needed."""
        if self._file.room:
            self._disk.write(bytes(ALIGNMENT), self._file.position)
            self._disk.wait()
            refusal = self._disk.result()
            if refusal is not None:
                raise refusal

    def submit(self, write: LogWrite, on_done: OnDone) -> None:
        assert not self._is_closed, "the log writer is closed"
        self._queue.append(write)
        self._dones.append(on_done)
        self._begin_next()

    def close(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            while self._writing is not None or self._queue:
                self._begin_next()
                self._wait()
            self._jobs.put(None)
            self._job_thread.join()
            self._disk.close()

    def _begin_next(self) -> None:
        if self._writing is not None:
            return
        if self._queue or (self._log.has_backlog and not self._is_closed):
            self._begin()

    def _begin(self) -> None:
        writes, dones = self._queue, self._dones
        self._queue, self._dones = [], []
        try:
            begun = self._log.begin(writes)
        except BaseException as error:  # noqa: BLE001 - passed to the server, which exits
            self._post(partial(_report, dones, error))
            return
        try:
            staged = self._env.stage(cast("RedoWriter", begun.txn).changes)
        except BaseException as error:  # noqa: BLE001 - may come from the checkpoint thread
            self._post(partial(_report, dones, self._log.finish(begun, error)))
            return
        writing = self._writing = _Writing(begun, staged, dones)
        if len(staged.record) > self._file.room:
            self._on_thread(self._persist, writing)
        elif writing.began_ns - self._finished_ns >= QUIET_NS:
            self._on_thread(self._write_directly, writing)
        else:
            self._write_directly(writing)

    def _on_thread(self, work: Callable[[_Writing], None], writing: _Writing) -> None:
        lock = writing.on_thread = Lock()
        lock.acquire()
        self._jobs.put((partial(work, writing), lock))

    def _run_jobs(self) -> None:
        while (job := self._jobs.get()) is not None:
            try:
                job[0]()
            finally:
                job[1].release()
                job = None  # Do not keep a large record until the next job.

    def _write_directly(self, writing: _Writing) -> None:
        try:
            self._disk.write(writing.staged.record, self._file.position)
            writing.is_direct = True
        except BaseException as error:  # noqa: BLE001 - handed to the loop
            writing.error = error
            self._post(partial(self._on_end, writing))

    def _persist(self, writing: _Writing) -> None:
        """Commit a record that does not fit in the redo file's current half. This runs on
        a thread, because it may wait for a checkpoint."""
        try:
            self._env.persist(writing.staged)
        except BaseException as error:  # noqa: BLE001 - handed to the loop
            writing.error = error
        self._post(partial(self._on_end, writing))

    # --- completion -------------------------------------------------------------------------------

    def _on_event(self) -> None:
        """Handle the completion of a direct write, unless ``_wait`` has already consumed it."""
        if self._disk.is_over():
            assert self._writing is not None, "somebody waits for it"
            self._take_result(self._writing)
            self._on_end(self._writing)

    def _take_result(self, writing: _Writing) -> None:
        writing.wait_for_thread()  # The write can complete before its submission has returned.
        error = self._disk.result()
        if error is None:
            self._file.advance(writing.staged.record)
            self._env.settle(writing.staged)
        else:
            writing.error = error

    def _on_end(self, writing: _Writing) -> None:
        """Finish ``writing``, unless ``_wait`` has already finished it. The next transaction starts
        before the callbacks run, to keep the disk busy."""
        if self._writing is writing:
            failure = self._finish(writing)
            self._begin_next()
            _report(writing.dones, failure)

    def _finish(self, writing: _Writing) -> BaseException | None:
        self._writing, self._finished_ns = None, perf_counter_ns()
        error = writing.error
        if isinstance(error, OSError):
            error = StorageError(f"{self._file.path}: commit failed: {error.strerror}")
        if error is not None:
            self._env.fail(error)
        else:
            self._count(writing.began_ns, len(writing.dones))
        return self._log.finish(writing.begun, error)

    def _wait(self) -> None:
        """Block until the transaction in flight completes, and finish it. Its callbacks run later,
        on the event loop."""
        writing = self._writing
        if writing is None:
            return
        writing.wait_for_thread()
        if writing.is_direct:
            self._disk.wait()
            self._take_result(writing)
        self._post(partial(_report, writing.dones, self._finish(writing)))
        self._post(self._begin_next)


def writer_of(log: RaftLog, post: Post, watch: Watch, *, direct: bool) -> MeasuredLogWriter:
    """Create a direct writer if ``direct`` is set and the system supports it, or else a thread
    writer. ``post`` and ``watch`` are the loop's ``call_soon_threadsafe`` and ``add_reader``."""
    env = log.env
    if direct and isinstance(env, RedoEnvironment) and _is_suitable(env):
        with suppress(OSError):
            return DirectLogWriter(log, env, post, watch)
    return ThreadLogWriter(log, post)


def _is_suitable(env: RedoEnvironment) -> bool:
    return env.file is not None and syncs_direct_writes(env.file.path.parent)


def _report(dones: list[OnDone], error: BaseException | None) -> None:
    for done in dones:
        done(error)
