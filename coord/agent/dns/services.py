"""The services that DNS answers from: the live catalog or, until it has loaded, a copy on disk."""

from __future__ import annotations

import asyncio
import contextlib
import json
import math
from collections.abc import AsyncIterator, Mapping
from pathlib import Path
from typing import Final, NamedTuple, NoReturn

from coord.agent.addresses import Addresses
from coord.agent.dns.zone import host_names
from coord.agent.state import write_in_thread
from coord.agent.tasks import Report
from coord.model.errors import BadArgumentsError
from coord.model.instances import checked_address
from coord_client import Client
from coord_client._runtime.files import replace_file
from coord_client.discovery import Catalog, ServiceState

SAVE_INTERVAL_S: Final = 1.0


class Snapshot(NamedTuple):
    revision: int
    services: Mapping[str, ServiceState]
    resolved: Mapping[str, str]


class Services:
    """Follows the catalog, resolves its host names, and keeps both in ``file``."""

    def __init__(
        self, client: Client, report: Report, *, root: str, retain_s: float, file: Path | None
    ) -> None:
        self.catalog: Final = Catalog(client, root=root, retain_s=retain_s)
        self.snapshot: Snapshot | None = None
        """None until the services have been loaded from the cluster or from the file."""
        self._report = report
        self._root = root
        self._file = file
        self._addresses = Addresses(report, self._on_resolved)
        self._unsaved = asyncio.Event()
        self._unresolved = asyncio.Event()
        self._save_problem = ""
        self._retaining: set[str] = set()

    @contextlib.asynccontextmanager
    async def following(self) -> AsyncIterator[None]:
        """Load the file, follow the catalog during the block, and save it afterwards."""
        await self._restore()
        self.catalog.on_change(lambda services: self._take(self.catalog.revision, services))
        await self.catalog.start(wait=False)
        try:
            yield
        finally:
            await self.catalog.close()
            await self._save()

    async def maintain(self) -> None:
        """Resolve names and save changes until cancelled. Call it inside :meth:`following`. Raises
        NoAuthError."""
        work = (self._announce, self._keep_saved, self._resolve, self._addresses.refresh_forever)
        tasks = [asyncio.create_task(each()) for each in work]
        try:
            await asyncio.gather(*tasks)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)

    async def _announce(self) -> None:
        services = await self.catalog.wait_for(0, math.inf)
        text = f"loaded the services under {self._root}: {len(services)} found"
        self._report("loaded", text, services=len(services))

    def _take(self, revision: int, services: Mapping[str, ServiceState]) -> None:
        self.snapshot = Snapshot(revision, services, self._resolved())
        self._unsaved.set()
        self._unresolved.set()
        retaining = {name for name, state in services.items() if (state.retained or {}).get("")}
        for name in sorted(retaining - self._retaining):
            text = f"most instances of {name} lost their sessions; keeping them listed"
            self._report.warning("retaining", text, service=name)
        for name in sorted(self._retaining - retaining):
            text = f"the lost instances of {name} have returned or are no longer listed"
            self._report("released", text, service=name)
        self._retaining = retaining

    def _resolved(self) -> dict[str, str]:
        addresses = self._addresses.saved | self._addresses.known
        return {host: ip for (host, _), ip in addresses.items() if ip}

    def _on_resolved(self) -> None:
        if self.snapshot is not None and (resolved := self._resolved()) != self.snapshot.resolved:
            self.snapshot = self.snapshot._replace(resolved=resolved)
            self._unsaved.set()

    async def _resolve(self) -> NoReturn:
        """Resolve instances' host names, so that replies can include their addresses. HAProxy needs
        an address from this server for each SRV target."""
        known = self._addresses.known
        while True:
            await self._unresolved.wait()
            self._unresolved.clear()
            assert self.snapshot is not None
            wanted = {(host, 4) for host in host_names(self.snapshot.services)}
            for query in known.keys() - wanted:
                del known[query]
            for query in sorted(wanted - known.keys()):
                await self._addresses.add(query)
                self._on_resolved()
            self._addresses.saved.clear()

    async def _restore(self) -> None:
        if self._file is None:
            return
        try:
            saved = json.loads(await asyncio.to_thread(self._file.read_bytes))
            revision = int(saved["revision"])
            addresses = {(str(host), 4): checked_address(ip) for host, ip in saved["addresses"]}
            self.catalog.restore(saved["services"])
        except FileNotFoundError:
            return
        except (OSError, BadArgumentsError, LookupError, TypeError, ValueError) as error:
            self._report.warning("state_ignored", f"ignoring {self._file}: {error}")
            return
        text = f"answering from {self._file} until the services are loaded"
        self._report("restored", text, path=str(self._file))
        self._addresses.saved = addresses
        self._take(revision, self.catalog.services)
        self._unsaved.clear()

    async def _keep_saved(self) -> NoReturn:
        while True:
            await self._unsaved.wait()
            await self._save()
            await asyncio.sleep(SAVE_INTERVAL_S)

    async def _save(self) -> None:
        file, snapshot = self._file, self.snapshot
        is_due = self._unsaved.is_set()
        self._unsaved.clear()
        if file is None or snapshot is None or not is_due:
            return
        saved = {
            "revision": snapshot.revision,
            "services": self.catalog.dump(),
            "addresses": list(snapshot.resolved.items()),
        }

        def write() -> None:
            file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            replace_file(file.resolve(), json.dumps(saved).encode(), mode=0o600)

        problem = ""
        try:
            await write_in_thread(write)
        except OSError as error:
            self._unsaved.set()
            problem = f"cannot save the services to {file}: {error.strerror}; see --state-file"
            if problem != self._save_problem:
                self._report.warning("not_saved", problem, path=str(file))
        self._save_problem = problem
