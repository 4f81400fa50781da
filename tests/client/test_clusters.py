"""Replaced clusters, and connect strings that lead to more than one cluster."""

from __future__ import annotations

import asyncio

import pytest

from coord.model import requests as rq
from coord.model.errors import NotReadyError, OperationTimeoutError, SessionExpiredError
from coord.node.gateway.watches import subtrees
from coord.protocol.native.client import Reply
from coord.raft import Incarnation, Member, NodeId
from coord_client import Client, ConnectionState, Group, Lock
from coord_client._network.cluster_choice import Identity
from coord_client._network.survey import GRACE_S
from tests.support.client.helpers import client_of, settle, until
from tests.support.client.memory_cluster import MemoryCluster
from tests.support.client.virtual import fast_in_virtual_time, now_ms
from tests.support.node.single import Moved, NoPeers, create

IDS = {"new": b"\x11" * 16, "old": b"\x22" * 16}


class Unreachable(NoPeers):
    """The transport of a server whose peers are down."""

    def send(self, _to, _messages):
        return False


class Network:
    """Hosts n1 to n3 lead to cluster ``old`` until they are moved to ``new``."""

    def __init__(self, new_id="new"):
        self.old = MemoryCluster(cluster_id=IDS["old"])
        self.new = MemoryCluster(cluster_id=IDS[new_id], seed=8)
        self.moved = set()

    def move(self, *hosts):
        for host in hosts or ("n1", "n2", "n3"):
            self.moved.add(host)
            self.old.kill(host)

    async def dial(self, host, link):
        await (self.new if host.name in self.moved else self.old).dial(host, link)

    def client(self, spread=0.0):
        return Client("n1,n2,n3", dial=self.dial, clock_ms=now_ms, spread=lambda: spread)


@pytest.mark.slow
@pytest.mark.parametrize("listing_max", [1, 100])
@pytest.mark.parametrize("writes", [0, 100])
@pytest.mark.parametrize(("new_id", "reason"), [("new", "restored or"), ("old", "older data")])
@fast_in_virtual_time
async def test_replaced_cluster_expires_the_session_and_gives_watches_a_new_listing(
    new_id, reason, writes, listing_max, caplog, monkeypatch
):
    net = Network(new_id)
    monkeypatch.setattr(subtrees, "LIST_ENTRIES_MAX", listing_max)
    async with client_of(net.new) as admin, net.client() as client:
        for _ in range(1 + writes):
            await admin.put("/config/mode", b"new", make_parents=True)
        for _ in range(20):
            await client.put("/config/mode", b"old", make_parents=True)
        hold = await Lock(client, "/lock").acquire()
        _, listed = await client.list_and_watch("/config")
        states = []
        client.on_state(states.append)
        net.move()
        unanswered = client.watch("/lock")

        batch = await asyncio.wait_for(anext(listed), 5)

        assert [node.data for node in batch.listing] == [b"", b"new"]
        assert (await asyncio.wait_for(anext(unanswered), 5)).listing == ()
        assert [state.name for state in states] == ["SUSPENDED", "EXPIRED", "CONNECTED"]
        assert not hold.is_held
        assert reason in caplog.text
        await admin.set("/config/mode", b"newer")
        assert (await anext(listed)).changes[0].data == b"newer"


@fast_in_virtual_time
async def test_a_cluster_that_lost_revisions_is_noticed_without_a_new_id():
    """The server reports expiry at a revision below one that the client has seen."""
    net = Network("old")
    async with net.client() as client:
        for _ in range(20):
            await client.put("/a", b"")
        _, stream = await client.list_and_watch("/a")
        net.move()

        assert (await asyncio.wait_for(anext(stream), 5)).listing == ()


@fast_in_virtual_time
async def test_a_write_in_flight_is_not_repeated_in_the_new_cluster():
    """The old cluster may have applied it."""
    net = Network()
    async with net.client() as client:
        net.old.freeze("n1")
        write = asyncio.create_task(client.create("/once"))
        await settle()
        net.move()

        with pytest.raises(SessionExpiredError) as raised:
            await write
        assert not raised.value.definite
        assert await client.exists("/once") is None


@fast_in_virtual_time
async def test_group_member_rejoins_even_if_the_new_cluster_reuses_its_session_id():
    """Recipes recognize a lost session by its id."""
    net = Network()
    async with net.client() as client, client_of(net.old) as other:
        group, first = Group(client, "/group"), client.session_id
        await group.join("stays")
        await Group(other, "/group").join("goes")
        async with group.view() as view:
            net.move()
            await asyncio.sleep(10)

            assert first in net.new.sessions
            assert client.session_id != first
            assert dict(view.members) == {"stays": b""}


@fast_in_virtual_time
async def test_lagging_servers_cause_no_expiry(cluster):
    """NotReady from every host is an outage, not a new cluster."""
    async with client_of(cluster) as client:
        hold = await Lock(client, "/lock").acquire()
        cluster.refusals(rq.Connect).extend(NotReadyError("behind") for _ in range(24))
        cluster.cut()
        await client.sync()

        assert not cluster.refusals(rq.Connect)
        assert hold.is_held


@pytest.mark.slow
@pytest.mark.parametrize("spread", [0.0, 0.5, 0.9])
@fast_in_virtual_time
async def test_no_session_is_opened_while_the_hosts_lead_to_two_clusters(spread):
    """The session opens once the host of the other cluster has stopped."""
    net = Network()
    net.move("n3")
    found = f"{IDS['new'].hex()} at n3:2181 and {IDS['old'].hex()} at n1:2181,n2:2181"
    with pytest.raises(OperationTimeoutError, match=found):
        await net.client(spread).start()
    assert not net.old.sessions_opened
    assert not net.new.sessions_opened

    asyncio.get_running_loop().call_later(3, net.new.kill, "n3")
    async with net.client(spread) as client:
        assert client.session_id in net.old.sessions


@fast_in_virtual_time
async def test_hosts_of_another_cluster_do_not_end_a_healthy_session(caplog):
    """This holds even if they are the majority of the hosts and have a higher revision."""
    net = Network()
    net.new.write(*(create(f"/{number}") for number in range(100)))
    async with net.client() as client:
        hold = await Lock(client, "/lock").acquire()
        net.move("n1", "n2")
        await asyncio.sleep(30)

        assert hold.is_held
        assert net.old.host_of(client.session_id) == "n3"
        assert client._session.last_revision <= net.old.revision < net.new.revision
        assert "different clusters" in caplog.text


@fast_in_virtual_time
async def test_locks_are_lost_but_the_session_is_kept_while_only_another_cluster_answers():
    """A client that starts now would get the same lock from the other cluster."""
    net = Network()
    async with net.client() as client:
        hold, session = await Lock(client, "/lock").acquire(), client.session_id
        net.old.down |= {"n2", "n3"}
        net.move("n1")
        await asyncio.sleep(1)
        assert not hold.is_held

        await asyncio.sleep(6)
        net.old.down.clear()
        await client.sync()
        assert client.session_id == session
        assert not net.new.sessions_opened


@pytest.mark.slow
@fast_in_virtual_time
async def test_clients_use_the_restored_cluster_despite_an_old_server_without_a_quorum():
    net = Network()
    async with net.client() as running:
        net.old.kill("n1")
        absent = tuple(Member(NodeId(number), Incarnation(number)) for number in (2, 3))
        net.old.server = Moved(Unreachable(), absent, cluster_id=IDS["old"])
        net.move("n3")
        async with net.client() as fresh:
            assert fresh.session_id in net.new.sessions
        await until(lambda: running.state is ConnectionState.CONNECTED)
        assert net.new.host_of(running.session_id) == "n3"


@pytest.mark.parametrize(("fault", "delay_s"), [("kill", 0), ("freeze", GRACE_S)])
@fast_in_virtual_time
async def test_unreachable_host_delays_start_by_at_most_the_grace_period(cluster, fault, delay_s):
    """The connections that check the hosts' cluster ids are closed afterwards."""
    getattr(cluster, fault)("n1")
    before_ms = now_ms()
    async with client_of(cluster):
        assert now_ms() - before_ms == delay_s * 1_000
        assert len(cluster.connections) == 1


@pytest.mark.parametrize(("reached", "has_quorum"), [(1, False), (2, True)])
def test_leaderless_cluster_has_a_quorum_if_most_voters_are_reachable(reached, has_quorum):
    """Locks are still held during a leader election, so the client must not ignore that cluster."""
    members = [{"role": "voter", "reachable": number < reached} for number in range(3)]
    reply = Reply(1, 0, 0, ({"cluster": "c", "leader": 0, "members": members},))

    assert Identity.of(reply) == Identity("c", has_quorum)


@fast_in_virtual_time
async def test_a_waiter_acquires_in_a_cluster_that_lacks_the_lock_path():
    """The path is missing if the new cluster is empty or was restored from a backup older than the
    lock.
    """
    net = Network()
    async with client_of(net.old) as holder, net.client() as waiter:
        await Lock(holder, "/lock").acquire()
        waiting = asyncio.create_task(Lock(waiter, "/lock").acquire(10))
        await asyncio.sleep(1)
        net.move()

        assert (await waiting).is_held


@fast_in_virtual_time
async def test_a_former_holder_deletes_nothing_in_the_new_cluster():
    """In the new cluster, another client has the same contender name and even the same token."""
    net = Network()
    async with net.client() as former, client_of(net.new) as current:
        lost, held = await Lock(former, "/lock").acquire(), await Lock(current, "/lock").acquire()
        assert lost.token == held.token
        names = await current.children("/lock")
        net.move()
        await asyncio.sleep(10)

        assert held.is_held
        assert await former.children("/lock") == names
