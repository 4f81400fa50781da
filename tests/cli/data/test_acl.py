"""``coord acl``, and the sources of credentials, which are never command-line arguments."""

from __future__ import annotations

import json
from functools import partial
from pathlib import Path

import click
import pytest
from click.testing import CliRunner, Result
from hypothesis import given
from hypothesis import strategies as st

from coord.cli.common import context, exits
from coord.cli.root import root
from coord.model import acl_syntax
from coord.model.acl import ALL, READ, Acl
from coord.model.credential_text import FILE_BYTES_MAX
from coord.model.requests import Auth
from coord_client import Client, digest_id
from tests.support.client.command_cluster import CommandCluster

SUPER = "super:D/InIHSb7yEEbrWz8b9l71RjZJU="
READERS = Acl(READ, "world", "anyone")
DATA_COMMANDS = {
    "get": ["/a"], "set": ["/a", "v"], "create": ["/b"], "delete": ["/a"], "ls": ["/"],
    "tree": ["/"], "stat": ["/a"], "watch": ["/a"], "txn": ["check /a"], "sync": [],
    "history": ["/a"], "why-session": ["1"], "acl": ["get", "/a"],
}  # fmt: skip
"""Each command that opens a session on nodes with ACLs, with arguments for it."""


def _run(
    cluster: CommandCluster, *argv: str, stdin: str | None = None, env: dict[str, str] | None = None
) -> Result:
    return CliRunner(env=env or {}).invoke(root, list(argv), obj=cluster.open, input=stdin)


# --- entries as text ----------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("text", "entry"),
    [
        ("world:anyone:r", READERS),
        ("auth::cdrwa", Acl(ALL, "auth", "")),
        (f"digest:{SUPER}:adcrw", Acl(ALL, "digest", SUPER)),
        ("ip:10.0.0.0/8:rw", Acl(3, "ip", "10.0.0.0/8")),
        ("ip:fe80::1:w", Acl(2, "ip", "fe80::1")),
        ("x509:CN=app,O=x:r", Acl(1, "x509", "CN=app,O=x")),
        ("x509:CN=hello world:r", Acl(1, "x509", "CN=hello world")),
        ("x509:CN=urn:a,O=x:y:r", Acl(1, "x509", "CN=urn:a,O=x:y")),
        (r"x509:O=x\, ip:1:r", Acl(1, "x509", r"O=x\, ip:1")),
    ],
)
def test_acl_entries_are_parsed_and_formatted(text: str, entry: Acl) -> None:
    """The syntax is scheme:id:perms, and the id may contain colons."""
    assert acl_syntax.parse_typed(text) == entry
    assert acl_syntax.parse(acl_syntax.shown(entry)) == entry


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        ("world", "scheme:id:perms"),
        ("world:anyone", "scheme:id:perms"),
        ("world:anyone:", "letters of cdrwa"),
        ("world:anyone:rx", "letters of cdrwa"),
        ("world:anyone:rr", "letters of cdrwa"),
        ("world:me:r", "must be anyone"),
        ("auth:me:r", "takes no id"),
        ("kerberos:me:r", "the scheme must be one of"),
        ("digest:alice:secret:r", "coord acl digest USER"),
        ("digest:alice:c2VjcmV0:r", "coord acl digest USER"),
        (f"digest:{SUPER[5:]}:r", "coord acl digest USER"),
        ("ip:10.0.0:r", "an address or a network"),
        ("x509::r", "subject"),
        ("sasl:bob:cdrwa,world:anyone:r", "give each entry separately"),
        ("world:anyone:r, auth::cdrwa", "give each entry separately"),
        ("x509:CN=web,O=x:cdrwa x509:CN=ops:r", "give each entry separately"),
        ("sasl:bob:rw,alice:r", "give each entry separately"),
        ("sasl:bob:cdrwa,wrold:anyone:r", "give each entry separately"),
        ("sasl:bob,sasl:ann:r", "give each entry separately"),
    ],
)
def test_wrong_entry_is_a_usage_error(text: str, complaint: str) -> None:
    """Nothing is sent, and the message says which part is wrong."""
    cluster = CommandCluster({"/a": b""})
    result = _run(cluster, "acl", "set", "/a", text)

    assert result.exit_code == exits.USAGE
    assert complaint in result.stderr
    assert cluster.targets == []


@given(st.integers(1, ALL))
def test_every_permission_set_round_trips_through_its_letters(permissions: int) -> None:
    entry = Acl(permissions, "world", "anyone")

    assert acl_syntax.parse(acl_syntax.shown(entry)) == entry


# --- get and set --------------------------------------------------------------------------------


def test_the_output_of_acl_get_is_valid_input_for_acl_set() -> None:
    cluster = CommandCluster({"/a": b""})
    run = partial(_run, cluster, env={"COORD_AUTH": "digest:super:test"})
    first = run("acl", "set", "/a", f"digest:{SUPER}:cdrwa", "world:anyone:r")
    shown = run("acl", "get", "/a").stdout
    again = run("acl", "set", "/a", *shown.split())

    assert first.stdout == "acl version 1\n"
    assert shown == f"digest:{SUPER}:cdrwa\nworld:anyone:r\n"
    assert again.stdout == "acl version 2\n"
    assert cluster.server.node.reader.acl("/a")[0] == (Acl(ALL, "digest", SUPER), READERS)


def test_acl_as_json() -> None:
    """Both commands print the Stat, whose aversion the next conditional set needs."""
    cluster = CommandCluster({"/a": b""})
    changed = json.loads(_run(cluster, "acl", "set", "/a", "ip:10.0.0.1:ra", "--json").stdout)
    found = json.loads(_run(cluster, "acl", "get", "/a", "--json").stdout)

    assert changed["stat"]["aversion"] == found["stat"]["aversion"] == 1
    assert found["acl"] == [{"scheme": "ip", "id": "10.0.0.1", "perms": "ra"}]


def test_acl_set_with_a_wrong_version_and_acl_get_of_a_missing_znode_fail() -> None:
    cluster = CommandCluster({"/a": b""})
    refused = _run(cluster, "acl", "set", "/a", "world:anyone:cdrwa", "--version", "3")
    missing = _run(cluster, "acl", "get", "/none")

    assert refused.exit_code == exits.REFUSED
    assert cluster.nodes["/a"].stat.aversion == 0
    assert missing.exit_code == exits.NO_NODE


def test_acl_set_warns_if_no_entry_grants_admin() -> None:
    """Only the super user can change such an ACL."""
    cluster, other = CommandCluster({"/a": b""}), CommandCluster({"/a": b""})

    assert "no entry grants admin" in _run(cluster, "acl", "set", "/a", "world:anyone:r").stderr
    assert not _run(other, "acl", "set", "/a", "world:anyone:ra").stderr


# --- ids of users -------------------------------------------------------------------------------


def test_acl_digest_reads_the_password_from_a_file_a_variable_or_a_prompt(tmp_path: Path) -> None:
    """The printed id is the same as ZooKeeper's."""
    file = tmp_path / "password"
    file.write_text("test\nnot this\n")
    results = [
        _run(CommandCluster(), "acl", "digest", "super", "--password-file", str(file)),
        _run(CommandCluster(), "acl", "digest", "super", env={"COORD_PASSWORD": "test"}),
        _run(CommandCluster(), "acl", "digest", "super", stdin="test\ntest\n"),
    ]

    assert [result.stdout.strip() for result in results] == [f"digest:{SUPER}"] * 3
    assert acl_syntax.parse(f"digest:{digest_id('a', 'b')}:r")
    as_json = _run(CommandCluster(), "acl", "digest", "super", "--json", stdin="test\ntest\n")
    assert json.loads(as_json.stdout) == {"scheme": "digest", "id": SUPER}
    assert _run(CommandCluster(), "acl", "digest", "a:b", stdin="x\nx\n").exit_code == exits.REFUSED


# --- credentials --------------------------------------------------------------------------------


def test_every_command_that_contacts_a_cluster_takes_credentials() -> None:
    """Otherwise it could not be used with auth.required."""

    def lacking(command, name):
        ctx = click.Context(command)
        options = {option for param in command.params for option in param.opts}
        if "--hosts" in options and "--auth-file" not in options:
            yield name
        for child in command.list_commands(ctx) if isinstance(command, click.Group) else ():
            yield from lacking(command.get_command(ctx, child), f"{name} {child}")

    assert list(lacking(root, "coord")) == []


@pytest.mark.slow
@pytest.mark.parametrize("name", DATA_COMMANDS)
def test_data_commands_merge_the_credentials_from_file_variable_and_prompt(
    name: str, tmp_path: Path
) -> None:
    file = tmp_path / "auth"
    file.write_text("# users\n\ndigest:alice:se:cret\ndigest:bob:hunter2\n")
    cluster = CommandCluster({"/a": b""})
    _run(
        cluster,
        *[name, *DATA_COMMANDS[name], "--auth-file", str(file), "--auth-user", "carol"],
        stdin="typed\n",
        env={"COORD_AUTH": "digest:bob:hunter2\nx509:whatever"},
    )

    assert cluster.targets[0].auth == (
        ("digest", "bob:hunter2"),
        ("x509", "whatever"),
        ("digest", "alice:se:cret"),
        ("digest", "carol:typed"),
    )
    assert "hunter2" not in repr(cluster.targets[0])


def test_auth_file_may_be_named_by_a_variable(tmp_path: Path) -> None:
    file = tmp_path / "auth"
    file.write_text("digest:alice:secret")
    cluster = CommandCluster({"/a": b""})
    _run(cluster, "get", "/a", env={"COORD_AUTH_FILE": str(file)})
    _run(cluster, "get", "/a")

    assert [target.auth for target in cluster.targets] == [(("digest", "alice:secret"),), ()]


def test_an_empty_auth_file_is_accepted_with_a_warning(tmp_path: Path) -> None:
    (tmp_path / "empty").touch()
    (tmp_path / "full").write_text("digest:alice:secret")
    cluster = CommandCluster({"/a": b""})
    for file, warnings in (tmp_path / "empty", 1), (tmp_path / "full", 0), ("/dev/null", 0):
        result = _run(cluster, "get", "/a", "--auth-file", str(file))
        assert (result.exit_code, result.stderr.count("is empty")) == (0, warnings)


@pytest.mark.parametrize(
    ("content", "complaint"),
    [
        (b"digest:ok:ok\nalice secret", "line 2: expected SCHEME:CREDENTIAL"),
        (b"digest:secret", "line 1: expected SCHEME:CREDENTIAL"),
        (b":secret", "line 1"),
        (b"\xff", "not valid UTF-8"),
        (b"#" * (FILE_BYTES_MAX + 1), "more than"),
    ],
)
def test_an_invalid_auth_file_is_reported_without_quoting_its_secrets(
    tmp_path: Path, content: bytes, complaint: str
) -> None:
    file = tmp_path / "auth"
    file.write_bytes(content)
    cluster = CommandCluster({"/a": b""})
    result = _run(cluster, "get", "/a", "--auth-file", str(file))

    assert result.exit_code == exits.CONFIG
    assert complaint in result.stderr
    assert "secret" not in result.stderr
    assert cluster.targets == []


def test_client_library_is_given_the_credentials() -> None:
    target = context.Target("127.0.0.1:1", 1.0, as_json=False, auth=(("digest", "a:b"),))
    client = context._open(target)

    assert isinstance(client, Client)
    assert client._auth == [Auth("digest", b"a:b")]
