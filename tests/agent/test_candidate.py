"""Priorities, outages and fencing of the election behind ``coord vip``, with a fake resource."""

from __future__ import annotations

import asyncio
import contextlib
import json
from dataclasses import replace
from pathlib import Path

import pytest

from coord.agent.failover import candidate, handover, predecessor, priority
from coord.agent.failover.candidate import Candidate
from coord.agent.failover.election import EXPIRY_GRACE_S, Election, Resource
from coord.agent.failover.record import Record
from coord.agent.tasks import Report
from coord.session.expiry import GRACE_MS
from coord_client import connect
from coord_client.recipes import LeaderElection
from tests.support.polling import until


class Host(Resource):
    """A candidate with its own session, and its resource."""

    def __init__(self, name, client, *, keeps=False, **options):
        self.client, self.events, self.is_active, self.starts = client, [], False, 0
        self.outlasts_hold = self.outlasts_outage = keeps
        self.may_stop = asyncio.Event()
        self.may_stop.set()
        self.election = Election(path="/vip", identity=name, **options)
        self.candidate = Candidate(client, self.election, self, Report(self.events.append))
        self.task = asyncio.create_task(self.candidate.run())

    async def serve(self, hold):
        """Be active."""
        self.is_active, self.starts = True, self.starts + 1
        await asyncio.Event().wait()

    def resume(self, hold, *, was_replaced):
        """Nothing depends on the hold."""

    async def stop(self):
        """Stop when the test allows it."""
        await self.may_stop.wait()
        self.is_active = False
        return True

    def saw(self, name):
        """Whether the candidate has reported this event."""
        return any(each.name == name for each in self.events)

    async def wait(self, name):
        """Wait for an event."""
        await until(lambda: self.saw(name), lambda: self.events)

    async def close(self):
        """Cancel the candidate."""
        self.may_stop.set()
        self.task.cancel()
        await asyncio.wait([self.task])


async def _until_listed(client, test):
    while not test(await client.children("/vip")):
        await asyncio.sleep(0.01)


@pytest.fixture
async def join(coord_cluster, monkeypatch):
    """Start a host, and wait until it leads or is in the queue with its priority."""
    monkeypatch.setattr(candidate, "RETRY_S", 0.02)
    monkeypatch.setattr(priority, "POLL_S", 0.02)
    monkeypatch.setattr(predecessor, "CONFIRM_S", 0)
    async with contextlib.AsyncExitStack() as stack:

        async def joined(name, **options):
            timeout_s = options.get("session_timeout_s", 10)
            client = connect(coord_cluster.hosts, session_timeout_s=timeout_s, client_name=name)
            await stack.enter_async_context(client)
            before = set(await client.children("/vip")) if await client.exists("/vip") else set()
            host = Host(name, client, **options)
            stack.push_async_callback(host.close)
            if not before:
                await until(lambda: host.is_active)
            kinds = {"c", "session"} if "priority" in options else {"c"}
            await _until_listed(
                client, lambda names: kinds <= {n.split("-")[0] for n in set(names) - before}
            )
            return host

        yield joined
        coord_cluster.heal()


def _crash(cluster, host):
    cluster.partition(host.client)
    cluster.expire(host.client)


@pytest.mark.slow
async def test_the_highest_priority_wins_the_next_election_but_does_not_preempt(
    join, coord_cluster
):
    """This holds whether the leader resigns or crashes."""
    first, low = await join("first"), await join("low", priority=50)
    middle, high = await join("middle", priority=150), await join("high", priority=200)
    assert first.is_active

    await first.close()
    await until(lambda: high.is_active)
    _crash(coord_cluster, high)
    await until(lambda: middle.is_active)
    assert not low.starts


@pytest.mark.slow
async def test_a_handover_goes_to_the_requested_host_regardless_of_priority(join):
    """An operator can move the resource away from the preferred host."""
    high, low = await join("high", priority=200), await join("low", priority=50)
    await join("middle")

    assert await handover.request(high.client, "/vip", "low") == ("high", "low")
    await until(lambda: low.is_active)


@pytest.mark.slow
async def test_preemption_waits_for_its_delay(join):
    """A reload shortens the delay and changes the priority without a restart."""
    low, high = await join("low"), await join("high", priority=150, preempt_after_s=3_600)
    equal = await join("equal", preempt_after_s=0)
    await asyncio.sleep(10 * priority.POLL_S)
    assert low.is_active
    assert (high.candidate.status().state, low.candidate.status().state) == ("standby", "leading")

    high.candidate.update(replace(high.election, preempt_after_s=0))
    await until(lambda: high.is_active)
    assert not low.is_active
    assert not equal.starts
    high.candidate.update(replace(high.election, priority=1))
    await until(lambda: equal.is_active)


@pytest.mark.slow
async def test_a_plain_leader_election_client_takes_part_with_priority_100(join, coord_cluster):
    """The client sees plain identities in the queue."""
    leader, _ = await join("leader", priority=150), await join("low", priority=50)
    async with connect(coord_cluster.hosts) as client:
        plain = LeaderElection(client, "/vip", "plain")
        elected = asyncio.create_task(plain.campaign())
        await _until_listed(client, lambda names: sum(n.startswith("c-") for n in names) == 3)
        assert await plain.leader() == "leader"
        await leader.close()
        assert (await elected).is_held


@pytest.mark.slow
@pytest.mark.parametrize("sessions_end", [False, True])
async def test_a_resource_kept_during_an_outage_does_not_move_afterwards(
    join, coord_cluster, monkeypatch, sessions_end
):
    """If the sessions have ended, the standby is elected first and has to yield."""
    monkeypatch.setattr(predecessor, "CONFIRM_S", 3_600)
    options = {"keeps": True, "session_timeout_s": 1, "fence_cmd": "false"}
    holder, standby = await join("holder", **options), await join("standby", **options)
    if sessions_end:
        coord_cluster.partition("holder")
        coord_cluster.expire_all()
        await standby.wait("awaiting")
    else:
        coord_cluster.kill_all()
    await until(lambda: not holder.client.hold_remaining_s)
    await until(lambda: holder.candidate.status().state == "keeping")
    assert not holder.candidate.status().ok
    holder.events.clear()
    coord_cluster.heal()

    await holder.wait("regained")
    assert (holder.is_active, holder.starts, standby.starts) == (True, 1, 0)
    await holder.close()
    await until(lambda: standby.is_active)
    assert not standby.saw("fencing")


@pytest.mark.slow
async def test_a_resource_kept_during_a_partition_stops_once_a_new_leader_is_seen(
    join, coord_cluster
):
    """Only the holder was cut off, so the standby does not wait for it."""
    holder, standby = await join("holder", keeps=True), await join("standby", keeps=True)
    _crash(coord_cluster, holder)
    await until(lambda: standby.is_active)
    assert holder.is_active
    assert not standby.saw("awaiting")

    coord_cluster.heal()
    await until(lambda: not holder.is_active)
    await holder.wait("failed")
    assert "standby has taken over" in [each.message for each in holder.events]


async def test_the_log_gives_the_cause_of_a_stop_first_and_ends_with_the_new_state(
    join, coord_cluster, caplog
):
    """The cause must not wait for a slow stop, and a healthy standby must not look stuck."""
    old, _ = await join("old"), await join("new")
    old.may_stop.clear()
    old.events.clear()
    coord_cluster.expire(old.client)
    await old.wait("failed")
    assert old.is_active

    old.may_stop.set()
    await old.wait("campaigning")
    assert [each.name for each in old.events] == ["failed", "resigned", "campaigning"]
    assert "lost the leadership" not in caplog.text


@pytest.mark.slow
async def test_a_failure_that_repeats_is_logged_once(join):
    """The candidate wins each election, and each time finds the record of a failed stop."""
    first, second = await join("first"), await join("second")
    stuck = replace(Record("gone", "gone", "unknown"), stop_failed=True)
    await first.client.set("/vip/active", stuck.encode())
    second.events.clear()
    await first.close()
    await second.wait("failed")
    seen = set()
    await _until_listed(
        second.client, lambda names: seen.update(n for n in names if n[:2] == "c-") or len(seen) > 3
    )

    assert [each.name for each in second.events] == ["failed", "campaigning"]


@pytest.mark.slow
async def test_candidates_do_not_yield_to_each_other_for_ever(join, monkeypatch):
    """The previous leader's record has the identity of the lower-priority candidate, but another
    host name. That candidate must not yield by priority, or the other would yield back to it.
    """
    # The handover to "high" takes "low" out of the queue for a moment. Only a host that would
    # otherwise fence waits for it to return; any other may rightly lead without yielding.
    monkeypatch.setattr(predecessor, "CONFIRM_S", 3_600)
    first, low = await join("first"), await join("low", priority=50, keeps=True)
    high = await join("high", priority=150, keeps=True, fence_cmd="false")
    await first.client.set("/vip/active", Record("low", "old-name", "unknown").encode())
    await first.close()

    await until(lambda: low.is_active, lambda: (low.events, high.events))
    assert high.saw("yielding")
    assert not low.saw("yielding")
    assert not high.starts


@pytest.mark.slow
async def test_a_host_that_is_still_stopping_is_not_fenced(join, coord_cluster, monkeypatch):
    """The host can reach the cluster, but its stop takes longer than the confirmation timeout."""
    monkeypatch.setattr(predecessor, "CONFIRM_S", 3_600)
    old, new = await join("old"), await join("new", fence_cmd="true")
    old.may_stop.clear()
    coord_cluster.expire(old.client)
    await new.wait("awaiting")
    await _until_listed(new.client, lambda names: any(n.endswith("stopping") for n in names))
    clock = predecessor.now
    monkeypatch.setattr(predecessor, "now", lambda: clock() + 7_200)
    await asyncio.sleep(0.5)
    assert not new.starts

    old.may_stop.set()
    await until(lambda: new.is_active)
    assert not new.saw("fencing")
    await _until_listed(new.client, lambda names: not any("stopping" in n for n in names))


@pytest.mark.slow
@pytest.mark.parametrize("status", [0, 1])
async def test_a_takeover_is_not_interrupted_while_the_fence_command_runs(
    join, coord_cluster, tmp_path, status
):
    """While the command runs, the old leader confirms its stop and a handover is requested."""
    fence = f"until test -e {tmp_path}/off; do sleep 0.02; done; touch {tmp_path}/done"
    old, new = await join("old"), await join("new", fence_cmd=f"{fence}; exit {status}")
    _crash(coord_cluster, old)
    await new.wait("fencing")
    coord_cluster.heal()
    await _until_listed(new.client, lambda names: "active" not in names)
    holder = await new.client.exists("/vip/holder")
    await new.client.create("/vip/handover", f"{holder.mzxid} ".encode())
    (tmp_path / "off").touch()

    await new.wait("handover")
    assert (tmp_path / "done").exists()
    assert new.starts == 1
    assert not new.saw("failed")


def test_a_host_recognizes_its_leader_record_in_a_new_network_namespace(monkeypatch):
    """A record in the format of release 0.2.0 also matches. A record of another host or resource
    does not.
    """
    before = Record.local("a", "disk")
    assert replace(before, machine="").is_from(before)
    monkeypatch.setattr(Path, "readlink", lambda _: "net:[1]")
    assert before.is_from(Record.local("a", "disk"))
    assert not before.is_from(Record.local("a", "other disk"))
    assert not before.is_from(Record.local("b", "disk"))
    first, second = (Record.local("a", key, any_resource=True) for key in ("10.0.0.1", "10.0.0.2"))
    assert first.is_from(second)
    monkeypatch.setattr("socket.gethostname", lambda: "another-host")
    assert not before.is_from(Record.local("a", "disk"))
    assert not replace(before, machine="").is_from(replace(Record.local("a", "disk"), machine=""))
    assert {"identity", "host", "instance", "token", "stop_failed"} < {*json.loads(before.encode())}


def test_the_servers_expiry_grace_period_is_at_least_what_the_agent_assumes():
    """A short failover time would otherwise leave an address on two hosts."""
    assert EXPIRY_GRACE_S * 1_000 <= GRACE_MS
