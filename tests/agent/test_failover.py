"""The ``elect`` task: health checks, handover, fencing and OCF resource agents."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from dataclasses import replace

import pytest
from click.testing import CliRunner

from coord.agent import elect
from coord.agent.checks import Check
from coord.agent.failover import candidate, handover, predecessor, record
from coord.agent.failover.commands import Commands, CommandSettings
from coord.agent.failover.election import Election, Resource
from coord.agent.failover.watchdog import Watchdog
from coord.agent.jobs.guardian import now
from coord.agent.ocf import OcfSettings, find_agent
from coord.agent.tasks import Report
from coord.cli.root import root
from coord.model.acl import CREATE, DELETE, READ, Acl
from coord.model.errors import ConfigError, RequestError
from coord_client import LeaderElection, connect, digest_id
from tests.support.polling import until

AGENT = """#!/bin/sh
state=$OCF_RESKEY_state
test -e "$state.$1" && exit "$(cat "$state.$1")"
case $1 in
meta-data) echo '<resource-agent><parameters><parameter name="state" required="1"/>
  </parameters></resource-agent>';;
start) ls "${state%/*}"/*.on 2>/dev/null && touch "${state%/*}/twice"; touch "$state.on";;
stop) rm -f "$state.on";;
monitor) test -e "$state.on" || exit 7;;
esac
"""


class Host:
    """A task with its own session. A file ``NAME.ACTION`` holds that action's exit code."""

    def __init__(self, directory, name, client):
        self.directory, self.name, self.client, self.events = directory, name, client, []

    def file(self, suffix):
        """One of this host's files."""
        return self.directory / f"{self.name}.{suffix}"

    def start(self, *, assume_stopped=False, command=(), parameters=None, **election):
        """Start the task."""
        ocf = OcfSettings(
            agent=self.directory / "agent",
            instance="db",
            parameters=(f"state={self.directory / self.name}",)
            if parameters is None
            else parameters,
            interval_s=0.02,
            assume_stopped=assume_stopped,
        )
        settings = elect.ElectSettings(
            election=Election(path="/db", identity=self.name, **election),
            command=command,
            ocf=None if command else ocf,
        )
        self.settings, self.report = settings, Report(self.events.append)
        self.task = asyncio.create_task(elect.run(self.client, settings, self.report))
        return self

    async def wait(self, text):
        """Wait for an event with ``text`` in its message, and forget those up to it."""
        await until(lambda: any(text in e.message for e in self.events), lambda: self.events)
        while text not in self.events.pop(0).message:
            pass

    async def stop(self):
        """Cancel the task."""
        self.task.cancel()
        await asyncio.wait([self.task])


@pytest.fixture
async def hosts(coord_cluster, tmp_path, monkeypatch):
    """Two hosts. The resource must never have run on both."""
    monkeypatch.setattr(candidate, "RETRY_S", 0.02)
    monkeypatch.setattr(candidate, "RETRY_MAX_S", 0.05)
    monkeypatch.setattr(predecessor, "CONFIRM_S", 0)
    (tmp_path / "agent").write_text(AGENT)
    (tmp_path / "agent").chmod(0o755)
    async with connect(coord_cluster.hosts) as first, connect(coord_cluster.hosts) as second:
        both = Host(tmp_path, "a", first), Host(tmp_path, "b", second)
        yield both
        for host in reversed(both):
            if hasattr(host, "task"):
                await host.stop()
    assert not (tmp_path / "twice").exists()


async def _queued(client, count):
    while sum(name.startswith("c-") for name in await client.children("/db")) != count:
        await asyncio.sleep(0.01)


async def _start(hosts, **options):
    await hosts[0].start(**options).wait("started agent")
    hosts[1].start(**options)
    await _queued(hosts[0].client, 2)
    return hosts


async def test_a_host_logs_that_it_campaigns_again_after_a_problem_clears(hosts, monkeypatch):
    """Its log would otherwise end with "not campaigning"."""
    problems = ["the device is down"]

    async def problem(_):
        return problems.pop() if problems else None

    monkeypatch.setattr(candidate, "POLL_S", 0.02)
    monkeypatch.setattr(Resource, "problem", problem)
    await hosts[0].start().wait("not campaigning: the device is down")
    await hosts[0].wait("waiting to be elected")


@pytest.mark.slow
async def test_clean_moves_need_no_fencing(hosts):
    """A handover, a failed monitor and cancellation stop the resource before it starts again."""
    a, b = await _start(hosts, fence_cmd="false")
    with pytest.raises(RequestError, match="c is not waiting at /db; these are: b"):
        await handover.request(a.client, "/db", "c")
    assert await handover.request(a.client, "/db", "b") == ("a", "b")
    await b.wait("started agent")
    await _queued(a.client, 2)
    b.file("on").unlink()
    await b.wait("monitor of agent resource db failed: not running (exit status 7)")
    await a.wait("started agent")
    await a.stop()
    await b.wait("started agent")

    with pytest.raises(RequestError, match="no other healthy candidate"):
        await handover.request(a.client, "/db")
    await b.stop()
    assert await a.client.children("/db") == []


@pytest.mark.slow
@pytest.mark.parametrize("assume_stopped", [False, True])
async def test_a_failed_stop_blocks_the_successor_until_a_later_stop_succeeds(
    hosts, assume_stopped
):
    a, b = await _start(hosts, assume_stopped=assume_stopped)
    a.file("stop").write_text("1")
    await handover.request(a.client, "/db")
    await b.wait("a failed to stop it")
    assert not b.file("on").exists()

    await a.stop()
    assert a.task.result() == 1
    a.file("stop").unlink()
    a.start(check=Check(cmd="false"))  # A restarted host cleans up even if it cannot campaign.
    await b.wait("started agent")


@pytest.mark.slow
async def test_lost_leader_is_fenced(hosts, coord_cluster):
    """The successor starts only after the fence command has succeeded."""
    directory = hosts[0].directory
    fence = f'cd {directory} && test -e power && rm "$COORD_FENCE_IDENTITY.on"'
    a, b = await _start(hosts, fence_cmd=fence)
    coord_cluster.partition(a.client)
    coord_cluster.expire(a.client)
    a.file("monitor").write_text("0")
    await b.wait("fencing a failed: exit status 1")
    (directory / "power").touch()
    await b.wait("started agent")
    coord_cluster.heal()


@pytest.mark.slow
async def test_without_a_fence_command_the_successor_waits_for_the_lost_leader(
    hosts, coord_cluster
):
    """When the old leader reconnects, it stops the resource and confirms the stop."""
    a, b = await _start(hosts)
    coord_cluster.partition(a.client)
    coord_cluster.expire(a.client)
    await b.wait("a did not confirm that it stopped")
    a.file("start").write_text("1")
    coord_cluster.heal()
    await b.wait("started agent")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("parameters", "message"),
    [((), "needs --ocf-param state="), (("stat=1",), "no 'stat'"), (None, "not configured")],
)
async def test_misconfiguration_ends_the_task_and_does_not_block_other_hosts(
    hosts, parameters, message
):
    a, b = hosts
    a.file("start").write_text("6")
    with pytest.raises(ConfigError, match=message):
        await a.start(parameters=parameters).task
    await b.start().wait("started agent")


@pytest.mark.slow
@pytest.mark.parametrize(("code", "probe"), [("5", "5"), ("6", "7"), ("4", "7")])
async def test_a_host_that_can_neither_start_nor_stop_does_not_block_other_hosts(
    hosts, code, probe
):
    """OCF agents check their programs and parameters before every action except the probe."""
    a, b = hosts
    for action, result in (("start", code), ("stop", code), ("monitor", probe)):
        a.file(action).write_text(result)
    with pytest.raises(ConfigError, match="start of agent resource db failed"):
        await a.start().task

    await b.start().wait("started agent")


@pytest.mark.slow
async def test_a_half_started_resource_that_cannot_be_stopped_blocks_other_hosts(hosts):
    """The probe after the failed stop finds it running."""
    a, b = hosts
    agent = a.directory / "agent"
    agent.write_text(AGENT.replace('touch "$state.on"', 'touch "$state.on"; exit 6'))
    a.file("stop").write_text("5")
    with pytest.raises(ConfigError):
        await a.start().task

    await b.start(assume_stopped=True).wait("a failed to stop it")


@pytest.mark.slow
async def test_reload_keeps_the_resource_running(hosts):
    """Checks, fencing and intervals change in place. Another resource needs a restart."""
    a, b = await _start(hosts)
    old, reload = a.settings, a.report.hooks.reload
    assert not reload(replace(old, ocf=replace(old.ocf, parameters=("state=/other",))))
    assert not reload(replace(old, election=replace(old.election, identity="c")))
    check = Check(cmd=f"! test -e {a.file('sick')}", interval_s=0.02)
    election = replace(old.election, check=check, fence_cmd="true")
    assert reload(replace(old, election=election, ocf=replace(old.ocf, interval_s=3_600)))
    assert [each.report.hooks.status().state for each in hosts] == ["leading", "standby"]

    a.file("sick").touch()
    await b.wait("started agent")
    await until(lambda: a.report.hooks.status().state == "unhealthy")
    assert not a.report.hooks.status().ok


@pytest.mark.slow
async def test_an_unhealthy_leader_stops_its_command_before_the_successor_starts(hosts):
    for host in hosts:
        script = f"cd {host.directory}; mkdir on || touch twice; trap 'rmdir on; exit' TERM; "
        check = Check(cmd=f"! test -e {host.file('sick')}", interval_s=0.02)
        command = ("sh", "-c", script + f"touch {host.name}.ran; sleep 300 & wait")
        host.start(command=command, check=check)
        await until(hosts[0].file("ran").exists)
    hosts[0].file("sick").touch()

    await until(hosts[1].file("ran").exists)


@pytest.mark.slow
async def test_a_command_that_exits_with_0_runs_again(hosts):
    """The log says why a successful exit counts as a failure."""
    runs = hosts[0].file("runs")
    hosts[0].start(command=("sh", "-c", f"echo >>{runs}"))

    await hosts[0].wait("sh exited with status 0, but it must keep running")
    await until(lambda: runs.stat().st_size >= 2)


async def test_watchdog_runs_the_stop_command_at_the_deadline_unless_dismissed(tmp_path):
    """In production, the deadline passes if coord is frozen."""
    dismissed = Watchdog(["touch", str(tmp_path / "dismissed")], os.environ, 60)
    expired = Watchdog(["touch", str(tmp_path / "expired")], os.environ, 60)
    dismissed.renew(now() + 600)
    expired.renew(now())
    await until((tmp_path / "expired").exists)
    for each in (dismissed, expired):
        await asyncio.to_thread(each.dismiss)

    assert not (tmp_path / "dismissed").exists()


async def _elect(cluster, *arguments):
    argv = ["-m", "coord", "elect", "--hosts", cluster.hosts, "/db", *map(str, arguments)]
    return await asyncio.create_subprocess_exec(sys.executable, *argv)


@pytest.mark.integration
@pytest.mark.needs("resource-agents")
async def test_resource_stops_when_coord_is_killed(coord_cluster, tmp_path):
    assert find_agent("ocf:heartbeat:Dummy") == find_agent("Dummy")
    state = tmp_path / "state"
    process = await _elect(coord_cluster, "--ocf", "Dummy", "--ocf-param", f"state={state}")
    await until(state.exists)
    process.send_signal(signal.SIGKILL)
    await process.wait()

    await until(lambda: not state.exists())


@pytest.mark.integration
async def test_a_handover_that_a_python_leader_ignores_does_not_blame_the_servers(coord_cluster):
    async with connect(coord_cluster.hosts) as client:
        hold = await LeaderElection(client, "/db", "a").campaign()
        standby = asyncio.create_task(LeaderElection(client, "/db", "b").campaign())
        await _queued(client, 2)
        argv = ["handover", "/db", "--wait", "50ms", "--hosts", coord_cluster.hosts]
        process = await asyncio.create_subprocess_exec(
            sys.executable, "-m", "coord", *argv, stderr=asyncio.subprocess.PIPE
        )
        message = (await process.communicate())[1].decode()

        assert process.returncode != 0
        assert "a still leads at /db after 0.05 s. A Python leader ignores" in message
        assert "coord status" not in message
        assert hold.is_held
        assert handover.NAME not in await client.children("/db")
        standby.cancel()


@pytest.mark.integration
async def test_coord_elect_exits_with_75_after_a_handover_or_a_failed_check(
    coord_cluster, tmp_path
):
    first, second, sick = tmp_path / "first", tmp_path / "second", tmp_path / "sick"
    command = ("--", "sh", "-c", 'touch "$0"; exec sleep 300')
    check = ("--check-cmd", f"! test -e {sick}", "--interval", "20ms")
    leader = await _elect(coord_cluster, *command, first)
    await until(first.exists)
    standby = await _elect(coord_cluster, *check, *command, second)
    async with connect(coord_cluster.hosts) as client:
        await _queued(client, 2)
        await handover.request(client, "/db")
    assert await leader.wait() == 75
    await until(second.exists)
    sick.touch()

    assert await standby.wait() == 75


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("", "give either COMMAND or --ocf"),
        ("--ocf /bin/true true", "give either COMMAND or --ocf"),
        ("--ocf NoSuchAgent", "no resource agent 'NoSuchAgent'"),
        ("--ocf /bin/true --ocf-param a", "needs NAME=VALUE"),
        ("--ocf /bin/true --assume-stopped --fence-cmd true", "excludes --assume-stopped"),
        ("--fence-cmd true true", "--fence-cmd needs --ocf"),
    ],
)
def test_usage_errors_are_reported_without_connecting(arguments, message):
    result = CliRunner().invoke(root, ["elect", "/db", *arguments.split()], obj=pytest.fail)

    assert result.exit_code == 2
    assert message in result.output


async def test_a_host_replaces_the_record_of_another_without_write_on_the_path(coord_cluster):
    acl = [Acl(READ | CREATE | DELETE, "digest", digest_id(it, "pw")) for it in "ab"]
    for name in "ab":
        async with connect(coord_cluster.hosts, auth=[("digest", f"{name}:pw")]) as client:
            if name == "a":
                await client.create("/app", acl=acl)
            async with LeaderElection(client, "/app/db", name) as hold:
                await record.write(client, "/app/db", hold, record.Record(name, name, ""))
            assert (await record.read(client, "/app/db")).identity == name
            assert {it.scheme for it in (await client.get_acl("/app/db/active"))[0]} == {"digest"}


async def test_two_late_hosts_both_tell_the_leader_without_write_on_the_path(coord_cluster):
    acl = [Acl(READ | CREATE | DELETE, "digest", digest_id(it, "pw")) for it in "ab"]
    for version, name in enumerate("ab"):
        async with connect(coord_cluster.hosts, auth=[("digest", f"{name}:pw")]) as client:
            if name == "a":
                await client.create("/app", acl=acl)
            async with LeaderElection(client, "/app/db", name) as hold:
                pass
            events = []
            commands = Commands(
                client, "/app/db", CommandSettings(on_gain="true"), Report(events.append)
            )
            commands.gain(hold)
            await until(events.copy)
            commands.lose()

            async def is_told(client=client, version=version):
                stat = await client.exists("/app/db/late")
                return stat is not None and stat.version == version

            await until(is_told, events.copy)
