"""The supervisor of a local cluster, with stub nodes that are real processes."""

from __future__ import annotations

import asyncio
import os
import shutil
import signal
import socket
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from coord.cli.dev.layout import DevNode, Layout
from coord.cli.dev.supervisor import Running, Supervisor
from coord.model.errors import ConfigError
from tests.support.cluster.descendants import dev_port, is_running
from tests.support.polling import until

ROOT = Path(__file__).parents[3]
STUB = Path(__file__).parents[1] / "stub_node.py"


def _stub(*behaviour: str) -> Callable[[DevNode], list[str]]:
    def command(node: DevNode) -> list[str]:
        return [sys.executable, str(STUB), str(node.client_port), str(node.id), *behaviour]

    return command


@asynccontextmanager
async def _supervised(
    directory: Path,
    events: list[dict[str, Any]],
    *behaviour: str,
    restart: bool = True,
    restart_after_s: float = 0.01,
) -> AsyncIterator[Supervisor]:
    layout = Layout.of(directory, dev_port(2), 2)
    layout.prepare()
    supervisor = Supervisor(
        layout,
        restart=restart,
        report=events.append,
        command=_stub(*behaviour),
        restart_after_s=restart_after_s,
        stop_within_s=0.2,
    )
    running = asyncio.create_task(supervisor.run())
    try:
        await supervisor.wait_ready()
        yield supervisor
    finally:
        supervisor.stop()
        await running


def pid_of(running: Running) -> int | None:
    """The current PID. It is a function so that type checkers expect the value to change."""
    return running.pid


@pytest.mark.slow
async def test_killed_node_is_restarted_and_reported(tmp_path: Path) -> None:
    """A node that dies is reported with its signal, then runs again under a new process."""
    events: list[dict[str, Any]] = []
    async with _supervised(tmp_path, events) as supervisor:
        victim = supervisor.running[1]
        old = victim.pid
        assert old is not None
        os.kill(old, signal.SIGKILL)
        await until(lambda: len(events) == 2)
        new = victim.pid

    assert events == [
        {"event": "exit", "id": 2, "pid": old, "code": -signal.SIGKILL},
        {"event": "restart", "id": 2, "pid": new},
    ]
    assert new not in {None, old}


@pytest.mark.slow
async def test_with_no_restart_killed_nodes_are_reported_and_not_restarted(tmp_path: Path) -> None:
    events: list[dict[str, Any]] = []
    async with _supervised(tmp_path, events, restart=False) as supervisor:
        for one in supervisor.running:
            assert one.pid is not None
            os.kill(one.pid, signal.SIGKILL)
        await until(lambda: len(events) == 2)

    assert {(event["event"], event["id"]) for event in events} == {("exit", 1), ("exit", 2)}


@pytest.mark.slow
@pytest.mark.parametrize("behaviour", ["plain", "stubborn"])
async def test_stop_leaves_no_process(tmp_path: Path, behaviour: str) -> None:
    """A node that ignores SIGTERM is killed too. No exit event is reported."""
    events: list[dict[str, Any]] = []
    async with _supervised(tmp_path, events, behaviour) as supervisor:
        pids = [one.pid for one in supervisor.running if one.pid is not None]

    assert len(pids) == 2
    assert not any(map(is_running, pids))
    assert events == []


@pytest.mark.slow
async def test_stop_resumes_a_node_paused_by_sigstop_so_that_sigterm_ends_it(
    tmp_path: Path,
) -> None:
    async with _supervised(tmp_path, []) as supervisor:
        pid = supervisor.running[0].pid
        assert pid is not None
        os.kill(pid, signal.SIGSTOP)

    assert supervisor.running[0].exits == [-signal.SIGTERM]


@pytest.mark.slow
async def test_a_node_stopped_on_request_is_not_restarted_until_it_is_started(
    tmp_path: Path,
) -> None:
    """Repeating the stop or the start changes nothing."""
    events: list[dict[str, Any]] = []
    async with _supervised(tmp_path, events) as supervisor:
        first, second = supervisor.running
        old = second.pid
        (stopped,) = await supervisor.stop_nodes([2])
        assert (stopped, stopped.pid) == (second, None)
        assert first.pid is not None
        await supervisor.stop_nodes([2])
        os.kill(first.pid, signal.SIGKILL)
        await until(lambda: events[-1]["event"] == "restart")
        assert pid_of(second) is None
        (started,) = await supervisor.start_nodes([2])
        new = started.pid
        await supervisor.start_nodes([1, 2])
        assert pid_of(second) == new

    assert new not in {None, old}
    assert [event for event in events if event["id"] == 2] == [
        {"event": "stop", "id": 2, "pid": old, "code": -signal.SIGTERM},
        {"event": "start", "id": 2, "pid": new},
    ]


@pytest.mark.slow
@pytest.mark.parametrize("is_usable", [True, False])
async def test_a_stopped_node_can_be_started_after_its_directory_is_deleted(
    tmp_path: Path, is_usable: bool
) -> None:
    """If the directory cannot be recreated, the other nodes keep running."""
    async with _supervised(tmp_path, []) as supervisor:
        first, second = supervisor.running
        other = first.pid
        await supervisor.stop_nodes([2])
        shutil.rmtree(second.node.directory)
        if not is_usable:
            second.node.directory.write_text("in the way")
        await supervisor.start_nodes([2])

        assert second.pid is not None
        assert first.pid == other
        assert second.node.log_file.exists() is is_usable


@pytest.mark.slow
async def test_a_node_can_be_started_after_all_nodes_were_stopped(tmp_path: Path) -> None:
    events: list[dict[str, Any]] = []
    async with _supervised(tmp_path, events, "stubborn", restart=False) as supervisor:
        await supervisor.stop_nodes([1, 2])
        assert [one.pid for one in supervisor.running] == [None, None]
        await supervisor.start_nodes([2])
        assert supervisor.running[1].pid is not None

    assert [event["event"] for event in events] == ["stop", "stop", "start"]


@pytest.mark.slow
async def test_with_no_restart_a_killed_node_can_be_started_on_request(tmp_path: Path) -> None:
    events: list[dict[str, Any]] = []
    async with _supervised(tmp_path, events, restart=False) as supervisor:
        victim = supervisor.running[0]
        assert victim.pid is not None
        os.kill(victim.pid, signal.SIGKILL)
        await until(lambda: bool(events))
        await supervisor.start_nodes([1])
        assert victim.pid is not None

    assert [event["event"] for event in events] == ["exit", "start"]


@pytest.mark.slow
async def test_stopping_a_node_cancels_its_pending_restart(tmp_path: Path) -> None:
    events: list[dict[str, Any]] = []
    async with _supervised(tmp_path, events, restart_after_s=3_600.0) as supervisor:
        victim = supervisor.running[0]
        assert victim.pid is not None
        os.kill(victim.pid, signal.SIGKILL)
        await until(lambda: bool(events))
        await supervisor.stop_nodes([1])
        await supervisor.start_nodes([1])

    assert [event["event"] for event in events] == ["exit", "start"]


async def test_a_node_that_exits_at_startup_is_reported_with_its_exit_code_and_log(
    tmp_path: Path,
) -> None:
    layout = Layout.of(tmp_path, dev_port(1), 1)
    layout.prepare()
    program = "import sys; print('unknown key: colour'); sys.exit(78)"
    supervisor = Supervisor(
        layout,
        restart=True,
        report=lambda _event: None,
        command=lambda _node: [sys.executable, "-c", program],
    )
    running = asyncio.create_task(supervisor.run())
    with pytest.raises(ConfigError) as caught:
        await supervisor.wait_ready()
    supervisor.stop()
    await running

    assert "server 1 exited with code 78" in str(caught.value)
    assert "unknown key: colour" in str(caught.value)


@pytest.mark.skipif(sys.platform != "linux", reason="needs prctl and /proc")
async def test_nodes_die_with_a_killed_supervisor(tmp_path: Path) -> None:
    """This includes nodes that ignore SIGTERM."""
    port = dev_port(2)
    program = f"""
import asyncio, sys
from pathlib import Path
sys.path[:0] = [{str(ROOT)!r}]
from coord.cli.dev.layout import Layout
from coord.cli.dev.supervisor import Running, Supervisor
async def main():
    layout = Layout.of(Path({str(tmp_path)!r}), {port}, 2)
    layout.prepare()
    command = lambda n: [sys.executable, {str(STUB)!r}, str(n.client_port), str(n.id), "stubborn"]
    supervisor = Supervisor(layout, restart=True, report=print, command=command)
    running = asyncio.create_task(supervisor.run())
    await supervisor.wait_ready()
    print(*(one.pid for one in supervisor.running), flush=True)
    await running
asyncio.run(main())
"""
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", program, stdout=asyncio.subprocess.PIPE
    )
    assert process.stdout is not None
    pids = [int(word) for word in (await process.stdout.readline()).split()]
    assert len(pids) == 2
    assert all(map(is_running, pids))
    process.kill()
    await process.wait()

    await until(lambda: not any(map(is_running, pids)))


def test_a_directory_cannot_be_reused_with_a_different_number_of_servers(tmp_path: Path) -> None:
    """The ports and members are stored in the data."""
    Layout.of(tmp_path, 7_000, 3).prepare()
    Layout.of(tmp_path, 7_000, 3).prepare()

    with pytest.raises(ConfigError, match="holds a cluster of 3 servers on port 7000"):
        Layout.of(tmp_path, 7_000, 5).prepare()


def test_check_ports_names_a_port_that_is_in_use(tmp_path: Path) -> None:
    layout = Layout.of(tmp_path, dev_port(1), 1)
    with socket.socket() as other:
        other.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        other.bind(("127.0.0.1", layout.port))
        other.listen()
        with pytest.raises(ConfigError, match=f"port {layout.port} is taken"):
            layout.check_ports()
    layout.check_ports()


def test_client_ports_are_consecutive_and_peer_ports_are_100_higher() -> None:
    layout = Layout.of(Path("x"), 2181, 3)

    assert layout.hosts == "127.0.0.1:2181,127.0.0.1:2182,127.0.0.1:2183"
    assert [node.peer for node in layout.nodes] == [f"127.0.0.1:{2281 + k}" for k in range(3)]


def test_observers_can_be_added_to_a_directory(tmp_path):
    """They are numbered after the voters, are not initial members, and cannot be omitted later."""
    Layout.of(tmp_path, 7_000, 1).prepare()
    layout = Layout.of(tmp_path, 7_000, 1, observers=2)
    layout.prepare()
    commands = [layout.command_of(node) for node in layout.nodes]

    assert ["--observer" in command for command in commands] == [False, True, True]
    assert [command.count("--member") for command in commands] == [1, 1, 1]
    with pytest.raises(ConfigError, match="--observers 2 or more"):
        Layout.of(tmp_path, 7_000, 1).prepare()
