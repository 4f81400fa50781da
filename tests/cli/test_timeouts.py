"""The commands that choose their servers themselves honour --timeout."""

from __future__ import annotations

import asyncio
import itertools
import math

import pytest
from click.testing import CliRunner

from coord.cli.common import context, exits
from coord.cli.common.ask import Channel
from coord.cli.root import root
from coord.migrate import wire
from coord.model import requests
from coord.model.causes import Cause
from coord.model.errors import ConnectionLostError, NoAuthError, UnimplementedError
from coord_client import sync
from tests.cli.monitor.reports import report, status_of
from tests.support.client.virtual import VirtualLoop

TIMEOUT_S, STALL_S, SOON_S = 600, 300, 15
SILENT = math.inf
DEAD = ConnectionLostError("refused", definite=True).because(Cause.CONNECTION_REFUSED)
NEED_LEADER = ["backup file", "member demote 2 --dry-run"]
COMMANDS = [
    *NEED_LEADER,
    "status",
    "doctor --fail-on critical",
    "top --count 1",
    "member list",
    "snapshot",
    "get / --level stale",
]


@pytest.fixture
def run(monkeypatch, tmp_path):
    """Run a command until it ends or opens a client. Return its exit code and virtual duration.

    Each of ``servers`` is the time from which that server answers, or its error.
    """
    addresses = [it["client"] for it in status_of(1, 3)["members"]]
    monkeypatch.chdir(tmp_path)

    def connect(*_, **__):
        raise SystemExit(0)

    def invoke(command, *servers, elected_s=0, ready_s=0):
        async def ask(channel, op, *_, **__):
            index = addresses.index(channel.address)
            if isinstance(servers[index], Exception):
                raise servers[index]
            await asyncio.sleep(began_s + servers[index] - clock())
            if op not in (requests.STATUS, requests.DIAGNOSTICS, requests.ACTIVITY):
                raise UnimplementedError("only the status and the reports are known")
            status = status_of(index + 1, 3, lag={"is_caught_up": clock() >= began_s + ready_s})
            if clock() < began_s + elected_s:
                status |= {"leader": 0, "role": "follower"}
            if op == requests.STATUS:
                return (status,)
            return ({**report(index + 1).details, "status": status},)

        with asyncio.Runner(loop_factory=VirtualLoop) as runner:
            clock = runner.get_loop().time
            began_s = clock()
            monkeypatch.setattr(context, "run", runner.run)
            monkeypatch.setattr(context, "call", connect)
            monkeypatch.setattr(sync, "connect", connect)
            monkeypatch.setattr(Channel, "ask", ask)
            words = f"{command} --hosts {','.join(addresses)} --timeout {TIMEOUT_S}".split()
            done = CliRunner().invoke(root, words, catch_exceptions=False)
            return done.exit_code, clock() - began_s

    return invoke


def _after(seconds):
    return pytest.approx(seconds, abs=SOON_S)


@pytest.mark.slow
@pytest.mark.parametrize("command", COMMANDS)
def test_a_command_waits_for_a_stalled_cluster_but_not_for_one_stalled_server(run, command):
    """The wait lasts up to --timeout."""
    assert run(command, STALL_S, STALL_S + 1, STALL_S) == (0, _after(STALL_S))
    assert run(command, SILENT, SILENT, SILENT) == (exits.UNAVAILABLE, _after(TIMEOUT_S))
    assert run(command, STALL_S, STALL_S, DEAD)[1] == _after(STALL_S)
    assert run(command, 0, 0, SILENT)[1] == _after(0)
    assert run(command, DEAD, DEAD, DEAD)[1] == 0


@pytest.mark.parametrize("command", NEED_LEADER)
def test_a_command_that_needs_a_leader_waits_for_the_election_after_a_stall(run, command):
    late_s = TIMEOUT_S - SOON_S - 1

    assert run(command, *[STALL_S] * 3, elected_s=STALL_S + 1) == (0, _after(STALL_S))
    assert run(command, *[late_s] * 3, elected_s=math.inf)[1] == _after(TIMEOUT_S)
    assert run(command, 0, DEAD, DEAD, elected_s=math.inf)[1] == 0


@pytest.mark.parametrize("command", NEED_LEADER)
def test_a_server_without_a_leader_does_not_end_the_wait_for_the_others(run, command):
    """When the network of a server's host stalls, that server still replies."""
    stall_s = 2 * SOON_S

    assert run(command, 0, stall_s, stall_s, elected_s=stall_s) == (0, _after(stall_s))


@pytest.mark.parametrize("command", ["status", "doctor --fail-on critical"])
def test_a_diagnosis_waits_for_an_election_only_after_a_stall(run, command):
    late_s = TIMEOUT_S - SOON_S - 1

    assert run(command, *[STALL_S] * 3, elected_s=STALL_S + 1) == (0, _after(STALL_S))
    assert run(command, *[late_s] * 3, elected_s=math.inf) == (exits.UNAVAILABLE, _after(TIMEOUT_S))
    assert run(command, 0, 0, 0, elected_s=math.inf) == (exits.UNAVAILABLE, 0)
    assert run(command, 1, 1, SILENT, elected_s=math.inf) == (exits.UNAVAILABLE, _after(0))


def test_only_a_membership_change_waits_for_the_voters_to_become_ready(run):
    """Just after an election, the change would be refused because "the cluster would stop"."""
    ready_s = 2 * SOON_S

    assert run("member demote 2 --dry-run", 0, 0, 0, ready_s=ready_s) == (0, _after(ready_s))
    assert run("backup file", 0, 0, 0, ready_s=ready_s) == (0, 0)


@pytest.mark.parametrize("command", ["status", *NEED_LEADER])
def test_a_refused_login_counts_as_a_reply_and_ends_the_wait(run, command):
    refusal = NoAuthError("log in").because(Cause.LOGIN_REQUIRED)

    assert run(command, refusal, refusal, SILENT)[1] == _after(0)


def test_a_long_timeout_does_not_prolong_status_wait(run):
    assert run("status --wait 1ms", SILENT, SILENT, SILENT)[1] < STALL_S


@pytest.mark.integration
@pytest.mark.parametrize(
    ("closed", "timeout", "code"), [(1, "60", 0), (math.inf, "0.1", exits.UNAVAILABLE)]
)
def test_an_export_waits_for_an_election(
    coord_cluster, monkeypatch, tmp_path, closed, timeout, code
):
    """Export uses ZooKeeper's protocol, in which a leaderless server closes the connection."""
    connect, attempts = wire.Connection, itertools.count()

    def electing(*arguments):
        if next(attempts) < closed:
            raise ConnectionResetError
        return connect(*arguments)

    monkeypatch.setattr(wire, "Connection", electing)
    flags = ["--file", str(tmp_path / "file"), "--hosts", coord_cluster.hosts, "--timeout", timeout]

    assert CliRunner().invoke(root, ["export", *flags], catch_exceptions=False).exit_code == code
