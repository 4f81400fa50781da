"""The --on-gain, --on-loss and --on-standby commands of ``vip`` and ``elect``, under faults.

An --on-gain command is "late" if it finishes after its host has lost the leadership. That host then
creates the znode ``late``, which makes the current leader run --on-gain again.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
import socket

import pytest

from coord.agent import role
from coord.agent.checks import Check
from coord.agent.failover import candidate, handover, predecessor
from coord.agent.failover.commands import CommandSettings
from coord.agent.failover.election import Election
from coord.agent.failover.session import OPEN_CLIENT
from coord.agent.tasks import Report
from coord.cli.agent.config import load
from coord.model.errors import ConfigError, RequestError, SessionExpiredError
from coord_client import connect
from coord_client.recipes import LeaderElection
from tests.support.polling import until


class Host:
    """Its commands append to a shared log. Files named after the host change what they do."""

    def __init__(self, pair, name):
        self.pair, self.name, self.task, self.is_cut_off = pair, name, None, False

    def file(self, suffix):
        """``dead`` skips the commands, ``fails`` fails them, and ``gain`` and others block one."""
        return self.pair.log.with_name(f"{self.name}.{suffix}")

    async def start(self, *words, **election):
        """Start the task with these commands, by default the two that set the role."""
        self.words = words or ("gain", "standby")
        commands = {
            f"on_{word}": f"test -e {self.file('dead')} && exit; touch {self.file('began')};"
            f" while test -e {self.file(word)}; do sleep 0.01; done;"
            f" echo {self.name} {word} >>{self.pair.log}; ! test -e {self.file('fails')}"
            for word in self.words
        }
        settings = role.RoleSettings(
            election=Election(path="/db", identity=self.name, **election),
            commands=CommandSettings(**commands),
            keeps=self.pair.keeps,
        )
        self.file("dead").unlink(missing_ok=True)
        self.client = connect(self.pair.cluster.hosts, client_name=self.name)
        await self.pair.stack.enter_async_context(self.client)
        self.events = []
        self.report = Report(self.events.append)
        self.task = asyncio.create_task(role.run(self.client, settings, self.report))
        await until(lambda: self.report.hooks.status)

    async def stop(self):
        """As SIGTERM does."""
        if self.task is not None:
            self.task.cancel()
            await asyncio.wait([self.task])
            self.task = None
            await self.client.close()

    async def crash(self):
        """End the session and the task, without a command."""
        self.file("dead").touch()
        await self.pair.cluster.expire(self.client)
        await self.stop()

    def cut_off(self):
        """The host does not notice that its session has ended."""
        self.is_cut_off = True
        self.pair.cluster.partition(self.name)
        self.pair.cluster.expire(self.client)

    @property
    def state(self):
        """The state that ``coord agent status`` shows."""
        return self.report.hooks.status().state if self.task else "stopped"

    @property
    def ran(self):
        """The commands that have run here."""
        return [word for name, word in self.pair.lines() if name == self.name]


class Pair:
    """Two hosts and their cluster."""

    def __init__(self, cluster, log, stack):
        self.cluster, self.log, self.stack, self.keeps = cluster, log, stack, True
        self.hosts = Host(self, "a"), Host(self, "b")
        log.touch()

    def lines(self):
        """The host and the name of each command that has ended."""
        return [tuple(line.split()) for line in self.log.read_text().splitlines()]

    def heal(self):
        """End all partitions."""
        self.cluster.heal()
        for host in self.hosts:
            host.is_cut_off = False

    async def settle(self):
        """Wait for one leader whose gain ran last, and for each host's command to fit its role."""
        hosts = [each for each in self.hosts if not each.is_cut_off]
        is_whole = len(hosts) == len(self.hosts)

        def is_settled():
            running = [each for each in hosts if each.task]
            leaders = [each for each in running if each.state == "leading"]
            gains = [name for name, word in self.lines() if word == "gain"]
            sessions = {each.session_id for each in self.cluster.sessions()}
            return (
                all(each.client.session_id in sessions for each in running)
                and all(each.state in {"leading", "standby"} for each in running)
                and len(leaders) == min(1, len(running))
                and all(gains[-1:] == [each.name] for each in leaders if is_whole)
                and all(
                    each.ran[-1:] == ["gain" if each in leaders else "standby"]
                    for each in hosts
                    if each.task or (each.ran and not each.file("dead").exists())
                )
            )

        await until(is_settled, lambda: (self.lines(), [each.state for each in self.hosts]))

    async def start(self, *words):
        """Make ``a`` the leader and ``b`` a standby."""
        for host, state in zip(self.hosts, ("leading", "standby"), strict=True):
            await host.start(*words)
            await until(lambda host=host, state=state: host.state == state)
        await self.wait_queued()
        return self.hosts

    async def wait_queued(self):
        """Wait until both hosts are candidates. A new one leaves the queue to be demoted."""
        for host in self.hosts:
            if "standby" in host.words:
                await until(lambda host=host: host.ran and host.state in {"leading", "standby"})
        while sum(n.startswith("c-") for n in await self.hosts[0].client.children("/db")) < 2:
            await asyncio.sleep(0.01)

    async def hand_over(self):
        """Hand over as soon as the standby is queued. A cancelled campaign's entry is deleted in
        the background, so the one that ``wait_queued`` saw may go before the next is created."""
        while True:
            await self.wait_queued()
            try:
                return await handover.request(self.hosts[1].client, "/db")
            except RequestError as error:
                if "no other healthy candidate" not in str(error):
                    raise


@pytest.fixture
async def pair(coord_cluster, tmp_path, monkeypatch):
    """Neither host is running yet."""
    monkeypatch.setattr(candidate, "RETRY_S", 0.02)
    monkeypatch.setattr(predecessor, "RETURN_S", 0)
    async with contextlib.AsyncExitStack() as stack:
        pair = Pair(coord_cluster, tmp_path / "log", stack)
        yield pair
        pair.heal()
        for host in pair.hosts:
            for word in ("gain", "loss", "standby"):
                host.file(word).unlink(missing_ok=True)
            await host.stop()


@pytest.mark.slow
@pytest.mark.parametrize("keeps", [False, True])
@pytest.mark.parametrize("seed", range(3))
async def test_the_last_command_matches_the_role_after_any_sequence(pair, seed, keeps):
    """Some commands fail, which must not hold up the next ones."""
    choose, pair.keeps = random.Random(seed).choice, keeps
    await pair.start()
    pair.hosts[seed % 2].file("fails").touch()
    for _ in range(10):
        await pair.settle()
        host = choose(pair.hosts)
        if host.is_cut_off:
            pair.heal()
        elif host.task is None:
            await host.start()
        elif (step := choose(["stop", "crash", "cut_off"])) == "cut_off":
            host.cut_off()
        else:
            await getattr(host, step)()
    pair.heal()
    await pair.settle()


async def test_a_host_that_never_led_runs_only_the_on_standby_command(pair):
    """A former primary must be demoted if it starts as a standby, and only then."""
    a, b = await pair.start("gain", "loss", "standby")
    await pair.settle()
    await b.stop()
    await a.stop()

    assert (a.ran, b.ran) == (["gain", "loss", "standby"], ["standby"])


@pytest.mark.slow
async def test_on_standby_runs_at_startup_even_if_the_cluster_is_down(pair):
    """The host may have been the primary before it crashed, and another host may be the primary
    now.
    """
    async with connect(pair.cluster.hosts) as client:
        pair.cluster.kill_all()
        command = CommandSettings(on_standby="echo no database; exit 3")
        election = Election(path="/db", identity="a", session_timeout_s=0.1)
        settings = role.RoleSettings(election=election, commands=command)
        events = []
        report = Report(events.append)
        OPEN_CLIENT.set(lambda _: contextlib.nullcontext(client))
        task = asyncio.create_task(role.run(client, settings, report))
        await until(lambda: any(each.name == "command_failed" for each in events))

        assert "--on-standby command exited with 3: no database" in report.hooks.status().summary
        pair.heal()
        task.cancel()
        await asyncio.wait([task])


@pytest.mark.slow
@pytest.mark.parametrize("is_replaced", [False, True])
async def test_a_reconnected_leader_reruns_on_gain_only_if_another_host_led_meanwhile(
    pair, is_replaced
):
    """Otherwise a shared resource, such as a floating address, would stay with the other host."""
    a, b = await pair.start()
    await pair.settle()
    if not is_replaced:
        await b.stop()
    a.cut_off()
    await pair.settle()
    await b.stop()
    pair.heal()
    await until(lambda: any(each.name == "regained" for each in a.events))
    await pair.settle()
    await a.stop()

    assert a.ran == ["gain", *["gain"] * is_replaced, "standby"]


async def is_late_deleted(client):
    """Whether the leader has deleted ``late``, the request to run --on-gain again."""
    return not await client.exists("/db/late")


@pytest.mark.slow
async def test_a_former_leader_ignores_the_late_znode_until_it_is_elected_again(pair):
    """The host kept its role during a partition. Running --on-gain before it is elected again would
    make it a second primary.
    """
    a, b = await pair.start("gain")
    await until(lambda: a.ran)
    b.file("gain").touch()
    a.cut_off()
    await until(b.file("began").exists)
    async with connect(pair.cluster.hosts) as other:
        election = LeaderElection(other, "/db", "c")
        stopping = asyncio.create_task(b.stop())
        leadership = await election.campaign()
        b.file("gain").unlink()
        await stopping
        pair.heal()

        async def is_queued():
            return await election.contenders() == ["c", "a"]

        await until(is_queued)

        assert await other.exists("/db/late")
        await leadership.release()
        await until(lambda: is_late_deleted(other))
    await until(lambda: a.ran[1:])
    await a.stop()

    assert a.ran == ["gain", "gain"]


async def test_on_gain_reruns_even_if_the_reply_to_deleting_the_late_znode_is_lost(
    pair, monkeypatch
):
    """The znode is gone, so nothing else would trigger the command."""
    a, b = await pair.start("gain")
    await until(lambda: a.ran)
    delete = a.client.delete

    async def lose_reply(*args, **options):
        await delete(*args, **options)
        raise SessionExpiredError("the reply was lost")

    with monkeypatch.context() as patch:
        patch.setattr(a.client, "delete", lose_reply)
        await b.client.put("/db/late", b"")
        await until(lambda: is_late_deleted(b.client))

    await until(lambda: a.ran == ["gain", "gain"], pair.lines)


@pytest.mark.slow
async def test_the_leader_reruns_on_gain_if_the_late_znode_appeared_during_an_outage(pair):
    """The leader is elected again with a newer token, but that alone runs no command."""
    a, b = await pair.start("gain")
    await until(lambda: a.ran)
    await b.stop()
    a.cut_off()
    async with connect(pair.cluster.hosts) as other:
        await other.put("/db/late", b"")
    pair.heal()

    await until(lambda: a.ran == ["gain", "gain"], pair.lines)


@pytest.mark.slow
@pytest.mark.parametrize("is_cut_off", [False, pytest.param(True, marks=pytest.mark.slow)])
async def test_the_leader_reruns_on_gain_if_the_former_leaders_command_finishes_later(
    pair, is_cut_off
):
    a, b = pair.hosts
    a.file("gain").touch()
    await pair.start("gain")
    await until(a.file("began").exists)
    if is_cut_off:
        a.cut_off()
        await until(lambda: a.state == "keeping")
    else:
        await handover.request(b.client, "/db")
    await until(lambda: b.ran)
    a.file("gain").unlink()
    await until(lambda: a.ran)
    pair.heal()

    await until(lambda: [name for name, _ in pair.lines()] == ["b", "a", "b"], pair.lines)


@pytest.mark.slow
async def test_a_queued_on_gain_is_skipped_if_the_host_is_no_longer_the_leader(pair):
    """Running it would promote a second primary."""
    a, b = pair.hosts
    a.file("loss").touch()
    await pair.start("gain", "loss")
    await until(lambda: a.ran)
    for _ in range(3):
        await pair.hand_over()
        await until(lambda: {a.state, b.state} == {"leading", "standby"})
    a.file("loss").unlink()
    await a.stop()

    assert a.ran == ["gain", "loss", "loss"]


@pytest.mark.slow
@pytest.mark.parametrize("has_led", [False, True])
async def test_a_host_does_not_campaign_while_it_is_being_demoted(pair, has_led):
    """Otherwise the host could become the leader, and its slow demotion would then discard the
    clients' writes.
    """
    a, b = pair.hosts
    demoted, other = (a, b) if has_led else (b, a)
    demoted.file("standby").touch()
    await a.start()
    await until(lambda: a.ran)
    await b.start()
    if has_led:
        await pair.hand_over()
    await until(lambda: "running the --on-standby" in demoted.report.hooks.status().summary)
    await other.stop()
    await asyncio.sleep(0.2)

    assert await demoted.client.exists("/db/holder") is None
    demoted.file("standby").unlink()
    await pair.settle()


async def test_the_on_standby_command_runs_if_the_check_fails_at_startup(pair):
    """The command may be what makes its check pass."""
    a, _ = pair.hosts
    await a.start(check=Check(cmd=f"grep -q standby {pair.log}", interval_s=0.02))
    await until(lambda: a.ran == ["standby", "gain"], pair.lines)


async def test_a_host_that_stops_before_it_has_a_role_is_demoted(pair):
    """It may have been the leader until a crash, and another host will now be elected."""
    a, _ = pair.hosts
    await a.start(check=Check(cmd="true", interval_s=60, rise=2))
    await a.stop()

    assert a.ran == ["standby"]


@pytest.mark.slow
async def test_a_host_that_starts_and_cannot_take_over_is_demoted(pair, monkeypatch):
    """The host wins each election at once, so it never sees another leader. But fencing fails, and
    the other host keeps its role.
    """
    monkeypatch.setattr(predecessor, "CONFIRM_S", 0)
    a, b = pair.hosts
    await a.start()
    await until(lambda: a.ran)
    a.cut_off()
    await b.start(fence_cmd="false")
    await until(lambda: b.ran or sum(each.name == "fencing" for each in b.events) > 2)

    assert b.ran == ["standby"]


async def test_a_check_must_pass_again_after_a_demotion(pair):
    """--on-standby may stop the service, and the host must not be elected before its check detects
    that.
    """
    a, b = pair.hosts
    await a.start(check=Check(cmd=f"! grep -q 'a standby' {pair.log}", interval_s=60, rise=1))
    await until(lambda: a.ran)
    await b.start()
    await pair.hand_over()
    await until(lambda: a.state in {"unhealthy", "standby"})

    assert a.state == "unhealthy"


def _settings(directory, keys):
    (directory / "agent.toml").write_text(f"[[elect]]\npath = '/db'\n{keys}\n")
    return load(directory / "agent.toml", {}).tasks[0].task.settings


def test_the_elect_table_accepts_the_same_keys_as_the_vip_table(tmp_path):
    """The default identity is the same too."""
    keys = "on_gain = 'true'\non_outage = 'keep'\nfailover_time = '3s'\npriority = 7"
    election = Election(path="/db", identity=socket.gethostname(), priority=7, session_timeout_s=1)

    assert _settings(tmp_path, keys) == role.RoleSettings(
        election=election, commands=CommandSettings(on_gain="true"), keeps=True
    )


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ("on_gain = 'true'\ncommand = 'true'", "command cannot be combined with on_gain"),
        ("on_gain = 'true'\nfence_cmd = 'true'", "fence_cmd needs ocf"),
        ("command = 'true'\non_outage = 'keep'", "on_outage needs on_gain"),
        ("on_standby = ' '", "on_standby must be a shell command"),
    ],
)
def test_keys_that_would_be_ignored_are_refused(tmp_path, keys, message):
    with pytest.raises(ConfigError, match=message):
        _settings(tmp_path, keys)
