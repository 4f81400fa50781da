"""One soak run: load and operations for a given time, measurements, and the final checks."""

from __future__ import annotations

import asyncio
import os
import random
import time
from collections import defaultdict
from contextlib import suppress
from pathlib import Path

from coord.model.requests import HISTORY
from coord_client import connect
from tests.support.cluster.processes import ServedNode, initial_members
from tests.system.soak import judge
from tests.system.soak.cluster import RESTARTED, STEADY, Cluster, SoakError, ask, coord, eventually
from tests.system.soak.judge import Check
from tests.system.soak.load import EPHEMERALS, Load, read_tree

OPERATION_PAUSE_S = 6
PROGRESS_S = 30
RESOURCES = {
    f"memory of server {STEADY}": judge.MEMORY,
    f"descriptors of server {STEADY}": judge.DESCRIPTORS,
    f"threads of server {STEADY}": judge.THREADS,
    f"disk of server {STEADY}": judge.DISK,
    f"disk of server {RESTARTED}": judge.DISK,
}


def measure(cluster):
    """One value for each of RESOURCES."""
    process = Path(f"/proc/{cluster.servers[STEADY].process.pid}")
    status = dict(line.split(":", 1) for line in (process / "status").read_text().splitlines())
    if "RssAnon" not in status:
        raise SoakError(f"server {STEADY} has exited")
    # Mapped files are left out: the kernel drops their pages at will, and they count as disk.
    memory = sum(int(status[name].split()[0]) for name in ("RssAnon", "VmSwap")) * 1_024
    disks = [disk_bytes(cluster.servers[node].directory) for node in (STEADY, RESTARTED)]
    return memory, len(list((process / "fd").iterdir())), int(status["Threads"]), *disks


def disk_bytes(directory):
    """Allocated bytes, since LMDB's files may be sparse."""
    total = 0
    for parent, _, names in os.walk(directory):
        for name in names:
            with suppress(FileNotFoundError):
                total += Path(parent, name).stat().st_blocks * 512
    return total


class Run:
    """``checks`` holds the verdicts when ``run`` returns."""

    def __init__(self, directory, seconds, seed, show):
        self.cluster = Cluster(directory, random.Random(seed))
        self.load = Load(self.cluster, random.Random(seed))
        self.samples = defaultdict(list)
        self.checks = []
        self._seconds, self._show = seconds, show
        self._cycles = defaultdict(set)
        """The distinct positions that the steady server's snapshot, log and history have had."""

    async def run(self):
        """Start the servers, test them, and stop them."""
        try:
            await self.cluster.start()
            async with connect(self.cluster.permanent_hosts) as client:
                await self.load.prepare(client)
                async with asyncio.TaskGroup() as tasks:
                    watch = tasks.create_task(self.load.watch(client))
                    await self._soak()
                    await self._finish(client)
                    watch.cancel()
        except* SoakError as group:
            error = group
            while isinstance(error, ExceptionGroup):
                error = error.exceptions[0]
            self.checks.append(Check("run", False, str(error)))
        finally:
            self.cluster.close()
        self.checks += [self.load.ledger.check(), self._logs()]

    async def _soak(self):
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self.load.run())
            tasks.create_task(self._operate())
            await self._sample()
            self.load.is_stopping = True
        self.checks += [
            judge.growth(name, self.samples[name], it) for name, it in RESOURCES.items()
        ]

    async def _operate(self):
        async for _ in self.cluster.operate():
            await eventually("the steady server's status", self._note_cycles)
            await asyncio.sleep(OPERATION_PAUSE_S)
            if self.load.is_stopping:
                return

    async def _note_cycles(self):
        async with connect(self.cluster.servers[STEADY].client, session=False) as client:
            status = await client.admin.status()
            _, floor, _ = await client.admin._call(HISTORY, {"path": "/soak", "limit": 1})
        self._cycles["snapshots"].update(range(status["snapshots_taken"] + 1))
        self._cycles["log compactions"].add(status["log_first"])
        self._cycles["history trims"].add(floor)
        return True

    async def _sample(self):
        started_s = time.monotonic()
        for second in range(1, self._seconds + 1):
            await asyncio.sleep(started_s + second - time.monotonic())
            self.cluster.require_running()
            values = measure(self.cluster)
            for name, value in zip(RESOURCES, values, strict=True):
                self.samples[name].append(value)
            if second % PROGRESS_S == 0:
                memory, descriptors, _, disk, _ = values
                self._show(
                    f"{second // 60:3d}:{second % 60:02d}  {self.load.ledger.acknowledged} creates,"
                    f" {len(self.load.ledger.problems)} lost, {self.cluster.counts.total()}"
                    f" operations; server {STEADY}: {memory / judge.MIB:.1f} MiB memory,"
                    f" {descriptors} descriptors, {disk / judge.MIB:.1f} MiB disk"
                )

    async def _finish(self, client):
        self._show("checking the replicas and restoring a backup")

        async def is_quiet():
            return len(await client.admin.sessions()) == 1 and not await client.children(EPHEMERALS)

        await eventually("sessions, ephemeral znodes and TTL znodes to expire", is_quiet)
        found = await self.load.check_ledger(client)
        with suppress(TimeoutError):
            async with asyncio.timeout(10):
                while self.load.mirror != found:
                    await asyncio.sleep(0.1)
        tokens = [token for _, token in sorted(self.load.tokens)]
        cycles = {name: len(positions) - 1 for name, positions in self._cycles.items()}
        self.checks += [
            judge.same("watch", found, self.load.mirror),
            Check("fencing tokens", tokens == sorted(set(tokens)), f"{len(tokens)} grants"),
            await self._digests(),
            await self._restored(client),
            _all_happened("client rounds", self.load.rounds),
            _all_happened("operations", self.cluster.counts),
            _all_happened(f"cycles of server {STEADY}", cycles),
        ]

    async def _digests(self):
        async def at_one_revision():
            servers = self.cluster.servers.values()
            digests = [await ask(server, lambda admin: admin.digest()) for server in servers]
            return len({digest.revision for digest in digests}) == 1 and digests

        digests = await eventually("the replicas to reach one revision", at_one_revision)
        values = sorted({digest.digest for digest in digests})
        detail = f"{', '.join(values)} on {len(digests)} servers at revision {digests[0].revision}"
        return Check("replica digests", len(values) == 1, detail)

    async def _restored(self, client):
        expected = await read_tree(client, "/soak")
        copy = ServedNode(1, self.cluster.directory / "restored")
        backup = await self.cluster.backup()
        await coord("restore", backup, "--dir", copy.directory, "--id", 1, "--isolated")
        copy.start(initial_members([copy]))
        try:
            await asyncio.to_thread(copy.wait_ready)
            async with connect(copy.client) as restored:
                return judge.same("restored backup", expected, await read_tree(restored, "/soak"))
        finally:
            copy.kill()

    def _logs(self):
        logs = sorted(self.cluster.directory.glob("*.log"))
        bad = [log.name for log in logs if b"Traceback" in log.read_bytes()]
        return Check("server logs", not bad, f"tracebacks in {', '.join(bad) or 'none'}")


def _all_happened(name, counts):
    detail = ", ".join(f"{kind.replace('_', ' ')} {number}" for kind, number in counts.items())
    return Check(name, bool(counts) and all(counts.values()), detail)
