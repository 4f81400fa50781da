"""``coord register`` and ``coord services`` against an in-process cluster."""

from __future__ import annotations

import asyncio
import contextlib
import json
import sys
from dataclasses import replace

import pytest
from click.testing import CliRunner

from coord.agent import register
from coord.agent.checks import Check
from coord.agent.tasks import Report
from coord.cli.agent.services import services_group
from coord_client import Instance, ServiceView, connect, errors, sync
from tests.support.cluster.descendants import is_running
from tests.support.polling import until

INSTANCE = Instance(service="web", id="a", address="127.0.0.1", port=80)


@pytest.fixture
async def client(coord_cluster):
    """A connected client."""
    async with connect(coord_cluster.hosts) as client:
        yield client


@pytest.fixture
async def view(client):
    """A live view of the service "web"."""
    async with ServiceView(client, "web") as view:
        yield view


@contextlib.asynccontextmanager
async def running(client, **fields):
    """Run the task; yield it and its events."""
    events = []
    settings = register.RegisterSettings(instance=INSTANCE, **{"drain_s": 0, **fields})
    task = asyncio.create_task(register.run(client, settings, Report(events.append)))
    try:
        yield task, events
    finally:
        task.cancel()
        await asyncio.wait([task])


def shows(view, status, failure=""):
    """Wait until the only instance has this status and failure."""
    found = [(status, failure)]
    return until(
        lambda: [(each.status, each.failure) for each in view.state.instances] == found,
        lambda: view.state,
    )


@pytest.mark.slow
async def test_health_is_published(client, view, tmp_path):
    """A failure message from startup is cleared once the check passes. Later messages stay in the
    record, even if the instance is healthy.
    """
    code = tmp_path / "code"
    code.symlink_to("1")

    def exit_with(status):
        (tmp_path / "new").symlink_to(str(status))
        (tmp_path / "new").replace(code)

    command = f"exit $(readlink {code})"
    check = Check(cmd=command, interval_s=0.01, timeout_s=60, rise=1, fall=10**6)
    async with running(client, check=check):
        await shows(view, "unhealthy", "command check: exit status 1")
        exit_with(0)
        await shows(view, "healthy")
        exit_with(2)
        await shows(view, "healthy", "command check: exit status 2")
    async with running(client, check=Check(cmd=command, interval_s=0.01, timeout_s=60)) as (_, log):
        for status, shown, failure in [(0, "healthy", ""), (3, "unhealthy", 3), (0, "healthy", 3)]:
            exit_with(status)
            await shows(view, shown, failure and f"command check: exit status {failure}")
    assert [each.name for each in log if each.level == "warning"] == ["unhealthy"]
    assert (await view.wait_for()).available == ()


@pytest.mark.integration
@pytest.mark.parametrize(("command", "code"), [(("sh", "-c", "exit 7"), 7), (("/missing",), 127)])
async def test_command_exit_ends_the_registration(client, view, command, code):
    """The exit code is passed on without waiting for a drain."""
    async with running(client, command=command, drain_s=600) as (task, _):
        assert await task == code
    assert (await view.wait_for()).instances == ()


async def test_a_service_path_with_other_data_raises_instead_of_retrying(client):
    await client.create("/services/web", b"something else", make_parents=True)
    async with running(client) as (task, _):
        with pytest.raises(errors.ForeignPathError):
            await task


@pytest.mark.integration
async def test_sigterm_drains_before_it_stops_the_command(coord_cluster, view, tmp_path):
    """The command starts during an outage and keeps running during the drain. A second SIGTERM ends
    the drain early.
    """
    pid = tmp_path / "pid"
    coord_cluster.kill_all()
    async with await asyncio.start_server(lambda _, out: out.close(), "127.0.0.1", 0) as server:
        line = (
            f"-m coord register web --hosts {coord_cluster.hosts} --json --address 127.0.0.1"
            f" --port {server.sockets[0].getsockname()[1]} --drain-time 10m --rise 1 --check-tcp --"
        )
        script = f"echo $$ > {pid}; exec sleep 600"
        process = await asyncio.create_subprocess_exec(
            sys.executable, *line.split(), "sh", "-c", script, stdout=asyncio.subprocess.PIPE
        )
        try:
            await until(lambda: pid.exists() and pid.read_text())
            coord_cluster.heal()
            await shows(view, "healthy")
            process.terminate()
            while json.loads(await process.stdout.readline())["event"] != "draining":
                pass
            await shows(view, "draining")
            assert is_running(int(pid.read_text()))
        finally:
            process.terminate()
            await process.communicate()
    state = await view.wait_for()
    assert (process.returncode, state.instances, state.lost) == (0, (), ())
    assert not is_running(int(pid.read_text()))


@pytest.mark.slow
def test_services_command(coord_cluster):
    """Instances are listed, drained by id or endpoint, and undrained even when they are absent."""

    def services(line):
        return CliRunner().invoke(services_group, f"{line} --hosts {coord_cluster.hosts}")

    def listed():
        rows = map(json.loads, services("--json").stdout.splitlines())
        return {row["id"]: row["status"] for row in rows}

    with sync.connect(coord_cluster.hosts) as client:
        client.group("/services/web").join("odd", b"\x1b[2J")
        with client.service("web", id="a", address="::1", port=80) as service:
            service.set_health(True, "was slow")
            assert listed() == {"a": "healthy", "odd": "invalid"}
            assert "no healthy instance left" in services("drain web [::1]:80").stderr
            table = services("web").stdout
            assert all(text in table for text in ("draining (by operator)", "was slow", r"\x1b"))
            assert isinstance(services("drain web typo").exception, errors.NoNodeError)
        assert listed()["a"] == "absent"
        assert json.loads(services("undrain web a --json").stdout)["drained"] is False
        assert listed() == {"odd": "invalid"}
    assert isinstance(services("list db").exception, errors.NoNodeError)


@pytest.mark.integration
@pytest.mark.parametrize(("check", "warnings"), [(None, 1), (Check(cmd="true"), 0)])
async def test_a_command_without_a_check_gets_a_warning(client, check, warnings):
    """Without a check, the command would get requests before it listens."""
    async with running(client, command=("true",), check=check) as (task, events):
        await task
    assert sum("add --check-tcp" in each.message for each in events) == warnings


async def test_a_reload_keeps_the_instance_available(client, view):
    """Labels and the check change in place. A different endpoint or command needs a restart."""
    report, check = Report(lambda _: None), Check(cmd="true", timeout_s=60, rise=1)
    old = register.RegisterSettings(instance=INSTANCE, check=check, drain_s=0)
    labelled = replace(INSTANCE, tags=("x",), weight=2, backup=True, meta={"zone": "a"})
    task = asyncio.create_task(register.run(client, old, report))
    await shows(view, "healthy")
    seen = []
    view.on_change(lambda state: seen.append(state.available))

    assert not report.hooks.reload(replace(old, instance=replace(INSTANCE, port=81)))
    assert not report.hooks.reload(replace(old, command=("true",)))
    assert report.hooks.reload(replace(old, instance=labelled, check=replace(check, rise=99)))
    await until(lambda: seen)
    assert (seen, report.hooks.status().state) == ([(labelled,)], "healthy")
    task.cancel()
    await asyncio.wait([task])


@pytest.mark.slow
def test_one_command_drains_a_server_that_has_several_ids(coord_cluster):
    """After a migration from keepalived, each director registers the same server under
    its own id.
    """

    def services(line):
        return CliRunner().invoke(services_group, f"{line} --hosts {coord_cluster.hosts}")

    def drained():
        rows = map(json.loads, services("--json").stdout.splitlines())
        return {row["id"]: row["status"] for row in rows if row["drained"]}

    def director(name, port=80):
        return client.service("web", id=name, address="::1", port=port)

    with sync.connect(coord_cluster.hosts) as client, director("other", 81):
        with director("a"), director("b"):
            assert "as b; to stop them, drain @[::1]:80" in services("drain web a").stderr
            assert "every instance of web at [::1]:80" in services("drain web [::1]:80").stdout
            assert "still drained; undrain @[::1]:80" in services("undrain web b").stderr
            assert drained() == {"a": "draining", "b": "draining"}
            services("undrain web [::1]:80")
            assert drained() == {}
        with director("a"):
            services("drain web @[0::1]:80")
        assert drained() == {"@[::1]:80": "absent"}
        with director("a"), director("later"):
            assert drained() == {"a": "draining", "later": "draining"}
        services("undrain web [::1]:80")
        assert isinstance(services("drain web @[::1]:82").exception, errors.NoNodeError)
        assert isinstance(services("drain web @a --force").exception, errors.BadArgumentsError)
        assert drained() == {}


def test_draining_an_unknown_instance_id_requires_force(coord_cluster):
    """An unknown id is usually a typo."""
    words = ["drain", "web", "gone", "--hosts", coord_cluster.hosts]
    with sync.connect(coord_cluster.hosts) as client, client.service("web", address="a", port=1):
        assert CliRunner().invoke(services_group, words).exit_code
        assert CliRunner().invoke(services_group, [*words, "--force"]).exit_code == 0
        with client.service_view("web") as view:
            assert view.state.drained == {"gone"}
