"""``is_held`` is never true for two clients at once, under any network fault."""

from __future__ import annotations

import asyncio
import contextlib
from typing import Final

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from coord.model.errors import OperationTimeoutError
from coord_client import Client, Hold, Lock
from coord_client._network.hosts import Host
from coord_client._network.transport import Link
from coord_client._session.settings import SessionSettings
from tests.support.client.helpers import LOCK_ACLS, settle
from tests.support.client.memory_cluster import Connection, MemoryCluster
from tests.support.client.virtual import fast_in_virtual_time, in_virtual_time, now_ms

TIMEOUT_MS: Final = 3_000
CLIENTS: Final = 3
HOSTS: Final = {"n1", "n2", "n3"}
END_S: Final = 40.0
OUTAGES = st.lists(
    st.tuples(
        st.integers(0, CLIENTS - 1),
        st.sampled_from(["mute", "deaf", "both", "cut", "refuse"]),
        st.floats(0, 15).map(lambda at: round(at, 2)),
        st.floats(0.1, 8).map(lambda length: round(length, 2)),
    ),
    max_size=8,
)


class Contender:
    """A client that acquires the lock repeatedly, with separately injected network faults."""

    def __init__(self, cluster: MemoryCluster) -> None:
        self._cluster = cluster
        self.is_refused = False
        self.is_mute = self.is_deaf = False
        self.hold: Hold | None = None
        self.tokens: list[int] = []
        self.connections: list[Connection] = []
        self.client = Client(
            cluster.connect_string,
            SessionSettings(timeout_ms=TIMEOUT_MS),
            dial=self.dial,
            clock_ms=now_ms,
            spread=lambda: 0.0,
        )

    async def dial(self, host: Host, link: Link) -> None:
        """Connect, subject to this contender's current faults."""
        if self.is_refused:
            raise ConnectionRefusedError
        await self._cluster.dial(host, link)
        self.connections.append(self._cluster.connections[-1])
        self._disturb(self.connections[-1])

    def _disturb(self, connection: Connection) -> None:
        connection.is_mute, connection.is_deaf = self.is_mute, self.is_deaf

    def fault(self, kind: str, *, on: bool) -> None:
        """Begin or end an outage."""
        self.is_refused = on and kind == "refuse"
        self.is_mute = on and kind in {"mute", "both"}
        self.is_deaf = on and kind in {"deaf", "both"}
        for connection in self.connections:
            recovers = connection.is_mute > self.is_mute or connection.is_deaf > self.is_deaf
            self._disturb(connection)
            # TCP never continues a stream from which bytes are missing.
            if (on and kind in {"cut", "refuse"}) or (recovers and connection.has_gap):
                connection.reset()

    async def work(self, acl) -> None:
        """Repeatedly acquire the lock and hold it for two session timeouts or until it is lost."""
        lock = Lock(self.client, "/x", acl=acl)
        while True:
            async with lock as self.hold:
                self.tokens.append(self.hold.token)
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(2 * TIMEOUT_MS / 1_000):
                        await self.hold.wait_lost()


async def _outage(contender: Contender, kind: str, at_s: float, length_s: float) -> None:
    await asyncio.sleep(at_s)
    contender.fault(kind, on=True)
    await asyncio.sleep(length_s)
    contender.fault(kind, on=False)


def _expire_without_grace(cluster: MemoryCluster, now_s: float) -> None:
    """The leader's grace period would hide a client that keeps its hold a little too long."""
    for session, row in cluster.sessions.items():
        if now_s - cluster.heard_s[session] >= row.timeout_ms / 1_000:
            cluster.expire(session)


@pytest.mark.slow
@pytest.mark.timeout(600)  # It takes three minutes on a heavily loaded machine.
@settings(max_examples=40)
@given(st.sampled_from(LOCK_ACLS), OUTAGES)
@fast_in_virtual_time
async def test_at_most_one_client_holds_the_lock_under_random_network_faults(
    acl, plan: list[tuple[int, str, float, float]]
) -> None:
    """Tokens only increase, and the lock is acquired again after the faults have ended."""
    cluster = MemoryCluster()
    contenders = [Contender(cluster) for _ in range(CLIENTS)]
    loop = asyncio.get_running_loop()
    for contender in contenders:
        await contender.client.start()
    tasks = [asyncio.ensure_future(contender.work(acl)) for contender in contenders]
    tasks += [
        asyncio.ensure_future(_outage(contenders[who], kind, at_s, length_s))
        for who, kind, at_s, length_s in plan
    ]
    grants = 0
    while loop.time() < 1_000 + END_S:
        await asyncio.sleep(0.02)
        _expire_without_grace(cluster, loop.time())
        holding = [each for each in contenders if each.hold is not None and each.hold.is_held]
        assert len(holding) <= 1, "two clients believe to hold"
        if loop.time() < 1_000 + END_S - 12:
            grants = sum(len(contender.tokens) for contender in contenders)
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
    for contender in contenders:
        await contender.client.close()

    assert sum(len(contender.tokens) for contender in contenders) > grants
    for contender in contenders:
        assert contender.tokens == sorted(set(contender.tokens))


class Machine:
    """A machine whose boot clock counts suspended time, which the loop's timers do not."""

    def __init__(self) -> None:
        self._slept_ms = 0

    def clock_ms(self) -> int:
        """The boot clock."""
        return now_ms() + self._slept_ms

    def sleep(self, seconds: int) -> None:
        """Simulate a suspend: advance the boot clock, but not the loop's time."""
        self._slept_ms += seconds * 1_000

    def client_of(self, cluster: MemoryCluster) -> Client:
        """A client that runs here."""
        return Client(
            cluster.connect_string, dial=cluster.dial, clock_ms=self.clock_ms, spread=lambda: 0.0
        )


@in_virtual_time
async def test_holder_detects_the_lost_lock_promptly_after_a_system_suspend(
    cluster: MemoryCluster,
) -> None:
    """Otherwise a leader whose laptop was closed would keep working alongside the next leader."""
    machine = Machine()
    async with machine.client_of(cluster) as client:
        hold = await Lock(client, "/x").acquire()
        lost = asyncio.ensure_future(hold.wait_lost())
        cluster.down = HOSTS
        cluster.cut()
        await settle()
        machine.sleep(60)
        async with asyncio.timeout(1):
            await lost


@in_virtual_time
async def test_system_suspend_counts_towards_the_request_timeout(cluster: MemoryCluster) -> None:
    machine = Machine()
    async with machine.client_of(cluster) as client:
        cluster.down = HOSTS
        cluster.cut()
        reading = asyncio.ensure_future(client.get("/", timeout_s=30))
        await settle()
        machine.sleep(60)
        async with asyncio.timeout(1):
            with pytest.raises(OperationTimeoutError):
                await reading


@pytest.mark.parametrize("is_connected", [True, False])
@in_virtual_time
async def test_a_margin_is_reached_promptly_after_a_short_system_suspend(cluster, is_connected):
    machine = Machine()
    async with machine.client_of(cluster) as client:
        hold = await Lock(client, "/x").acquire()
        near = asyncio.ensure_future(hold.wait_lost(margin_s=3))
        if is_connected:
            cluster.freeze(cluster.host_of(client.session_id))
        else:
            cluster.down = HOSTS
            cluster.cut()
            await asyncio.sleep(4)
        await settle()
        machine.sleep(round(hold.remaining_s - 2))
        async with asyncio.timeout(0.6):
            await near


@in_virtual_time
async def test_an_idle_hold_does_not_poll(cluster):
    """Each look at a hold reads the clock."""
    reads = []

    async def reads_while_idle(count):
        holds = [await Lock(client, f"/{count}/{n}").acquire() for n in range(count)]
        waits = asyncio.gather(*(it.wait_lost() for it in holds))
        await asyncio.sleep(1)
        reads.clear()
        await asyncio.sleep(5)
        made = len(reads)
        await asyncio.gather(*(it.release() for it in holds), waits)
        return made

    def clock_ms():
        reads.append(True)
        return now_ms()

    async with Client(cluster.connect_string, dial=cluster.dial, clock_ms=clock_ms) as client:
        assert await reads_while_idle(10) - await reads_while_idle(0) <= 10 * 5
