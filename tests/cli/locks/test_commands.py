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
from coord_client import Client
from coord_client.recipes import Lock
from tests.support.client.memory_cluster import MemoryCluster
from tests.support.polling import until

Meanwhile = Callable[[MemoryCluster, Client], None]


class Service:
    """An in-memory server to which successive commands connect.

    ``meanwhile`` is called once the file ``started`` exists.
    """

    def __init__(self, directory: Path) -> None:
        self.cluster = MemoryCluster()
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
def service(tmp_path: Path) -> Service:
    """A service that has nothing in it."""
    return Service(tmp_path)


def _python(program: str) -> list[str]:
    return ["--", sys.executable, "-c", program]


def _waiting_program(service: Service, *, stubborn: bool = False) -> list[str]:
    """A command that creates the file ``service.started``, then waits for a signal."""
    ignore = "signal.signal(signal.SIGTERM, signal.SIG_IGN);" if stubborn else ""
    return _python(
        f"import pathlib, signal; {ignore} pathlib.Path({str(service.started)!r}).touch();"
        "signal.pause()"
    )


@pytest.mark.slow
@pytest.mark.parametrize(("verb", "role"), [("elect", "leader"), ("lock", "holder")])
def test_the_command_gets_token_role_path_and_guard_in_its_environment(
    service: Service, tmp_path: Path, verb: str, role: str
) -> None:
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
def test_the_commands_exit_code_is_passed_through(service: Service, verb: str) -> None:
    assert service.run(verb, "/job", *_python("raise SystemExit(7)")).exit_code == 7


@pytest.mark.slow
def test_the_lock_is_released_on_exit_and_the_next_holder_gets_a_higher_token(
    service: Service,
) -> None:
    tokens = [
        json.loads(service.run("lock", "--json", "/job", *_python("")).stdout)["token"]
        for _ in range(2)
    ]

    assert tokens[0] < tokens[1]


@pytest.mark.slow
@pytest.mark.parametrize("stubborn", [False, True], ids=["obedient", "stubborn"])
def test_session_expiry_kills_the_command_even_if_it_ignores_sigterm(
    service: Service, stubborn: bool, caplog
) -> None:
    service.meanwhile = lambda cluster, client: cluster.expire(client.session_id)
    result = service.run("lock", "/job", *_waiting_program(service, stubborn=stubborn))

    assert result.exit_code == exits.TEMPORARY, result.output
    assert "lock /job was lost" in result.stderr
    assert "lost the lock" not in caplog.text


def test_sigterm_is_forwarded_to_the_command(service: Service) -> None:
    service.meanwhile = lambda _cluster, _client: os.kill(os.getpid(), signal.SIGTERM)
    result = service.run("lock", "/job", *_waiting_program(service))

    assert result.exit_code == exits.of_signal(signal.SIGTERM)


@pytest.mark.slow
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


def test_an_ignored_sighup_stays_ignored_in_coord_lock_and_its_command(
    service: Service, tmp_path: Path
) -> None:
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


def test_sigint_while_waiting_for_the_lock_exits_without_running_the_command(
    service: Service, tmp_path: Path
) -> None:
    service.holder_first = "/job"
    service.started.touch()
    service.meanwhile = lambda _cluster, _client: os.kill(os.getpid(), signal.SIGINT)
    ran = tmp_path / "ran"
    result = service.run("lock", "/job", "--", "touch", str(ran))

    assert result.exit_code == exits.INTERRUPTED
    assert not ran.exists()


@pytest.mark.parametrize("wait_s", ["0", "0.05"])
def test_the_command_does_not_run_if_the_wait_option_times_out(
    service: Service, tmp_path: Path, wait_s: str
) -> None:
    service.holder_first = "/job"
    ran = tmp_path / "ran"
    result = service.run("lock", "--wait", wait_s, "/job", "--", "touch", str(ran))

    assert result.exit_code == exits.TEMPORARY
    assert "not obtained" in result.stderr
    assert not ran.exists()


def test_wait_0_obtains_a_free_lock(service: Service) -> None:
    """A zero timeout must not expire before the first attempt."""
    result = service.run("lock", "--wait", "0", "/job", *_python("raise SystemExit(7)"))

    assert result.exit_code == 7, result.output


@pytest.mark.slow
def test_the_again_option_reruns_the_command_with_a_higher_token_after_expiry(
    service: Service, tmp_path: Path
) -> None:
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


def test_the_again_option_does_not_rerun_the_command_after_sigterm(
    service: Service, tmp_path: Path
) -> None:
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


def test_the_again_option_does_not_rerun_a_command_that_exits_with_75(service: Service) -> None:
    """Exit code 75 reports a lost lock, but other programs use this sysexits.h code too."""
    program = (
        f"import pathlib; started = pathlib.Path({str(service.started)!r});"
        "first = not started.exists(); started.touch(); raise SystemExit(75 * first)"
    )
    result = service.run("lock", "--again", "/job", *_python(program))

    assert result.exit_code == 75
    assert "lost" not in result.stderr


def test_create_ephemeral_exits_when_its_session_expires(
    service: Service, monkeypatch: pytest.MonkeyPatch
) -> None:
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
def test_a_missing_or_non_executable_command_exits_with_127_or_126(
    service: Service, command: str, code: int
) -> None:
    """A shell uses the same codes."""
    result = service.run("lock", "/job", "--", command)

    assert result.exit_code == code
    assert command in result.stderr


def test_a_grace_period_above_the_limit_is_a_usage_error(service: Service) -> None:
    """If it exceeded the lease that remains between heartbeats, healthy commands would be
    stopped.
    """
    result = service.run("lock", "--grace", "7", "/job", *_python(""))

    assert result.exit_code == exits.USAGE
    assert "must be at most 5s" in result.stderr
    assert service.run("lock", "--grace", "5", "/job", *_python("")).exit_code == 0


def test_command_is_required(service: Service) -> None:
    assert service.run("elect", "/job").exit_code == exits.USAGE


@pytest.mark.integration
def test_sigterm_ends_elect_during_an_outage(coord_cluster):
    """The release cannot be sent, and elect must not wait for the hour that --timeout allows."""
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


@pytest.mark.integration
@pytest.mark.parametrize(
    ("verb", "identity", "name"),
    [("lock", "nightly", "coord nightly"), ("elect", "x" + "é" * 200, "coord x" + "é" * 124)],
    ids=["lock", "elect with a long identity"],
)
def test_the_session_is_named_after_the_identity(coord_cluster, verb, identity, name) -> None:
    argv = [sys.executable, "-m", "coord", verb, "--hosts", coord_cluster.hosts]
    argv += ["--identity", identity, "/named-" + verb, *_python("print(flush=True); input()")]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        names = [it.client_name for it in coord_cluster.sessions()]
        process.communicate(b"\n", timeout=60)
    assert name in names
