"""Exit codes and messages of a server that cannot start, and its supervision and disk limits."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from coord.model.errors import CoordError, NoSpaceError, TransactionError
from coord.model.limits import REDO_HALF_BYTES
from coord_client import Client, connect
from tests.support.cluster.processes import READY_WITHIN_S, Cluster
from tests.system.integration.conftest import MakeCluster

MIB = 1 << 20


@pytest.fixture
def single(make_cluster: MakeCluster) -> Cluster:
    """A cluster of one that does not run yet."""
    return make_cluster(1)


def refused(cluster: Cluster, *more: str, node: int = 1) -> tuple[int, str]:
    """Exit code and last words of a node that cannot start."""
    cluster[node].start(cluster.initial, *more)
    return cluster[node].wait_exit(), cluster[node].log()


def test_a_default_that_follows_another_setting_is_logged(single: Cluster) -> None:
    single[1].start(single.initial, "--set", "storage.map_bytes=3GiB")
    single[1].wait_ready()

    assert "storage.quota_bytes is 1GiB" in single[1].log()


def test_client_port_in_use_exits_with_69_and_names_the_process(single: Cluster) -> None:
    host, port = single[1].client.split(":")
    with socket.create_server((host, int(port))):
        code, said = refused(single)

    assert code == 69
    assert f"port {port} " in said
    assert f"process {os.getpid()} (" in said
    assert "Traceback" not in said


def test_directory_in_use_exits_with_75_and_names_the_process(
    single: Cluster, tmp_path: Path
) -> None:
    single.start()
    pid = single[1].process.pid if single[1].process else 0
    second = Cluster(tmp_path / "second", 1, trusts_loopback=False)
    second[1].directory = single[1].directory
    second[1].log_file = tmp_path / "second.log"
    code, said = refused(second)

    assert code == 75
    assert str(single[1].directory) in said
    assert f"process {pid}" in said
    single[1].signal(signal.SIGTERM)
    assert single[1].wait_exit() == 0


def test_data_directory_of_another_server_id_exits_with_65(make_cluster: MakeCluster) -> None:
    """This happens when a directory is moved to the wrong machine."""
    cluster = make_cluster(1)
    cluster.start()
    cluster[1].kill()
    other = ServedAs(cluster, 2)
    code, said = other.refused()

    assert code == 65
    assert "server 1" in said
    assert "Traceback" not in said


class ServedAs:
    """Node 1's directory started under another id."""

    def __init__(self, cluster: Cluster, node: int) -> None:
        self.cluster = cluster
        self.node = cluster[1]
        self.node.id = node

    def refused(self) -> tuple[int, str]:
        """As the function above."""
        return refused(self.cluster)


def test_data_directory_that_is_a_file_exits_with_74_and_names_the_path(single: Cluster) -> None:
    single[1].directory.write_text("not a directory")
    code, said = refused(single)

    assert code == 74
    assert str(single[1].directory) in said
    assert "Traceback" not in said


def test_misspelled_setting_exits_with_78_and_suggests_the_right_key(
    single: Cluster, tmp_path: Path
) -> None:
    file = tmp_path / "coord.toml"
    file.write_text("[raft]\nhartbeat_ms = 1\n")
    code, said = refused(single, "--config", str(file))

    assert code == 78
    assert "raft.heartbeat_ms" in said


def test_check_option_exits_with_0_without_creating_the_directory(single: Cluster) -> None:
    single[1].start(single.initial, "--check")
    assert single[1].wait_exit() == 0
    assert not single[1].directory.exists()


def test_optimised_python_is_refused(single: Cluster) -> None:
    """``python -O`` would remove the assertions that the server relies on."""
    command = single[1].command(single.initial)
    command.insert(1, "-O")
    ended = subprocess.run(command, check=False, capture_output=True, timeout=READY_WITHIN_S)

    assert ended.returncode == 78
    assert b"-O" in ended.stderr


def test_server_exits_with_0_when_the_parent_pipe_is_closed(single: Cluster) -> None:
    reading, writing = os.pipe()
    single[1].start(
        single.initial, environment={"COORD_PARENT_FD": str(reading)}, pass_fds=(reading,)
    )
    os.close(reading)
    single[1].wait_ready()
    os.close(writing)

    assert single[1].wait_exit() == 0
    assert "parent" in single[1].log()


def test_server_stopped_while_waiting_to_bootstrap_can_bootstrap_later(
    make_cluster: MakeCluster,
) -> None:
    cluster = make_cluster(3)
    cluster[1].start(cluster.initial)
    wait_for_log(cluster, "waiting for servers 2 and 3")
    cluster[1].signal(signal.SIGTERM)

    assert cluster[1].wait_exit() == 0
    assert cluster.start() in {1, 2, 3}


def wait_for_log(cluster: Cluster, words: str) -> None:
    """Follow server 1's log until it contains ``words``. Fail if the server exits first."""
    node = cluster[1]
    assert node.process is not None
    with subprocess.Popen(
        ["tail", "-n", "+1", "-F", f"--pid={node.process.pid}", str(node.log_file)],
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
    ) as following:
        assert following.stdout is not None
        for line in following.stdout:
            if words.encode() in line:
                break
        else:
            raise AssertionError(f"node 1 ended without saying {words!r}:\n{node.log()}")
        following.kill()


def test_supervisor_is_sent_ready_watchdog_and_stopping_notifications(
    single: Cluster, tmp_path: Path
) -> None:
    name = str(tmp_path / "notify")
    heard: list[bytes] = []
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as supervisor:
        supervisor.bind(name)
        supervisor.settimeout(READY_WITHIN_S)
        single[1].start(
            single.initial,
            environment={"NOTIFY_SOCKET": name, "WATCHDOG_USEC": "100000"},
        )
        while not any(b"READY=1" in each for each in heard) or b"WATCHDOG=1" not in heard:
            heard.append(supervisor.recv(1_024))
        single[1].signal(signal.SIGTERM)
        while b"STOPPING=1" not in heard:
            heard.append(supervisor.recv(1_024))

    assert single[1].wait_exit() == 0


def test_server_without_a_quorum_sends_ready_and_then_watchdog_pings(
    make_cluster: MakeCluster, tmp_path: Path
) -> None:
    """READY=1 starts systemd's watchdog, so the waiting server must keep pinging it."""
    cluster, name = make_cluster(3), str(tmp_path / "notify")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as supervisor:
        supervisor.bind(name)
        supervisor.settimeout(READY_WITHIN_S)
        cluster[1].start(
            cluster.initial, environment={"NOTIFY_SOCKET": name, "WATCHDOG_USEC": "1000000"}
        )
        assert b"READY=1" in (supervisor.recv(1_024) for _ in range(120))
        assert supervisor.recv(1_024) == b"WATCHDOG=1"


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A file system of 48 MiB; needs root."""
    mount_point = tmp_path / "disk"
    mount_point.mkdir()
    mounted = subprocess.run(
        ["mount", "-t", "tmpfs", "-o", "size=48m", "coord-test", str(mount_point)],
        capture_output=True,
        check=False,
    )
    if mounted.returncode:
        pytest.skip("mounting a small disk needs root: run the tests as root in a container")
    yield mount_point
    subprocess.run(["umount", "-l", str(mount_point)], check=True)


async def test_server_exits_with_74_on_a_full_disk_and_keeps_acknowledged_writes(
    single: Cluster, small_disk: Path
) -> None:
    """The reserve is set too small on purpose, so that a log commit fails."""
    node = single[1]
    node.directory = small_disk / "node"
    node.start(single.initial, "--set", "storage.reserve_bytes=1MiB")
    node.wait_ready()
    acknowledged: set[str] = set()
    balloon = small_disk / "balloon"
    async with connect(node.socket, request_timeout_s=10.0) as client:
        await client.create("/n", b"")

        async def write(number: int) -> None:
            await client.create(f"/n/{number}", os.urandom(100_000))
            acknowledged.add(str(number))

        for number in range(10):
            await write(number)
        # A snapshot flushes the tree, so that only the log needs space. It is verified by a process
        # of low priority, which takes seconds on a busy machine.
        await client.admin.snapshot(READY_WITHIN_S)
        balloon.write_bytes(bytes(free_bytes(small_disk)))
        # The server refuses creates once it has noticed the shortage, but never deletes. These
        # fail at their first operation, so they fill the log and leave the tree alone.
        with pytest.raises(CoordError):
            await fill_log(client)
    assert node.wait_exit() == 74
    assert "fatal" in node.log()

    balloon.unlink()
    node.start(single.initial, "--set", "storage.reserve_bytes=1MiB")
    node.wait_ready()
    async with connect(node.client, request_timeout_s=10.0) as client:
        names = set(await client.children("/n"))
    assert names >= acknowledged


async def fill_log(client: Client) -> None:
    """Send failing transactions of deletes, three times as much as the redo file holds."""
    for _ in range(6 * REDO_HALF_BYTES // 400_000):
        transaction = client.transaction().delete("/missing")
        for _ in range(40):
            transaction.delete("/" + "n" * 10_000)
        with contextlib.suppress(TransactionError):
            await transaction.commit()


async def fill(client: Client) -> None:
    """Write until a create fails."""
    for number in range(1_000):
        await client.create(f"/n/{number}", os.urandom(50_000))


async def writable(client: Client) -> None:
    """Write again and again until the node has noticed that there is room."""
    deadline_s = time.monotonic() + READY_WITHIN_S
    while True:
        try:
            await client.create("/n/again", b"")
        except NoSpaceError:
            assert time.monotonic() < deadline_s, "writes do not resume"
        else:
            return


async def test_a_nearly_full_disk_refuses_writes_and_recovers(
    single: Cluster, small_disk: Path
) -> None:
    """With a sufficient reserve, the server keeps running and still accepts deletes."""
    node = single[1]
    node.directory = small_disk / "node"
    node.start(single.initial, "--set", "storage.reserve_bytes=8MiB")
    node.wait_ready()
    balloon = small_disk / "balloon"
    async with connect(node.client, request_timeout_s=10.0) as client:
        await client.create("/n", b"")
        balloon.write_bytes(bytes(free_bytes(small_disk) - 12 * MIB))
        with pytest.raises(NoSpaceError, match="this server is short of disk space"):
            await fill(client)
        await client.delete("/n/0")

        balloon.unlink()
        await writable(client)
    node.signal(signal.SIGTERM)
    assert node.wait_exit() == 0


async def test_a_full_quota_is_not_blamed_on_the_disk(single: Cluster) -> None:
    """The error names the setting, and deleting znodes lets writes resume."""
    node = single[1]
    node.start(single.initial, "--set", "storage.quota_bytes=1MiB")
    node.wait_ready()
    async with connect(node.client, request_timeout_s=10.0) as client:
        await client.create("/n", b"")
        with pytest.raises(NoSpaceError, match=r"storage\.quota_bytes") as refusal:
            await fill(client)
        assert "disk" not in str(refusal.value)
        for name in await client.children("/n"):
            await client.delete(f"/n/{name}")
        await writable(client)


def free_bytes(mount_point: Path) -> int:
    """What can still be written there."""
    found = os.statvfs(mount_point)
    return found.f_bavail * found.f_frsize
