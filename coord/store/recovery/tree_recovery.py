"""Opens the tree, rebuilds it if it is unsafe to open, or replaces it with an installed snapshot.

The clean-shutdown marker is durably set to dirty before the first write to a tree, and to clean
only after the tree is synced. A new generation is recorded without a file before it is built, and
with its device and inode once complete. After a crash, the next start therefore either finds the
same file under the same boot or builds a new one.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from coord.model.errors import CorruptionError
from coord.raft.types import Index, SnapshotMeta, Term
from coord.store.apply.state_machine import StateMachine
from coord.store.engine.kv import Environment
from coord.store.log.log_records import CleanShutdownMarker
from coord.store.log.raft_log import RaftLog
from coord.store.recovery.clean_shutdown import why_unsafe
from coord.store.recovery.interfaces import SnapshotStorage, TreeStorage
from coord.store.tables.tree_metadata import FIRST_HISTORY, check_records
from coord.store.tables.write_behind import WriteBehind

NO_TREE_YET: Final = "no tree exists yet"
"""The one reason to build a tree that is not a fault: the directory is new or was just restored."""


class TreeRecovery:
    """The open tree and its trust record.

    Invariant: while a tree is open, the durable trust record names its file and says *dirty*.
    """

    def __init__(
        self,
        tree_storage: TreeStorage,
        snapshot_storage: SnapshotStorage,
        log: RaftLog,
        boot_id: str,
        make_machine: Callable[[WriteBehind], StateMachine],
        *,
        doubt: str = "",
        refuses_lost_entries: bool = True,
    ) -> None:
        """Open or rebuild. ``doubt``: why the tree is not to be opened whatever the trust record
        says. ``refuses_lost_entries``: a sound tree that has applied what the log does not hold
        proves that the log has lost it.

        Raises CorruptionError if the tree can neither be opened nor rebuilt, or by that proof;
        StorageError.
        """
        self._tree_storage = tree_storage
        self._snapshot_storage = snapshot_storage
        self._log = log
        self._boot_id = boot_id
        self._make_machine = make_machine
        self.env: WriteBehind
        self.machine: StateMachine
        self._next: tuple[WriteBehind, StateMachine] | None = None
        """What ``build`` has loaded, until ``replace``."""
        self.rebuilt_because = ""
        """Why the tree was rebuilt at start; "" if it was not."""
        self._refuses_lost_entries = refuses_lost_entries
        reason = doubt or self._open_if_safe()
        if reason is not None:
            self.rebuilt_because = self._rebuild(reason)
        self.adopt_cluster()
        self._tree_storage.drop_others(self.generation, wait=True)

    @property
    def generation(self) -> int:
        """Number of the tree in use."""
        return self._log.shutdown_marker.generation

    # --- at start -------------------------------------------------------------------------------

    def _open_if_safe(self) -> str | None:
        """Open the tree of the trust record; the reason if that cannot be done."""
        shutdown_marker = self._log.shutdown_marker
        if shutdown_marker.generation == 0:
            return NO_TREE_YET
        reason = why_unsafe(
            shutdown_marker, self._tree_storage.identity(shutdown_marker.generation), self._boot_id
        )
        if reason is not None:
            return reason
        self._log.write_shutdown_marker(
            shutdown_marker._replace(clean=False, boot_id=self._boot_id)
        )
        engine: Environment | None = None
        env: WriteBehind | None = None
        try:
            engine = self._tree_storage.open(shutdown_marker.generation)
            check_records(engine)
            env = WriteBehind(engine)
            machine = self._make_machine(env)
        except CorruptionError as error:
            if env is not None:
                env.close()
            elif engine is not None:
                engine.close()
            return f"the tree failed to load: {error}"
        reason = self._why_beside_log(machine)
        if reason is None and machine.was_misapplied:
            reason = (
                f"an older release has applied entries of feature level {machine.feature_level},"
                " so the results of writes since then may change: check your data"
            )
        if reason is not None:
            env.close()
            self._refuse_lost_entries(machine)
            return reason
        self.env, self.machine = env, machine
        return None

    def _refuse_lost_entries(self, machine: StateMachine) -> None:
        """Nothing is applied before it is durable, and this tree is what was applied."""
        if not self._refuses_lost_entries or machine.cluster_id != self._log.cluster_id:
            return
        lost = self._log.lost_since(Index(machine.applied_index), Term(machine.applied_term))
        if lost:
            raise CorruptionError(lost)

    def _why_beside_log(self, machine: StateMachine) -> str | None:
        """The tree must stand at a place that the log knows."""
        log, applied = self._log, Index(machine.applied_index)
        before, last = log.first_index() - 1, log.last_index()
        if not before <= applied <= last:
            return f"the tree has applied {applied}, but the log holds {before + 1} to {last}"
        term = log.term(applied)
        if term != machine.applied_term:
            return (
                f"the tree has applied {applied} of term {machine.applied_term}, but the log "
                f"has term {term}"
            )
        if machine.cluster_id and machine.cluster_id != log.cluster_id:
            return "the tree and the log belong to different clusters"
        return None

    def _rebuild(self, reason: str) -> str:
        """Build a new generation from the newest snapshot that fits the log, or from nothing if
        the log reaches back to its first entry; the rest is applied from the log. Returns the
        reason, with what was found on the way."""
        log = self._log
        generation = max(self.generation, self._tree_storage.newest()) + 1
        log.write_shutdown_marker(self.announced(generation))
        for meta in self._snapshot_storage.kept():
            if log.term(meta.index) != meta.term:
                continue  # the log does not reach it, reaches back beyond it, or disagrees
            try:
                # A tree that nothing can replace stays, for whoever wants to look into it. One that
                # is being replaced goes first: there may be no room for both.
                self._snapshot_storage.check_sum(meta)
                self._tree_storage.drop_others(generation, wait=True)
                self._tree_storage.make_from(generation, meta)
            except CorruptionError as error:
                reason = f"{reason}; {error}"
                self._snapshot_storage.drop(meta)
                continue
            break
        else:
            if log.first_index() != 1:
                raise CorruptionError(
                    f"the tree cannot be used ({reason}), and no snapshot covers the entries "
                    f"before the log, which starts at {log.first_index()}"
                )
            self._tree_storage.make_empty(generation)
        log.write_shutdown_marker(self.completed(generation))
        self._use(*self._load(generation))
        return reason

    def _load(self, generation: int) -> tuple[WriteBehind, StateMachine]:
        env = WriteBehind(self._tree_storage.open(generation))
        try:
            return env, self._make_machine(env)
        except BaseException:
            env.close()
            raise

    def _use(self, env: WriteBehind, machine: StateMachine) -> None:
        self.env, self.machine = env, machine
        reason = self._why_beside_log(self.machine)
        if reason is not None:
            raise CorruptionError(f"the tree that was just built cannot be used: {reason}")

    def adopt_cluster(self) -> None:
        """A tree that has applied nothing takes the cluster's identity from the log."""
        cluster_id = self._log.cluster_id
        if cluster_id is not None and not self.machine.cluster_id:
            self.machine.adopt_cluster(cluster_id, FIRST_HISTORY)

    # --- while running --------------------------------------------------------------------------

    def announced(self, generation: int) -> CleanShutdownMarker:
        """Trust record of a generation that is about to be built: nothing to open yet."""
        return CleanShutdownMarker(False, self._boot_id, 0, 0, generation)

    def completed(self, generation: int) -> CleanShutdownMarker:
        """Trust record of a generation that is whole on disk and about to be written."""
        file = self._tree_storage.identity(generation)
        assert file is not None, "a generation that was built has a file"
        return CleanShutdownMarker(False, self._boot_id, file.device, file.inode, generation)

    def build(self, generation: int, meta: SnapshotMeta) -> None:
        """Make a generation from a kept snapshot and load it; on a worker thread, because loading
        many sessions takes seconds. Raises CorruptionError, StorageError."""
        self._tree_storage.make_from(generation, meta)
        self._next = self._load(generation)

    def replace(self) -> Environment:
        """Use the generation that the trust record now names. Returns the old environment, to be
        closed once nobody reads it any more. Raises CorruptionError."""
        assert self._next is not None, "build comes first"
        old, built, self._next = self.env, self._next, None
        self._use(*built)
        self.env.buffer_bytes = old.buffer_bytes
        return old

    def forget_old(self) -> None:
        """Remove the generations that were replaced."""
        self._tree_storage.drop_others(self.generation, wait=False)

    def invalidate(self) -> None:
        """The next start builds the tree anew, even after a clean close: the record names no
        file any more. Raises StorageError."""
        self._log.write_shutdown_marker(self.announced(self.generation))

    def close(self, *, clean: bool, keep_open: bool = False) -> None:
        """``clean``: sync the tree and say so; else it is as after a kill. ``keep_open``: somebody
        still reads it (the process is about to end)."""
        if clean:
            self.machine.flush_tree()
            self.env.sync()
            if self._next is not None:  # The trust record may name it already.
                self._next[0].sync()
            self._log.write_shutdown_marker(self._log.shutdown_marker._replace(clean=True))
        if self._next is not None:
            self._next[0].close()
        if not keep_open:
            self.env.close()
