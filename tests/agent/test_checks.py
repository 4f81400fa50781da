"""Health checks against local servers and commands, and their command-line options."""

from __future__ import annotations

import asyncio
import contextlib
import os
import subprocess
import sys
import uuid

import click
import pytest
from click.testing import CliRunner

from coord.agent.checks import Check, Health, Monitor, probe
from coord.cli.common.checks import check_options
from coord.model.errors import ConfigError
from coord_client import connect
from tests.support.cluster.descendants import is_running
from tests.support.polling import until

PATIENT_S = 60


@contextlib.asynccontextmanager
async def serving(response, requests=None):
    """Answer each request with ``response``, or never if it is None; yield the endpoint."""
    handlers = []

    async def handle(reader, writer):
        handlers.append(asyncio.current_task())
        with contextlib.closing(writer), contextlib.suppress(EOFError, ConnectionError):
            head = await reader.readuntil(b"\r\n\r\n")
            if requests is not None:
                requests.append(head.decode())
            if response is None:
                await reader.read()
            else:
                writer.write(response)

    async with await asyncio.start_server(handle, "127.0.0.1", 0) as server:
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        await until(lambda: handlers)
        await asyncio.gather(*handlers)


async def test_tcp():
    """An open port passes and a closed one gives the system's reason."""
    async with serving(b"") as endpoint:
        check = Check(tcp=endpoint, timeout_s=PATIENT_S)
        assert await probe(check) is None
    assert await probe(check) == "TCP check: Connection refused"


@pytest.mark.parametrize(
    ("response", "failure"),
    [
        (b"HTTP/1.0 200 OK\r\n\r\nfine", None),
        (b"HTTP/1.1 302 Found\r\nLocation: /elsewhere\r\n\r\n", None),
        (b"HTTP/1.1 404\r\n\r\n", "status 404"),
        (b"HTTP/1.1 103 Hints\r\nLink: x\r\n\r\nHTTP/1.1 503 Busy\r\n\r\n", "status 503"),
        (b"SSH-2.0\r\n", "the server sent no HTTP response"),
        (b"", "the server sent no HTTP response"),
    ],
)
async def test_http(response, failure):
    """The final status decides, and the URL's credentials and path are sent encoded."""
    requests = []
    async with serving(response, requests) as endpoint:
        check = Check(http=f"http://u:p@{endpoint}/a b?c=é", timeout_s=PATIENT_S)
        assert await probe(check) == (failure and f"HTTP check: {failure}")
    assert requests[0].startswith(f"GET /a%20b?c=%C3%A9 HTTP/1.1\r\nHost: {endpoint}\r\n")
    assert "Authorization: Basic dTpw\r\n" in requests[0]


async def test_http_timeout():
    """The check fails if the server accepts the connection but never replies."""
    async with serving(None) as endpoint:
        check = Check(http=f"http://{endpoint}", timeout_s=0.1)
        assert await probe(check) == "HTTP check: timed out after 0.1 s"


@pytest.mark.parametrize(
    ("command", "failure"),
    [
        ("true", None),
        ("sleep 600 & true", None),
        (r"seq 100000; printf 'no\033disk\n' >&2; exit 3", r"exit status 3: no\x1bdisk"),
        ("kill -9 $$", "killed by signal 9"),
    ],
)
async def test_command(command, failure):
    """The exit status decides, and the last line of output is the reason."""
    found = await probe(Check(cmd=command, timeout_s=PATIENT_S))
    assert found == (failure and f"command check: {failure}")


@pytest.mark.needs("pgrep")
@pytest.mark.parametrize(
    "command",
    [
        "pgrep -f {}",
        "pgrep -f {} >/dev/null || exit 1",
        "pkill -0 -f {}",
        'name={}; ps axww | grep -q "[${{name%%-*}}]-${{name#*-}}"',
    ],
)
async def test_a_process_search_does_not_match_the_check_command_itself(command):
    """A check that matched its own shell, or the same check of another task, could never fail."""
    name = f"x-{uuid.uuid4().hex}"
    check = Check(cmd=command.format(name), timeout_s=PATIENT_S)
    assert all(await asyncio.gather(*(probe(check) for _ in range(4))))

    process = await asyncio.create_subprocess_exec(name, executable="cat", stdin=subprocess.PIPE)
    assert await probe(check) is None
    await process.communicate(b"\n")


async def test_a_hung_process_search_does_not_delay_other_checks(tmp_path):
    """Otherwise, while `docker ps` hangs, each such check would wait for all others to time out."""
    began = tmp_path / "began"
    hung = asyncio.create_task(probe(Check(cmd=f": ps; touch {began}; sleep 600", timeout_s=600)))
    await until(began.exists)

    assert "timed out" in await probe(Check(cmd=": ps; sleep 600", timeout_s=0.05))
    assert hung.cancel()
    await asyncio.wait([hung])


@pytest.mark.needs("pgrep")
async def test_a_process_search_does_not_match_coords_command_line(coord_cluster):
    """The pattern appears in the --check-cmd option, and here also in the election path."""
    name = uuid.uuid4().hex
    options = ["--hosts", coord_cluster.hosts, "--check-cmd", f"pgrep -f {name}", "--rise", "1"]
    argv = [sys.executable, "-m", "coord", "elect", f"/{name}", *options, "--wait", "0", "true"]
    result = await asyncio.to_thread(subprocess.run, argv, capture_output=True, text=True)

    assert result.returncode == 75
    assert "unhealthy: command check: exit status 1" in result.stderr


@pytest.mark.needs("pgrep")
@pytest.mark.parametrize("command", ["render haproxy out --var service=web", "mirror pull /a ."])
async def test_pgrep_in_a_reload_command_does_not_match_coords_command_line(
    coord_cluster, tmp_path, command
):
    """Otherwise `pkill -f NAME` as the reload command would signal coord too."""
    async with connect(coord_cluster.hosts) as client:
        await client.create("/a/file", b"", make_parents=True)
    options = ["--hosts", coord_cluster.hosts, "--once", "--reload", f"pgrep -f {uuid.uuid4()}"]
    argv = [sys.executable, "-m", "coord", *command.split(), *options]
    env = os.environ | {"STATE_DIRECTORY": str(tmp_path)}
    result = await asyncio.to_thread(
        subprocess.run, argv, capture_output=True, text=True, cwd=tmp_path, env=env
    )

    assert result.returncode == 1
    assert "exited with 1" in result.stderr


async def test_hung_command_is_killed_with_its_children(tmp_path):
    """Neither a timeout nor stopping the monitor leaves a process."""
    assert await probe(Check(cmd="sleep 600", timeout_s=0.05)) == (
        "command check: timed out after 0.05 s"
    )
    pid = tmp_path / "pid"
    async with Monitor(Check(cmd=f"sleep 600 & echo $! > {pid}; wait", timeout_s=PATIENT_S)):
        await until(lambda: pid.exists() and pid.read_text())
    await until(lambda: not is_running(int(pid.read_text())))


def test_rise_and_fall():
    """Only consecutive results change the state, which starts unhealthy."""
    health, states = Health(rise=2, fall=3), ""
    for result in "+-++--+---+-++":
        health.record(None if result == "+" else "down")
        states += "H" if health.healthy else "u"
    assert states == "uuuHHHHHHuuuuH"


def test_changing_failures_are_rate_limited():
    """A new reason is reported at once, unless the text changes with every check."""
    health = Health(rise=1, fall=1)
    assert [health.record(each) for each in "aab"] == [True, False, True]
    assert sum(health.record(f"took {number} ms") for number in range(100)) == 10


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"tcp": "a:1", "cmd": "true"},
        {"tcp": "a"},
        {"http": "localhost/health"},
        {"http": "http://a:port/"},
        {"cmd": " "},
        {"cmd": "true", "rise": 0},
        {"cmd": "true", "interval_s": float("nan")},
    ],
)
def test_invalid_checks(fields):
    """A check that could never work is rejected before it runs."""
    with pytest.raises(ConfigError):
        Check(**fields)


def test_check_options_build_a_check_and_reject_options_without_effect():
    given = []

    @click.command()
    @check_options
    def command(check):
        given.append(check)

    lines = ["", "--check-cmd true --interval 500ms --fall 1", "--rise 1", "--check-tcp 80"]
    lines.append("--check-cmd true --check-status 200")
    assert [CliRunner().invoke(command, line).exit_code for line in lines] == [0, 0, 2, 2, 2]
    assert given == [None, Check(cmd="true", interval_s=0.5, fall=1)]


def _parsed(*words):
    """The Check that the options make, or the usage error."""
    command = click.command()(check_options(lambda check: check))
    try:
        return command.main(list(words), standalone_mode=False)
    except click.UsageError as error:
        return error.message


async def test_all_of_several_checks_must_pass():
    """The failure message names each check that fails."""
    words = ["--check-timeout", str(PATIENT_S), "--check-cmd", "true", "--check-cmd"]
    async with serving(b"") as endpoint:
        assert await probe(_parsed(*words, "true", "--check-tcp", endpoint)) is None
    failure = await probe(_parsed(*words, "exit 3", "--check-tcp", endpoint))
    assert failure == "TCP check: Connection refused; command check 2: exit status 3"


@pytest.mark.parametrize(("good", "failure"), [("200, 400-404", None), ("200", "status 401")])
async def test_check_header_and_check_status_options(good, failure):
    """A custom header replaces the default header of the same name."""
    requests = []
    async with serving(b"HTTP/1.1 401\r\n\r\n", requests) as endpoint:
        words = ["--check-http", f"http://{endpoint}/", "--check-timeout", str(PATIENT_S)]
        headers = ["--check-header", "host: shop", "--check-header", "X-Key: a b"]
        found = await probe(_parsed(*words, *headers, "--check-status", good))
    assert found == (failure and f"HTTP check: {failure}")
    assert requests[0].endswith("\r\nhost: shop\r\nX-Key: a b\r\n\r\n")
    assert "Host:" not in requests[0]


@pytest.mark.parametrize(
    "words",
    [
        ("--check-header", "secret"),
        ("--check-header", "A: secret\r\nB: c"),
        ("--check-status", "2xx"),
        ("--check-status", "299-200"),
    ],
)
def test_bad_http_options(words):
    """The error names the option, and does not show a header's value."""
    message = _parsed("--check-http", "http://127.0.0.1/", *words)
    assert words[0] in message
    assert "secret" not in message


async def test_a_new_check_starts_from_the_current_health():
    """Removing the check makes the monitor healthy."""
    tolerated = []
    async with Monitor(None, on_tolerated=tolerated.append) as monitor:
        monitor.replace(Check(cmd="false", interval_s=PATIENT_S, timeout_s=PATIENT_S, fall=2))
        await until(lambda: tolerated)
        assert monitor.healthy
        monitor.replace(Check(cmd="false", interval_s=PATIENT_S, timeout_s=PATIENT_S, fall=1))
        await monitor.wait_unhealthy()
        monitor.replace(None)
        await monitor.wait_healthy()
