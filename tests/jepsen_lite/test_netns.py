"""Networks of Linux namespaces: packet filtering, counters, connection resets and cleanup."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from jepsen_lite.clusters import namespaces
from jepsen_lite.clusters.cluster import ClusterError
from jepsen_lite.clusters.namespaces import Namespaces
from jepsen_lite.clusters.netns import CLIENT_PORT, PEER_PORT
from jepsen_lite.clusters.network_state import CLIENTS, CUT, Conditions
from jepsen_lite.clusters.packet_filter import PacketFilter

pytestmark = pytest.mark.integration

WITHIN_S = 30.0
SERVER = f"""
import socket
server = socket.create_server(("0.0.0.0", {CLIENT_PORT}))
print("ready", flush=True)
while True:
    connection, _ = server.accept()
    try:
        print(connection.recv(1), flush=True)
    except OSError:
        pass
"""


@pytest.fixture
def spaces() -> Iterator[Namespaces]:
    """A network of two nodes. Skips the test if namespaces are not available."""
    try:
        namespaces.check_able()
        made = Namespaces(2)
    except ClusterError as error:
        pytest.skip(f"needs root, ip and iptables: {error}")
    try:
        made.open()
    except ClusterError as error:
        made.close()
        pytest.skip(f"needs network namespaces: {error}")
    yield made
    made.close()


@pytest.fixture
def network(spaces: Namespaces) -> PacketFilter:
    """The packet filter of that network."""
    made = PacketFilter(spaces, PEER_PORT, CLIENT_PORT)
    made.open()
    return made


@pytest.fixture
def server(spaces: Namespaces) -> Iterator[subprocess.Popen[str]]:
    """A server on the first node that prints what it receives."""
    command = [*spaces.within(1), sys.executable, "-c", SERVER]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == "ready\n"
        yield process
        process.kill()


def dial(address: str, within_s: float = WITHIN_S) -> socket.socket:
    """A connection to the server. Raises TimeoutError."""
    return socket.create_connection((address, CLIENT_PORT), within_s)


def test_packets_on_a_cut_path_are_dropped_and_counted_until_it_is_healed(
    spaces: Namespaces, network: PacketFilter, server: subprocess.Popen[str]
) -> None:
    """The harness's own route to the node stays open during the cut."""
    del server
    path = network.path(CLIENTS, "n1")
    with dial(spaces.seen(1)):
        network.measure()
    crossed = path.crossed_bytes
    assert crossed > 0
    for dropped in range(2):
        network.lay("test", {(CLIENTS, "n1"): CUT})
        crossed, held = path.crossed_bytes, path.held_frames
        assert held >= dropped
        with pytest.raises(TimeoutError):
            dial(spaces.seen(1), 0.2)
        with dial(spaces.behind(1)):
            network.measure()
        assert path.crossed_bytes == crossed
        assert path.held_frames > held
        network.lay("test", {})
        with dial(spaces.seen(1)):
            network.measure()
        assert path.crossed_bytes > crossed
    assert not network.path("n1", CLIENTS).held_frames


def test_a_cut_from_server_to_clients_still_delivers_client_data(
    spaces: Namespaces, network: PacketFilter, server: subprocess.Popen[str]
) -> None:
    with dial(spaces.seen(1)) as connection:
        network.lay("test", {("n1", CLIENTS): CUT})
        connection.sendall(b"x")
        assert server.stdout is not None
        assert server.stdout.readline() == "b'x'\n"
    network.measure()
    assert network.path("n1", CLIENTS).held_frames
    assert not network.path(CLIENTS, "n1").held_frames


def test_a_drop_probability_of_one_loses_every_packet(
    spaces: Namespaces, network: PacketFilter, server: subprocess.Popen[str]
) -> None:
    del server
    network.lay("test", {(CLIENTS, "n1"): Conditions(drop=1.0)})
    with pytest.raises(TimeoutError):
        dial(spaces.seen(1), 0.2)
    network.measure()
    assert network.path(CLIENTS, "n1").dropped
    network.clear()
    dial(spaces.seen(1)).close()


def test_reset_breaks_only_the_selected_connections(
    spaces: Namespaces, network: PacketFilter, server: subprocess.Popen[str]
) -> None:
    del server
    with dial(spaces.seen(1)) as doomed, dial(spaces.behind(1)) as kept:
        assert not network.reset(lambda ends: ends == (CLIENTS, "n2"))
        assert network.reset(lambda ends: ends == (CLIENTS, "n1")) == 1
        doomed.settimeout(WITHIN_S)
        with pytest.raises(ConnectionResetError):
            doomed.recv(1)
        kept.sendall(b"x")


def test_a_new_run_removes_the_namespaces_and_frozen_processes_of_a_killed_run(
    spaces: Namespaces,
) -> None:
    command = [*spaces.within(1), "sh", "-c", "echo; exec sleep 1000"]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as left:
        assert left.stdout is not None
        left.stdout.readline()
        os.kill(left.pid, signal.SIGSTOP)
        _forget(spaces)
        following = Namespaces(1)
        assert left.wait(WITHIN_S) == -signal.SIGKILL
    with contextlib.closing(following):
        assert not list(Path("/run/netns").glob(f"{spaces.name(0)[:-1]}*"))
        following.open()
    assert not list(Path("/run/netns").glob(f"{following.name(0)[:-1]}*"))


def _forget(spaces: Namespaces) -> None:
    """Release the run's lock, as the kernel does when a process is killed."""
    lock, spaces._lock = spaces._lock, None
    assert lock is not None
    lock.close()


def test_concurrent_runs_get_separate_networks_and_clean_up_independently(
    spaces: Namespaces,
) -> None:
    with contextlib.closing(Namespaces(1)) as other:
        assert other.network != spaces.network
        other.open()
    assert spaces.seen(1) in namespaces.run(*spaces.within(1), "ip", "address", "show", "eth0")
