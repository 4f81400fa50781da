"""The servers of a soak run, and the faults, membership changes and backups applied to them."""

from __future__ import annotations

import asyncio
import json
import signal
import sys
from collections import Counter
from contextlib import suppress
from itertools import count
from pathlib import Path

from coord.model.errors import CoordError
from coord_client import connect
from tests.support.cluster.processes import HOST, ServedNode, free_port, initial_members

PATIENCE_S = 120.0
STEADY = 1
"""This server is paused but never restarted, so its memory and descriptors show a leak."""
RESTARTED = 2
"""This one is killed but keeps its directory, which therefore shows files left by crashes."""
SETTINGS = (
    "storage.snapshot_log_bytes=64KiB",
    "storage.log_entries_kept=100",
    "storage.reserve_bytes=1MiB",
    "storage.scrub_interval_ms=120000",
    "tree.reap_interval_ms=2000",
)


class SoakError(Exception):
    """The run cannot continue."""


class Server(ServedNode):
    """A server with HTTP and lowered thresholds."""

    def __init__(self, node, parent):
        super().__init__(node, parent / f"node-{node}")
        self.http = f"{HOST}:{free_port()}"
        self.is_stopping = False

    def command(self, initial, *more):
        """Run through ``tests.system.soak.server``."""
        settings = [part for it in (*SETTINGS, f"node.http={self.http}") for part in ("--set", it)]
        command = super().command(initial, *more, *settings)
        command[command.index("coord")] = "tests.system.soak.server"
        return command

    def start(self, initial, *more):
        """Make glibc return large buffers to the system, so that their peaks are not measured."""
        super().start(initial, *more, environment={"MALLOC_MMAP_THRESHOLD_": "65536"})


async def coord(*arguments):
    """Run a command with ``--json`` and return its result."""
    command = [sys.executable, "-m", "coord", *map(str, arguments), "--json"]
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(*command, stdout=pipe, stderr=pipe)
    try:
        out, err = await asyncio.wait_for(process.communicate(), PATIENCE_S)
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    if process.returncode:
        raise SoakError(f"coord {arguments[0]} exited with {process.returncode}: {out + err!r}")
    return json.loads(out)


async def eventually(what, attempt):
    """Repeat ``attempt`` until it returns a true value, and return that."""
    last = None
    with suppress(TimeoutError):
        async with asyncio.timeout(PATIENCE_S):
            while True:
                try:
                    if result := await attempt():
                        return result
                except CoordError as error:
                    last = error
                await asyncio.sleep(0.3)
    raise SoakError(f"timed out waiting for {what}" + (f": {last}" if last else ""))


async def ask(server, request):
    """The result of ``request(admin)`` on one server."""
    async with connect(server.client, session=False, request_timeout_s=5) as client:
        return await request(client.admin)


class Cluster:
    """Three voters, and sometimes a fourth server. One operation runs at a time."""

    def __init__(self, directory, dice):
        self.directory = directory
        self.servers = {node: Server(node, directory) for node in (1, 2, 3)}
        self.counts = Counter()
        self._dice = dice
        self._ids = count(4)
        self._initial = initial_members(self.servers.values())

    @property
    def hosts(self):
        """The client addresses of the current servers."""
        return ",".join(server.client for server in self.servers.values())

    @property
    def permanent_hosts(self):
        """Those of the servers that are never removed."""
        return ",".join(self.servers[node].client for node in (STEADY, RESTARTED))

    async def start(self):
        """Bootstrap the cluster."""
        for server in self.servers.values():
            server.start(self._initial)
        await self.wait_healthy()

    def close(self):
        """Leave no process behind."""
        for server in self.servers.values():
            server.kill()

    def require_running(self):
        """Raise SoakError if a server has exited by itself."""
        for server in self.servers.values():
            process = server.process
            if process and not server.is_stopping and process.poll() is not None:
                raise SoakError(f"server {server.id} exited with {process.returncode}")

    async def wait_healthy(self):
        """Wait until all servers are members that have caught up; return the leader."""

        async def leader():
            views = [await ask(it, lambda admin: admin.status()) for it in self.servers.values()]
            if any(view["digest_alarm"] for view in views):
                raise SoakError("a server raised the digest alarm")
            for view in views:
                roles = {member["id"]: member["role"] for member in view["members"]}
                if roles.keys() != self.servers.keys() or "joining" in roles.values():
                    return None
                if view["is_joint"] or view["applied"] < views[0]["commit"]:
                    return None
            leaders = {view["leader"] for view in views}
            return self.servers.get(leaders.pop()) if len(leaders) == 1 else None

        return await eventually("a healthy cluster", leader)

    async def operate(self):
        """Run every operation in a random order, for ever. Yields after each."""
        operations = [
            *(self.kill, self.kill_leader, self.pause, self.restart, self.lead_on_steady),
            *(self.replace_disk, self.replace_member, self.observer),
            *(self.backup, self.backup_with_a_server_down),
        ]
        self.counts.update({operation.__name__: 0 for operation in operations})
        while True:
            for operation in self._dice.sample(operations, len(operations)):
                await operation()
                await self.wait_healthy()
                self.counts[operation.__name__] += 1
                yield

    def _mortal(self):
        return self.servers[self._dice.choice([node for node in self.servers if node != STEADY])]

    async def _rest(self):
        await asyncio.sleep(self._dice.uniform(1, 5))

    async def _lead_on(self, server):
        async def leads():
            if (await ask(server, lambda admin: admin.status()))["leader"] == server.id:
                return True
            await ask(server, lambda admin: admin.transfer(server.id))
            return False

        await eventually(f"server {server.id} to lead", leads)

    # --- faults ---------------------------------------------------------------------------------

    async def kill(self, server=None):
        """SIGKILL, then a start."""
        server = server or self._mortal()
        server.kill()
        await self._rest()
        server.start(self._initial)

    async def kill_leader(self):
        """The same for a server that was just made the leader."""
        server = self._mortal()
        await self._lead_on(server)
        await self.kill(server)

    async def lead_on_steady(self):
        """Make the measured server run the leader's code too."""
        await self._lead_on(self.servers[STEADY])

    async def pause(self):
        """SIGSTOP, then SIGCONT."""
        server = self._dice.choice(list(self.servers.values()))
        server.signal(signal.SIGSTOP)
        await self._rest()
        server.signal(signal.SIGCONT)

    async def restart(self):
        """SIGTERM, a check of the directory, then a start."""
        server = self._mortal()
        server.is_stopping = True
        await asyncio.to_thread(server.stop)
        server.is_stopping = False
        await coord("verify", server.directory)
        server.start(self._initial)

    # --- membership -----------------------------------------------------------------------------

    async def replace_disk(self):
        """A server loses its directory and rejoins under its id."""
        server = self.servers[max(self.servers)]
        server.kill()
        server.wipe()
        server.start(self._initial, "--join")

    async def replace_member(self):
        """Add and promote a new server, then remove an old one."""
        old, new = self.servers[max(self.servers)], self._new("--join")
        await self._change("add", new, "learner")
        await self._change("promote", new, "voter")
        await self._remove(old)

    async def observer(self):
        """Add a server that does not vote, let clients use it, then remove it."""
        server = self._new("--observer")
        await self.wait_healthy()
        await asyncio.sleep(5)
        await self._remove(server)

    def _new(self, *options):
        server = Server(next(self._ids), self.directory)
        self.servers[server.id] = server
        server.start(self._initial, *options)
        return server

    async def _remove(self, server):
        server.is_stopping = True
        await self._change("remove", server, None)
        server.kill()
        server.wipe()
        del self.servers[server.id]

    async def _change(self, action, server, role):
        async def has_role(admin):
            roles = {it["id"]: it["role"] for it in (await admin.members()).members}
            if roles.get(server.id) == role:
                return True
            await admin.change_member(action, server.id)
            return False

        steady = self.servers[STEADY]
        await eventually(f"member {action} {server.id}", lambda: ask(steady, has_role))

    # --- backups --------------------------------------------------------------------------------

    async def backup(self, first=None):
        """Take a backup, preferably from ``first``, and verify it. Returns its path."""
        first = first or self._dice.choice(list(self.servers.values()))
        hosts = ",".join(dict.fromkeys([first.client, *self.hosts.split(",")]))
        prefix = f"{self.directory}/backups/"
        saved = await coord("backup", prefix, "--keep", 2, "--hosts", hosts)
        verified = await coord("verify", saved["path"])
        kept = list(Path(prefix).iterdir())
        if verified["revision"] != saved["revision"] or len(kept) > 2:
            raise SoakError(f"unexpected backup: {saved}, {verified}, {kept}")
        return saved["path"]

    async def backup_with_a_server_down(self):
        """The first of the hosts is a killed follower."""
        await self.lead_on_steady()
        server = self._mortal()
        server.kill()
        await self.backup(server)
        server.start(self._initial)
