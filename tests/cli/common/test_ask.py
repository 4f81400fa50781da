"""Requests to a single server without a session."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import msgpack
import pytest

from coord.cli.cluster import member
from coord.cli.common import ask, report
from coord.cli.common.context import Target
from coord.model import requests
from coord.model.authorization import NO_USERS
from coord.model.causes import Cause
from coord.model.errors import (
    AuthFailedError,
    ConnectionLostError,
    NoAuthError,
    NoNodeError,
    NotEmptyError,
    NotLeaderError,
    OperationTimeoutError,
    ProtocolError,
)
from coord.protocol.native.client import OPENING


def _frame(*fields: Any) -> bytes:
    payload: bytes = msgpack.packb(fields)
    return len(payload).to_bytes(4, "big") + payload


@asynccontextmanager
async def _server(answer: bytes, heard: list[bytes] | None = None) -> AsyncIterator[str]:
    """A node that answers the first request with ``answer`` and hangs up."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        opening = await reader.readexactly(len(OPENING))
        length = int.from_bytes(await reader.readexactly(4), "big")
        payload = await reader.readexactly(length)
        if heard is not None:
            heard.extend((opening, payload))
        writer.write(answer)
        writer.close()
        await writer.wait_closed()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    async with server:
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"


async def test_ask_sends_one_request_and_returns_the_body_of_the_reply() -> None:
    heard: list[bytes] = []
    async with _server(_frame(1, 0, 17, {"node": 2}, [1]), heard) as address:
        body = await ask.ask(address, requests.STATUS)

    assert body == ({"node": 2}, [1])
    assert heard[0] == OPENING
    assert msgpack.unpackb(heard[1])[:2] == [1, requests.STATUS]


async def test_notifications_before_the_reply_are_skipped() -> None:
    notice = _frame(-3, 0, 17, "draining", "bye")
    async with _server(notice + _frame(1, 0, 17, {})) as address:
        assert await ask.ask(address, requests.STATUS) == ({},)


async def test_an_error_reply_is_raised_as_its_exception() -> None:
    async with _server(_frame(1, NoNodeError.code, 17, "no session 5", None)) as address:
        with pytest.raises(NoNodeError, match="no session 5"):
            await ask.ask(address, requests.WHY_SESSION, {"session": 5})


async def test_a_close_without_a_reply_raises_an_indefinite_connection_loss() -> None:
    async with _server(b"") as address:
        with pytest.raises(ConnectionLostError, match="without replying") as caught:
            await ask.ask(address, requests.STATUS)

    assert not caught.value.definite


@pytest.mark.parametrize("answer", [b"\xff" * 12, _frame(1, 0, 17), b"\x00\x00\x00\x01\xc1"])
async def test_a_malformed_reply_raises_a_protocol_error(answer: bytes) -> None:
    """Another program may be listening on the port."""
    async with _server(answer) as address:
        with pytest.raises(ProtocolError):
            await ask.ask(address, requests.STATUS)


async def test_a_refused_connection_is_a_definite_error() -> None:
    with pytest.raises(ConnectionLostError, match=r"127\.0\.0\.1:1: ") as caught:
        await ask.ask("127.0.0.1:1", requests.STATUS)

    assert caught.value.definite


async def test_replies_and_failures_are_returned_in_the_order_of_the_addresses(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(ask, "PATIENCE_S", 5.0)  # Windows takes two seconds to refuse a connection.
    async with _server(_frame(1, 0, 17, {"node": 2})) as address:
        answers = await ask.answers_of(["127.0.0.1:1", address], requests.STATUS, 5.0)

    assert [answer.body for answer in answers] == [None, ({"node": 2},)]
    assert "refused" in answers[0].error.lower()


@pytest.mark.parametrize(
    ("hosts", "addresses"),
    [
        ("h1:2181,h2:2182/app/x", ["h1:2181", "h2:2182"]),
        ("h1", ["h1:2181"]),
        (" h1 , h2 ", ["h1:2181", "h2:2181"]),
        ("[::1]:99", ["[::1]:99"]),
        ("[::1]", ["[::1]:2181"]),
    ],
)
def test_parsing_a_connect_string_adds_the_default_port_and_drops_the_chroot(
    hosts: str, addresses: list[str]
) -> None:
    assert ask.addresses_of(hosts) == addresses


async def test_a_member_change_tries_the_next_server_after_a_not_leader_error() -> None:
    """The first server may have been removed, or may have just started."""
    heard: list[bytes] = []
    lost = _frame(1, NotLeaderError.code, 17, "none is known here", None)
    async with _server(lost) as first, _server(_frame(1, 0, 17, {}), heard) as second:
        target = Target(f"{first},{second}", 5.0, as_json=False)
        await member._send(target, requests.TRANSFER, {"to": 2})

    assert msgpack.unpackb(heard[1])[:2] == [1, requests.TRANSFER]


async def test_ask_authenticates_before_it_sends_the_request() -> None:
    heard: list[bytes] = []
    refusal = _frame(1, AuthFailedError.code, 17, "not you", None)
    async with _server(refusal, heard) as address:
        with pytest.raises(AuthFailedError, match="not you"):
            await ask.ask(address, requests.SNAPSHOT, auth=[("digest", "ann:secret")])

    assert msgpack.unpackb(heard[1]) == [1, requests.AUTH, "digest", b"ann:secret"]


async def test_a_malformed_host_name_is_returned_as_an_error_for_that_address():
    """An exception would end `coord status` with a traceback."""
    answer = await ask.answer_of("127.0.0..1:2181", requests.STATUS, 30)
    assert answer.error == "not a valid host name"


@pytest.mark.parametrize(
    ("fields", "cause"),
    [
        ({"refusal_cause": "no_users"}, Cause.NO_USERS),
        (
            {"refusal_cause": "login_required", "certificate": "CN=eve"},
            Cause.CERTIFICATE_WITHOUT_USER,
        ),
        ({"refusal_cause": "invented_later"}, Cause.LOGIN_REQUIRED),
    ],
)
async def test_a_login_required_reply_is_mapped_to_its_cause(fields, cause):
    async with _server(
        _frame(1, 0, 0, {"login_required": True, "refusal": "reworded", **fields})
    ) as address:
        assert (await ask.answer_of(address, requests.STATUS, 30)).cause is cause


@pytest.mark.parametrize("path", ["/TLS/key", "/server 1", "/resolve"])
async def test_no_cause_is_guessed_from_a_message(path):
    text = f"znode {path} does not exist"
    async with _server(_frame(1, NoNodeError.code, 0, text, None)) as address:
        answer = await ask.answer_of(address, requests.MEMBERS, 30)

    assert (answer.error, answer.cause) == (text, Cause.OTHER)


async def test_auth_failed_has_the_cause_login_refused_whatever_its_message():
    async with _server(_frame(1, AuthFailedError.code, 0, "reworded", None)) as address:
        answer = await ask.answer_of(address, requests.STATUS, 30, auth=[("digest", "a:b")])

    assert answer.cause is Cause.LOGIN_REFUSED


@pytest.mark.parametrize(("cause", "has_hint"), [("no_users", False), ("later", True), (7, True)])
async def test_the_cause_of_an_error_reply_decides_the_hint(cause, has_hint):
    """The advice to log in is useless while no user exists."""
    async with _server(_frame(1, NoAuthError.code, 0, "reworded", None, cause)) as address:
        with pytest.raises(NoAuthError) as raised:
            await ask.ask(address, requests.MEMBERS)

    assert bool(report.hint_for(raised.value)) is has_hint


@pytest.mark.parametrize("kind", [NotEmptyError, OperationTimeoutError])
def test_a_path_that_contains_the_no_users_message_does_not_change_the_hint(kind):
    assert report.hint_for(kind(f"/{NO_USERS}")) == report.hint_for(kind("/a")) is not None
