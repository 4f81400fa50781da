"""Connect strings, the order of dialling, and the pauses between rounds."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coord.cli.common import context
from coord.model.errors import BadArgumentsError, MisuseError
from coord_client import connect, sync
from coord_client._api import opening
from coord_client._network.hosts import Host, Rotation, parse_connect_string
from coord_client._network.retry import BACKOFF_MS_MAX, BACKOFF_MS_MIN, backoff_ms
from tests.support.polling import until

HOSTS = (Host("a", 1), Host("b", 2), Host("c", 3))


@pytest.mark.parametrize(
    ("text", "hosts", "chroot"),
    [
        ("h", [("h", 2181)], ""),
        ("h1:1,h2 , h3:3", [("h1", 1), ("h2", 2181), ("h3", 3)], ""),
        ("h:1/app/x", [("h", 1)], "/app/x"),
        ("h1:1/app, h2:2/app/", [("h1", 1), ("h2", 2)], "/app"),
        ("h1/app,h2/app,", [("h1", 2181), ("h2", 2181)], "/app"),
        ("h1:1/app,h2:2", [("h1", 1), ("h2", 2)], "/app"),
        ("h1:1/,h2:2/", [("h1", 1), ("h2", 2)], ""),
        ("zk://h1:1,zk://h2:2,/app", [("h1", 1), ("h2", 2)], "/app"),
        ("h:1/app ", [("h", 1)], "/app"),
        ("h:1/my app/\u00a0\r\n", [("h", 1)], "/my app"),
        ("h:1/app , ", [("h", 1)], "/app"),
        ("h:1/ ", [("h", 1)], ""),
        ("h:1,", [("h", 1)], ""),
        ("h:1/a,b", [("h", 1)], "/a,b"),
        ("h:1/a,/", [("h", 1)], "/a,"),
        ("h:1/", [("h", 1)], ""),
        ("[::1]:7,[fe80::1]", [("::1", 7), ("fe80::1", 2181)], ""),
    ],
)
def test_valid_connect_strings_are_parsed_into_hosts_and_a_chroot(
    text: str, hosts: list[tuple[str, int]], chroot: str
) -> None:
    assert parse_connect_string(text) == (tuple(Host(*host) for host in hosts), chroot)


@pytest.mark.parametrize("text", ["", "h:", "h:0", "h:65536", "h:x", ":1", "a,,b", "[::1]:", "::1"])
def test_malformed_hosts_are_rejected(text: str) -> None:
    with pytest.raises(MisuseError, match="is not a host"):
        parse_connect_string(text)


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("h1:1/a,h2:2/b", "different chroots: /a, /b"),
        ("http://h:2381", "http:// is not supported"),
        ("zk://user:secret@h:1", "^a host cannot contain credentials"),
    ],
)
def test_conflicting_chroots_http_urls_and_credentials_are_rejected(text: str, cause: str) -> None:
    with pytest.raises(MisuseError, match=cause):
        parse_connect_string(text)


def test_chroot_must_be_a_valid_path() -> None:
    with pytest.raises(BadArgumentsError):
        parse_connect_string("h:1/a//b")


def test_hosts_are_printed_as_they_are_written() -> None:
    """IPv6 addresses get their brackets back."""
    assert [str(host) for host in (Host("h", 1), Host("::1", 2))] == ["h:1", "[::1]:2"]


def test_next_host_is_tried_at_once_with_a_growing_pause_after_each_round() -> None:
    rotation = Rotation(HOSTS, first=1)
    tried = []
    for _ in range(7):
        host, pause_ms = rotation.next_host(0.0)
        tried.append((host.name, pause_ms))
        rotation.failed()

    assert tried == [("b", 0), ("c", 0), ("a", 0), ("b", 20), ("c", 0), ("a", 0), ("b", 40)]


def test_next_host_is_tried_at_once_after_a_working_connection_is_lost() -> None:
    rotation = Rotation(HOSTS, first=0)
    for _ in range(4):
        rotation.next_host(0.0)
        rotation.failed()
    host, _ = rotation.next_host(0.0)
    rotation.succeeded()

    assert host.name == "b"
    assert rotation.next_host(0.0) == (HOSTS[2], 0)


def test_single_host_is_redialled_at_once_after_a_loss() -> None:
    """A pause follows only a failed connection attempt."""
    rotation = Rotation(HOSTS[:1], first=5)
    assert rotation.next_host(0.0)[1] == 0
    rotation.succeeded()
    assert rotation.next_host(0.0)[1] == 0
    rotation.failed()
    assert rotation.next_host(0.0)[1] == BACKOFF_MS_MIN


@given(st.integers(1, 10_000), st.floats(0, 1, exclude_max=True))
def test_jittered_backoff_is_between_half_and_all_of_the_full_delay(
    attempt: int, spread: float
) -> None:
    full = backoff_ms(attempt, 0.0)

    assert full // 2 <= backoff_ms(attempt, spread) <= full <= BACKOFF_MS_MAX


def test_backoff_doubles_up_to_the_maximum() -> None:
    pauses = [backoff_ms(attempt, 0.0) for attempt in range(1, 9)]

    assert pauses == [20, 40, 80, 160, 320, 640, 1_000, 1_000]


async def test_connect_uses_coord_hosts_unless_hosts_are_passed(coord_cluster, monkeypatch):
    monkeypatch.setenv("COORD_HOSTS", f"{coord_cluster.hosts}/app")
    async with connect(coord_cluster.hosts) as given, connect() as client:
        await given.put("/app/a", b"1", make_parents=True)
        assert (await client.get("/a")).data == b"1"
    with sync.connect() as client:
        assert client.get("/a").data == b"1"


@pytest.mark.parametrize("unset", [True, False])
async def test_connect_uses_the_same_default_hosts_as_the_cli(monkeypatch, unset):
    """An empty COORD_HOSTS counts as unset. The dialer is replaced, so nothing is contacted."""
    dialled = []

    async def refuse(host, _link):
        dialled.append(str(host))
        raise ConnectionRefusedError

    monkeypatch.setattr(opening, "TcpDialer", lambda _tls: refuse)
    monkeypatch.setenv("COORD_HOSTS", "")
    if unset:
        monkeypatch.delenv("COORD_HOSTS")
    async with connect(background=True):
        await until(lambda: dialled)
    assert set(dialled) == {context.DEFAULT_HOSTS}


@pytest.mark.parametrize("hosts", ["h:port", "h:1/a//b"])
def test_error_for_invalid_coord_hosts_names_the_variable(monkeypatch, hosts):
    """The program's source does not show where the value came from."""
    monkeypatch.setenv("COORD_HOSTS", hosts)
    with pytest.raises(MisuseError, match="COORD_HOSTS is invalid"):
        connect()
