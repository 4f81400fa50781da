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
from coord_client import Group
from coord_client._api import watches
from coord_client.recipes import Membership
from tests.support.client.helpers import client_of, settle, until
from tests.support.client.memory_cluster import MemoryCluster
from tests.support.client.virtual import in_virtual_time

HOSTS = {"n1", "n2", "n3"}


def members_of(cluster: MemoryCluster, path: str) -> list[str]:
    """Return the sorted names of the children of a group's znode."""
    return sorted(cluster.nodes[path].children)


@in_virtual_time
async def test_group_view_reflects_joins_updates_and_leaves(cluster: MemoryCluster) -> None:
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
async def test_unread_view_stays_current_after_more_changes_than_the_watch_buffers(
    cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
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
async def test_closing_a_view_fails_a_pending_wait_changed(cluster: MemoryCluster) -> None:
    async with client_of(cluster) as client:
        async with Group(client, "/g").view() as view:
            waiting = asyncio.ensure_future(view.wait_changed())
            await settle()
        with pytest.raises(MisuseError, match=r"view of .* is closed"):
            await waiting


@in_virtual_time
async def test_a_view_is_current_when_it_reports_its_first_members(cluster: MemoryCluster) -> None:
    """Otherwise a callback that ignores a stale view would miss them."""
    async with client_of(cluster) as client:
        view, seen = Group(client, "/g").view(), []
        view.on_change(lambda _: seen.append(view.is_stale))
        async with view:
            assert seen == [False]


@in_virtual_time
async def test_closing_the_client_fails_a_view_that_is_loading(cluster: MemoryCluster) -> None:
    """The error is the one that an open view raises, because the caller has made no mistake."""

    def fail_at_listing(request):
        if isinstance(request, rq.ListWatch):
            cluster.down.update(cluster.connect_string.split(","))
            cluster.cut()

    async with client_of(cluster) as client:
        cluster.before_request = fail_at_listing
        opening = asyncio.ensure_future(Group(client, "/g").view().__aenter__())
        await until(lambda: cluster.down)
    with pytest.raises(ConnectionLostError, match="closed"):
        await opening


@in_virtual_time
async def test_close_during_an_outage_fails_a_pending_join_and_completes_a_leave(
    cluster: MemoryCluster,
) -> None:
    """Neither caller gets a CancelledError."""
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
async def test_join_with_a_name_in_use_raises_or_waits_if_requested(cluster: MemoryCluster) -> None:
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
async def test_join_that_is_cancelled_at_any_point_leaves_no_znode() -> None:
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
async def test_leave_does_not_delete_another_members_znode_with_the_same_name(
    cluster: MemoryCluster,
) -> None:
    async with client_of(cluster) as one, client_of(cluster) as two:
        member = await Group(one, "/g").join("a")
        await two.delete("/g/a")
        await Group(two, "/g").join("a", b"two")
        await member.leave()

        assert cluster.nodes["/g/a"].data == b"two"


@in_virtual_time
async def test_update_does_not_overwrite_another_members_znode_with_the_same_name(
    cluster: MemoryCluster,
) -> None:
    """The new data is kept, and is written when the member rejoins."""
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
    """The update runs before, during or after the create request that carries the old data."""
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
async def test_rejoin_is_retried_after_a_full_disk_or_a_deleted_group(
    cluster: MemoryCluster, caplog: pytest.LogCaptureFixture
) -> None:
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
async def test_leave_that_times_out_in_an_outage_completes_in_the_background(
    is_cancelled: bool,
) -> None:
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
async def test_every_task_that_calls_wait_changed_sees_the_latest_members(cluster, seed):
    """Neither a read of ``members`` nor another task's wait may consume the change that a busy task
    has yet to see.
    """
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
    """This holds after a read of ``members``, and if each call runs in a new task."""
    async with client_of(cluster) as client, Group(client, "/g").view() as view:
        member = await Group(client, "/g").join("a")
        assert view.members == await view.wait_changed(1) == {"a": b""}
        await member.leave()
        assert await asyncio.create_task(view.wait_changed(1)) == {}
        with pytest.raises(OperationTimeoutError, match="a change of /g"):
            await asyncio.create_task(view.wait_changed(1))


@in_virtual_time
async def test_a_member_that_cannot_read_its_znode_cannot_update_but_can_leave(cluster) -> None:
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
    """The warning explains why other clients still see the member."""
    async with client_of(cluster) as client:
        member = await Group(client, "/g").join("a")
        await member.update(b"2")
        cluster.set_readable("/g/a", readable=False)
        await member.leave()
        assert members_of(cluster, "/g") == ["a"]
        assert "no permission to delete this client's znodes at /g/a" in caplog.text


@in_virtual_time
async def test_updates_that_were_not_applied_are_not_published_by_a_rejoin(cluster) -> None:
    async with client_of(cluster) as client:
        member = await Group(client, "/g").join("a", b"first")
        await member.update(b"applied")
        cluster.down.update(HOSTS)
        cluster.cut()
        await settle()
        updates = (member.update(data, timeout_s=0.1) for data in (b"x", b"y"))
        failures = await asyncio.gather(*updates, return_exceptions=True)
        assert [each.definite for each in failures] == [True, True]
        cluster.down.clear()
        await client.sync()
        cluster.remove("/g/a")
        await until(lambda: "/g/a" in cluster.nodes)
        assert cluster.nodes["/g/a"].data == b"applied"
