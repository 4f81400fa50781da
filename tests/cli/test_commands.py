"""The znode commands, against a real server in memory."""

from __future__ import annotations

import asyncio
import base64
import json
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest
from click.testing import CliRunner, Result

from coord.cli.common import ask, exits, report
from coord.cli.root import root
from coord.model import requests
from coord.model.acl import ADMIN, OPEN, Acl
from coord.model.errors import (
    BadVersionError,
    NodeExistsError,
    NoNodeError,
    TransactionError,
)
from coord.model.types import ReadLevel
from coord.model.znode import CreateMode
from tests.support.client.command_cluster import CommandCluster
from tests.support.client.memory_cluster import HOSTS
from tests.support.client.virtual import VirtualLoop
from tests.support.node.single import Peer, create, put
from tests.support.polling import until


def _run(cluster: CommandCluster, *argv: str, stdin: bytes | None = None) -> Result:
    return CliRunner().invoke(root, list(argv), obj=cluster.open, input=stdin)


def _json(result: Result) -> list[Any]:
    return [json.loads(line) for line in result.stdout.splitlines()]


# --- single nodes -------------------------------------------------------------------------------


def test_get_prints_the_bytes() -> None:
    """Off a terminal the value comes out byte for byte, with nothing added."""
    result = _run(CommandCluster({"/a": b"\x00\xff"}), "get", "/a")

    assert result.exit_code == 0
    assert result.stdout_bytes == b"\x00\xff"


def test_get_as_json_has_value_and_stat() -> None:
    (found,) = _json(_run(CommandCluster({"/a": b"v"}), "get", "/a", "--json"))

    assert found["value"] == "v"
    assert found["stat"]["data_length"] == 1


@pytest.mark.parametrize("level", list(ReadLevel))
def test_the_level_option_is_passed_on_and_defaults_to_linearizable(
    level: ReadLevel, monkeypatch
) -> None:
    monkeypatch.setattr(ask, "answers_of", AsyncMock(return_value=[]))
    cluster = CommandCluster({"/a": b""})
    _run(cluster, "get", "/a", "--level", level.name.lower())
    _run(cluster, "get", "/a")

    assert cluster.levels == [level, ReadLevel.LINEARIZABLE]


def test_stale_read_refuses_hosts_of_two_clusters(monkeypatch) -> None:
    """The command makes the check that a client without a session omits."""
    answers = [ask.Answer(f"127.0.0.1:{n}", ({"node": n, "cluster": f"c{n}"},)) for n in (1, 2)]
    monkeypatch.setattr(ask, "answers_of", AsyncMock(return_value=answers))
    result = _run(CommandCluster({"/a": b"v"}), "get", "/a", "--level", "stale")

    assert (result.exit_code, result.stdout) == (78, "")
    assert "different clusters" in result.stderr


@pytest.mark.parametrize(
    ("error", "message"),
    [
        (NoNodeError("/a b"), "znode /a b does not exist"),
        (NodeExistsError("/a"), "znode /a already exists"),
        (NoNodeError("the parent of /a/b does not exist"), "the parent of /a/b does not exist"),
        (BadVersionError("/a has version 1, not 9"), "/a has version 1, not 9"),
        (
            TransactionError("operation 2 of 2 failed: /a", (0, NodeExistsError.code)),
            "znode /a already exists",
        ),
    ],
)
def test_error_states_its_cause(error, message, capsys) -> None:
    """The server's message for a failed write can be just the path."""
    report.error(error)

    assert capsys.readouterr().err.splitlines()[0] == f"coord: {message}"
    assert report.as_json(error)["message"] == message


def test_a_missing_znode_exits_with_the_no_node_code() -> None:
    """Scripts need to distinguish a missing znode from other errors."""
    for argv in (["get", "/a"], ["stat", "/a"], ["set", "/a", "v"], ["delete", "/a"]):
        result = _run(CommandCluster(), *argv)

        assert result.exit_code == exits.NO_NODE
        assert "/a does not exist" in result.stderr


def test_error_as_json() -> None:
    """With --json a failure is one JSON line on the error stream."""
    result = _run(CommandCluster(), "get", "/a", "--json")
    error = json.loads(result.stderr)["error"]

    assert result.stdout == ""
    assert error == {
        "name": "NoNode",
        "code": -101,
        "definite": True,
        "message": "znode /a does not exist",
    }


def test_set_writes_value_file_or_standard_input(tmp_path: Path) -> None:
    """A value comes from the argument, from a file, or from standard input for -."""
    cluster = CommandCluster({"/a": b""})
    (tmp_path / "value").write_bytes(b"\xff")

    _run(cluster, "set", "/a", "text")
    assert cluster.values["/a"] == (b"text", 1)
    _run(cluster, "set", "/a", "--file", str(tmp_path / "value"))
    assert cluster.values["/a"] == (b"\xff", 2)
    _run(cluster, "set", "/a", "-", stdin=b"piped\n")
    assert cluster.values["/a"] == (b"piped\n", 3)


def test_set_without_a_value_is_a_usage_error_and_keeps_the_old_value() -> None:
    """Otherwise input that is piped in without - would be lost, and the old value with it."""
    cluster = CommandCluster({"/a": b"old"})
    result = _run(cluster, "set", "/a", stdin=b"new\n")

    assert result.exit_code == exits.USAGE
    assert "- for standard input" in result.stderr
    assert cluster.values["/a"] == (b"old", 0)
    assert _run(cluster, "set", "/a", "").exit_code == 0
    assert cluster.values["/a"] == (b"", 1)


def test_set_with_a_wrong_version_changes_nothing_and_suggests_coord_stat() -> None:
    cluster = CommandCluster({"/a": b"old"})
    result = _run(cluster, "set", "/a", "new", "--version", "5")

    assert result.exit_code == exits.of_error(BadVersionError())
    assert cluster.values["/a"] == (b"old", 0)
    assert "coord stat PATH" in result.stderr


def test_set_create_creates_a_missing_znode_and_rejects_the_version_option() -> None:
    cluster = CommandCluster()

    assert _run(cluster, "set", "--create", "/a", "v").exit_code == 0
    assert cluster.values["/a"] == (b"v", 0)
    assert _run(cluster, "set", "-c", "/a", "v", "--version", "1").exit_code == exits.USAGE


def test_create_prints_the_path() -> None:
    """The path of a new node, with its number if it is sequential, can be used by a script."""
    cluster = CommandCluster()

    assert _run(cluster, "create", "/a", "v").stdout == "/a\n"
    assert _run(cluster, "create", "-s", "/a/n-").stdout == "/a/n-0000000000\n"
    assert _run(cluster, "create", "-p", "/b/c").stdout == "/b/c\n"
    assert _run(cluster, "create", "/a").exit_code == exits.REFUSED


@pytest.mark.parametrize(
    "argv",
    [
        ["--ephemeral", "--ttl", "5", "/a"],
        ["--container", "--sequential", "/a"],
        ["/a/"],
        ["--ttl", "0", "/a"],
    ],
)
def test_impossible_modes_are_usage_errors(argv: list[str]) -> None:
    """Modes that exclude each other are refused before anything is sent."""
    cluster = CommandCluster()

    assert _run(cluster, "create", *argv).exit_code == exits.USAGE
    assert cluster.targets == []


def test_delete_needs_recursive_for_a_subtree_and_force_ignores_a_missing_znode() -> None:
    cluster = CommandCluster({"/a": b"", "/a/b": b""})

    refused = _run(cluster, "delete", "/a")
    assert refused.exit_code == exits.REFUSED
    assert "--recursive" in refused.stderr
    assert _run(cluster, "delete", "-r", "/a").exit_code == 0
    assert list(cluster.values) == ["/"]
    assert _run(cluster, "delete", "-f", "/a").exit_code == 0


def test_stat_prints_readable_text_or_the_stat_as_json() -> None:
    cluster = CommandCluster({"/a": b"abc"})

    assert "3 bytes" in _run(cluster, "stat", "/a").stdout
    assert (
        _json(_run(cluster, "stat", "/a", "--json"))[0]["stat"]["czxid"]
        == cluster.nodes["/a"].stat.czxid
    )


def test_sync_prints_nothing_except_with_json() -> None:
    assert _run(CommandCluster(), "sync").stdout == ""
    assert _json(_run(CommandCluster(), "sync", "/a", "--json")) == [{"path": "/a", "synced": True}]


def test_hosts_come_from_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    """COORD_HOSTS is the default address; --hosts wins."""
    cluster = CommandCluster({"/a": b""})
    monkeypatch.setenv("COORD_HOSTS", "h1:1,h2:2/app")
    _run(cluster, "get", "/a")
    _run(cluster, "get", "/a", "--hosts", "h3:3", "--timeout", "2")

    assert [target.hosts for target in cluster.targets] == ["h1:1,h2:2/app", "h3:3"]
    assert [target.timeout_s for target in cluster.targets] == [10.0, 2.0]


def test_a_write_whose_reply_is_lost_exits_with_the_code_for_an_unknown_result(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Only exit code 3 means that the write may have been applied."""
    cluster = CommandCluster({"/a": b""})
    cluster.replies_to_lose = 1
    cluster.before_request = lambda it: cluster.down.update(
        HOSTS if type(it) is requests.Set else ()
    )

    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        monkeypatch.setattr(asyncio, "run", runner.run)
        assert _run(cluster, "set", "/a", "v").exit_code == exits.UNKNOWN
    assert cluster.values["/a"] == (b"v", 1)


# --- listings -----------------------------------------------------------------------------------

TREE = {"/a": b"1", "/a/b": b"", "/a/b/c": b"deep", "/d": b"\xff"}
RESERVED = ["└── zookeeper", "    ├── config", "    └── quota"]


def test_ls_lists_names() -> None:
    """Names, one per line; with -l a table; as JSON one object per line."""
    cluster = CommandCluster(TREE)

    assert _run(cluster, "ls").stdout == "a\nd\nzookeeper\n"
    assert _json(_run(cluster, "ls", "/a", "--json")) == [{"path": "/a/b"}]
    assert _run(cluster, "ls", "-l").stdout.splitlines()[0].split()[:2] == ["name", "version"]
    (found,) = _json(_run(cluster, "ls", "-l", "/a", "--json"))
    assert found["stat"]["num_children"] == 1


def test_tree_draws_the_subtree() -> None:
    cluster = CommandCluster(TREE)

    assert _run(cluster, "tree").stdout.splitlines() == [
        "/",
        "├── a",
        "│   └── b",
        "│       └── c",
        "├── d",
        *RESERVED,
        "7 znodes",
    ]
    assert "└── c = deep" in _run(cluster, "tree", "/a/b", "-v").stdout


def _changed_before(kind, *writes):
    """Another client writes just before the first request of this type for /a."""
    cluster, pending = CommandCluster(TREE), [writes]

    def meddle(request):
        if pending and type(request) is kind and request.path == "/a":
            cluster.write(*pending.pop())

    cluster.before_request = meddle
    return cluster


@pytest.mark.parametrize("kind", [requests.Get, requests.Children])
def test_tree_marks_an_unreadable_znode_and_continues(kind):
    """The exit code still reports that the output is incomplete."""
    hide = requests.SetAcl("/a", (Acl(ADMIN, "world", "anyone"),), -1)
    text = _run(_changed_before(kind, hide), "tree")
    lines = _run(_changed_before(kind, hide), "tree", "--json")

    assert text.stdout.splitlines() == [
        "/",
        "├── a [permission denied]",
        "├── d",
        *RESERVED,
        "5 znodes",
    ]
    assert text.exit_code == lines.exit_code == exits.REFUSED
    assert [line.get("error") for line in _json(lines)] == [None, "NoAuth", *[None] * 4]
    assert json.loads(lines.stderr)["error"]["name"] == "NoAuth"


@pytest.mark.parametrize("kind", [requests.Get, requests.Children])
def test_tree_tolerates_a_concurrent_delete(kind):
    """A znode can disappear between any two requests."""
    deletes = [requests.Delete(path, -1) for path in ("/a/b/c", "/a/b", "/a")]
    result = _run(_changed_before(kind, *deletes), "tree")

    assert result.exit_code == exits.OK
    assert "├── d" in result.stdout


def test_tree_depth_limits_the_output_and_counts_the_omitted_children() -> None:
    shown = _run(CommandCluster(TREE), "tree", "--depth", "1").stdout.splitlines()

    assert shown == ["/", "├── a (+1)", "├── d", "└── zookeeper (+2)", "3 znodes"]


def test_tree_as_json_is_one_node_per_line() -> None:
    """The root comes first, and binary values are in base64."""
    found = _json(_run(CommandCluster(TREE), "tree", "--json"))

    assert [node["path"] for node in found[:5]] == ["/", "/a", "/a/b", "/a/b/c", "/d"]
    assert base64.b64decode(found[4]["value_base64"]) == b"\xff"


# --- streams and transactions -------------------------------------------------------------------


def _watch(cluster, action, *argv):
    """Run ``coord watch``, and call ``action`` once the server has the watch."""

    async def act():
        await until(lambda: cluster.watched)
        action()

    @asynccontextmanager
    async def open_client(target):
        async with cluster.open(target) as client, asyncio.TaskGroup() as tasks:
            tasks.create_task(act())
            yield client

    return CliRunner().invoke(root, ["watch", *argv], obj=open_client)


def test_watch_prints_each_change() -> None:
    """Each line has the revision, the kind, the path, and the old and new values."""
    cluster = CommandCluster({"/a": b"", "/a/b": b"old"})
    writes = requests.Set("/a/b", b"new", -1), requests.Delete("/a/b", -1)
    lines = _watch(cluster, lambda: cluster.write(*writes), "-r", "/a", "-n2").stdout.splitlines()
    deleted = cluster.nodes["/a"].stat.pzxid

    assert lines[0].split() == [str(deleted - 1), "data", "/a/b", "old", "→", "new"]
    assert lines[1].split() == [str(deleted), "deleted", "/a/b"]


def test_watch_as_json_and_with_a_count() -> None:
    """JSON lines carry value and previous value; --count ends the command."""
    cluster = CommandCluster({"/a": b"1"})
    writes = [requests.Set("/a", b"2", -1)] * 5
    found = _json(_watch(cluster, lambda: cluster.write(*writes), "/a", "--json", "--count", "2"))

    assert len(found) == 2
    assert found[0]["value"] == "2"
    assert found[0]["previous"] == "1"
    assert found[0]["revision"] == cluster.nodes["/a"].stat.mzxid - 4


def test_watch_reports_a_compacted_history_and_lists_the_current_znodes() -> None:
    cluster = CommandCluster({"/a": b"v"})

    def open_a_gap():
        cluster.cut()
        cluster.compact()

    result = _watch(cluster, open_a_gap, "/a", "--json", "--count", "1")

    assert _json(result)[0]["kind"] == "created"
    assert "no longer kept" in result.stderr


def test_txn_sends_all_operations() -> None:
    """Arguments or lines of standard input become one transaction."""
    cluster = CommandCluster({"/a": b""})
    result = _run(cluster, "txn", "check /a 0", "set /a v")
    _run(cluster, "txn", stdin=b"# comment\ndelete /a\n")

    assert [line.split() for line in result.stdout.splitlines()] == [
        ["ok", "check", "/a"],
        ["ok", "set", "/a"],
    ]
    first, second = (it for it in cluster.applied if type(it) is requests.Multi)
    assert first.operations == (requests.Check("/a", 0), requests.Set("/a", b"v", -1))
    assert second.operations == (requests.Delete("/a", -1),)


def test_a_failed_txn_names_the_failed_operation_and_marks_the_rest_not_applied() -> None:
    cluster = CommandCluster({"/a": b"", "/b": b""})
    result = _run(cluster, "txn", "check /a", "check /b 7")

    assert result.exit_code == exits.REFUSED
    assert "failed  check /b" in result.stderr
    assert "check /a  not applied" in result.stderr
    assert "operation 2 of 2 failed" in result.stderr


@pytest.mark.parametrize("argv", [["bogus /a"], ["set /a"]])
def test_wrong_txn_is_a_usage_error(argv: list[str]) -> None:
    """Nothing is sent if an operation cannot be parsed."""
    cluster = CommandCluster()
    result = _run(cluster, "txn", *argv)

    assert result.exit_code == exits.USAGE
    assert cluster.targets == []
    assert _run(cluster, "txn", stdin=b"").exit_code == exits.USAGE


# --- history ------------------------------------------------------------------------------------


def test_history_lists_changes_newest_first_with_paging_by_limit_and_before() -> None:
    cluster = CommandCluster()
    peer = cluster.server.client("10.0.0.1:5")
    writes = create("/a"), put("/a", b"v"), put("/a", b"v")
    first, second, third = (peer.call(write).revision for write in writes)
    lines = _run(cluster, "history", "/a", "-n", "2").stdout.splitlines()
    found, _ = _json(_run(cluster, "history", "/a", "--before", str(third), "--json"))

    assert len(lines) == 3
    assert hex(peer.conn.session) in lines[1]
    assert "10.0.0.1:5" in lines[1]
    assert found["revision"] == second
    assert found["kind"] == "data"
    hints = [_run(cluster, "history", "/a", "-n", limit).stderr for limit in "234"]
    assert hints == [f"older changes exist; show them with --before {second}\n", "", ""]
    nothing = _run(cluster, "history", "/a", "--before", str(first)).stdout
    assert nothing == f"no history is retained for /a before revision {first}\n"
    assert found["stat"]["version"] == 1


def test_history_shows_the_user_of_each_change_without_the_password_hash() -> None:
    cluster = CommandCluster()
    peer = cluster.server.client("10.0.0.1:5")
    peer.call(create("/a"))
    peer.call(requests.Auth("digest", b"ann:secret"))
    peer.call(put("/a", b"v"))

    header, named, anonymous = _run(cluster, "history", "/a").stdout.splitlines()
    assert header.split()[-3:] == ["client", "user", "value"]
    assert named.split()[-3:] == ["10.0.0.1:5", "digest:ann", "v"]
    assert "ann" not in anonymous


def test_history_reports_that_nothing_is_retained_after_compaction() -> None:
    cluster = CommandCluster({"/a": b""})
    cluster.compact()

    assert "no history is retained for /a" in _run(cluster, "history", "/a").stdout


def _ephemeral(path):
    return requests.Create(path, b"", OPEN, CreateMode.EPHEMERAL, 0)


def test_history_lists_a_grant_under_the_waiter_and_names_a_sessions_end() -> None:
    cluster = CommandCluster({"/lock": b""})
    peers = [Peer(cluster.server, f"10.0.0.{n}:1") for n in (1, 2, 3)]
    sessions = [peer.connect().body[0] for peer in peers]
    for peer in peers:
        peer.call(requests.Create("/lock/c-", b"", OPEN, requests.LOCK_WAITER, 0))
    peers[0].call(_ephemeral("/lock/holder"))
    peers[0].call(requests.Close())
    cluster.expire(sessions[1])

    rows = _run(cluster, "history", "/lock/holder").stdout.splitlines()[1:]
    changes = ["created", "deleted (session expired)", "created", "deleted (session closed)"]
    assert [" ".join(row.split()[3:]) for row in rows] == [
        f"{change} {sessions[n]:#x} 10.0.0.{n + 1}:1"
        for change, n in zip([*changes, "created"], (2, 1, 1, 0, 0), strict=True)
    ]


def test_why_session_shows_the_timeline_and_ephemerals_of_an_expired_session() -> None:
    cluster = CommandCluster({"/leader": b""})
    cluster.set_wall_clock(lambda: 0.25)
    before, after = Peer(cluster.server, "10.0.0.1:4"), Peer(cluster.server, "10.0.0.1:5")
    session, secret, *_ = before.connect().body
    cluster.set_wall_clock(lambda: 0.5)
    after.connect(session, secret)
    after.call(_ephemeral("/leader/1"))
    cluster.set_wall_clock(lambda: 1)
    pauses = [[82_000, 500], [12_000, 400], [5_000, 300]]  # Only the last is in the silence.
    cluster.expire(session, last_heard_ms=12_000, leader=2, pauses=pauses)
    lines = _run(cluster, "why-session", hex(session)).stdout.splitlines()

    assert lines == [
        f"session {session:#x} expired at 1970-01-01 00:00:01.000Z, revision {session + 3}",
        "  silent    for 12.0 s before it ended",
        "  timeout   10.0 s",
        "  leader    server 2 ended the session",
        "  pause     the leader stalled for 300 ms, 5.0 s earlier",
        "  client    test at 10.0.0.1:5",
        f"  opened    1970-01-01 00:00:00.250Z, revision {session}",
        f"  attached  1970-01-01 00:00:00.250Z, revision {session}, from 10.0.0.1:4",
        f"  attached  1970-01-01 00:00:00.500Z, revision {session + 1}, from 10.0.0.1:5",
        "  owned     /leader/1; deleted with the session",
    ]


def test_why_session_says_that_a_new_leader_never_heard_from_the_session() -> None:
    cluster = CommandCluster({})
    session = cluster.server.client().conn.session
    cluster.expire(session, last_heard_ms=32_000, leader=2, unheard_since="election")

    assert _run(cluster, "why-session", hex(session)).stdout.splitlines()[1:3] == [
        "  silent    for at least 32.0 s before it ended",
        "  heard     last at an unknown time: the new leader never heard from it",
    ]


def test_why_session_lists_the_ephemerals_of_an_open_session() -> None:
    """A long list is truncated, and unreadable znodes are only counted."""
    cluster = CommandCluster({"/e": b""})
    cluster.keeps_time = False
    peer = cluster.server.client()
    for number in range(12):
        peer.call(_ephemeral(f"/e/{number:02}"))
    shown = _run(cluster, "why-session", str(peer.conn.session)).stdout

    assert shown.startswith(f"session {peer.conn.session:#x} is open\n")
    assert "/e/09 and 2 more" in shown

    cluster.set_readable("/e", readable=False)
    hidden = _run(cluster, "why-session", str(peer.conn.session)).stdout
    assert "12 znodes that you have no permission" in hidden


def test_why_session_reports_a_session_that_its_client_closed() -> None:
    cluster = CommandCluster()
    peer = cluster.server.client()
    peer.call(requests.Close())

    assert "was closed by its client" in _run(cluster, "why-session", str(peer.conn.session)).stdout


def test_why_session_takes_numbers_only() -> None:
    """A session id is decimal or has 0x in front."""
    assert _run(CommandCluster(), "why-session", "x").exit_code == exits.USAGE
