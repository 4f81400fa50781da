"""The client authenticates on every connection, before it attaches the session."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from coord.model import requests as rq
from coord.model.errors import (
    AuthFailedError,
    BadArgumentsError,
    ConnectionLostError,
    LimitError,
    MisuseError,
    NoAuthError,
    NotReadyError,
    OperationTimeoutError,
)
from coord.model.networks import LOCAL_SOCKET
from coord.protocol.native.client import Reply
from coord_client import Client, ConnectionState, digest_id, errors
from coord_client._network.cluster_choice import IDENTIFY
from coord_client._session.credentials import CREDENTIALS_MAX, Credentials
from coord_client._session.settings import SessionSettings
from coord_client.sync import SyncClient
from tests.support.client.helpers import client_of, settle, until
from tests.support.client.memory_cluster import MemoryCluster
from tests.support.client.virtual import in_virtual_time, now_ms
from tests.support.node.accounts import change
from tests.support.node.single import Peer

ALICE = ("digest", "alice:secret")
BOB = ("digest", "bob:secret")


def with_auth(cluster: MemoryCluster, *auth: tuple[str, str | bytes]) -> Client:
    """A client that has credentials from the start."""
    return Client(
        cluster.connect_string,
        dial=cluster.dial,
        clock_ms=now_ms,
        spread=lambda: 0.0,
        auth=auth,
    )


def asked(cluster: MemoryCluster) -> list[type]:
    """Kinds of the requests received, in order, apart from the check of the cluster id."""
    return [type(request) for _, request, _, _ in cluster.received if request != IDENTIFY]


@in_virtual_time
async def test_initial_credentials_are_sent_before_the_connect_request(
    cluster: MemoryCluster,
) -> None:
    async with with_auth(cluster, ALICE, ("digest", b"bob:secret")) as client:
        await settle()  # The client does not wait for the reply to Pipeline.
        assert asked(cluster) == [rq.Auth, rq.Auth, rq.Connect, rq.Pipeline]
        assert await client.who_am_i() == [
            ("ip", "10.0.0.1"),
            ("digest", "alice"),
            ("digest", "bob"),
        ]


@in_virtual_time
async def test_credentials_are_sent_again_on_every_connection(cluster: MemoryCluster) -> None:
    async with with_auth(cluster, ALICE) as client:
        await client.add_auth(*BOB)
        for _ in range(3):
            cluster.received.clear()
            cluster.cut()
            await client.create("/a")
            assert asked(cluster) == [rq.Auth, rq.Auth, rq.Connect, rq.Pipeline, rq.Create]
            assert len(await client.who_am_i()) == 3
            await client.delete("/a")


@in_virtual_time
async def test_credentials_are_reused_after_the_session_expires(cluster: MemoryCluster) -> None:
    async with with_auth(cluster, ALICE) as client:
        first = client.session_id
        cluster.expire(first)
        await until(lambda: client.session_id not in {0, first})

        assert ("digest", "alice") in await client.who_am_i()


@pytest.mark.slow
@in_virtual_time
async def test_refused_credential_fails_the_start(cluster: MemoryCluster) -> None:
    """start() raises AuthFailedError, which names the user and never the password."""
    cluster.add_user("mallory", "another password")
    client = with_auth(cluster, ALICE, ("digest", "mallory:hunter2"))
    with pytest.raises(AuthFailedError) as refusal:
        await client.start()

    assert "digest credential of user 'mallory'" in str(refusal.value)
    assert "hunter2" not in str(refusal.value)
    assert client.state is ConnectionState.CLOSED
    assert cluster.connections == []


@in_virtual_time
async def test_rejected_credential_is_not_sent_again_after_a_reconnect(
    cluster: MemoryCluster,
) -> None:
    async with client_of(cluster) as client:
        with pytest.raises(AuthFailedError):
            await client.add_auth("sasl", b"anything")
        cluster.received.clear()
        cluster.cut()
        await client.create("/a")

        assert asked(cluster) == [rq.Connect, rq.Pipeline, rq.Create]


@in_virtual_time
async def test_reconnect_is_retried_while_servers_reject_a_previously_accepted_credential(
    cluster: MemoryCluster,
) -> None:
    """Without its identities, the client could be denied any request."""
    async with with_auth(cluster, ALICE) as client:
        session = client.session_id
        cluster.refusals(rq.Auth).extend([AuthFailedError("unknown here")] * 200)
        cluster.cut()
        creating = asyncio.ensure_future(client.create("/a"))
        await until(lambda: asked(cluster).count(rq.Auth) > 3)
        assert not creating.done()
        cluster.refusals(rq.Auth).clear()
        await creating

        assert client.session_id == session


@in_virtual_time
async def test_add_auth_is_retried_after_not_ready_error(cluster: MemoryCluster) -> None:
    """The error is temporary and does not mean that the credential is invalid."""
    async with client_of(cluster) as client:
        cluster.refusals(rq.Auth).append(NotReadyError("no leader"))
        await client.add_auth(*ALICE)

        assert ("digest", "alice") in await client.who_am_i()


@in_virtual_time
async def test_add_auth_is_retried_after_a_connection_loss(cluster: MemoryCluster) -> None:
    async with client_of(cluster) as client:
        cluster.requests_to_lose = 1
        await client.add_auth(*ALICE)

        assert ("digest", "alice") in await client.who_am_i()


@in_virtual_time
async def test_credential_is_discarded_when_add_auth_times_out(cluster: MemoryCluster) -> None:
    async with client_of(cluster) as client:
        for host in ("n1", "n2", "n3"):
            cluster.kill(host)
        with pytest.raises(OperationTimeoutError, match="auth: no reply"):
            await client.add_auth(*ALICE, timeout_s=0.5)
        cluster.received.clear()
        cluster.down.clear()
        await client.wait_connected()

        assert asked(cluster) == [rq.Connect]


@in_virtual_time
async def test_start_times_out_if_the_auth_request_gets_no_reply(cluster: MemoryCluster) -> None:
    cluster.withheld.add(rq.Auth)
    client = with_auth(cluster, ALICE)
    with pytest.raises(OperationTimeoutError, match="auth: no reply"):
        await client.start(timeout_s=2.0)
    assert client.state is ConnectionState.CLOSED


@in_virtual_time
async def test_duplicate_credential_is_sent_once_on_reconnect(cluster: MemoryCluster) -> None:
    async with with_auth(cluster, ALICE) as client:
        await asyncio.gather(client.add_auth(*ALICE), client.add_auth(*ALICE))
        await client.add_auth(*ALICE)
        cluster.received.clear()
        cluster.cut()
        await client.sync()

        assert asked(cluster).count(rq.Auth) == 1


@in_virtual_time
async def test_number_of_credentials_is_bounded(cluster: MemoryCluster) -> None:
    names = [f"user{number}:x" for number in range(CREDENTIALS_MAX)]
    async with with_auth(cluster, *(("digest", name) for name in names)) as client:
        with pytest.raises(LimitError):
            await client.add_auth(*ALICE)
        assert len(await client.who_am_i()) == 1 + CREDENTIALS_MAX


@pytest.mark.parametrize(
    ("scheme", "credential"),
    [("digest", "secret-without-user"), ("", "a:b"), ("x" * 65, "a:b"), ("ip", "p" * 4_097)],
)
def test_malformed_credential_is_rejected_without_appearing_in_the_error(
    scheme: str, credential: str
) -> None:
    with pytest.raises(BadArgumentsError) as refusal:
        with_auth(MemoryCluster(), (scheme, credential))
    assert credential not in str(refusal.value)


@pytest.mark.parametrize("auth", [("digest", "a:secret"), "digest:a:secret", [("digest",)]])
def test_auth_must_be_a_list_of_scheme_and_credential_pairs(auth: Any) -> None:
    """Passing a single credential instead of a list is a likely mistake."""
    with pytest.raises(BadArgumentsError, match=r"list of \(scheme, credential\)"):
        Client("h:1", auth=auth)


@in_virtual_time
async def test_client_without_a_session_authenticates(cluster: MemoryCluster) -> None:
    """Stale reads are subject to the same access checks as other reads."""
    client = Client(
        cluster.connect_string,
        SessionSettings(timeout_ms=0),
        dial=cluster.dial,
        clock_ms=now_ms,
        spread=lambda: 0.0,
        auth=[ALICE],
    )
    async with client:
        assert asked(cluster) == [rq.Auth]
        assert ("digest", "alice") in await client.who_am_i()


@in_virtual_time
async def test_close_fails_a_pending_add_auth(cluster: MemoryCluster) -> None:
    async with client_of(cluster) as client:
        for host in ("n1", "n2", "n3"):
            cluster.freeze(host)
        waiting = asyncio.ensure_future(client.add_auth(*ALICE))
        await settle()
    with pytest.raises(ConnectionLostError):
        await waiting
    with pytest.raises(MisuseError):
        await client.add_auth(*ALICE)


def test_blocking_client_supports_add_auth_and_who_am_i(cluster: MemoryCluster) -> None:
    cluster.add_user("mallory", "another password")
    make = SyncClient(lambda: Client(cluster.connect_string, dial=cluster.dial, auth=[ALICE]))
    with make as client:
        client.add_auth(*BOB)
        assert client.who_am_i()[1:] == [("digest", "alice"), ("digest", "bob")]
        with pytest.raises(errors.AuthFailedError):
            client.add_auth("digest", "mallory:hunter2")


def test_digest_id_matches_zookeeper() -> None:
    """ZooKeeper documents this id for super:test, and allows no colon in a user name."""
    assert digest_id("super", "test") == "super:D/InIHSb7yEEbrWz8b9l71RjZJU="
    with pytest.raises(BadArgumentsError):
        digest_id("a:b", "c")


@pytest.mark.parametrize("timeout_ms", [10_000, 0])
@in_virtual_time
async def test_timeout_error_mentions_revoked_credentials(
    cluster: MemoryCluster, timeout_ms: int
) -> None:
    """A later outage must be reported as an outage, not as an authentication failure."""
    async with client_of(cluster, timeout_ms=timeout_ms) as client:
        await client.add_auth(*ALICE)
        cluster.refusals(rq.Auth).extend([AuthFailedError("revoked")] * 200)
        cluster.cut()
        with pytest.raises(OperationTimeoutError, match="the credentials were refused") as refusal:
            await client.who_am_i(timeout_s=1.0)
        assert refusal.value.definite
        assert "revoked" in str(refusal.value)
        assert "could be reached" not in str(refusal.value)
        assert "secret" not in str(refusal.value)

        cluster.refusals(rq.Auth).clear()
        assert ("digest", "alice") in await client.who_am_i()
        for host in ("n1", "n2", "n3"):
            cluster.kill(host)
        with pytest.raises(OperationTimeoutError, match="no server could be reached"):
            await client.who_am_i(timeout_s=1.0)


@in_virtual_time
async def test_timeout_error_mentions_a_denied_reconnect(cluster: MemoryCluster) -> None:
    """A certificate whose user was deleted is refused in the handshake."""
    async with client_of(cluster) as client:
        cluster.refusals(rq.Connect).extend([NoAuthError("log in first")] * 200)
        cluster.cut()
        with pytest.raises(OperationTimeoutError, match=r"credentials were refused .*log in first"):
            await client.who_am_i(timeout_s=1.0)


def operate(cluster, action, **arguments):
    with cluster.running():
        return change(Peer(cluster.server, LOCAL_SOCKET), action, name="alice", **arguments)


@pytest.mark.slow
@pytest.mark.parametrize("is_required", [False, True])
@pytest.mark.parametrize("every_s", [2, 6], ids=["before-expiry", "after-expiry"])
@in_virtual_time
async def test_a_session_lasts_as_long_as_its_token_is_renewed(is_required, every_s):
    """If the client kept sending the first token, every reconnect would fail after that token
    expired.
    """
    cluster = MemoryCluster(auth_required=is_required)
    operate(cluster, "add_user")
    token = operate(cluster, "create_token", ttl_ms=3_000)
    async with with_auth(cluster, ("token", token), BOB) as client:
        session = client.session_id
        for _ in range(CREDENTIALS_MAX + 1):
            await asyncio.sleep(every_s)
            token = operate(cluster, "create_token", ttl_ms=3_000)
            await client.add_auth("token", token)
            cluster.cut()
            assert {"alice", "bob"} <= {name for _, name in await client.who_am_i()}
        assert client.session_id == session

        await asyncio.sleep(5)
        with pytest.raises(AuthFailedError):
            await client.add_auth("token", token)
        await asyncio.sleep(13)
        assert not cluster.sessions


@pytest.mark.slow
@in_virtual_time
async def test_a_new_password_replaces_a_refused_one(cluster):
    operate(cluster, "add_user", password="secret")
    async with with_auth(cluster, ALICE) as client:
        session = client.session_id
        operate(cluster, "update_user", password="new")
        await asyncio.sleep(2)
        await client.add_auth("digest", "alice:new")
        await asyncio.sleep(20)
        assert "alice" in dict(await client.who_am_i()).values()
        assert client.session_id == session


@in_virtual_time
async def test_a_kerberos_login_that_is_added_again_is_sent_once():
    """Both copies would carry the same token, and the server refuses the second as a replay."""
    credentials, request = Credentials(), rq.Auth("kerberos", b"")
    credentials.tokens[request] = b"token"
    for _ in range(2):
        credentials.add(request, asyncio.get_running_loop().create_future())
        assert len(list(credentials.frames(0))) == 1
        assert credentials.judged(Reply(xid=1, code=0, revision=0, body=())) is None
