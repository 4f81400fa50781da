"""The control socket of ``coord dev``, its subcommands, and the settings of its servers."""

from __future__ import annotations

import asyncio
import json
import socket
import stat
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from coord.cli.common import exits
from coord.cli.dev import control as dev_control
from coord.cli.dev.control import ADDRESS_BYTES_MAX, LINE_BYTES_MAX, SOCKET, ask, served
from coord.cli.dev.layout import Layout
from coord.cli.dev.settings import with_checked_settings
from coord.cli.root import root
from coord.cli.server.serve import config_of, serve_command
from coord.model.errors import ConfigError, ConnectionLostError, OperationTimeoutError

STOP = {"do": "stop", "nodes": [2]}
STOPPED = {"id": 2, "state": "stopped", "pid": None}


async def _stopped(request: dict[str, Any]) -> dict[str, Any]:
    assert request == STOP
    return {"nodes": [STOPPED]}


async def _in_thread(function: Callable[[], Any]) -> Any:
    return await asyncio.to_thread(function)


async def test_the_socket_answers_requests_is_private_and_is_removed_on_exit(
    tmp_path: Path,
) -> None:
    async with served(tmp_path, _stopped) as failure:
        assert not failure
        mode = (tmp_path / SOCKET).stat().st_mode
        assert stat.S_ISSOCK(mode)
        assert stat.S_IMODE(mode) == 0o600
        assert await _in_thread(lambda: ask(tmp_path, STOP, 10.0)) == [STOPPED]
    assert not (tmp_path / SOCKET).exists()


async def test_the_socket_works_in_a_directory_too_long_for_a_socket_address(
    tmp_path: Path,
) -> None:
    directory = tmp_path / ("d" * ADDRESS_BYTES_MAX)
    directory.mkdir()
    async with served(directory, _stopped) as failure:
        assert not failure
        assert (directory / SOCKET).is_socket()
        assert await _in_thread(lambda: ask(directory, STOP, 10.0)) == [STOPPED]
    assert not (directory / SOCKET).exists()


async def test_a_second_coord_dev_in_a_directory_is_refused_and_the_first_continues(
    tmp_path: Path,
) -> None:
    async with served(tmp_path, _stopped):

        async def second() -> None:
            async with served(tmp_path, _stopped):
                raise AssertionError("two serve one directory")

        with pytest.raises(ConfigError, match="another coord dev is running"):
            await second()
        assert await _in_thread(lambda: ask(tmp_path, STOP, 10.0)) == [STOPPED]


async def test_stale_socket_is_replaced(tmp_path: Path) -> None:
    """A killed process leaves its socket file behind."""
    with socket.socket(socket.AF_UNIX) as left:
        left.bind(str(tmp_path / SOCKET))
    with pytest.raises(ConfigError, match="coord dev is not running"):
        ask(tmp_path, STOP, 10.0)
    async with served(tmp_path, _stopped):
        assert await _in_thread(lambda: ask(tmp_path, STOP, 10.0)) == [STOPPED]


async def test_a_failure_to_create_the_socket_is_reported_but_not_fatal(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Some file systems do not support sockets. The cluster then runs without remote control."""

    def refuse(_path: Path) -> socket.socket:
        raise OSError(95, "Operation not supported")

    monkeypatch.setattr(dev_control, "_listening", refuse)
    async with served(tmp_path, _stopped) as failure:
        assert failure == "Operation not supported"


@pytest.mark.parametrize(
    "line",
    [b"", b"\n", b"{}\n", b"[]\n", b'{"nodes": ["1"]}\n', b"\xff\n", b"x" * (LINE_BYTES_MAX + 9)],
)
async def test_an_invalid_request_gets_an_error_and_the_next_request_is_served(
    tmp_path: Path, line: bytes
) -> None:
    async with served(tmp_path, _stopped):
        reader, writer = await asyncio.open_unix_connection(tmp_path / SOCKET)
        writer.write(line)
        writer.write_eof()
        assert "invalid request" in json.loads(await reader.readline())["error"]
        writer.close()
        assert await _in_thread(lambda: ask(tmp_path, STOP, 10.0)) == [STOPPED]


async def test_an_error_reply_a_timeout_and_a_disconnect_raise_different_errors(
    tmp_path: Path,
) -> None:
    never = asyncio.Event()

    async def refuse(_: dict[str, Any]) -> dict[str, Any]:
        return {"error": "not now"}

    async def hang(_: dict[str, Any]) -> dict[str, Any]:
        await never.wait()
        return {}

    async def die(_: dict[str, Any]) -> dict[str, Any]:
        raise OSError

    for handle, error, text in (
        (refuse, ConfigError, "not now"),
        (hang, OperationTimeoutError, "no answer within 0.1 s"),
        (die, ConnectionLostError, "exited before replying"),
    ):
        async with served(tmp_path, handle):
            with pytest.raises(error, match=text):
                await _in_thread(lambda: ask(tmp_path, STOP, 0.1))
    never.set()


# --- the commands -------------------------------------------------------------------------------


def _run(*argv: str) -> Result:
    return CliRunner().invoke(root, ["dev", *argv])


def _prepared(directory: Path) -> Path:
    Layout.of(directory, 4000, 3).prepare()
    return directory


def test_stop_and_start_report_a_missing_directory_or_a_cluster_that_is_not_running(
    tmp_path: Path,
) -> None:
    nothing = _run("stop", "1", "--dir", str(tmp_path / "none"))
    assert nothing.exit_code == exits.CONFIG
    assert "is not a coord dev directory" in nothing.stderr
    idle = _run("--dir", str(_prepared(tmp_path)), "start", "1")
    assert idle.exit_code == exits.CONFIG
    assert "coord dev is not running in" in idle.stderr


@pytest.mark.parametrize(
    ("argv", "complaint"),
    [
        (["stop"], "Missing argument"),
        (["stop", "4"], "there is no server 4: server IDs are 1 to 3"),
        (["stop", "0"], "not in the range"),
        (["stop", "two"], "not a valid integer"),
        (["--nodes", "3", "stop", "1"], "--nodes cannot be used with"),
        (["--set", "log.level=info", "start", "1"], "--set cannot be used with"),
        (["restart", "1"], "No such command"),
    ],
)
def test_invalid_arguments_are_usage_errors(
    tmp_path: Path, argv: list[str], complaint: str
) -> None:
    result = _run("--dir", str(_prepared(tmp_path)), *argv)

    assert result.exit_code == exits.USAGE
    assert complaint in result.stderr


@pytest.mark.parametrize(
    ("settings", "complaints"),
    [
        (["raft.hartbeat_ms=1", "colour=red"], ["did you mean raft.heartbeat_ms?", "colour"]),
        (["log.level"], ["KEY=VALUE"]),
        (["log.level=loud", "storage.quota_bytes=much"], ["log.level = 'loud'", "quota_bytes"]),
        (["raft.heartbeat_ms=5s"], ["raft.heartbeat_ms", "must be"]),
        (["node.client=127.0.0.1:1"], ["managed by coord dev"]),
        (["cluster.initial=1=127.0.0.1:1"], ["managed by coord dev"]),
    ],
)
def test_invalid_settings_are_reported_before_the_directory_is_created(
    tmp_path: Path, settings: list[str], complaints: list[str]
) -> None:
    directory = tmp_path / "cluster"
    given = [part for setting in settings for part in ("--set", setting)]
    result = _run("--dir", str(directory), *given)

    assert result.exit_code == exits.CONFIG
    for complaint in complaints:
        assert complaint in result.stderr
    assert not directory.exists()


def test_settings_are_appended_to_every_nodes_command_line(tmp_path: Path) -> None:
    layout = Layout.of(tmp_path, 4000, 3, ("log.level=debug", "raft.heartbeat_ms=50"))

    for node in layout.nodes:
        tail = layout.command_of(node)[-4:]
        assert tail == ["--set", "log.level=debug", "--set", "raft.heartbeat_ms=50"]


@pytest.mark.parametrize("chosen", [None, "false", "auto"])
def test_the_servers_trust_loopback_unless_the_user_chooses_a_value(tmp_path, monkeypatch, chosen):
    if chosen:
        monkeypatch.setenv("COORD_LOCAL_TRUST_LOOPBACK", chosen)
    layout = with_checked_settings(Layout.of(tmp_path, 4000, 1, ()))

    with serve_command.make_context("serve", layout.command_of(layout.nodes[0])[4:]) as parsed:
        assert config_of(parsed.params).local.trust_loopback == (chosen or "true")


@pytest.mark.parametrize("given", ["", "/run/dev.sock"])
def test_the_servers_do_not_inherit_a_local_socket(tmp_path, monkeypatch, given):
    """An operator's COORD_LOCAL_SOCKET names the real server's socket, which they must not bind."""
    monkeypatch.setenv("COORD_LOCAL_SOCKET", "/run/coord/coord.sock")
    layout = Layout.of(tmp_path, 4000, 1, (f"local.socket={given}",) if given else ())
    arguments = layout.command_of(layout.nodes[0])[4:]

    with serve_command.make_context("serve", arguments) as parsed:
        assert config_of(parsed.params).local.socket == given
