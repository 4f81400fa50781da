"""An admin call forwarded to the leader fails with an indefinite error if its reply is lost."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

from coord.model import requests as rq
from coord.model.errors import ConnectionLostError
from coord.node.admin.peer_calls import PeerCalls
from coord.node.gateway.base.connection import Connection
from coord.raft import NodeId


def passing() -> tuple[PeerCalls, list[Any]]:
    """Return a follower's PeerCalls with one pending call to the leader, and a list of
    its results.
    """
    driver: Any = SimpleNamespace(post=lambda *_: None)
    calls = PeerCalls(driver)
    told: list[Any] = []
    request = rq.Admin(rq.MEMBER_CHANGE, {"action": "remove", "id": 3})
    calls.ask(cast("Connection", object()), NodeId(2), request, told.append, as_leader=True)
    assert not told
    return calls, told


def test_a_forwarded_call_that_times_out_fails_with_an_indefinite_error() -> None:
    """The leader may still execute the call."""
    calls, told = passing()
    calls.expire()  # The call is younger than one period.
    assert not told
    calls.expire()
    doubtful(told)


def test_a_leader_change_fails_a_forwarded_call_with_an_indefinite_error() -> None:
    """The old leader may have executed the call."""
    calls, told = passing()
    calls.on_leadership()
    doubtful(told)


def doubtful(told: list[Any]) -> None:
    """Assert that the only result is an indefinite ConnectionLostError."""
    (error,) = told
    assert isinstance(error, ConnectionLostError)
    assert not error.definite
