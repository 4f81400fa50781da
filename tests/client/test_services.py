"""The example services and ``coord elect --again`` recover by themselves, as real processes."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import socket
import subprocess
import sys
import urllib.request
from pathlib import Path

import pytest

from coord.testing import Cluster
from coord_client import sync
from tests.support.polling import until

pytestmark = pytest.mark.integration
ROOT = Path(__file__).parents[2]
SERVERS = {
    "fastapi": "uvicorn fastapi_service:app --no-access-log --fd {}",
    "flask": "gunicorn flask_service:create_app() --threads 2 --preload --bind fd://{}",
    "django": f"gunicorn -c {ROOT}/examples/gunicorn.conf.py django_service:application"
    " --worker-class gevent --preload --bind fd://{}",
}


@pytest.fixture
def stopped():
    """A cluster whose servers are down."""
    with Cluster() as cluster:
        cluster.kill_all()
        yield cluster


@contextlib.contextmanager
def running(command, cluster, folder, **options):
    """Run a Python module, with its output in a pipe."""
    path = os.pathsep.join(str(ROOT / name) for name in ("", "client", "examples"))
    with subprocess.Popen(
        [sys.executable, "-m", *command.split()],
        cwd=folder,
        env={**os.environ, "PYTHONPATH": path, "COORD_HOSTS": cluster.hosts, "HOME": str(folder)},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        start_new_session=True,
        **options,
    ) as process:
        try:
            yield process
        finally:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)


@pytest.mark.parametrize("example", SERVERS)
async def test_example_service_recovers_from_outages_expiry_and_deleted_znodes(
    example, stopped, tmp_path
):
    """It starts without a cluster, and finally stops cleanly during an outage."""
    cluster, listener = stopped, socket.create_server(("127.0.0.1", 0))
    http = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def status():
        with http.open(f"http://127.0.0.1:{listener.getsockname()[1]}", timeout=30) as reply:
            return json.load(reply)

    async def recovered(greeting):
        with sync.connect(cluster.hosts) as client:
            config = json.dumps({"greeting": greeting}).encode()
            client.put("/examples/service/config", config, make_parents=True)
            await until(lambda: client.get("/examples/service").data.startswith(greeting.encode()))
            leader = client.election("/examples/service/leader", "observer").holder()
            name = leader.data.decode()
            await until(lambda: name in client.group("/examples/service/members").members())
        expected = {"greeting": greeting, "stale": False, "members": [name], "token": leader.token}
        await until(lambda: status() == expected)
        return leader.token

    command = SERVERS[example].format(listener.fileno())
    with listener, running(command, cluster, tmp_path, pass_fds=[listener.fileno()]) as process:
        assert status() == {"greeting": "hello", "stale": True, "members": [], "token": None}
        cluster.heal()
        await recovered("one")
        cluster.kill_all()
        await until(lambda: status()["stale"])
        assert status()["greeting"] == "one"
        cluster.heal()
        token = await recovered("two")
        cluster.expire_all()
        assert await recovered("three") > token
        with sync.connect(cluster.hosts) as operator:
            operator.delete("/examples", recursive=True)
        await recovered("four")
        cluster.kill_all()
        process.terminate()
        assert "Traceback" not in process.communicate()[0]
        assert process.returncode in (0, -signal.SIGTERM)  # uvicorn raises the signal again.


def test_elect_again_waits_for_the_cluster(stopped, tmp_path):
    """It prints why it is waiting, and runs the command when the cluster is up."""
    command = "coord elect --again --timeout 0.5 /job echo elected"
    with running(command, stopped, tmp_path) as process:
        assert "still trying" in process.stdout.readline()
        stopped.heal()
        assert "elected" in process.stdout.read()
        assert process.wait() == 0
