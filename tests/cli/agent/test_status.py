"""``coord agent status`` and the metrics of a running agent."""

from __future__ import annotations

import contextlib
import json
import signal
import subprocess
import sys
import tempfile
import urllib.request

import pytest
from click.testing import CliRunner
from prometheus_client.parser import text_string_to_metric_families

from coord.cli.root import root
from tests.support.cluster.processes import free_port
from tests.support.polling import wait_until

TASKS = """
[[register]]
name = "web"
address = "10.0.0.1"
port = 80
drain_time = 0
meta = { zone = "a" }
[[cron]]
schedule = "@daily"
path = "/job"
command = "true"
[[render]]
template = "prometheus"
dest = "out"
"""


@pytest.fixture
def file(tmp_path, monkeypatch):
    """The agent's file. The state directory is short enough for a socket."""
    with tempfile.TemporaryDirectory() as directory:
        monkeypatch.setenv("STATE_DIRECTORY", directory)
        yield tmp_path / "agent.toml"


def status(file, *words):
    """Run the command for the agent of ``file``."""
    return CliRunner().invoke(root, ["agent", "status", "--config", str(file), *words])


def scrape(port):
    """Each sample's value, by its name and its task."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://127.0.0.1:{port}/metrics") as reply:
        families = text_string_to_metric_families(reply.read().decode())
    samples = [sample for family in families for sample in family.samples]
    return {
        (it.name.removeprefix("coord_agent_"), it.labels.get("task")): it.value for it in samples
    }


def test_deregister_warns_once_if_access_to_an_agent_directory_is_denied(file, monkeypatch):
    """Otherwise it would report only success, although that agent's instances stay registered."""
    remaining = [1, 0]

    def ask_agents(directory, request):
        if str(directory) == "/var/lib/coord-agent":
            raise PermissionError
        return [{"pid": 1, "register_tasks": remaining.pop(0)}]

    monkeypatch.setattr("coord.cli.agent.status.ask_agents", ask_agents)
    monkeypatch.setattr("coord.cli.agent.status._POLL_S", 0)

    result = CliRunner().invoke(root, ["agent", "deregister"])

    assert (result.exit_code, result.stdout) == (0, "all register tasks have stopped\n")
    assert result.stderr.count("warning: permission to use /var/lib/coord-agent was denied") == 1


@pytest.mark.integration
def test_status_and_metrics_report_task_states_a_failed_reload_and_an_outage(coord_cluster, file):
    port = free_port()
    file.write_text(f"hosts = '{coord_cluster.hosts}'\nmetrics_listen = '127.0.0.1:{port}'{TASKS}")
    command = [sys.executable, "-m", "coord", "agent", "--config", file, "--json"]
    with contextlib.ExitStack() as stack:
        agent = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE))
        stack.callback(agent.kill)

        def wait_events(*names):
            missing = set(names)
            while missing:
                missing.discard(json.loads(agent.stdout.readline())["event"])

        wait_events("connected", "metrics", "registered", "scheduled", "rendered")
        while (result := status(file, "--json")).exit_code == 1 or "updating" in result.stdout:
            pass
        states = [each["state"] for each in json.loads(result.stdout)["tasks"]]
        assert states == ["healthy", "scheduled", "current"]
        metrics = scrape(port)
        assert {metrics["task_ok", it] for it in ("register web", "cron /job", "render out")} == {1}

        out = file.with_name("out")
        moved = out.rename(file.with_name("moved"))
        wait_until(lambda: "cannot read" in status(file).stdout)
        moved.rename(out)
        wait_until(lambda: scrape(port)["task_ok", "render out"])

        file.write_text("[[wrong]]")
        agent.send_signal(signal.SIGHUP)
        wait_events("reload_failed")
        coord_cluster.kill_all()
        wait_events("disconnected")
        metrics = scrape(port)
        assert metrics["connected", None] == metrics["task_ok", "cron /job"] == 0
        assert (
            metrics["last_reload_ok", None] == metrics["instance_registered", "register web"] == 0
        )
        result = status(file)
        assert result.exit_code == 1
        assert all(
            it in result.stdout for it in ("not connected", "'wrong'", "unregistered", "stale")
        )
    assert status(file).exit_code == 69


def test_a_bad_metrics_address_fails_the_check(file):
    file.write_text(f"metrics_listen = 9181{TASKS}")
    result = CliRunner().invoke(root, ["agent", "--config", str(file), "--check"])
    assert result.exit_code == 78
    assert "give an IP address and a port" in result.stderr


def test_a_missing_metrics_package_fails_the_check(file, monkeypatch):
    """Otherwise only the first scrape would reveal that the package is missing."""
    monkeypatch.setitem(sys.modules, "prometheus_client", None)
    file.write_text(f"metrics_listen = '127.0.0.1:9181'{TASKS}")
    result = CliRunner().invoke(root, ["agent", "--config", str(file), "--check"])
    assert result.exit_code != 0
    assert "needs the extra" in result.stderr
