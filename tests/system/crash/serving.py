"""A whole ``coord serve`` is recorded while clients write, and started again on what crashes leave.

One session writes numbered values over sixteen nodes, in order, several at a time: what a crash
leaves must be what the first m of them make, with m at least the number that was acknowledged.
Other sessions hold ephemeral nodes: gone once that was seen, there as long as they live.
"""

from __future__ import annotations

import asyncio
import random
import shutil
import signal
import sys
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final

from coord.model.errors import CoordError
from coord_client import Client, CreateMode, connect
from tests.support.cluster.processes import NotReadyError, ServedNode, initial_members
from tests.system.crash.boot import AnotherBoot
from tests.system.crash.disk import Disk
from tests.system.crash.images import materialise, quotas, sampled, steps
from tests.system.crash.recorder import MARKED, Marks, Recording
from tests.system.crash.replay import ROOT, Findings, environment

KEYS: Final = 16
VALUE_BYTES: Final = 400
IN_FLIGHT: Final = 8
PATIENCE_S: Final = 30.0
"""Of the tests, not a promise of the product."""
_POLL_S: Final = 0.02
SETTINGS: Final = {
    "storage.snapshot_log_bytes": "64KiB",
    "storage.log_entries_kept": "20",
    "storage.reserve_bytes": "1MiB",
    "raft.heartbeat_ms": "20ms",
    "raft.election_timeout_ms_min": "100ms",
    "raft.election_timeout_ms_max": "200ms",
}
"""Small enough that a few hundred writes cross snapshots and cuts, and elections are short."""


class Server(ServedNode):
    """A single-server cluster. With ``boot`` set, it starts as after a reboot of the machine."""

    def __init__(self, recording: Recording) -> None:
        super().__init__(1, recording.root / "data")
        self.log_file = recording.work_dir / "serve.log"  # outside the recorded directory
        self.boot: AnotherBoot | None = None

    def command(self, initial: str, *more: str) -> list[str]:
        """The command line, with ``SETTINGS``."""
        settings = (f"--set={key}={value}" for key, value in SETTINGS.items())
        # The recording has no sockets.
        command = super().command(initial, *settings, "--set=local.socket=", *more)
        return self.boot.command(command) if self.boot else command

    def serve(self, extra: dict[str, str] | None = None) -> None:
        """Start the server and wait until it is ready. Raises NotReadyError."""
        self.start(initial_members([self]), environment=environment(extra))
        self.wait_ready()


class Writer:
    """The session that writes; marks say what was asked and what was acknowledged."""

    def __init__(self, marks: Marks) -> None:
        self.marks = marks
        self.asked = 0

    async def write(self, client: Client, count: int) -> None:
        """So many writes in order, several in flight."""
        for _ in range(count // IN_FLIGHT):
            numbers = range(self.asked, self.asked + IN_FLIGHT)
            self.asked += IN_FLIGHT
            self.marks.add({"what": "asked", "count": self.asked})
            await asyncio.gather(*(self._one(client, number) for number in numbers))
            self.marks.add({"what": "acked", "count": self.asked})

    @staticmethod
    async def _one(client: Client, number: int) -> None:
        path, data = f"/k{number % KEYS}", value_of(number)
        if number < KEYS:
            await client.create(path, data, timeout_s=PATIENCE_S)
        else:
            await client.set(path, data, timeout_s=PATIENCE_S)


def value_of(number: int) -> bytes:
    """What write ``number`` leaves in its node."""
    return b"%d" % number + b"." * VALUE_BYTES


@dataclass(frozen=True, slots=True)
class Told:
    """What clients had been told at a moment."""

    asked: int = 0
    acked: int = 0
    held: frozenset[str] = field(default_factory=frozenset)
    """Ephemerals that were acknowledged, and whose sessions live."""
    gone: frozenset[str] = field(default_factory=frozenset)
    """Ephemerals that were seen to be gone."""

    def after(self, mark: dict[str, Any]) -> Told:
        """With one more mark."""
        match mark["what"]:
            case "asked":
                return replace(self, asked=mark["count"])
            case "acked":
                return replace(self, acked=mark["count"])
            case "held":
                return replace(self, held=self.held | {mark["path"]})
            case "ending":
                return replace(self, held=self.held - {mark["path"]})
            case "gone":
                return replace(self, gone=self.gone | {mark["path"]})
            case other:
                raise ValueError(f"unknown mark {other!r}")


# --- recording ----------------------------------------------------------------------------------


class Life:
    """What a recorded server goes through."""

    def __init__(self, recording: Recording, library: Path) -> None:
        self.server = Server(recording)
        self._extra = recording.environment(library)
        self.marks = Marks(recording.trace)
        self.writer = Writer(self.marks)

    def start(self) -> None:
        """Start the server, recorded."""
        self.server.serve(self._extra)

    async def write(self, count: int) -> None:
        """A session that writes and is closed."""
        async with connect(self.server.client) as client:
            await self.writer.write(client, count)

    async def hold(self, client: Client, path: str) -> None:
        """An ephemeral of this session."""
        await client.create(path, b"", mode=CreateMode.EPHEMERAL)
        self.marks.add({"what": "held", "path": path})


async def writes(life: Life) -> None:
    """Past several snapshots and cuts of the log."""
    life.start()
    await life.write(1_200)


async def restarts(life: Life) -> None:
    """Stopped, killed, and started again each time."""
    for number in (signal.SIGTERM, signal.SIGKILL, signal.SIGTERM):
        life.start()
        await life.write(240)
        life.server.signal(number)
        life.server.wait_exit()
    life.start()
    await life.write(80)


async def sessions(life: Life) -> None:
    """Sessions are closed and expire while another one writes."""
    life.start()
    async with connect(life.server.client) as client:
        await life.writer.write(client, 80)
        await life.hold(client, "/lasting")
        for turn in range(3):
            path = f"/closed{turn}"
            async with connect(life.server.client) as other:
                await life.hold(other, path)
                await life.writer.write(client, 40)
                life.marks.add({"what": "ending", "path": path})
            life.marks.add({"what": "gone", "path": path})
            await life.writer.write(client, 40)
            await _expire(life, client, f"/expired{turn}")
            await life.writer.write(client, 40)
        life.marks.add({"what": "ending", "path": "/lasting"})


async def _expire(life: Life, client: Client, path: str) -> None:
    """A client process dies; its session is ended by the leader."""
    holder = await asyncio.create_subprocess_exec(
        sys.executable, "-m", "tests.system.crash.holder", life.server.client, path,
        stdout=asyncio.subprocess.PIPE, env=environment(), cwd=ROOT,
    )  # fmt: skip
    assert holder.stdout is not None
    assert await holder.stdout.readline() == b"held\n"
    life.marks.add({"what": "ending", "path": path})
    holder.kill()
    await holder.wait()
    async with asyncio.timeout(PATIENCE_S):
        while await client.exists(path) is not None:
            await asyncio.sleep(_POLL_S)
    life.marks.add({"what": "gone", "path": path})


LIVES: Final = {"serve_writes": writes, "serve_restarts": restarts, "serve_sessions": sessions}


def record_serving(name: str, work_dir: Path, library: Path) -> tuple[Recording, Server]:
    """Record a server's life. The data holds its addresses, so images need the same server."""
    shutil.rmtree(work_dir, ignore_errors=True)
    recording = Recording(work_dir)
    life = Life(recording, library)
    try:
        asyncio.run(LIVES[name](life))
    finally:
        life.server.kill()
        life.marks.close()
    return recording, life.server


# --- starting it on images ----------------------------------------------------------------------


def serve_images(
    name: str, recording: Recording, server: Server, boot: AnotherBoot, wanted: int, seed: int
) -> Iterator[Findings]:
    """Start a server on each of about ``wanted`` images; yields after each."""
    told = [Told()]
    for record in recording.records():
        if record.what == MARKED:
            told.append(told[-1].after(record.mark))
    rng = random.Random(seed)
    root_inode = recording.root.stat().st_ino
    quota = quotas(recording, root_inode, wanted, rng)
    disk, seen = Disk(root_inode), set()
    owed = 0
    for step in steps(recording, disk):
        owed += quota[step.number]
        for image in sampled(disk, owed, rng):
            if image.print in seen:
                continue  # a later step makes up for it
            owed = max(0, owed - 1)  # torn images come on top
            seen.add(image.print)
            root = recording.work_dir / "image"
            shutil.rmtree(root, ignore_errors=True)
            root.mkdir()
            materialise(image, root, recording.vault)
            findings = Findings(opened=1)
            findings.kinds["serve"] += 1
            findings.prints.add(f"{name} {image.print}")
            findings.log_prints.add(f"{name} {image.log_print}")
            problem = _judge(server, root / "data", boot, told[step.marks])
            if problem:
                findings.problems.append(f"{name}, image {len(seen)}: {problem}")
            yield findings


def _judge(server: Server, directory: Path, boot: AnotherBoot, told: Told) -> str:
    server.directory, server.boot = directory, boot
    server.log_file.unlink(missing_ok=True)  # a failure quotes the log of this image only
    try:
        server.serve()
        return asyncio.run(_look(server.client, told))
    except (CoordError, NotReadyError, TimeoutError) as error:
        return f"crash/refused: {type(error).__name__}: {error}"
    finally:
        server.kill()


async def _look(address: str, told: Told) -> str:
    async with connect(address) as client, asyncio.timeout(PATIENCE_S):
        found: dict[int, bytes | None] = {}
        for key in range(KEYS):
            there = await client.exists(f"/k{key}") is not None
            found[key] = (await client.get(f"/k{key}")).data if there else None
        problem = _why_wrong(found, told)
        for path in told.held:
            if await client.exists(path) is None:
                problem = problem or f"crash/lost: {path} is gone, its session lives"
        for path in told.gone:
            if await client.exists(path) is not None:
                problem = problem or f"crash/invented: {path} is back"
        await client.create("/afterwards", b"it goes on", timeout_s=PATIENCE_S)
    return problem


def _why_wrong(found: dict[int, bytes | None], told: Told) -> str:
    """The nodes must be what the first so many writes make."""
    numbers = [int(data.split(b".")[0]) for data in found.values() if data is not None]
    count = 1 + max(numbers, default=-1)
    if count < told.acked:
        return f"crash/lost: {count} writes are there, {told.acked} were acknowledged"
    if count > told.asked:
        return f"crash/invented: {count} writes are there, {told.asked} were asked for"
    for key, data in found.items():
        number = max(range(key, count, KEYS), default=None)
        if data != (None if number is None else value_of(number)):
            return f"crash/lost: /k{key} is not what write {number} of {count} left"
    return ""
