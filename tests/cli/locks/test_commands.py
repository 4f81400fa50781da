"""``coord elect`` and ``coord lock``: the real client and server, real commands."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from coord.cli.common import exits
from coord.cli.common import signals as waiting
from coord.cli.common.context import Target
from coord.cli.locks.job import Command
from coord.cli.root import root
from coord.model.features import FEATURE_LEVEL
from coord_client import Client
from coord_client.recipes import Lock
from tests.support.client.helpers import on_both_lock_paths
from tests.support.client.memory_cluster import MemoryCluster
from tests.support.polling import until

Meanwhile = Callable[[MemoryCluster, Client], None]


class Service:
    """A server in memory that one command after another connects to.

    ``meanwhile`` happens once the command under test has written ``signal_file``.
    """

    def __init__(self, directory: Path, feature_level: int) -> None:
        self.cluster = MemoryCluster(feature_level)
        self.started = directory / "started"
        self.meanwhile: Meanwhile | None = None
        self.holder_first = ""

    @asynccontextmanager
    async def open(self, target: Target) -> AsyncIterator[Client]:
        """In place of ``coord_client.connect``."""
        del target
        async with Client(self.cluster.connect_string, dial=self.cluster.dial) as client:
            if self.holder_first:
                await Lock(client, self.holder_first).acquire()
            watching = asyncio.create_task(self._act(client))
            try:
                yield client
            finally:
                watching.cancel()

    async def _act(self, client: Client) -> None:
        await until(self.started.exists)
        if self.meanwhile is not None:
            self.meanwhile(self.cluster, client)

    def run(self, *argv: str) -> Result:
        """Run ``coord`` with these arguments."""
        return CliRunner().invoke(root, list(argv), obj=self.open)


@pytest.fixture
def feature_level() -> int:
    """The cluster's. ``on_both_lock_paths`` overrides it."""
    return FEATURE_LEVEL


@pytest.fixture
def service(tmp_path: Path, feature_level: int) -> Service:
    """A service that has nothing in it."""
    return Service(tmp_path, feature_level)


def _python(program: str) -> list[str]:
    return ["--", sys.executable, "-c", program]


def _waiting_program(service: Service, *, stubborn: bool = False) -> list[str]:
    """A command that says that it runs, then waits to be ended."""
    ignore = "signal.signal(signal.SIGTERM, signal.SIG_IGN);" if stubborn else ""
    return _python(
        f"import pathlib, signal; {ignore} pathlib.Path({str(service.started)!r}).touch();"
        "signal.pause()"
    )


@pytest.mark.slow
@pytest.mark.parametrize(("verb", "role"), [("elect", "leader"), ("lock", "holder")])
def test_command_knows_its_hold(service: Service, tmp_path: Path, verb: str, role: str) -> None:
    """The command finds token, role, path and the record for a guard in its environment."""
    told = tmp_path / "told"
    program = (
        "import json, os; json.dump({k: v for k, v in os.environ.items() if 'COORD_' in k},"
        f"open({str(told)!r}, 'w'))"
    )
    result = service.run(verb, "--json", "--hosts", "h1,h2", "/job", *_python(program))
    found = json.loads(told.read_text(encoding="utf-8"))

    assert result.exit_code == 0, result.output
    assert found["COORD_ROLE"] == role
    assert found["COORD_PATH"] == "/job"
    assert found["COORD_HOSTS"] == "h1,h2"
    assert found["COORD_GUARD"].startswith("/job/")
    assert json.loads(result.stdout) == {
        "event": "held",
        "path": "/job",
        "token": int(found["COORD_TOKEN"]),
    }


@pytest.mark.slow
@pytest.mark.parametrize("verb", ["elect", "lock"])
def test_exit_code_is_the_commands(service: Service, verb: str) -> None:
    """What the command returns is what a script sees."""
    assert service.run(verb, "/job", *_python("raise SystemExit(7)")).exit_code == 7


@pytest.mark.slow
def test_hold_is_released_at_the_end(service: Service) -> None:
    """The next one holds at once, under a greater token."""
    tokens = [
        json.loads(service.run("lock", "--json", "/job", *_python("")).stdout)["token"]
        for _ in range(2)
    ]

    assert tokens[0] < tokens[1]


@pytest.mark.slow
@pytest.mark.parametrize("stubborn", [False, True], ids=["obedient", "stubborn"])
def test_lost_hold_ends_the_command(service: Service, stubborn: bool, caplog) -> None:
    """When the session has expired the command is killed, whatever it thinks of signals."""
    service.meanwhile = lambda cluster, client: cluster.expire(client.session_id)
    result = service.run("lock", "/job", *_waiting_program(service, stubborn=stubborn))

    assert result.exit_code == exits.TEMPORARY, result.output
    assert "lock /job was lost" in result.stderr
    assert "lost the lock" not in caplog.text


def test_signal_reaches_the_command(service: Service) -> None:
    """SIGTERM to `coord lock` ends the command first; its end decides the exit code."""
    service.meanwhile = lambda _cluster, _client: os.kill(os.getpid(), signal.SIGTERM)
    result = service.run("lock", "/job", *_waiting_program(service))

    assert result.exit_code == exits.of_signal(signal.SIGTERM)


@pytest.mark.slow
@on_both_lock_paths
def test_next_client_waits_until_the_command_is_dead(service, monkeypatch) -> None:
    """Deleting the holder znode does not pass the lock on while the kill is under way."""
    kill, order = Command.kill, []

    def slow_kill(command):
        asyncio.get_running_loop().call_later(0.2, lambda: (order.append("kill"), kill(command)))

    async def take_over(client):
        await client.delete("/job/holder")
        await Lock(client, "/job").acquire()
        order.append("next holder")

    monkeypatch.setattr(Command, "kill", slow_kill)
    # A renewal just after the loss would end the lease, and the guardian would kill first.
    monkeypatch.setattr(Command, "renew", lambda _command: None)
    service.meanwhile = lambda _cluster, client: client.spawn(take_over(client), "take-over")
    result = service.run("lock", "/job", *_waiting_program(service))

    assert result.exit_code == exits.TEMPORARY
    assert order[0] == "kill"


def test_nohup_is_for_the_command_too(service: Service, tmp_path: Path) -> None:
    """A hangup that was ignored when `coord lock` began ends neither it nor its command."""
    told = tmp_path / "told"
    seen: list[object] = []

    def look(_cluster: MemoryCluster, _client: Client) -> None:
        seen.append(signal.getsignal(signal.SIGHUP))
        os.kill(os.getpid(), signal.SIGTERM)

    service.meanwhile = look
    program = (
        "import pathlib, signal;"
        f"pathlib.Path({str(told)!r}).write_text(signal.getsignal(signal.SIGHUP).name);"
        f"pathlib.Path({str(service.started)!r}).touch(); signal.pause()"
    )
    before = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        service.run("lock", "/job", *_python(program))
    finally:
        signal.signal(signal.SIGHUP, before)

    assert seen == [signal.SIG_IGN]
    assert told.read_text(encoding="ascii") == "SIG_IGN"


@on_both_lock_paths
def test_signal_while_waiting_in_the_queue(service: Service, tmp_path: Path) -> None:
    """Interrupted before it holds: the command never runs, and it leaves the queue."""
    service.holder_first = "/job"
    service.started.touch()
    service.meanwhile = lambda _cluster, _client: os.kill(os.getpid(), signal.SIGINT)
    ran = tmp_path / "ran"
    result = service.run("lock", "/job", "--", "touch", str(ran))

    assert result.exit_code == exits.INTERRUPTED
    assert not ran.exists()


@on_both_lock_paths
@pytest.mark.parametrize("wait_s", ["0", "0.05"])
def test_not_obtained_in_time(service: Service, tmp_path: Path, wait_s: str) -> None:
    """--wait bounds the waiting; the command never runs."""
    service.holder_first = "/job"
    ran = tmp_path / "ran"
    result = service.run("lock", "--wait", wait_s, "/job", "--", "touch", str(ran))

    assert result.exit_code == exits.TEMPORARY
    assert "not obtained" in result.stderr
    assert not ran.exists()


def test_a_free_lock_is_obtained_without_waiting(service: Service) -> None:
    """--wait 0 gives up if others hold it, not before anybody was asked."""
    result = service.run("lock", "--wait", "0", "/job", *_python("raise SystemExit(7)"))

    assert result.exit_code == 7, result.output


@pytest.mark.slow
def test_again_waits_for_the_next_turn(service: Service, tmp_path: Path) -> None:
    """With --again a lost hold is followed by another, under a greater token."""
    tokens = tmp_path / "tokens"
    service.meanwhile = lambda cluster, client: cluster.expire(client.session_id)
    program = (
        f"import os, pathlib, signal; f = open({str(tokens)!r}, 'a');"
        "print(os.environ['COORD_TOKEN'], file=f, flush=True);"
        f"first = not pathlib.Path({str(service.started)!r}).exists();"
        f"pathlib.Path({str(service.started)!r}).touch();"
        "first and signal.pause()"
    )
    result = service.run("elect", "--again", "/job", *_python(program))
    first, second = map(int, tokens.read_text(encoding="ascii").split())

    assert result.exit_code == 0, result.output
    assert first < second


def test_again_ends_when_told_to(service: Service, tmp_path: Path) -> None:
    """A command that was asked to end is not started anew if the hold is lost meanwhile."""
    runs = tmp_path / "runs"

    def stop_and_lose(cluster: MemoryCluster, client: Client) -> None:
        os.kill(os.getpid(), signal.SIGTERM)
        cluster.expire(client.session_id)

    service.meanwhile = stop_and_lose
    program = (
        "import pathlib, signal; signal.signal(signal.SIGTERM, signal.SIG_IGN);"
        f"print(file=open({str(runs)!r}, 'a'));"
        f"first = not pathlib.Path({str(service.started)!r}).exists();"
        f"pathlib.Path({str(service.started)!r}).touch();"
        "first and signal.pause()"
    )
    result = service.run("lock", "--again", "/job", *_python(program))

    assert result.exit_code == exits.TEMPORARY, result.output
    assert runs.read_text(encoding="ascii") == "\n"


def test_again_leaves_the_commands_own_75_alone(service: Service) -> None:
    """A code of sysexits.h that other programs use too: nothing was lost."""
    program = (
        f"import pathlib; started = pathlib.Path({str(service.started)!r});"
        "first = not started.exists(); started.touch(); raise SystemExit(75 * first)"
    )
    result = service.run("lock", "--again", "/job", *_python(program))

    assert result.exit_code == 75
    assert "lost" not in result.stderr


def test_an_ephemeral_node_that_is_gone_is_not_held(
    service: Service, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`coord create -e` ends with the session that owns its node."""
    interrupted = waiting.interrupted

    async def say_that_it_is_held() -> int:
        service.started.touch()
        return await interrupted()

    monkeypatch.setattr(waiting, "interrupted", say_that_it_is_held)
    service.meanwhile = lambda cluster, client: cluster.expire(client.session_id)
    result = service.run("create", "-e", "/here")

    assert result.exit_code == exits.TEMPORARY
    assert "/here was deleted" in result.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "code"), [("/no/such/command", exits.NOT_FOUND), ("/", exits.NOT_EXECUTABLE)]
)
def test_command_that_cannot_start(service: Service, command: str, code: int) -> None:
    """As in a shell: 127 where there is none, 126 where it cannot be executed."""
    result = service.run("lock", "/job", "--", command)

    assert result.exit_code == code
    assert command in result.stderr


def test_grace_leaves_time_between_heartbeats(service: Service) -> None:
    """A grace that is longer than what a hold always has left would end healthy commands."""
    result = service.run("lock", "--grace", "7", "/job", *_python(""))

    assert result.exit_code == exits.USAGE
    assert "must be at most 5s" in result.stderr
    assert service.run("lock", "--grace", "5", "/job", *_python("")).exit_code == 0


def test_command_is_required(service: Service) -> None:
    """Without a command there is nothing to hold for."""
    assert service.run("elect", "/job").exit_code == exits.USAGE


@pytest.mark.integration
def test_sigterm_ends_elect_during_an_outage(coord_cluster):
    """The release cannot be sent, and is not awaited for the hour that --timeout allows."""
    options = ["--again", "--timeout", "3600", "--hosts", coord_cluster.hosts]
    job = ["sh", "-c", "echo leading; exec sleep 3600"]
    command = [sys.executable, "-m", "coord", "elect", *options, "/leader", "--", *job]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        try:
            assert process.stdout.readline() == b"leading\n"
            coord_cluster.kill_all()
            process.terminate()
            _, notes = process.communicate(timeout=30)
        finally:
            process.kill()
    assert process.returncode == 128 + signal.SIGTERM
    assert b"will be released when the session ends" in notes
