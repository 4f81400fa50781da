"""Lost connections, failed servers and expired sessions, in virtual time."""

from __future__ import annotations

import asyncio
import math

import pytest

from coord.model import requests as rq
from coord.model.errors import (
    ConnectionLostError,
    MisuseError,
    NoSpaceError,
    NotReadyError,
    OperationTimeoutError,
    OverloadedError,
    SessionExpiredError,
)
from coord.model.limits import SESSIONLESS_IDLE_MS_MAX, WRITES_IN_FLIGHT_MAX
from coord_client import ConnectionState, CreateMode, ReadLevel
from tests.support.client.helpers import client_of, forgetful_cluster, settle, until
from tests.support.client.memory_cluster import MemoryCluster
from tests.support.client.virtual import in_virtual_time, now_ms


@in_virtual_time
async def test_write_whose_reply_was_lost_is_applied_once(cluster: MemoryCluster) -> None:
    """The client resends the write with the same sequence number and gets the original result."""
    async with client_of(cluster) as client:
        await client.create("/q")
        cluster.replies_to_lose = 1
        created = await client.create("/q/n-", mode=CreateMode.PERSISTENT_SEQUENTIAL)

        assert created.path == "/q/n-0000000000"
        assert await client.children("/q") == ["n-0000000000"]


@in_virtual_time
async def test_write_that_never_arrived_is_sent_again(cluster: MemoryCluster) -> None:
    async with client_of(cluster) as client:
        cluster.requests_to_lose = 1
        await client.create("/a")

        assert "/a" in cluster.nodes


@in_virtual_time
async def test_concurrent_writes_are_applied_once_despite_repeated_connection_loss(
    cluster: MemoryCluster,
) -> None:
    async with client_of(cluster) as client:
        await client.create("/q")
        for _ in range(20):
            cluster.replies_to_lose, cluster.requests_to_lose = 1, 1
            mode = CreateMode.PERSISTENT_SEQUENTIAL
            await asyncio.gather(*(client.create("/q/n-", mode=mode) for _ in range(5)))

        assert len(await client.children("/q")) == 100


@in_virtual_time
async def test_client_fails_over_without_delay_when_its_server_is_killed(
    cluster: MemoryCluster,
) -> None:
    async with client_of(cluster) as client:
        session = client.session_id
        await client.create("/a")
        before_ms = now_ms()
        cluster.kill(cluster.host_of(session))
        await client.set("/a", b"x")

        assert now_ms() == before_ms
        assert client.session_id == session


@in_virtual_time
async def test_backoff_starts_only_after_every_host_has_been_tried(cluster: MemoryCluster) -> None:
    async with client_of(cluster) as client:
        cluster.dials.clear()
        for host in ("n1", "n2", "n3"):
            cluster.kill(host)
        await settle()
        assert len(cluster.dials) == 3
        await asyncio.sleep(1.0)
        assert 6 < len(cluster.dials) < 25

        cluster.down.clear()
        await client.wait_connected()


@in_virtual_time
async def test_client_fails_over_from_an_unresponsive_server_after_600_ms(
    cluster: MemoryCluster,
) -> None:
    async with client_of(cluster) as client:
        session = client.session_id
        frozen = cluster.host_of(session)
        cluster.freeze(frozen)
        before_ms = now_ms()
        await client.create("/a")

        assert cluster.host_of(session) != frozen
        assert now_ms() - before_ms == pytest.approx(600, abs=5)
        assert client.session_id == session


@pytest.mark.slow
@in_virtual_time
async def test_client_fails_over_before_expiry_if_heartbeats_are_not_confirmed(
    cluster: MemoryCluster,
) -> None:
    """A server without a leader behaves like this. The client waits for two thirds of the session
    timeout.
    """
    async with client_of(cluster, timeout_ms=3_000) as client:
        await client.create("/a")
        host = cluster.host_of(client.session_id)
        cluster.withheld.add(rq.Ping)
        before_ms = now_ms()
        cluster.dials.clear()
        await until(lambda: cluster.dials)
        assert now_ms() - before_ms == pytest.approx(2_000, abs=5)

        await client.sync()
        assert cluster.host_of(client.session_id) != host
        assert client.hold_remaining_s > 0


@in_virtual_time
async def test_unresponsive_servers_are_skipped_when_connecting(cluster: MemoryCluster) -> None:
    cluster.frozen = {"n1", "n2"}
    async with client_of(cluster) as client:
        assert cluster.host_of(client.session_id) == "n3"


@in_virtual_time
async def test_state_callbacks_receive_the_state_changes_in_order(cluster: MemoryCluster) -> None:
    async with client_of(cluster) as client:
        heard: list[ConnectionState] = []
        stop = client.on_state(heard.append)
        cluster.cut()
        await until(lambda: len(heard) == 2)
        cluster.expire(client.session_id)
        await until(lambda: len(heard) == 4)
        stop()

    assert heard == [
        ConnectionState.SUSPENDED,
        ConnectionState.CONNECTED,
        ConnectionState.EXPIRED,
        ConnectionState.CONNECTED,
    ]


@in_virtual_time
async def test_expired_session_is_replaced(cluster: MemoryCluster) -> None:
    async with client_of(cluster) as client:
        first = client.session_id
        await client.create("/e", mode=CreateMode.EPHEMERAL)
        cluster.expire(first)
        await until(lambda: client.session_id not in {0, first})

        assert await client.exists("/e") is None


@in_virtual_time
async def test_write_applied_before_the_expiry_returns_its_result(cluster: MemoryCluster) -> None:
    """The reply was lost, so the client gets the result with a RESULT_OF request."""
    async with client_of(cluster) as client:
        session = client.session_id
        cluster.down = {"n1", "n2", "n3"}  # Prevent a reconnect for now.
        cluster.replies_to_lose = 1
        write = asyncio.ensure_future(client.create("/a", b"x"))
        await until(lambda: cluster.applied)
        cluster.expire_silently(session)
        cluster.down = set()
        created = await write

        assert (created.path, created.stat.data_length) == ("/a", 1)
        assert client.session_id != session


@in_virtual_time
async def test_write_not_applied_before_the_expiry_raises_a_definite_error(
    cluster: MemoryCluster,
) -> None:
    """The client finds out with a RESULT_OF request for the expired session."""
    async with client_of(cluster) as client:
        session = client.session_id
        cluster.down = {"n1", "n2", "n3"}  # Prevent a reconnect for now.
        cluster.requests_to_lose = 1
        write = asyncio.ensure_future(client.create("/a"))
        await until(lambda: not cluster.requests_to_lose)
        cluster.expire_silently(session)
        cluster.down = set()
        with pytest.raises(SessionExpiredError, match="not applied") as error:
            await write

        assert error.value.definite
        assert "/a" not in cluster.nodes


@in_virtual_time
async def test_expiry_error_is_not_definite_if_the_writes_result_was_discarded() -> None:
    cluster = forgetful_cluster()
    async with client_of(cluster) as client:
        session = client.session_id
        cluster.down = {"n1", "n2", "n3"}  # Prevent a reconnect for now.
        cluster.replies_to_lose = 1
        write = asyncio.ensure_future(client.create("/a"))
        await until(lambda: cluster.applied)
        cluster.expire_silently(session)
        cluster.down = set()
        cluster.compact()
        with pytest.raises(SessionExpiredError, match="may have been applied") as error:
            await write

        assert not error.value.definite


@in_virtual_time
async def test_read_in_flight_is_retried_in_the_new_session_after_an_expiry(
    cluster: MemoryCluster,
) -> None:
    async with client_of(cluster) as client:
        await client.create("/a", b"x")
        cluster.requests_to_lose = 1
        read = asyncio.ensure_future(client.get("/a"))
        await until(lambda: not cluster.requests_to_lose)
        cluster.expire_silently(client.session_id)

        assert (await read).data == b"x"


@in_virtual_time
@pytest.mark.parametrize("refusal", [OverloadedError, NotReadyError])
async def test_writes_are_retried_in_order_after_a_transient_error(
    cluster: MemoryCluster, refusal: type[OverloadedError | NotReadyError]
) -> None:
    async with client_of(cluster) as client:
        cluster.refusals(rq.Create).extend([refusal("not now"), refusal("still not")])
        await asyncio.gather(*(client.create(f"/{number}") for number in range(6)))

        assert [request.path for request in cluster.applied] == [f"/{n}" for n in range(6)]


@in_virtual_time
async def test_no_space_error_fails_one_write_and_later_writes_succeed(
    cluster: MemoryCluster,
) -> None:
    """The later writes are resent with new sequence numbers."""
    async with client_of(cluster) as client:
        cluster.refusals(rq.Create).append(NoSpaceError("full"))
        calls = [client.create(f"/{number}") for number in range(4)]
        results = await asyncio.gather(*calls, return_exceptions=True)

        assert isinstance(results[0], NoSpaceError)
        assert sorted(cluster.nodes) == ["/", "/1", "/2", "/3"]
        await client.create("/0")


@in_virtual_time
async def test_timeout_is_definite_for_an_unsent_write_but_not_for_an_unanswered_one(
    cluster: MemoryCluster,
) -> None:
    async with client_of(cluster) as client:
        for host in ("n1", "n2", "n3"):
            cluster.freeze(host)
        sent = asyncio.ensure_future(client.create("/a", timeout_s=1))
        await settle()
        cluster.cut()
        await settle()
        unsent = asyncio.ensure_future(client.create("/b", timeout_s=1))
        outcomes = await asyncio.gather(sent, unsent, return_exceptions=True)
        cluster.frozen.clear()

    errors = [outcome for outcome in outcomes if isinstance(outcome, OperationTimeoutError)]
    assert [error.definite for error in errors] == [False, True]


@in_virtual_time
async def test_write_that_is_cancelled_while_queued_is_never_sent(cluster: MemoryCluster) -> None:
    async with client_of(cluster) as client:
        cluster.down = {"n1", "n2", "n3"}
        cluster.cut()
        await settle()
        write = asyncio.ensure_future(client.create("/a"))
        await settle()
        write.cancel()
        cluster.down.clear()
        await client.create("/b")

        assert [request.path for request in cluster.applied] == ["/b"]


@in_virtual_time
async def test_admin_command_is_not_retried_after_a_connection_loss(cluster: MemoryCluster) -> None:
    """It has no sequence number, so a retry could run it twice."""
    async with client_of(cluster) as client:
        cluster.requests_to_lose = 1
        with pytest.raises(ConnectionLostError) as error:
            await client.admin.transfer()

        assert not error.value.definite


@pytest.mark.slow
@in_virtual_time
async def test_no_more_than_256_writes_are_in_flight(cluster: MemoryCluster) -> None:
    """Further writes are queued, and all are applied."""
    async with client_of(cluster) as client:
        await asyncio.gather(*(client.create(f"/{number}") for number in range(1_000)))

        writes = [item for item in cluster.received if isinstance(item[1], rq.Create)]
        assert max(seq - acked for _, _, seq, acked in writes) == 256
        assert len(cluster.applied) == 1_000


@in_virtual_time
async def test_timeout_error_distinguishes_a_sent_request_from_a_queued_one(cluster):
    async with client_of(cluster) as client:
        cluster.withheld.add(rq.Set)
        writes = (client.set("/", b"", timeout_s=0.1) for _ in range(WRITES_IN_FLIGHT_MAX + 1))
        *_, sent, queued = await asyncio.gather(*writes, return_exceptions=True)
        cluster.cut()

    assert "the server is not responding" in str(sent)
    assert "server" not in str(queued)
    assert "the client's queue" in str(queued)


@in_virtual_time
async def test_request_raises_overloaded_error_when_the_clients_queue_is_full(
    cluster: MemoryCluster,
) -> None:
    async with client_of(cluster, waiting_max=10) as client:
        cluster.down = {"n1", "n2", "n3"}
        cluster.cut()
        await settle()
        waiting = [asyncio.ensure_future(client.get("/")) for _ in range(10)]
        await settle()
        with pytest.raises(OverloadedError):
            await client.get("/")
        cluster.down.clear()
        await asyncio.gather(*waiting)


@in_virtual_time
async def test_cancelled_requests_are_purged_from_a_full_queue_and_never_sent(
    cluster: MemoryCluster,
) -> None:
    """The purge follows the first request that the full queue rejects."""
    async with client_of(cluster, waiting_max=10) as client:
        cluster.down = {"n1", "n2", "n3"}
        cluster.cut()
        await settle()
        for work in (client.exists, client.list_and_watch):
            for _ in range(5):
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(work("/given-up", timeout_s=math.inf), timeout=0.01)
        with pytest.raises(OverloadedError):
            await client.get("/")
        await settle()
        waiting = asyncio.ensure_future(client.get("/"))
        await settle()
        cluster.down.clear()
        await waiting

        assert "/given-up" not in [getattr(item[1], "path", "") for item in cluster.received]


@in_virtual_time
async def test_close_ends_the_session_even_if_the_request_queue_is_full(
    cluster: MemoryCluster,
) -> None:
    client = client_of(cluster, waiting_max=10)
    await client.start()
    session = client.session_id
    cluster.down = {"n1", "n2", "n3"}
    cluster.cut()
    await settle()
    waiting = [asyncio.ensure_future(client.get("/")) for _ in range(10)]
    await settle()
    closing = asyncio.ensure_future(client.close())
    await settle()
    cluster.down.clear()
    await asyncio.gather(closing, *waiting)

    assert session not in cluster.sessions


@in_virtual_time
async def test_hold_deadline_is_one_session_timeout_after_the_last_confirmed_heartbeat(
    cluster: MemoryCluster,
) -> None:
    """The deadline is measured from the heartbeat's send time, minus an allowance for
    clock drift.
    """
    async with client_of(cluster, timeout_ms=9_000, drift_ppm=10_000) as client:
        cluster.withheld.add(rq.Ping)
        start_ms = now_ms()
        await asyncio.sleep(5)
        assert client.hold_until_ms == start_ms + 9_000 - 91

        cluster.withheld.clear()
        await asyncio.sleep(3)
        assert client.hold_until_ms == start_ms + 6_000 + 9_000 - 91
        assert client.hold_remaining_s == pytest.approx(6.909, abs=0.002)


@in_virtual_time
async def test_client_without_a_session_can_make_admin_calls_but_cannot_write(
    cluster: MemoryCluster,
) -> None:
    async with client_of(cluster, timeout_ms=0) as client:
        status = await client.admin.status()
        assert (status["role"], status["leader"]) == ("leader", 1)
        with pytest.raises(MisuseError, match="no session"):
            await client.create("/a")

    assert not cluster.sessions_opened


@in_virtual_time
async def test_client_without_a_session_fails_over_from_an_unresponsive_server(
    cluster: MemoryCluster,
) -> None:
    """It sends no heartbeats, so only an unanswered request causes a failover."""
    async with client_of(cluster, timeout_ms=0) as client:
        (connection,) = cluster.connections
        cluster.freeze(connection.host)
        before_ms = now_ms()
        await client.exists("/", level=ReadLevel.STALE)

        assert now_ms() - before_ms < 1_000
        await asyncio.sleep(SESSIONLESS_IDLE_MS_MAX / 1_000 - 1)
        assert len(cluster.dials) == 2, "who owes nothing may be silent"


@in_virtual_time
async def test_client_without_a_session_does_not_fail_over_during_an_admin_command(
    cluster: MemoryCluster,
) -> None:
    """The command cannot be retried, so leaving a busy server would only lose its result."""
    async with client_of(cluster, timeout_ms=0) as client:
        (connection,) = cluster.connections
        cluster.freeze(connection.host)

        with pytest.raises(OperationTimeoutError):
            await client.admin.snapshot(timeout_s=5)

        assert len(cluster.dials) == 1


@in_virtual_time
async def test_request_with_an_infinite_timeout_completes_after_an_outage(
    cluster: MemoryCluster,
) -> None:
    async with client_of(cluster) as client:
        cluster.down = {"n1", "n2", "n3"}
        cluster.cut()
        await settle()
        write = asyncio.ensure_future(client.create("/a", timeout_s=math.inf))
        await asyncio.sleep(120)
        assert not write.done()
        cluster.down.clear()

        assert (await write).path == "/a"


@in_virtual_time
async def test_close_during_an_outage_does_not_hang(cluster: MemoryCluster) -> None:
    """It waits for two seconds, and then leaves the session to expire."""
    client = client_of(cluster)
    async with client:
        cluster.down = {"n1", "n2", "n3"}
        cluster.cut()
        await settle()
        before_ms = now_ms()

    assert now_ms() - before_ms <= 2_001


@in_virtual_time
async def test_close_returns_though_every_task_was_cancelled(cluster: MemoryCluster) -> None:
    """A program that ends by cancelling all its tasks would otherwise hang if no node answers."""
    client = await client_of(cluster).start()
    for task in asyncio.all_tasks() - {asyncio.current_task()}:
        task.cancel()
    await settle()
    cluster.frozen |= {"n1", "n2", "n3"}
    async with asyncio.timeout(10):
        await client.close()

    assert client.state is ConnectionState.CLOSED
