"""``make demo`` under steady traffic, through each change and failure that it should survive."""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import aiohttp
import pytest

from coord.cli.common.context import SESSION_TIMEOUT_S
from coord_client import connect
from coord_client.discovery import drain
from tests.support.cluster.processes import four_letter_word, free_port
from tests.support.rendering import wait_until

DEMO = Path(__file__).parents[3] / "examples" / "ha-web"
CLIENTS = 4


class Traffic:
    """Clients that each have one request in flight; every second one keeps its connection."""

    def __init__(self, port):
        self.port, self.pages, self.failures = port, [], []

    async def send_forever(self, number):
        connector = aiohttp.TCPConnector(force_close=number % 2 == 0)
        async with aiohttp.ClientSession(connector=connector, raise_for_status=True) as session:
            session._retry_connection = False  # A retry would hide a lost request.
            while True:
                try:
                    async with session.get(f"http://127.0.0.1:{self.port}/") as response:
                        self.pages.append(await response.text())
                except aiohttp.ClientError as error:
                    self.failures.append(repr(error))
                await asyncio.sleep(0.02)

    async def wait_pages(self, condition):
        """Wait until 40 new pages in a row satisfy ``condition``; return them."""
        start = len(self.pages) + 40
        await wait_until(lambda: len(self.pages) >= start and condition(self.pages[-40:]))
        return self.pages[-40:]

    async def wait_servers(self, *numbers):
        """Wait until exactly these web servers answer; return their pids."""
        wanted = {f"web{number}" for number in numbers}
        pages = await self.wait_pages(lambda pages: {page[:4] for page in pages} == wanted)
        return {int(page[3]): int(re.search(r"pid (\d+)", page)[1]) for page in pages}

    async def wait_greeting(self, client, greeting):
        """Change the configuration and wait until every server uses it."""
        await client.set("/ha-web/config/greeting", greeting.encode(), timeout_s=60)
        await self.wait_pages(lambda pages: all(f"| {greeting} |" in page for page in pages))


@contextlib.asynccontextmanager
async def running(*command, **options):
    """A process that gets SIGTERM at the end."""
    process = await asyncio.create_subprocess_exec(*command, **options)
    try:
        yield process
    finally:
        with contextlib.suppress(ProcessLookupError):
            process.terminate()
        await process.wait()


async def lose_coord(traffic, directory, hosts):
    """Kill the leader, and then stop all servers for longer than a session lasts."""
    pids = dict(re.findall(r"server \d +(\S+) .* pid (\d+)", (directory / "coord.log").read_text()))
    leaders = await wait_until(
        lambda: [host for host in pids if "Mode: leader" in four_letter_word(host, b"srvr")]
    )
    os.kill(int(pids[leaders[0]]), signal.SIGKILL)
    async with connect(hosts) as client:
        await traffic.wait_greeting(client, "new leader")

    async def dev(verb):
        command = [sys.executable, "-m", "coord", "dev", verb, "--dir", directory / "coord", *"123"]
        await asyncio.to_thread(subprocess.run, command, check=True)

    await dev("stop")
    await asyncio.sleep(SESSION_TIMEOUT_S)
    await traffic.wait_servers(2, 3, 4)
    await dev("start")
    async with connect(hosts, background=True) as client:
        await traffic.wait_greeting(client, "back")


@pytest.mark.integration
@pytest.mark.needs("haproxy")
@pytest.mark.timeout(400)
async def test_the_demo_loses_no_request(tmp_path_factory):
    """Only killing a web server may lose requests, and only those in flight."""
    port = free_port([offset + n for offset in (0, 100, 200) for n in range(3)])
    web_port = free_port([0, 1, 2, 3, 4, 10])
    hosts = ",".join(f"127.0.0.1:{port + n}" for n in range(3))
    work_dir = tmp_path_factory.mktemp("d")
    log = work_dir / "output"
    environment = os.environ | {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "TMPDIR": str(work_dir),
        "PORT": str(port),
        "WEB_PORT": str(web_port),
        "COORD_HOSTS": hosts,
    }
    traffic = Traffic(web_port)
    async with contextlib.AsyncExitStack() as stack:
        options = {"env": environment, "stdout": stack.enter_context(log.open("w"))}
        demo = await stack.enter_async_context(running(DEMO / "run.sh", **options))
        while "Ctrl-C" not in log.read_text():
            assert demo.returncode is None
            await asyncio.sleep(0.05)
        (directory,) = work_dir.glob("ha-web.*")
        senders = [asyncio.create_task(traffic.send_forever(n)) for n in range(CLIENTS)]
        stack.push_async_callback(asyncio.wait, senders)
        for sender in senders:
            stack.callback(sender.cancel)
        await traffic.wait_servers(1, 2, 3)
        pages = await traffic.wait_pages(lambda pages: all("report by" in each for each in pages))
        assert len({re.search(r"by (\w+)", page)[1] for page in pages}) == 1

        server = running(DEMO / "server.sh", "4", cwd=directory, **options)
        fourth = await stack.enter_async_context(server)
        await traffic.wait_servers(1, 2, 3, 4)
        async with connect(hosts) as client:
            await drain(client, "web", "web1")
        await traffic.wait_servers(2, 3, 4)
        await lose_coord(traffic, directory, hosts)
        last_report = traffic.pages[-1].split("|")[-1]
        await traffic.wait_pages(lambda pages: last_report not in "".join(pages))

        fourth.terminate()
        await fourth.wait()
        pids = await traffic.wait_servers(2, 3)
        assert traffic.failures == []

        os.kill(pids[2], signal.SIGKILL)
        await wait_until(lambda: "web2" not in (directory / "haproxy.cfg").read_text())
        await traffic.wait_servers(3)
        assert len(traffic.failures) <= CLIENTS, traffic.failures
    assert not directory.exists()
