"""How a ZooKeeper client (kazoo) is treated at each connection and request limit."""

from __future__ import annotations

import contextlib
import socket
import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from kazoo import exceptions as errors
from kazoo.client import KazooClient
from kazoo.protocol.states import KazooState

from coord.model.limits import (
    CONNECTION_REQUESTS_MAX,
    NAME_BYTES_MAX,
    VALUE_BYTES_MAX,
)
from tests.support.cluster.processes import READY_WITHIN_S, Cluster
from tests.system.integration.conftest import MakeCluster

pytestmark = pytest.mark.needs("kazoo")

HANDSHAKE = bytes.fromhex("0000002d 00000000 0000000000000000 00002710 0000000000000000 00000010")
HANDSHAKE += bytes(17)

Start = Callable[..., Cluster]
Open = Callable[..., Any]


@pytest.fixture
def start(make_cluster: MakeCluster) -> Start:
    """Starts a node on its own with these settings (``__`` for the dot)."""

    def started(**settings: object) -> Cluster:
        cluster = make_cluster(1)
        pairs = [f"{key.replace('__', '.')}={value}" for key, value in settings.items()]
        flags = [part for pair in pairs for part in ("--set", pair)]
        cluster[1].start(cluster.initial, *flags)
        cluster[1].wait_ready()
        return cluster

    return started


@pytest.fixture
def kazoo() -> Iterator[Open]:
    """Opens clients, closes them with the test."""
    opened: list[Any] = []

    def open_client(cluster: Cluster, *, wait: bool = True) -> Any:
        retry = {"max_tries": -1, "delay": 0.02, "backoff": 1, "max_delay": 0.1}
        client = KazooClient(cluster.hosts, timeout=10, connection_retry=retry)
        opened.append(client)
        if wait:
            client.start(timeout=READY_WITHIN_S)
        else:
            client.start_async()
        return client

    yield open_client
    for client in opened:
        client.stop()
        client.close()


def dial(cluster: Cluster) -> socket.socket:
    """A bare connection to the node."""
    host, port = cluster[1].client.split(":")
    return socket.create_connection((host, int(port)), READY_WITHIN_S)


def is_turned_away(cluster: Cluster) -> bool:
    """Whether a new connection is closed without a reply to its handshake."""
    with dial(cluster) as connection:
        with contextlib.suppress(ConnectionError):
            connection.sendall(HANDSHAKE)
            return connection.recv(1) == b""
        return True


@pytest.mark.parametrize(
    "limits",
    [
        {"limits__connections_per_address_max": 2},
        {"limits__connections_per_address_max": 2, "limits__connections_max": 2},
    ],
    ids=["per-address", "in-all"],
)
def test_client_over_the_connection_limit_connects_once_another_disconnects(
    start: Start, kazoo: Open, limits: dict[str, int]
) -> None:
    cluster = start(**limits)
    first = kazoo(cluster)
    assert not is_turned_away(cluster)
    second = kazoo(cluster)
    first.create("/first", b"", ephemeral=True)
    states: list[str] = []
    first.add_listener(states.append)
    assert is_turned_away(cluster)
    outside = kazoo(cluster, wait=False)
    assert is_turned_away(cluster)
    assert not outside.connected
    assert first.get("/first")[0] == b""

    second.stop()
    second.close()
    outside.create("/late", b"1")
    assert first.get("/late")[0] == b"1"
    assert states == []


class Trouble:
    """Records the connection state changes of a client."""

    def __init__(self, client: Any) -> None:
        self.states: list[str] = []
        self.back = threading.Event()
        client.add_listener(self._note)

    def _note(self, state: str) -> None:
        self.states.append(state)
        if state == KazooState.CONNECTED:
            self.back.set()


def test_oversized_request_closes_the_connection_but_keeps_the_session(
    start: Start, kazoo: Open
) -> None:
    """ZooKeeper does the same for a request larger than jute.maxbuffer."""
    cluster = start(zookeeper__request_bytes_max="64KiB")
    client = kazoo(cluster)
    client.create("/small", bytes(60_000))
    client.create("/mine", b"", ephemeral=True)
    session = client.client_id
    trouble = Trouble(client)
    with pytest.raises(errors.ConnectionLoss):
        client.set("/small", bytes(66_000))

    assert trouble.back.wait(READY_WITHIN_S)
    assert trouble.states == [KazooState.SUSPENDED, KazooState.CONNECTED]
    assert client.client_id == session
    assert client.exists("/mine").ephemeralOwner == session[0]
    data, stat = client.get("/small")
    assert (len(data), stat.version) == (60_000, 0)


def test_default_request_size_limit_equals_that_of_zookeeper(start: Start, kazoo: Open) -> None:
    """The limit applies to the whole request, including the path and the version."""
    client = kazoo(start())
    room = 1_048_575 - len("/a") - 4 * 5
    client.create("/a")
    client.set("/a", bytes(room))
    assert client.get("/a")[1].dataLength == room
    trouble = Trouble(client)
    with pytest.raises(errors.ConnectionLoss):
        client.set("/a", bytes(room + 1))

    assert trouble.back.wait(READY_WITHIN_S)
    assert client.get("/a")[1].dataLength == room


def test_requests_beyond_the_per_connection_limit_are_all_answered_in_order(
    start: Start, kazoo: Open
) -> None:
    """At the limit, the server stops reading instead of rejecting requests."""
    client = kazoo(start())
    client.create("/n")
    count = 4 * CONNECTION_REQUESTS_MAX
    answers = [client.set_async("/n", b"x" * 100) for _ in range(count)]

    versions = [answer.get(timeout=READY_WITHIN_S).version for answer in answers]
    assert versions == list(range(1, count + 1))


def test_create_over_the_ephemeral_limit_is_rejected_and_the_session_is_kept(
    start: Start, kazoo: Open
) -> None:
    client = kazoo(start(limits__ephemerals_per_session_max=1_000))
    client.create("/e")
    for batch in range(2):
        transaction = client.transaction()
        for number in range(500):
            transaction.create(f"/e/{batch}-{number}", b"", ephemeral=True)
        assert all(isinstance(result, str) for result in transaction.commit())
    with pytest.raises(errors.ThrottledOpError):
        client.create("/e/more", b"", ephemeral=True)

    assert client.connected
    assert client.exists("/e").numChildren == 1_000


def test_a_name_that_is_too_long_is_refused(start: Start, kazoo: Open) -> None:
    client = kazoo(start(zookeeper__request_bytes_max="2MiB"))
    with pytest.raises(errors.BadArgumentsError):
        client.create("/" + "x" * (NAME_BYTES_MAX + 1))

    assert client.create("/" + "x" * NAME_BYTES_MAX)
    assert sorted(client.get_children("/")) == ["x" * NAME_BYTES_MAX, "zookeeper"]


def test_a_raised_request_limit_admits_large_values_and_multis(start: Start, kazoo: Open) -> None:
    """The multi is decoded in several steps, and the next request must still run after it."""
    client = kazoo(start(zookeeper__request_bytes_max="20MiB"))
    value = bytes(range(256)) * (VALUE_BYTES_MAX // 256)
    client.create("/large", value)
    with pytest.raises(errors.BadArgumentsError):
        client.set("/large", value + b"x")
    assert client.get("/large")[0] == value
    transaction = client.transaction()
    for number in range(5_000):
        transaction.create(f"/large/{number}", bytes(500))
    committed, after = transaction.commit_async(), client.exists_async("/large")

    assert committed.get(timeout=READY_WITHIN_S) == [f"/large/{n}" for n in range(5_000)]
    assert after.get(timeout=READY_WITHIN_S).numChildren == 5_000


def test_disabling_zookeeper_rejects_clients_but_still_answers_ruok(start: Start) -> None:
    cluster = start(zookeeper__enabled="false")
    assert is_turned_away(cluster)
    with dial(cluster) as connection:
        connection.sendall(b"ruok")
        assert connection.recv(10) == b"imok"
