"""Periodically verifies the log, the tree and the snapshots in child processes.

Without a scrub, damage to rarely read data would be noticed only when the data is needed, and the
other copies may be lost by then.

The log and the tree are checked while the server uses them (``coord.store.datadir.verify_files
--live``), and damage to either stops the server. A damaged or unreadable snapshot is replaced.

Every file is also read from its device, because the page cache hides bad sectors until a reboot.
A file that cannot be read is not damaged, because the error may pass. The status reports it until a
check succeeds. A tree that two checks in a row could not read stops the server too, so that the
next start rebuilds it, but only if the log and the snapshots have just been verified.

The check of the tree holds a read transaction, which keeps LMDB from reusing pages. Writes can then
enlarge the tree's file, and LMDB never shrinks it. The check is therefore cancelled if the file
grows too much.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from coord.model.errors import CorruptionError, StorageError
from coord.model.limits import MIB
from coord.store.datadir.check_process import UnreadableError, command_of, judge, lower_priority
from coord.store.datadir.files import SNAPSHOTS, TREE_PREFIX, snapshot_path
from coord.store.datadir.open import LOG
from coord.store.engine.lmdb_kv import DATA_FILE

if TYPE_CHECKING:
    from coord.raft.types import SnapshotMeta
    from coord.store.datadir.open import MemberStore
    from coord.store.recovery.unreadable_files import FileKey, Kind

_GROWTH_MIN: Final = 256 * MIB
"""During its check, the tree's file may grow by this much or by a quarter, whichever is more."""
_LOOK_EVERY_S: Final = 1.0
FIRST_CHECK_S: Final = 60.0
"""The snapshots are first checked this long after the start, when the server has caught up."""

log = logging.getLogger(__name__)


class Scrubber:
    """Checks the files in turn every ``interval_s``. An interval of 0 disables periodic checks."""

    def __init__(
        self,
        directory: Path,
        store: MemberStore,
        *,
        interval_s: float,
        on_damage: Callable[[BaseException], None],
    ) -> None:
        self._directory = directory
        self._store = store
        self._interval_s = interval_s
        self._on_damage = on_damage
        self._task: asyncio.Task[None] | None = None
        self._look: asyncio.Task[None] | None = None
        self._found_sound: SnapshotMeta | None = None

    def start(self) -> None:
        if self._interval_s > 0:
            self._task = asyncio.create_task(self._run())

    def stop(self) -> None:
        for task in (self._task, self._look):
            if task is not None:
                task.cancel()

    def look_into(self, meta: SnapshotMeta) -> None:
        """Verify a snapshot that a follower rejected. At most one such check runs at a time."""
        if meta != self._found_sound and (self._look is None or self._look.done()):
            self._look = asyncio.create_task(self._look_into(meta))

    async def _look_into(self, meta: SnapshotMeta) -> None:
        log.warning("a follower could not use snapshot %d: checking it", meta.index)
        if await self._is_sound(meta):
            self._found_sound = meta
            log.warning("snapshot %d is intact: check the network and the follower", meta.index)
        try:
            await self._replace_after_checking_tree()
        except CorruptionError as error:
            self._on_damage(error)

    async def _run(self) -> None:
        try:
            # Startup reads no snapshot if it can reuse the tree, and it forgets earlier findings.
            if self._store.snapshots.kept() and self._interval_s > FIRST_CHECK_S:
                await asyncio.sleep(FIRST_CHECK_S)
                await self._check_snapshots()
                await self._replace_after_checking_tree()
            while True:
                await asyncio.sleep(self._interval_s)
                await self._check_all()
        except CorruptionError as error:
            self._on_damage(error)

    async def _check_all(self) -> None:
        """Raises CorruptionError if the log is damaged or the tree must be rebuilt."""
        can_rebuild = await self._check_sources()
        had_failed = self._is_tree_unreadable()
        try:
            await self._check_tree()
        except CorruptionError:
            raise
        except (StorageError, OSError) as error:
            _warn(error)
            is_lasting = had_failed and isinstance(error, UnreadableError)
            # Check the sources again, because an error of the whole disk may have begun since.
            if is_lasting and can_rebuild and await self._check_sources():
                self._give_up_tree(error)
        self._replace_unreadable_snapshots()

    def _give_up_tree(self, error: Exception) -> None:
        if self._is_tree_unreadable():  # The leader may have sent a new one in the meantime.
            raise CorruptionError(
                f"{error}. Two checks in a row have failed, so the next start rebuilds the tree"
            ) from error

    async def _check_sources(self) -> bool:
        """Check the log and the snapshots, and return whether a start could rebuild the tree."""
        results = [await _passes(self._check_log()), await self._check_snapshots()]
        return all(results) and not self._store.snapshots.lacks_snapshot

    async def _check_log(self) -> None:
        await self._check_environment("log", self._directory / LOG)

    async def _check_tree(self) -> None:
        generation = self._store.log.shutdown_marker.generation
        tree_directory = self._directory / f"{TREE_PREFIX}{generation}"
        try:
            await _unless_it_grows(
                tree_directory / DATA_FILE,
                self._check_environment("tree", tree_directory, generation),
            )
        except CorruptionError:
            if self._store.log.shutdown_marker.generation == generation:
                raise
            log.info("verification skipped: the tree was replaced during the check")

    def _is_tree_unreadable(self) -> bool:
        return any(it.kind == "tree" for it in self._store.unreadable_files())

    async def _check_environment(self, kind: Kind, directory: Path, generation: int = 0) -> None:
        file, module = directory / DATA_FILE, "coord.store.datadir.verify_files"
        await self._read((kind, generation), file, module, kind, str(directory))

    async def _check_snapshots(self) -> bool:
        """Check every snapshot, and return whether all are intact."""
        kept = self._store.snapshots.kept()
        results = [await self._is_sound(meta) for meta in kept]
        return all(results)

    async def _is_sound(self, meta: SnapshotMeta) -> bool:
        """Whether a check finds a snapshot intact. A damaged one is replaced."""
        path = snapshot_path(self._directory / SNAPSHOTS, meta)
        module = "coord.store.datadir.verify_snapshot"
        try:
            return await _passes(self._read(("snapshot", meta.checksum), path, module, str(path)))
        except CorruptionError as error:
            self._store.snapshots.note_failure(meta.checksum, error)
            return False

    async def _replace_after_checking_tree(self) -> None:
        """Replace the unreadable snapshots outside a full scrub, which would have checked the tree.
        Raises CorruptionError."""
        if any(it.kind == "snapshot" for it in self._store.unreadable_files()):
            await _passes(self._check_tree())
            self._replace_unreadable_snapshots()

    def _replace_unreadable_snapshots(self) -> None:
        """Ask for a new snapshot in place of the unreadable ones, unless the tree is unreadable
        too. Copying that tree would kill the server with SIGBUS when it has nothing to rebuild
        from."""
        if self._is_tree_unreadable():
            return
        for meta in self._store.snapshots.kept():
            if error := self._store.read_errors.get(("snapshot", meta.checksum)):
                self._store.snapshots.note_failure(meta.checksum, UnreadableError(error))

    async def _read(self, key: FileKey, file: Path, module: str, *arguments: str) -> None:
        """Check a file, and record whether it could be read, unless the check is inconclusive."""
        try:
            await _check(file, module, *arguments, "--live")
        except UnreadableError as error:
            self._store.read_errors[key] = str(error)
            raise
        if self._store.read_errors.pop(key, None):
            log.info("%s can be read again", file)


async def _passes(check: Coroutine[Any, Any, None]) -> bool:
    """Whether a check finds its file intact. Raises CorruptionError."""
    try:
        await check
    except CorruptionError:
        raise
    except (StorageError, OSError) as error:
        _warn(error)
        return False
    return True


def _warn(error: Exception) -> None:
    log.warning("cannot verify the data files: %s", error)


async def _unless_it_grows(file: Path, check: Coroutine[Any, Any, None]) -> None:
    size = _size_of(file)
    size_max = size + max(size // 4, _GROWTH_MIN)
    checking = asyncio.ensure_future(check)
    try:
        while not checking.done():
            if _size_of(file) > size_max:
                raise StorageError(
                    f"{file}: verification cancelled: the file grew too much from {size} bytes"
                )
            await asyncio.wait({checking}, timeout=_LOOK_EVERY_S)
    finally:
        checking.cancel()
    await checking


def _size_of(file: Path) -> int:
    """The size, or 0 if the file was replaced or cannot be read. The check reports the latter."""
    with suppress(OSError):
        return file.stat().st_size
    return 0


async def _check(file: Path, module: str, *arguments: str) -> None:
    """Verify ``file`` as ``check_in_child`` does, but without blocking. Raises CorruptionError for
    damage, and StorageError or OSError for other failures."""
    try:
        await _check_once(file, module, *arguments)
    except CorruptionError as error:
        log.warning("verification failed and is being repeated: %s", error)
        await _check_once(file, module, *arguments)


async def _check_once(file: Path, module: str, *arguments: str) -> None:
    command, environment = command_of(file, module, *arguments)
    child = await asyncio.create_subprocess_exec(
        *command,
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.DEVNULL,
        stderr=asyncio.subprocess.PIPE,
        env=dict(environment),
    )
    try:
        lower_priority(child.pid)
        _, said = await child.communicate()
    finally:
        if child.returncode is None:
            with suppress(ProcessLookupError):
                child.kill()
    assert child.returncode is not None, "communicate waits for the end"
    judge(file, child.returncode, said.decode("utf-8", "replace"))
