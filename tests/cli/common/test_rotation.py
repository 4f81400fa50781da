"""A command's ``--auth-file`` changes while the command runs."""

from __future__ import annotations

import asyncio
import os
import threading
from pathlib import Path

import pytest

from coord.cli.common import ask, credentials
from coord.cli.common.context import Target
from coord.migrate import wire
from coord.model import requests as rq
from coord.model.errors import AuthFailedError, OperationTimeoutError
from coord.model.networks import LOCAL_SOCKET
from coord_client import Client
from coord_client._network.hosts import parse_host
from tests.support.client.memory_cluster import MemoryCluster
from tests.support.client.virtual import in_virtual_time, now_ms
from tests.support.node.accounts import change
from tests.support.node.single import Peer
from tests.support.polling import HANG_AFTER_S, wait_until

pytestmark = pytest.mark.slow
FILE = Path("token")


@pytest.fixture(autouse=True)
def _directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def login(file=FILE, typed=()):
    first = credentials.credentials_of(file, None)
    return Target("", 10, False, first, auth_file=file).with_source(typed).login


class Cluster(MemoryCluster):
    def __init__(self, auth_required=True):
        super().__init__(auth_required=auth_required)
        self.operate("add_user", password="old")

    def operate(self, action, name="alice", **arguments):
        with self.running():
            return change(Peer(self.server, LOCAL_SOCKET), action, name=name, **arguments)

    def token(self, ttl_s=3_600, name="alice"):
        return self.operate("create_token", name, ttl_ms=ttl_s * 1_000)

    def client(self, auth=None, **options):
        auth = auth or login()
        return Client(self.connect_string, dial=self.dial, clock_ms=now_ms, auth=auth, **options)


async def names(client):
    return {name for scheme, name in await client.who_am_i() if scheme != "ip"}


@pytest.mark.parametrize("is_required", [False, True])
@in_virtual_time
async def test_a_session_survives_token_rotations_in_a_mounted_secret(is_required, caplog):
    """An agent that kept sending its first token would neither work nor exit."""
    cluster = Cluster(is_required)

    def mount(version):
        Path(version).mkdir()
        Path(version, FILE).write_text(cluster.token(30))
        Path("next").symlink_to(version)
        Path("next").rename("..data")

    mount("a")
    FILE.symlink_to("..data" / FILE)
    async with cluster.client() as client:
        session = client.session_id
        for version in "bcde":
            await asyncio.sleep(20)
            mount(version)
        assert (await names(client), client.session_id) == ({"alice"}, session)
    assert "refused" not in caplog.text


DAMAGE = {
    "missing": lambda _: FILE.unlink(),
    "a pipe": lambda _: (FILE.unlink(), os.mkfifo(FILE)),
    "empty": lambda _: FILE.write_text(""),
    "cut in a scheme": lambda text: FILE.write_text(text[:3]),
    "cut in a token": lambda text: FILE.write_text(text[:-5]),
    "cut between lines": lambda text: FILE.write_text(text.split()[0]),
    "too long": lambda text: FILE.write_text(text + "x" * 50_000),
}


@pytest.mark.parametrize("damage", DAMAGE)
@in_virtual_time
async def test_the_session_and_its_identities_survive_a_damaged_auth_file(damage, caplog):
    cluster = Cluster(auth_required=False)
    old, new = (f"digest:bob:pw\n{cluster.token(ttl_s)}" for ttl_s in (30, 3_600))
    FILE.write_text(old)
    auth = login()
    async with cluster.client(auth) as client:
        session = client.session_id
        DAMAGE[damage](new)
        async with cluster.client(auth) as second:
            assert await names(second) == {"alice", "bob"}
        cluster.cut()
        assert await names(client) == {"alice", "bob"}
        FILE.unlink(missing_ok=True)
        FILE.write_text(new)
        await asyncio.sleep(45)
        assert (await names(client), client.session_id) == ({"alice", "bob"}, session)
    assert new[-15:-5] not in caplog.text


@pytest.mark.parametrize("order", [1, -1], ids=["file-first", "servers-first"])
@in_virtual_time
async def test_a_password_can_be_changed_first_in_the_file_or_first_on_the_servers(order):
    cluster = Cluster()
    FILE.write_text("digest:alice:old")
    steps = [
        lambda: FILE.write_text("digest:alice:new"),
        lambda: cluster.operate("update_user", password="new"),
    ]
    async with cluster.client(login(typed=(("digest", "bob:pw"),))) as client:
        session = client.session_id
        for step in steps[::order]:
            step()
            cluster.cut()
            await asyncio.sleep(30 if order == 1 else 3)
        assert (await names(client), client.session_id) == ({"alice", "bob"}, session)


@pytest.mark.parametrize("new", ["another user", "appended", "fewer lines"])
@in_virtual_time
async def test_a_rotation_may_change_the_user_append_a_token_or_remove_a_line(new):
    cluster = Cluster()
    cluster.operate("add_user", "carol")
    old, user = cluster.token(5), "carol" if new == "another user" else "alice"
    FILE.write_text(old + "\ndigest:bob:pw" * (new == "fewer lines"))
    async with cluster.client() as client:
        FILE.write_text(f"{old}\n" * (new == "appended") + cluster.token(name=user))
        await asyncio.sleep(30)
        assert await names(client) == {user}


@pytest.mark.parametrize("is_required", [False, True])
@in_virtual_time
async def test_a_wrong_token_fails_at_startup_but_later_is_retried_at_a_limited_rate(
    is_required, caplog
):
    cluster = Cluster(is_required)
    FILE.write_text("coord_wrong")
    with pytest.raises(AuthFailedError):
        await cluster.client().start(timeout_s=1)
    FILE.write_text(cluster.token(10))
    async with cluster.client() as client:
        for _ in range(2):
            FILE.write_text("coord_wrong")
            caplog.clear()
            cluster.received.clear()
            await asyncio.sleep(60)
            assert 1 <= caplog.text.count("cannot reconnect") <= 3
            assert sum(type(it[1]) is rq.Auth for it in cluster.received) < 5 * 60
            with pytest.raises(OperationTimeoutError, match="credentials were refused"):
                await client.who_am_i()
            FILE.write_text(cluster.token(10))
            assert await names(client) == {"alice"}


@pytest.mark.parametrize("is_empty", [False, True])
@in_virtual_time
async def test_a_token_written_before_the_first_connection_is_used(is_empty):
    cluster = Cluster()
    FILE.write_text("" if is_empty else cluster.token(5))
    cluster.down.update(["n1", "n2", "n3"])
    async with cluster.client(background=True) as client:
        await asyncio.sleep(30)
        FILE.write_text(cluster.token())
        cluster.down.clear()
        assert await names(client) == {"alice"}


@in_virtual_time
async def test_a_file_system_that_hangs_does_not_stop_the_client(monkeypatch):
    """A reconnect must not block the event loop, which has to release addresses and locks
    on time.
    """
    cluster, is_back, reads = Cluster(), threading.Event(), []
    new = cluster.token()

    def hang(file):
        reads.append(file)
        assert is_back.wait(10)
        return new

    FILE.write_text(cluster.token())
    auth = login()
    async with cluster.client(auth) as client:
        monkeypatch.setattr(credentials, "text_of", hang)
        for _ in range(3):
            cluster.cut()
            assert await names(client) == {"alice"}
        assert len(reads) == 1
        is_back.set()
        wait_until(lambda: auth.offer() == (("token", new),))


@in_virtual_time
async def test_new_clients_use_the_previous_credentials_if_an_added_line_is_wrong(caplog):
    """Each scheduled backup opens a new client."""
    cluster = Cluster()
    FILE.write_text("digest:alice:old")
    auth = login()
    FILE.write_text("digest:alice:old\ncoord_wrong")
    for _ in range(3):
        async with cluster.client(auth) as client:
            cluster.cut()
            assert await names(client) == {"alice"}
    assert caplog.text.count("trying the previous ones") == 1


def test_a_credential_removed_from_the_file_but_still_in_use_is_logged_once(caplog):
    FILE.write_text("digest:alice:a\ndigest:bob:b")
    auth = login()
    FILE.write_text("digest:alice:a")
    for _ in range(2):
        auth.accepted(auth.offer())
    assert caplog.text.count("has fewer credentials") == 1


@in_virtual_time
async def test_a_pipe_is_read_once(caplog):
    cluster = Cluster()
    reading, writing = os.pipe()
    with os.fdopen(writing, "w") as stream:
        stream.write(cluster.token())
    with os.fdopen(reading):
        async with cluster.client(login(Path(f"/dev/fd/{reading}"))) as client:
            cluster.cut()
            assert await names(client) == {"alice"}
    assert "credentials" not in caplog.text


@pytest.mark.integration
async def test_connections_without_the_client_library_reread_the_auth_file(coord_cluster):
    """`coord top` and scheduled backups use `ask`, and `import --follow` uses `wire`."""
    address = ask.addresses_of(coord_cluster.hosts)[0]

    async def log_in():
        await ask.ask(address, rq.STATUS, auth=native)
        # A server refuses ZooKeeper's clients while heartbeats are unconfirmed, so `import` waits.
        ensemble = wire.Ensemble([parse_host(address)], zookeeper, election_wait_s=HANG_AFTER_S)
        with wire.connected(ensemble):
            pass

    async def operate(action, password):
        arguments = {"action": action, "name": "alice", "password": password}
        await ask.ask(address, rq.ACCOUNT_CHANGE, arguments)

    await operate("add_user", "old")
    FILE.write_text("digest:alice:old")
    native, zookeeper = login(), login()
    FILE.write_text("digest:alice:new")
    await log_in()
    await operate("update_user", "new")
    await log_in()
    await operate("update_user", "unknown")
    with pytest.raises(AuthFailedError):
        await log_in()
