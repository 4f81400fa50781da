"""The output of an agent task that runs as a standalone command."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from contextlib import contextmanager, suppress

import pytest

from coord_client import sync
from tests.support.polling import until

pytestmark = pytest.mark.integration


@contextmanager
def registering(cluster, stdout):
    """``coord register --json``, which must exit cleanly on SIGTERM."""
    command = [
        "register",
        "web",
        "--address",
        "127.0.0.1",
        "--port",
        "80",
        "--json",
        "--hosts",
        cluster.hosts,
    ]
    with subprocess.Popen([sys.executable, "-m", "coord", *command], stdout=stdout) as process:
        try:
            yield process
            process.terminate()
            assert process.wait(60) == 0
        finally:
            process.kill()


async def test_a_full_pipe_does_not_stop_the_task(coord_cluster):
    """A write that blocked the event loop would let the session expire."""
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    with suppress(BlockingIOError):
        while True:
            os.write(writer, bytes(4_096))
    os.set_blocking(writer, True)

    with sync.connect(coord_cluster.hosts) as client:
        with registering(coord_cluster, writer):
            await until(lambda: client.exists("/services/web") and client.children("/services/web"))
        assert not client.exists("/services/web") or not client.children("/services/web")
    os.close(reader)
    os.close(writer)


def test_disconnect_and_reconnect_are_logged_but_not_the_first_connection(coord_cluster):
    with registering(coord_cluster, subprocess.PIPE) as process:
        events = (json.loads(line)["event"] for line in process.stdout)
        assert next(events) != "connected"
        coord_cluster.kill_all()
        assert "disconnected" in events
        coord_cluster.heal()
        assert "connected" in events
