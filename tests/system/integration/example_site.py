"""The manual's three hosts and the operator's machine, as directories and loopback ports.

Commands come from the pages and run in a shell. Only host names, paths, ``scp`` and ``systemctl``
are replaced.
"""

from __future__ import annotations

import asyncio
import json
import os
import re
import shlex
import signal
import sys
import tempfile
import time
import tomllib
from contextlib import suppress
from pathlib import Path

from tests.support.cluster.commands import run_coord
from tests.support.cluster.processes import HOST, ServedNode, free_port
from tests.support.polling import HANG_AFTER_S
from tests.support.snippets import blocks, section, typed

ROOT = Path(__file__).parents[3]
PAGES = ROOT / "docs" / "operations"
PASSWORD = "correct horse"
NAMES = {1: "a.example", 2: "b.example", 3: "c.example"}
_SYSTEM_PATHS = re.compile(r"(?<![\w/.])/(?=(?:etc|run|var/\w+)/coord)")


def manual(link):
    """The text of a section, given as ``page#Heading``."""
    page, _, heading = link.partition("#")
    return section(PAGES / f"{page}.md", heading)


def command(text, start):
    """The first command in ``text`` that begins with ``start``."""
    found = [line for line in typed(text) if line.startswith(start)]
    assert found, f"the manual no longer has `{start}` in:\n{text}"
    return found[0]


class Machine:
    """A place to type commands: a working directory and the variables of its shell."""

    def __init__(self, site, home):
        self.site, self.home = site, home
        self.variables = {}
        home.mkdir(parents=True)

    def localize(self, text):
        return self.site.localize(text)

    async def run(self, *lines, codes=(0,)):
        """Run the lines in one shell, and return their output. Prompts get the password."""
        script = "\n".join(map(self.localize, lines))
        coord = self.site.root / "bin"
        environment = {
            **{key: value for key, value in os.environ.items() if not key.startswith("COORD_")},
            "PATH": f"{coord}{os.pathsep}{os.environ['PATH']}",
            "PYTHONPATH": os.pathsep.join([str(ROOT), str(ROOT / "client")]),
            **self.variables,
        }
        with tempfile.TemporaryFile("w+") as output:
            process = await asyncio.create_subprocess_exec(
                *("bash", "-e", "-c", script),
                cwd=self.home,
                env=environment,
                stdin=asyncio.subprocess.PIPE,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
            try:
                async with asyncio.timeout(120):
                    await process.communicate(f"{PASSWORD}\n{PASSWORD}\n".encode())
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
                await process.wait()
                output.seek(0)
                said = output.read()
                # After a failure, pytest shows this, with times to compare with the servers' logs.
                print(f"{time.strftime('%X', time.gmtime())} $ {script}\n{said}")  # noqa: T201
        assert process.returncode in codes, f"{script}\n{said}"
        return said

    async def poll(self, line, condition, codes=(0,)):
        """Repeat a ``coord`` command in this process until its output meets ``condition``."""
        _, *words = shlex.split(self.localize(line), comments=True)
        deadline = time.monotonic() + HANG_AFTER_S
        while True:
            done = await asyncio.to_thread(run_coord, *words, environment=self.variables)
            said = done.stdout + done.stderr
            assert done.returncode in codes, f"{line}\n{said}"
            if condition(said):
                return said
            assert time.monotonic() < deadline, f"{line} keeps saying:\n{said}"
            await asyncio.sleep(0.3)


class Server(ServedNode):
    """A server that is started as the systemd unit does it."""

    def __init__(self, host):
        super().__init__(host.id, host.path("/var/lib/coord"), trusts_loopback=False)
        self.host = host

    def command(self, _initial, *_more):
        line = command(manual("maintenance#Replace a server"), "coord serve")
        words = shlex.split(self.host.localize(line))
        # Under systemd, the configuration file says ``join``.
        return [sys.executable, "-m", *(word for word in words if word != "--join")]


class Host(Machine):
    """A server's host. Its home is /etc/coord, so the pages' ``tls/`` is the unit's too."""

    def __init__(self, site, number):
        self.id, self.name, self.root = number, NAMES[number], site.root / str(number)
        super().__init__(site, self.path("/etc/coord"))
        for path in "/var/lib/coord", "/var/log/coord", "/var/backups/coord", "/run/coord":
            self.path(path).mkdir(0o700, parents=True)
        self.server = Server(self)
        self.http = f"{HOST}:{free_port()}"
        self.tls = self.home / "tls"
        self.settings = {}
        self.variables = {"COORD_HOSTS": self.server.client}

    def path(self, absolute):
        return self.root / absolute.removeprefix("/")

    def localize(self, text):
        return _SYSTEM_PATHS.sub(f"{self.root}/", super().localize(text))

    def as_own(self, line):
        """A line that the manual shows for server 1, as typed for this one."""
        line = re.sub(r"(server-|--server |--id )1\b", rf"\g<1>{self.id}", line)
        return re.sub(r"a\.example:(?!\d)", f"{self.name}:", line)

    def install(self):
        """Write the configuration file of the deployment guide."""
        (text,) = blocks(PAGES / "deploy.md", "toml")
        self.configure(text)
        client, peer = self.server.client, self.server.peer
        own = {"id": self.id, "client": client, "peer": peer, "http": self.http}
        self.settings["node"] |= own | {"advertise_client": client, "advertise_peer": peer}
        self.configure("")

    def configure(self, text):
        """Add TOML to the configuration file."""
        for table, values in tomllib.loads(self.localize(text)).items():
            self.settings.setdefault(table, {}).update(values)
        lines = [
            f"{table}.{key} = {json.dumps(value)}\n"
            for table, values in self.settings.items()
            for key, value in values.items()
        ]
        (self.home / "coord.toml").write_text("".join(lines))

    def start(self):
        self.server.start("")

    async def wait_ready(self):
        await asyncio.to_thread(self.server.wait_ready)

    async def stop(self):
        await asyncio.to_thread(self.server.stop)

    async def follow(self, text):
        """Run all commands in a piece of the manual on this host."""
        assert typed(text), text
        for line in typed(text):
            if line == "systemctl stop coord":
                await self.stop()
            elif line == "systemctl start coord":
                self.start()
            else:
                await self.run(self.as_own(line))


class Site:
    """The hosts by server id, and ``desk``, the operator's machine, which holds ``certs``."""

    def __init__(self, root):
        self.root = root
        self.hosts = {number: Host(self, number) for number in NAMES}
        self.addresses = ",".join(host.server.client for host in self.hosts.values())
        self.desk = Machine(self, root / "desk")
        self.certs = self.desk.home / "certs"
        self.desk.variables = {"COORD_HOSTS": self.addresses}
        self._spare_ports = {port: free_port() for port in ("3181", "3281")}
        (root / "bin").mkdir()
        for name, program in ("coord", f"{shlex.quote(sys.executable)} -m coord"), ("scp", "cp"):
            (root / "bin" / name).write_text(f'#!/bin/sh\nexec {program} "$@"\n')
            (root / "bin" / name).chmod(0o755)

    def localize(self, text):
        text = re.sub(r"(?<=:)3[12]81\b", lambda port: str(self._spare_ports[port[0]]), text)
        text = re.sub(r"(--server \d=)\w\.example", r"\1localhost", text)
        for host in self.hosts.values():
            text = text.replace(f"{host.name}:2281", host.server.peer)
            text = text.replace(f"{host.name}:2181", host.server.client)
            text = text.replace(f"{host.name}:", f"{host.home}/")
            text = text.replace(host.name, host.server.client)
        return text

    def close(self):
        for host in self.hosts.values():
            host.server.kill()
