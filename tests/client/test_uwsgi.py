"""The blocking client under uWSGI, which forks its workers without running Python's fork hooks."""

from __future__ import annotations

import contextlib
import http.client
import os
import re
import shlex
import signal
import subprocess
import sys
import sysconfig
from pathlib import Path
from types import SimpleNamespace

import pytest

from coord_client import sync
from coord_client._runtime import uwsgi_support
from tests.support.cluster.processes import free_port
from tests.support.polling import HANG_AFTER_S, wait_until

pytestmark = [
    pytest.mark.integration,
    pytest.mark.needs("uwsgi_python3"),
    pytest.mark.skipif(sys.version_info[:2] != (3, 11), reason="Debian's uWSGI embeds Python 3.11"),
]
ROOT = Path(__file__).parents[2]
HOOKS = re.findall(r"(?m)^(hook-\S+) = (.*)", (ROOT / "docs/guide/frameworks.md").read_text())


@pytest.fixture
def client(coord_cluster):
    """A client that has written the application's znodes."""
    with sync.connect(coord_cluster.hosts) as client:
        client.transaction().create("/c", b"1").create("/changed").commit()
        yield client


def eventually(condition):
    """Wait until ``condition`` is true."""
    wait_until(condition, within_s=HANG_AFTER_S)


def version_in(log):
    """The version of uWSGI that wrote ``log``."""
    return tuple(map(int, re.search(r"Starting uWSGI ([\d.]+)", log.read_text())[1].split(".")))


@contextlib.contextmanager
def uwsgi(hosts, log, options, *, at_import=False):
    """Run two workers. Yields the first process and a function that makes a request.

    This waits until both accept requests. A worker's znodes appear while it is still in its
    post-fork hook, where uWSGI only prints the KeyboardInterrupt that should stop it.
    """
    port = free_port()
    command = ["uwsgi_python3", f"--http-socket=127.0.0.1:{port}", "--processes=2", "--die-on-term"]
    command += ["--need-app", f"--wsgi-file={ROOT}/tests/client/programs/uwsgi_app.py"]
    for path in (sysconfig.get_path("purelib"), ROOT, ROOT / "client"):
        command.append(f"--pythonpath={path}")
    environment = {"PATH": os.defpath, "HOSTS": hosts, "AT_IMPORT": "yes" if at_import else ""}

    def request(path="/"):
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, 60)) as connection:
            connection.request("GET", path)
            return connection.getresponse().read().decode()

    command += [*shlex.split(options), "--hook-accepting=print:accepting"]
    with log.open("w") as output:
        process = subprocess.Popen(command, env=environment, stderr=output, start_new_session=True)
    try:
        eventually(lambda: log.read_text().splitlines().count("accepting") == 2)
        yield process, request
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


@pytest.mark.parametrize(
    ("options", "stop"),
    [
        ("--master --enable-threads", signal.SIGTERM),
        ("--master --threads=2", signal.SIGHUP),
        ("--master --enable-threads --lazy-apps", signal.SIGTERM),
        ("--enable-threads", signal.SIGTERM),
    ],
)
def test_each_worker_has_a_session(coord_cluster, client, tmp_path, options, stop):
    """Idle workers follow changes, and close their sessions when they are stopped or reloaded."""
    is_lazy, log = "lazy" in options, tmp_path / "log"
    with uwsgi(coord_cluster.hosts, log, options, at_import=is_lazy) as (process, request):
        eventually(lambda: len(client.group("/workers").members()) == 2)
        names = client.group("/workers").members()
        sessions = [client.get(f"/workers/{name}").stat.ephemeral_owner for name in names]
        client.put("/c", b"2")
        eventually(lambda: len(client.children("/changed")) == 2)
        assert request() == ("2 2" if is_lazy else "2 None")
        # The response is sent before the worker is idle, and a busy one skips its exit handlers.
        eventually(lambda: "GET / =>" in log.read_text())
        (os.kill if "--master" in options else os.killpg)(process.pid, stop)
        eventually(lambda: not names.keys() & client.group("/workers").members().keys())
    for session in sessions:
        assert client.why_session(session)["reason"]["kind"] == "closed"
    assert "Traceback" not in log.read_text()
    assert "per_process" not in log.read_text()
    is_affected = "--threads" in options and version_in(log) < (2, 0, 27)
    assert ("upgrade to uWSGI 2.0.27" in log.read_text()) == is_affected


def test_starting_the_client_at_import_without_threads_logs_advice(coord_cluster, client, tmp_path):
    log = tmp_path / "log"
    with uwsgi(coord_cluster.hosts, log, "--master", at_import=True) as (process, request):
        eventually(lambda: len(client.group("/workers").members()) == 2)
        assert request() == "1 refused"
        process.terminate()
        process.wait(120)
    assert "Traceback" not in log.read_text()
    for advice in ("set enable-threads = true", "set lazy-apps = true", "uwsgidecorators.postfork"):
        assert log.read_text().count(advice) == 1
    for name, value in HOOKS:
        assert log.read_text().count(f"{name} = {value}") == 2  # Once in each worker.


@pytest.mark.parametrize("is_busy", [False, True])
def test_sigterm_to_the_process_group_closes_the_workers_sessions(
    coord_cluster, client, tmp_path, is_busy
):
    """That is how systemd stops a service. The test uses the uWSGI hooks from the manual."""
    log = tmp_path / "log"
    options = "--master --enable-threads --lazy-apps "
    options += shlex.join(f"--{name}={value}" for name, value in HOOKS)
    with uwsgi(coord_cluster.hosts, log, options, at_import=True) as (process, request):
        sessions = [
            client.get(f"/workers/{name}").stat.ephemeral_owner
            for name in client.group("/workers").members()
        ]
        if is_busy:
            assert request("/stop") == "1 1"
        else:
            os.killpg(process.pid, signal.SIGTERM)
        eventually(lambda: not client.group("/workers").members())
    assert [client.why_session(each)["reason"]["kind"] for each in sessions] == ["closed"] * 2
    assert "without closing its session" not in log.read_text()


def test_gevent_worker_closes_its_clients(monkeypatch):
    """The ``uwsgi`` module is faked, because Debian ships the gevent plugin separately."""
    calls = []
    module = SimpleNamespace(has_threads=True, loop=b"gevent", atexit=lambda: calls.append("own"))
    monkeypatch.setitem(sys.modules, "uwsgi", module)
    uwsgi_support.close_despite_threads(lambda: calls.append("close"))
    module.atexit()
    assert calls == ["own", "close"]
