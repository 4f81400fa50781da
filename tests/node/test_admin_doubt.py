"""A call passed to the leader whose answer is lost: nobody is told that it did not happen."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

from coord.model import requests as rq
from coord.model.errors import ConnectionLostError
from coord.node.admin.peer_calls import PeerCalls
from coord.node.gateway.base.connection import Connection
from coord.raft import NodeId


def passing() -> tuple[PeerCalls, list[Any]]:
    """A follower's calls, one of which is on its way to the leader, and that call's answers."""
    driver: Any = SimpleNamespace(post=lambda *_: None)
    calls = PeerCalls(driver)
    told: list[Any] = []
    request = rq.Admin(rq.MEMBER_CHANGE, {"action": "remove", "id": 3})
    calls.ask(cast("Connection", object()), NodeId(2), request, told.append, as_leader=True)
    assert not told
    return calls, told


def test_silence_of_the_leader_leaves_doubt() -> None:
    """No answer in time: it may still happen."""
    calls, told = passing()
    calls.expire()  # The call is younger than one period.
    assert not told
    calls.expire()
    doubtful(told)


def test_a_new_leader_leaves_doubt() -> None:
    """The old one may have done it."""
    calls, told = passing()
    calls.on_leadership()
    doubtful(told)


def doubtful(told: list[Any]) -> None:
    """One answer, which does not say that nothing happened."""
    (error,) = told
    assert isinstance(error, ConnectionLostError)
    assert not error.definite
