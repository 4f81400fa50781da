"""Group membership against a real server, in virtual time."""

from __future__ import annotations

import asyncio
import itertools
import math
import random

import pytest

from coord.model import requests as rq
from coord.model.acl import ALL, READ, Acl
from coord.model.errors import (
    ConnectionLostError,
    MisuseError,
    NoAuthError,
    NodeExistsError,
    NoSpaceError,
    OperationTimeoutError,
    TransactionError,
)
from coord_client import Group, watches
from coord_client.recipes import Membership
from tests.support.client.helpers import client_of, settle, until
from tests.support.client.memory_cluster import MemoryCluster
from tests.support.client.virtual import in_virtual_time

HOSTS = {"n1", "n2", "n3"}


def members_of(cluster: MemoryCluster, path: str) -> list[str]:
    """Who is below a group's node."""
    return sorted(cluster.nodes[path].children)


@in_virtual_time
async def test_group_members_come_and_go(cluster: MemoryCluster) -> None:
    """A live view follows joins, updates, leaves and expiries."""
    async with client_of(cluster) as one, client_of(cluster) as two:
        group = Group(one, "/g")
        async with group.view() as view:
            assert dict(view.members) == {}
            first = await group.join("a", b"1")
            second = await Group(two, "/g").join("b", b"2")
            await settle()
            assert dict(view.members) == {"a": b"1", "b": b"2"}
            await first.update(b"11")
            assert dict(await view.wait_changed()) == {"a": b"11", "b": b"2"}
            await first.leave()
            assert dict(await view.wait_changed()) == {"b": b"2"}
            assert await group.members() == {"b": b"2"}
            assert second.is_member


@in_virtual_time
async def test_a_view_that_nobody_looks_at_stays_current(
    cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """More changes than a stream buffers, then a look: who left is not shown, nor is anything that
    is still to be waited for."""
    monkeypatch.setattr(watches, "BUFFER_CHANGES_MAX", 10)
    async with (
        client_of(cluster) as one,
        client_of(cluster) as two,
        Group(one, "/g").view() as view,
    ):
        member = await Group(two, "/g").join("a")
        assert dict(await view.wait_changed()) == {"a": b""}
        for number in range(30):
            await member.update(b"%d" % number)
        await settle()
        assert dict(await view.wait_changed()) == {"a": b"29"}
        await member.leave()
        await settle()
        assert dict(view.members) == {}
        await one.close()
        with pytest.raises(ConnectionLostError):
            _ = view.members


@in_virtual_time
async def test_leaving_a_view_lets_go_of_who_waits_for_it(cluster: MemoryCluster) -> None:
    """Nothing will change there any more."""
    async with client_of(cluster) as client:
        async with Group(client, "/g").view() as view:
            waiting = asyncio.ensure_future(view.wait_changed())
            await settle()
        with pytest.raises(MisuseError, match=r"view of .* is closed"):
            await waiting


@in_virtual_time
async def test_closing_cancels_nobody_else(cluster: MemoryCluster) -> None:
    """Who waits in an outage hears of the client's end as an error, or is done with it."""
    client = client_of(cluster)
    await client.start()
    member = await Group(client, "/g").join("a")
    for host in HOSTS:
        cluster.kill(host)
    joining = asyncio.ensure_future(Membership(client, "/g/b", b"").enter(wait=False))
    leaving = asyncio.ensure_future(member.leave(math.inf))
    await settle()
    assert not joining.done()
    assert not leaving.done()
    await client.close()
    with pytest.raises(ConnectionLostError):
        await joining
    await leaving


@in_virtual_time
async def test_membership_is_renewed_after_an_expiry(cluster: MemoryCluster) -> None:
    """A member whose session ended joins again with the next session."""
    async with client_of(cluster) as client:
        async with await Group(client, "/g").join("a", b"1") as member:
            first = client.session_id
            cluster.expire(first)
            await until(lambda: client.session_id != first and member.is_member)

            assert cluster.nodes["/g/a"].stat.ephemeral_owner == client.session_id
        assert members_of(cluster, "/g") == []


@in_virtual_time
async def test_taken_name_is_refused_or_waited_for(cluster: MemoryCluster) -> None:
    """A restarted process can wait for its predecessor's session to end."""
    async with client_of(cluster) as one, client_of(cluster) as two:
        await Group(one, "/g").join("a", b"old")
        with pytest.raises(NodeExistsError):
            await Group(two, "/g").join("a", b"new")
        joining = asyncio.ensure_future(Group(two, "/g").join("a", b"new", wait=True))
        await settle()
        assert not joining.done()
        one_session = one.session_id
        await one.close()
        await joining

        assert one_session not in cluster.sessions
        assert cluster.nodes["/g/a"].data == b"new"


@pytest.mark.slow
@in_virtual_time
async def test_cancelled_join_leaves_nothing_behind() -> None:
    """Whenever joining is cancelled, the group is empty in the end."""
    for turns in range(30):
        cluster = MemoryCluster()
        async with client_of(cluster) as client:
            joining = asyncio.ensure_future(Group(client, "/g").join("a"))
            for turn in range(turns):
                await asyncio.sleep(0)
                if turn == turns // 2:
                    cluster.replies_to_lose = 1
            joining.cancel()
            (outcome,) = await asyncio.gather(joining, return_exceptions=True)
            if isinstance(outcome, Membership):
                await outcome.leave()
            await client.sync()
            await settle()
            await until(lambda: "/g/a" not in cluster.nodes)  # noqa: B023  # awaited here


@in_virtual_time
async def test_leaving_spares_a_namesake(cluster: MemoryCluster) -> None:
    """A member whose node another has replaced does not delete the other's node."""
    async with client_of(cluster) as one, client_of(cluster) as two:
        member = await Group(one, "/g").join("a")
        await two.delete("/g/a")
        await Group(two, "/g").join("a", b"two")
        await member.leave()

        assert cluster.nodes["/g/a"].data == b"two"


@in_virtual_time
async def test_update_spares_a_namesake(cluster: MemoryCluster) -> None:
    """What a member says after its name went to another is kept until it joins again."""
    async with client_of(cluster) as one, client_of(cluster) as two:
        old = await Group(one, "/g").join("a", b"old")
        joining = asyncio.ensure_future(Group(two, "/g").join("a", b"new", wait=True))
        await settle()
        cluster.expire(one.session_id)
        new = await joining
        await old.update(b"old, updated")
        assert cluster.nodes["/g/a"].data == b"new"

        await new.leave()
        await until(lambda: old.is_member)
        assert cluster.nodes["/g/a"].data == b"old, updated"


@pytest.mark.slow
@in_virtual_time
async def test_update_while_a_member_joins_again_is_not_lost() -> None:
    """Whenever it comes: before, during or after the create that carries the old data."""
    for turns in range(30):
        cluster = MemoryCluster()
        async with client_of(cluster) as client:
            member = await Group(client, "/g").join("a", b"old")
            cluster.expire(client.session_id)
            for _ in range(turns):
                await asyncio.sleep(0)
            await member.update(b"new")
            await asyncio.sleep(1)

            assert cluster.nodes["/g/a"].data == b"new"


@in_virtual_time
async def test_member_refused_once_joins_all_the_same(
    cluster: MemoryCluster, caplog: pytest.LogCaptureFixture
) -> None:
    """A full disk, or a group that was deleted, is told and outlasted."""
    async with client_of(cluster) as client:
        member = await Group(client, "/g").join("a")
        cluster.refusals(rq.Create).append(NoSpaceError("the disk is full"))
        cluster.expire(client.session_id)
        await asyncio.sleep(1)
        assert cluster.nodes["/g/a"].stat.ephemeral_owner == client.session_id
        cluster.expire(client.session_id)
        cluster.remove("/g")
        await asyncio.sleep(1)
        assert cluster.nodes["/g/a"].stat.ephemeral_owner == client.session_id

        assert member.is_member
    assert "/g/a" in caplog.text
    assert "the disk is full" in caplog.text


@in_virtual_time
@pytest.mark.parametrize("is_cancelled", [True, False])
async def test_leaving_during_an_outage_goes_on_in_the_background(is_cancelled: bool) -> None:
    """The caller waits no longer than it wants; the member goes once the service is back."""
    cluster = MemoryCluster()
    async with client_of(cluster) as client:
        member = await Group(client, "/g").join("a")
        cluster.down = set(HOSTS)
        cluster.cut()
        await settle()
        if is_cancelled:
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(member.leave(), timeout=1)
        else:
            with pytest.raises(OperationTimeoutError, match="background"):
                await member.leave(timeout_s=1)
        await member.leave()
        cluster.down.clear()
        await until(lambda: members_of(cluster, "/g") == [])


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
@in_virtual_time
async def test_every_follower_of_a_view_ends_with_its_members(cluster, seed):
    """A read of ``members``, or another task's wait, took the change away from a busy follower."""
    dice, routes, announced = random.Random(seed), {}, []

    async def follow(name, *, reads):
        while True:
            members = await view.wait_changed()
            await asyncio.sleep(dice.random())
            routes[name] = view.members if reads else members
            await asyncio.sleep(dice.random())

    async with client_of(cluster) as client, asyncio.TaskGroup() as tasks:
        view = Group(client, "/g").view()
        view.on_change(announced.append)
        async with view:
            followers = [tasks.create_task(follow(name, reads=name == 0)) for name in range(3)]
            await settle()
            member = await Group(client, "/g").join("a", b"0")
            for _ in range(20):
                for _ in range(dice.randint(1, 4)):
                    await member.update(b"%d" % dice.randrange(2))
                    assert view.members == announced[-1] == await Group(client, "/g").members()
                    await asyncio.sleep(dice.random())
                await asyncio.sleep(5)
                assert list(routes.values()) == [view.members] * 3
            for follower in followers:
                follower.cancel()
    assert announced[0] == {}
    assert all(old != new for old, new in itertools.pairwise(announced))


@in_virtual_time
async def test_wait_changed_returns_each_change_once(cluster):
    """That holds after a read in the same task, and if each call has a task of its own."""
    async with client_of(cluster) as client, Group(client, "/g").view() as view:
        member = await Group(client, "/g").join("a")
        assert view.members == await view.wait_changed(1) == {"a": b""}
        await member.leave()
        assert await asyncio.create_task(view.wait_changed(1)) == {}
        with pytest.raises(OperationTimeoutError, match="a change of /g"):
            await asyncio.create_task(view.wait_changed(1))


@in_virtual_time
async def test_a_member_that_cannot_read_its_znode_cannot_update_but_can_leave(cluster) -> None:
    """update() dropped the data silently, and leave() left the znode."""
    cluster.create("/g")
    async with client_of(cluster) as client:
        member = await Group(client, "/g", acl=[Acl(ALL - READ, "world", "anyone")]).join("a", b"1")
        await settle()
        with pytest.raises(TransactionError) as caught:
            await member.update(b"2")
        assert caught.value.results[0] == NoAuthError.code
        assert member.is_member
        await member.leave()
        assert members_of(cluster, "/g") == []


@in_virtual_time
async def test_a_refused_leave_is_logged(cluster, caplog) -> None:
    """The others went on seeing the member, and nothing said why."""
    async with client_of(cluster) as client:
        member = await Group(client, "/g").join("a")
        await member.update(b"2")
        cluster.set_readable("/g/a", readable=False)
        await member.leave()
        assert members_of(cluster, "/g") == ["a"]
        assert "member /g/a: leave refused" in caplog.text
