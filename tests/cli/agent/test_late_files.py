"""An agent that starts before the files named in its configuration exist."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import urllib.request
from pathlib import Path
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from coord.agent import waiting
from coord.agent.supervisor import NamedTask, Supervisor
from coord.agent.tasks import Report, Task
from coord.cli.agent import config
from coord.cli.root import root
from coord.model.errors import ConfigError
from tests.support.cluster.processes import HOST, Cluster, free_port
from tests.support.polling import wait_until

WEB = '[[register]]\nname = "web"\naddress = "10.0.0.1"\nport = 80\ndrain_time = 0\n'
RENDER = '[[render]]\ntemplate = "{}"\ndest = "{}"\n'
OCF_AGENT = """#!/bin/sh
case $1 in
  meta-data) echo '<resource-agent/>' ;;
  start) touch resource ;;
  stop) rm -f resource ;;
  monitor) test -e resource || exit 7 ;;
esac
"""
LATE_TASKS = {
    "render a": RENDER.format("late/t.j2", "a"),
    "render b": RENDER.format("includes.j2", "b"),
    "render late/c": RENDER.format("prometheus", "late/c"),
    "elect /ocf": '[[elect]]\npath = "/ocf"\nocf = "late/ocf"\nassume_stopped = true\n',
}
LATE_PROGRAMS = {
    "elect /run": '[[elect]]\npath = "/run"\ncommand = ["late/run"]\n',
    "cron /job": '[[cron]]\nschedule = "@daily"\npath = "/job"\ncommand = ["late/run"]\n',
    "register app": WEB.replace("web", "app") + 'command = ["late/run"]\n',
}
FILE = Path("agent.toml")


@pytest.fixture(autouse=True)
def _directories(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("includes.j2").write_text('{% include "late/t.j2" %}')
    with tempfile.TemporaryDirectory() as directory:  # Short enough for a socket.
        monkeypatch.setenv("STATE_DIRECTORY", directory)
        yield


@pytest.fixture
def start():
    """Start an agent on the given text. It logs to the file ``log``."""
    with contextlib.ExitStack() as stack:

        def started(text, **variables):
            FILE.write_text(text)
            command = [sys.executable, "-m", "coord", "agent", "--config", FILE]
            log = stack.enter_context(Path("log").open("w"))
            agent = subprocess.Popen(command, stderr=log, env=os.environ | variables)
            stack.callback(stack.enter_context(agent).terminate)
            return agent

        yield started


def coord(*words):
    """Run a command in this process."""
    return CliRunner().invoke(root, words)


def wait_status(condition):
    """The agent's first status that satisfies ``condition``, with its tasks by name."""

    def current():
        result = coord("agent", "status", "--config", str(FILE), "--json")
        if result.exit_code > 1:
            return None
        status = json.loads(result.stdout)
        status["tasks"] = {each["name"]: each for each in status["tasks"]}
        return status if condition(status) else None

    return wait_until(current, within_s=60)


def deliver():
    """Create all the files that the tasks of LATE_TASKS and LATE_PROGRAMS wait for."""
    Path("new").mkdir()
    for name, text in {"t.j2": "text", "ocf": OCF_AGENT, "run": "#!/bin/sh\nsleep 600"}.items():
        Path("new", name).write_text(text)
        Path("new", name).chmod(0o755)
    Path("new").rename("late")


@pytest.mark.integration
def test_a_missing_file_delays_only_the_task_that_needs_it(start, coord_cluster):
    """The agent must not exit, because systemd does not retry after a configuration error."""
    late = LATE_TASKS | LATE_PROGRAMS
    agent = start(f"hosts = '{coord_cluster.hosts}'\n{WEB}{''.join(late.values())}")
    tasks = wait_status(lambda it: it["tasks"]["register web"]["ok"])["tasks"]
    for name in late:
        assert (tasks[name]["state"], tasks[name]["ok"]) == ("waiting", False)
        assert "late" in tasks[name]["summary"]
    agent.send_signal(signal.SIGHUP)
    wait_status(lambda it: "late/t.j2" in it["reload_error"])

    deliver()

    wait_status(lambda it: it["ok"] and Path("resource").exists())
    assert Path("a").read_text() == Path("b").read_text() == "text"
    agent.send_signal(signal.SIGHUP)
    wait_until(lambda: f"0 updated, {len(late) + 1} unchanged" in Path("log").read_text())
    log = Path("log").read_text()
    assert all(log.count(f"[{name}] warning: waiting to start") == 1 for name in late)
    assert log.count("registered instance 10.0.0.1:80 of web") == 1


@pytest.mark.integration
def test_dns_listens_on_the_other_addresses_while_one_cannot_be_bound(start, coord_cluster):
    with socket.create_server((HOST, free_port())) as taken:
        listen = [f"{HOST}:{taken.getsockname()[1]}", f"{HOST}:{(port := free_port())}"]
        start(f"hosts = '{coord_cluster.hosts}'\n[[dns]]\nlisten = {listen}")
        status = wait_status(lambda it: listen[0] in it["tasks"]["dns"]["summary"])
        assert status["tasks"]["dns"]["state"] == "failing"
        socket.create_connection((HOST, port)).close()

    assert listen[0] in wait_status(lambda it: it["ok"])["tasks"]["dns"]["summary"]


@pytest.mark.integration
@pytest.mark.parametrize("is_in_file", [True, False])
def test_the_agent_waits_for_a_missing_token_file(start, coord_cluster, is_in_file):
    line, variables = (
        ("auth_file = 'token'", {}) if is_in_file else ("", {"COORD_AUTH_FILE": "token"})
    )
    start(f"hosts = '{coord_cluster.hosts}'\n{line}\n{WEB}", **variables)
    status = wait_status(lambda it: "token" in it["waits_for"])
    assert status["tasks"]["register web"]["state"] == "waiting"
    assert "token" in coord("agent", "status", "--config", str(FILE)).stdout

    Path("token").write_text("digest:ann:secret\n")

    assert not wait_status(lambda it: it["ok"])["waits_for"]
    assert Path("log").read_text().count("waiting to connect") == 1


@pytest.mark.integration
def test_a_token_rotation_and_a_later_reload_restart_no_task(start, coord_cluster):
    def operate(*words):
        return coord(*words, "--hosts", coord_cluster.hosts).stdout

    operate("user", "add", "rotor", "--no-password", "--role", "admin")
    old = operate("token", "create", "rotor")
    Path("token").write_text(old)
    agent = start(f"hosts = '{coord_cluster.hosts}'\nauth_file = 'token'\n{WEB}")
    wait_status(lambda it: it["ok"])
    Path("token").write_text(operate("token", "create", "rotor"))
    operate("token", "revoke", old.split("_")[1])
    wait_until(lambda: Path("log").read_text().count("connected to") >= 2, within_s=60)
    agent.send_signal(signal.SIGHUP)
    wait_until(lambda: "reloaded" in Path("log").read_text(), within_s=60)
    assert "1 unchanged" in Path("log").read_text()


@pytest.mark.integration
def test_a_reload_restarts_tasks_after_a_credential_rotation_is_rolled_back(start, coord_cluster):
    """The file has its original content again, but the agent is logged in as the other user."""

    def operate(*words):
        return coord(*words, "--hosts", coord_cluster.hosts).stdout

    Path("password").write_text("secret")
    for user in "first", "second":
        operate("user", "add", user, "--password-file", "password", "--role", "admin")
    Path("login").write_text("digest:first:secret")
    agent = start(f"hosts = '{coord_cluster.hosts}'\nauth_file = 'login'\n{WEB}")
    wait_status(lambda it: it["ok"])
    Path("login").write_text("digest:second:secret")
    operate("user", "passwd", "first", "--password-file", "password")
    wait_until(lambda: Path("log").read_text().count("connected to") >= 2, within_s=60)
    Path("login").write_text("digest:first:secret")
    agent.send_signal(signal.SIGHUP)
    wait_until(lambda: "reloaded" in Path("log").read_text(), within_s=60)
    assert "0 unchanged" in Path("log").read_text()


@pytest.mark.slow
def test_an_agent_waiting_for_tls_files_serves_metrics_deregisters_and_stops(
    start, monkeypatch, tmp_path
):
    monkeypatch.setattr("coord.cli.agent.status.SERVICE_DIRECTORY", tmp_path)
    port = free_port()
    agent = start(f"tls_dir = 'late'\nmetrics_listen = '127.0.0.1:{port}'\n{WEB}")
    wait_until(lambda: "serving metrics" in Path("log").read_text(), within_s=60)
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://127.0.0.1:{port}/metrics") as reply:
        metrics = reply.read().decode()
    assert 'task_ok{task="register web"} 0' in metrics
    assert 'task_state{state="waiting",task="register web"} 1' in metrics
    agent.send_signal(signal.SIGHUP)
    wait_status(lambda it: it["waits_for"] and it["reload_error"])
    assert coord("agent", "deregister", "--resign").exit_code == 0
    agent.terminate()

    assert agent.wait(60) == 0


@pytest.mark.integration
def test_the_agent_waits_for_tls_files_that_appear_one_by_one(start, tmp_path, request):
    """With only the CA, the settings are valid, but the server refuses the agent."""
    assert coord("certs", "init", "--server", f"1={HOST}", "--client", "agent").exit_code == 0
    cluster = Cluster(tmp_path, 1)
    request.addfinalizer(cluster.close)
    cluster[1].start(cluster.initial, f"--tls-dir={Path('certs/server-1').absolute()}")
    start(f"hosts = '{cluster.hosts}'\ntls_dir = 'tls'\n{WEB}")
    wait_status(lambda it: "does not exist" in it["waits_for"])
    Path("tls").mkdir()
    wait_status(lambda it: "ca.crt" in it["waits_for"])
    shutil.copy("certs/agent/ca.crt", "tls")
    wait_status(lambda it: not it["waits_for"])
    shutil.copy("certs/agent/tls.crt", "tls")
    wait_status(lambda it: "tls.key" in it["waits_for"])
    shutil.copy("certs/agent/tls.key", "tls")

    wait_status(lambda it: it["ok"])


@pytest.mark.parametrize(
    "text",
    [
        *LATE_TASKS.values(),
        RENDER.format("prometheus", "out") + "owner = 'late'",
        f"auth_file = 'late/token'\n{WEB}",
        f"tls_dir = 'late'\n{WEB}",
    ],
)
def test_the_check_option_fails_on_a_missing_file_or_owner(text):
    """The agent would wait for it at startup, but the name may be mistyped."""
    FILE.write_text(text)
    result = coord("agent", "--config", str(FILE), "--check")

    assert result.exit_code == 78
    assert "late" in result.stderr
    assert not config.load(FILE, {}, may_wait=True).is_complete


@pytest.mark.parametrize("text", LATE_PROGRAMS.values())
def test_the_check_option_only_warns_of_a_missing_program(text):
    """The configuration may be checked on a host where the program is not installed."""
    FILE.write_text(text)
    result = coord("agent", "--config", str(FILE), "--check")

    assert result.exit_code == 0
    assert "late/run is not an executable file" in result.stderr


def test_an_invalid_value_is_rejected_even_while_files_are_missing():
    FILE.write_text(f"tls_dir = 'late'\n{LATE_TASKS['render a']}{WEB}weight = 0")

    with pytest.raises(ConfigError, match="weight"):
        config.load(FILE, {}, may_wait=True)


@pytest.mark.parametrize(
    ("text", "variable", "message"),
    [
        (WEB, "digest:ann", "COORD_AUTH"),
        (f"tls_key = 'key'\n{WEB}", "", "without its certificate"),
        (f"auth_file = '.'\n{WEB}", "", "is a directory"),
        ("[[dns]]\nstate_file = '.'", "", "is a directory"),
        (RENDER.format("prometheus", "."), "", "is a directory"),
    ],
)
def test_errors_other_than_a_missing_file_fail_at_startup(monkeypatch, text, variable, message):
    """Otherwise the agent would wait forever or crash."""
    monkeypatch.setenv("COORD_AUTH", variable)
    FILE.write_text(text)

    with pytest.raises(ConfigError, match=message):
        config.load(FILE, {}, may_wait=True)


def test_invalid_credentials_from_a_pipe_fail_at_startup():
    """A retry would find the pipe empty, and the agent would connect without credentials."""
    FILE.write_text(WEB)
    reading, writing = os.pipe()
    os.write(writing, b"digest:ann\n")
    os.close(writing)

    with os.fdopen(reading), pytest.raises(ConfigError, match="line 1: expected"):
        config.load(FILE, {"auth_file": Path(f"/dev/fd/{reading}")}, may_wait=True)


def test_polling_for_missing_files_does_not_revalidate_running_tasks():
    """Otherwise the agent would exit if another task's directory were briefly missing."""
    Path("run").mkdir()
    FILE.write_text(WEB + RENDER.format("prometheus", "run/out") + LATE_TASKS["render a"])
    first = config.load(FILE, {}, may_wait=True)
    Path("run").rmdir()
    assert config.read_late_files(first).tasks == first.tasks
    deliver()

    assert config.read_late_files(first).is_complete


async def test_a_slow_search_for_a_program_does_not_stall_the_other_tasks(monkeypatch):
    """On a file system that is being mounted, the search could block the event loop."""
    mounted, started = threading.Event(), asyncio.Event()
    monkeypatch.setattr(shutil, "which", lambda name: mounted.wait(20) and name)

    async def mount(*_):
        mounted.set()

    async def run(*_):
        started.set()

    events = []
    tasks = Supervisor(lambda _: Report(events.append))
    wanted = [NamedTask("a", Task(run, 1, program="/mnt/run")), NamedTask("b", Task(mount, 2))]
    tasks.apply(SimpleNamespace(failure=None), wanted)
    await asyncio.gather(*(each.running for each in tasks.tasks))

    assert started.is_set()
    assert {each.name for each in events} == {"task_finished"}


def test_only_the_awaited_files_are_read_again():
    """Other edits need a reload. An awaited file with an error blocks only the task that
    uses it.
    """
    Path("own.j2").write_text("old")
    tables = [("own.j2", "out"), ("late.j2", "a"), ("empty.j2", "b"), ("late.j2", "./out")]
    FILE.write_text("".join(RENDER.format(*each) for each in tables))
    Path("empty.j2").touch()
    first = config.load(FILE, {}, may_wait=True)
    for name, text in {"own.j2": "new", "late.j2": "text", "empty.j2": "{% if", FILE: ""}.items():
        Path(name).write_text(text)

    own, late, faulty, rival = (each.task for each in config.read_late_files(first).tasks)

    assert (own.settings.text, late.settings.text) == ("old", "text")
    assert waiting.is_stand_in(faulty)
    assert "already uses the file" in rival.settings


def test_an_empty_token_file_is_read_when_it_has_been_filled():
    """A shell creates the file before the program that fetches the token has answered."""
    Path("token").touch()
    FILE.write_text(f"auth_file = 'token'\n{WEB}")
    first = config.load(FILE, {}, may_wait=True)
    assert config.read_late_files(first).connects_like(first)
    Path("token").write_text("token:secret\n")

    assert config.read_late_files(first).target.auth == (("token", "secret"),)
