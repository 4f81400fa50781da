"""The example services and ``coord elect --again`` recover by themselves, as real processes."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import socket
import subprocess
import sys
import urllib.error
import urllib.request
from pathlib import Path

import pytest

from coord.model.acl import ADMIN, READ
from coord.testing import Cluster
from coord_client import OPEN, Acl, sync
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


@contextlib.contextmanager
def serving(example, cluster, folder):
    """Run an example. Yields its process, and a function that returns its answer to a request."""
    http = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def status():
        try:
            with http.open(f"http://127.0.0.1:{listener.getsockname()[1]}", timeout=30) as reply:
                return json.load(reply)
        except urllib.error.HTTPError as error:
            with error:
                return error.code

    with socket.create_server(("127.0.0.1", 0)) as listener:
        command = SERVERS[example].format(listener.fileno())
        with running(command, cluster, folder, pass_fds=[listener.fileno()]) as process:
            yield process, status


@pytest.mark.parametrize("example", SERVERS)
async def test_example_service_recovers_from_outages_expiry_and_deleted_znodes(
    example, stopped, tmp_path
):
    """It starts without a cluster, and finally stops cleanly during an outage."""
    cluster = stopped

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

    with serving(example, cluster, tmp_path) as (process, status):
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


@pytest.mark.parametrize("example", SERVERS)
async def test_example_service_logs_a_refused_campaign_and_leads_after_the_repair(
    example, coord_cluster, tmp_path
):
    path = "/examples/service/leader"
    with sync.connect(coord_cluster.hosts) as operator:
        operator.create(path, make_parents=True)
        operator.set_acl(path, [Acl(READ | ADMIN, "world", "anyone")])
        with serving(example, coord_cluster, tmp_path) as (process, status):
            assert status()["token"] is None
            assert any("NoAuthError" in line for line in process.stdout)
            operator.put("/examples/service/config", b'{"greeting": "hi"}')
            await until(lambda: status()["greeting"] == "hi")
            operator.set_acl(path, OPEN)
            await until(lambda: status()["token"])
            process.terminate()
            process.communicate()
    assert not coord_cluster.sessions()


@pytest.mark.parametrize("example", SERVERS)
async def test_example_service_fails_requests_once_a_rejected_credential_has_closed_its_client(
    example, stopped, tmp_path
):
    for name in ("fastapi_service.py", "service_state.py"):
        source = (ROOT / "examples" / name).read_text()
        source = source.replace("connect(HOSTS,", 'connect(HOSTS, auth=[("token", "wrong")],')
        (tmp_path / name).write_text(source)
    with serving(example, stopped, tmp_path) as (process, status):
        assert status()["stale"]
        stopped.heal()
        await until(lambda: status() == 500)
        process.terminate()
        assert process.communicate()[0].count("the campaign failed") == 1
        assert process.returncode in (0, -signal.SIGTERM)


def test_elect_again_waits_for_the_cluster(stopped, tmp_path):
    """It prints why it is waiting, and runs the command when the cluster is up."""
    command = "coord elect --again --timeout 0.5 /job echo elected"
    with running(command, stopped, tmp_path) as process:
        assert "still trying" in process.stdout.readline()
        stopped.heal()
        assert "elected" in process.stdout.read()
        assert process.wait() == 0
