"""The two directions of a mirror: read both sides, plan, and write."""

from __future__ import annotations

import asyncio
import contextlib
import os
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any, Final

from coord.agent.public_values import PublicValues
from coord.cli.data.protection import Caller
from coord.cli.data.revert.undo import command_line
from coord.cli.mirror import plan
from coord.cli.mirror.directory import Directory, Options
from coord.cli.mirror.omissions import Omissions, find_omissions
from coord.cli.mirror.plan import Files, Plan, Special, Step, below
from coord.cli.mirror.reopening import Reopening
from coord.file_lookup import exists
from coord.model.acl import Acl
from coord.model.errors import CoordError, NoAuthError, NoNodeError, OperationTimeoutError
from coord.model.inherit_rules import INHERITED
from coord.model.limits import TXN_BYTES_MAX, TXN_OPERATIONS_MAX
from coord.model.paths import ROOT, is_inside, parent_of
from coord.model.requests import Create, GetAcl, Request
from coord.revert.names import ancestors_of
from coord_client import CachedNode, Client, CreateMode, ReadLevel, TreeCache
from coord_client._api.subtree import create_above
from coord_client._session.operations import Kind
from coord_client.caches.contents import CacheUpdate, Snapshot

POLL_S: Final = 0.5
UNREADABLE_POLL_S: Final = 5.0
SETTLE_POLLS_MAX: Final = 10
"""A directory that never stops changing is pushed after this many polls."""
OPERATION_BYTES: Final = 128
"""An upper bound on the encoded size of an operation or its result, without path and data."""


class Transfer(ABC):
    def __init__(self, client: Client, cache: TreeCache, directory: Path, options: Options) -> None:
        self._client = client
        self._cache = cache
        self._directory = Directory(directory, options)
        self._options = options

    def _name(self, path: str) -> str:
        return path.removeprefix(self._cache.path.rstrip("/")) or ROOT

    def _znodes(self, snapshot: Snapshot) -> dict[str, CachedNode]:
        return {
            self._name(path): node
            for path, node in snapshot.items()
            if not plan.is_reserved(self._client.server_path(path))
        }

    def _is_excluded(self, name: str) -> bool:
        return plan.is_excluded(name, self._options.exclude)

    def _checked(self, made: Plan, names: list[str]) -> Plan:
        local, path = self._directory.root, self._cache.path
        roots = [path, path[1:], self._client.server_path(path), str(local)]
        for pattern in self._options.exclude:
            for above in Path(os.path.normpath(pattern)).parents:
                # Ignore a missing working directory or home directory.
                with contextlib.suppress(OSError, RuntimeError):
                    # Expand "~" here, because shells do not in --exclude=~/dir/file.
                    if above.expanduser().resolve() == local.resolve():
                        roots.append(str(above))
        plan.check_patterns(made, self._options.exclude, roots, names)
        return made

    @abstractmethod
    async def prepare(self) -> Plan:
        """Compare the two sides."""

    @abstractmethod
    def apply(self, steps: list[Step]) -> AsyncIterator[Step]:
        """Carry out the steps, yielding each when it is done."""

    @abstractmethod
    def destination(self, step: Step) -> str:
        """The path that ``step`` changes."""

    @abstractmethod
    async def wait_changed(self) -> None:
        """Wait until the source may differ from what :meth:`prepare` saw."""


class Pull(Transfer):
    def __init__(self, client: Client, cache: TreeCache, directory: Path, options: Options) -> None:
        super().__init__(client, cache, directory, options)
        self._changed = asyncio.Event()
        self._omissions: Omissions | None = None
        """What the cache lacked in the last pass. None if the cache has changed since."""
        self._leaves: set[str] = set()
        self._is_reloading = False
        self._public = PublicValues(client)
        cache.on_change(self._on_change)

    def _on_change(self, update: CacheUpdate) -> None:
        self._changed.set()
        for change in update.changes:
            if change.new is None:
                self._public.forget(change.path)

    async def prepare(self) -> Plan:
        """Plan the changes. A missing subtree raises NoNodeError, so that a typo cannot empty the
        directory."""
        known = self._omissions
        made, new = await self._plan()
        # A pass that has kept its omissions runs during an outage, and can read no ACL either.
        is_outage = self._omissions is known
        if self._options.mode is None and not is_outage:
            try:
                if not await self._public.read(list(new.values())):
                    made, new = await self._plan()
                    await self._public.read(list(new.values()))
            except CoordError:
                self._omissions = None  # Make the next pass wait for the cluster.
                raise
        public = {name for name, node in new.items() if node in self._public}
        if is_outage:  # A repaired file must not shut out its readers.
            public |= new.keys() & self._directory.public
        made.steps = [it._replace(is_public=True) if it.name in public else it for it in made.steps]
        return made

    async def _plan(self) -> tuple[Plan, dict[str, CachedNode]]:
        """Return the plan, and the znodes for which it creates files, by name."""
        if self._is_reloading:
            await self._cache.wait_for()
            self._is_reloading = False
        if self._changed.is_set():
            self._omissions = None
        self._changed.clear()
        snapshot = self._cache.snapshot()
        files = await asyncio.to_thread(self._scan, snapshot)
        # During an outage, keep the last result, so that a pass can still repair files and reload.
        is_refused = isinstance(self._cache.error, NoAuthError)
        if self._omissions is None or not self._cache.is_stale or is_refused:
            self._omissions = await self._find_omissions(snapshot, files)
        if self._has_missed_deletion(snapshot, self._omissions):
            self._omissions, self._is_reloading = None, True
            await self._cache.close()
            await self._cache.start(wait=False)
            return await self._plan()
        return await asyncio.to_thread(self._compare, snapshot, files, self._omissions)

    def _has_missed_deletion(self, snapshot: Snapshot, omissions: Omissions) -> bool:
        """Whether the cache keeps a deleted znode, as it does if that was unreadable by then."""
        return not self._cache.is_stale and any(
            self._cache.get(path) == snapshot[path] for path in omissions.deleted
        )

    def _scan(self, snapshot: Snapshot) -> Files:
        if not exists(self._directory.root):
            return {}
        return self._directory.scan(self._znodes(snapshot), enter_all=self._options.delete)

    def _is_left_out(self, path: str) -> bool:
        is_reserved = plan.is_reserved(self._client.server_path(path))
        return is_reserved or self._is_excluded(self._name(path))

    async def _find_omissions(self, snapshot: Snapshot, files: Files) -> Omissions:
        """Skip the znodes that were childless in an earlier pass and still look so on both sides.
        A pass then costs one read for each directory, and not one for each file."""
        leaves = {
            path
            for path in self._leaves
            if path in snapshot
            and not snapshot.children(path)
            and files.get(self._name(path)) is not Special.DIRECTORY
        }
        paths = (path for path in snapshot if path not in leaves)
        found = await find_omissions(self._client, snapshot, paths, self._is_left_out)
        self._leaves = leaves | found.leaves
        return found

    def _compare(
        self, snapshot: Snapshot, files: Files, omissions: Omissions
    ) -> tuple[Plan, dict[str, CachedNode]]:
        nodes = self._znodes(snapshot)
        znodes = {name: node.data for name, node in nodes.items()}
        excluded = {name for name in znodes if self._is_excluded(name)}
        # A znode remains a directory even if all its children are excluded.
        emptied = {parent_of(name) for name in excluded} - excluded
        znodes = {name: data for name, data in znodes.items() if name not in excluded}
        if not znodes:
            raise NoNodeError(f"znode {self._cache.path} does not exist")
        made = plan.pull(
            znodes,
            files,
            emptied,
            {
                self._name(path)
                for path in omissions.missing | omissions.unreadable
                if not plan.is_reserved(self._client.server_path(path))
            },
            delete=self._options.delete,
            backup=self._options.backup,
        )
        made.unreadable = sorted(omissions.unreadable)
        names = [*excluded, *znodes, *files, *map(self._name, omissions.missing)]
        created = (it.name for it in made.steps if it.action == "create" and it.data is not None)
        return self._checked(made, names), {name: nodes[name] for name in created}

    async def apply(self, steps: list[Step]) -> AsyncIterator[Step]:
        for step in steps:
            await asyncio.to_thread(self._directory.apply, step)
            yield step

    def destination(self, step: Step) -> str:
        return str(self._directory.root / step.name[1:])

    async def wait_changed(self) -> None:
        """Poll while a znode is unreadable, because no event reports its deletion."""
        is_polling = self._omissions is not None and bool(self._omissions.unreadable)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(UNREADABLE_POLL_S if is_polling else None):
                await self._changed.wait()


class Push(Transfer):
    _files: Files | None = None

    def __init__(
        self,
        client: Client,
        cache: TreeCache,
        directory: Path,
        options: Options,
        warn: Callable[[str], None],
        inherit: bool,
        hosts: str,
    ) -> None:
        """``inherit`` (--inherit-acl) makes an anonymous client copy the parent's ACL exactly."""
        super().__init__(client, cache, directory, options)
        self._warn = warn
        self._inherit = inherit
        self._hosts = hosts
        self._is_emptying = False
        self._reopening = Reopening(partial(self._send, kind=Kind.READ))
        self._deleted: set[str] = set()
        """The server paths of the files' deleted znodes whose last ACL is yet to be read."""
        self._is_unblocked = False
        """Whether a znode that this push must not create has been created since the last pass."""
        cache.on_change(self._on_change)

    def _on_change(self, update: CacheUpdate) -> None:
        for change in update.changes:
            path = self._client.server_path(change.path)
            if change.new is not None:
                self._deleted.discard(path)
                self._is_unblocked |= self._reopening.forget(path)
            elif self._name(change.path) in (self._files or ()):
                self._deleted.add(path)

    async def prepare(self) -> Plan:
        """Compare the two sides, once the cache includes this client's earlier writes."""
        await self._cache.wait_for()
        self._is_unblocked = False
        made = await asyncio.to_thread(self._compare)
        if not made.problems:
            await self._leave_out_reopening(made)
        return made

    async def _leave_out_reopening(self, made: Plan) -> None:
        """Remove the steps that would reopen a deleted znode, or create one below it."""
        root = self._client.server_path(self._cache.path)
        new = {below(root, it.name): it.name for it in made.steps if it.action == "create"}
        if not (found := await self._reopening.find(new)):
            return
        left_out = set()
        for path, name in new.items():
            if top := min(found & {path, *ancestors_of(path)}, default=""):
                left_out.add(name)
                if top == path or name == ROOT:
                    is_reachable = is_inside(top, self._client.server_path(ROOT))
                    shown = (
                        self._client.client_path(top)
                        if is_reachable
                        else f"{top} (above the chroot)"
                    )
                    made.reopening[name[1:] or str(self._directory.root)] = shown
        made.steps = [it for it in made.steps if it.name not in left_out]

    def _compare(self) -> Plan:
        self._files = self._directory.scan_source()
        znodes = self._znodes(self._cache.snapshot())
        made = plan.push(
            self._files,
            {name: node.data for name, node in znodes.items()},
            {
                name
                for name, node in znodes.items()
                if node.ephemeral_owner or self._is_excluded(name)
            },
            self._client.server_path(self._cache.path),
            delete=self._options.delete,
            hidden=self._options.hidden,
        )
        return self._checked(made, [*znodes, *self._files])

    async def apply(self, steps: list[Step]) -> AsyncIterator[Step]:
        await self._warn_of_emptying(steps)
        acl = ((await Caller.of(self._client)).inherit_rule,) if self._inherit else INHERITED
        if steps and steps[0].name == ROOT:
            await self._create_ancestors(acl)
        for batch in self._batches(steps):
            await self._commit(batch, acl)
            for step in batch:
                yield step

    async def _warn_of_emptying(self, steps: list[Step]) -> None:
        """Warn when --delete starts to empty the subtree, and print an undo command. Do not warn
        again on a retry: a new undo command would not restore the znodes already deleted."""
        has_files = any(isinstance(it, bytes) for it in (self._files or {}).values())
        is_emptying = not has_files and any(step.action == "delete" for step in steps)
        if is_emptying and not self._is_emptying:
            path = self._cache.path
            words = [path, "--to", str(await self._client.sync(path)), "--only-missing"]
            self._warn(
                f"{self._directory.root} has no files to copy, so --delete empties {path};"
                f" to undo this, run: {command_line(self._hosts, words, recursive=True)}"
            )
        self._is_emptying = is_emptying

    async def _create_ancestors(self, acl: tuple[Acl, ...]) -> None:
        # Check the parent first, because a create is refused without CREATE even if it exists.
        path = self._client.server_path(self._cache.path)
        try:
            with contextlib.suppress(NoAuthError):
                await self._send(GetAcl(parent_of(path), ReadLevel.LINEARIZABLE), Kind.READ)
        except NoNodeError:
            mode = CreateMode.PERSISTENT
            await create_above(
                lambda it: self._send(Create(it, b"", acl, mode, 0), Kind.WRITE), path
            )

    async def _send(self, request: Request, kind: Kind) -> tuple[Any, ...]:
        """Send a raw request, which can reach znodes above the chroot."""
        try:
            async with asyncio.timeout(self._client.limit_s(None)):
                return (await self._client.submit(request, kind)).body
        except TimeoutError:
            raise OperationTimeoutError(f"a request for {self._cache.path} timed out") from None

    def _batches(self, steps: list[Step]) -> Iterator[list[Step]]:
        batch: list[Step] = []
        total = 0
        for step in steps:
            path = self._client.server_path(self.destination(step))
            size = OPERATION_BYTES + len(path.encode()) + len(step.data or b"")
            if batch and (total + size > TXN_BYTES_MAX or len(batch) == TXN_OPERATIONS_MAX):
                yield batch
                batch, total = [], 0
            batch.append(step)
            total += size
        if batch:
            yield batch

    async def _commit(self, batch: list[Step], acl: tuple[Acl, ...]) -> None:
        first = batch[0]
        # Send a lone create or update directly: a large value may not fit in a transaction.
        if len(batch) == 1 and first.action != "delete":
            path, data = self.destination(first), first.data or b""
            if first.action == "create":
                await self._client.create(path, data, acl=acl)
            else:
                await self._client.set(path, data)
            return
        txn = self._client.transaction()
        for step in batch:
            if step.action == "create":
                txn.create(self.destination(step), step.data or b"", acl=acl)
            elif step.action == "update":
                txn.set(self.destination(step), step.data or b"")
            else:
                txn.delete(self.destination(step))
        await txn.commit()

    def destination(self, step: Step) -> str:
        return below(self._cache.path, step.name)

    async def wait_changed(self) -> None:
        """Poll until the files change, or a refused znode is created. Then wait a limited time for
        the files to settle."""
        previous, unsettled = self._files, 0
        while unsettled < SETTLE_POLLS_MAX:
            await asyncio.sleep(POLL_S)
            await self._read_deleted()
            files = await asyncio.to_thread(self._directory.scan_source)
            if files != previous:
                previous, unsettled = files, unsettled + 1
            elif unsettled or self._is_unblocked:
                return

    async def _read_deleted(self) -> None:
        """Read the last ACLs of deleted znodes now: the next pass may come too late for that."""
        if deleted := set(self._deleted):
            with contextlib.suppress(CoordError):  # The next poll tries again.
                await self._reopening.find(deleted)
                self._deleted -= deleted
