"""Classifying client errors as refused (certainly not applied) or in doubt.

An operation that is wrongly recorded as refused makes every checker unsound.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Sequence
from pathlib import Path

import pytest

from coord.model import errors
from coord.model import requests as rq
from coord.protocol.native.client import Reply
from coord_client._session.operations import NEVER_MS, Kind, Operation
from jepsen_lite import history_file
from jepsen_lite.clients import native
from jepsen_lite.clients.store import (
    ConflictError,
    ExistsError,
    InDoubtError,
    NoNodeError,
    Part,
    RefusedError,
    SessionLostError,
    Store,
    StoreError,
    UnavailableError,
    Value,
    Written,
)
from jepsen_lite.history import History, Op, Outcome
from jepsen_lite.recorder import Answer, Recorder
from jepsen_lite.workloads import Worker


def lost(*, definite: bool) -> errors.CoordError:
    """A session expiry, with or without certainty that the write was not applied."""
    error = errors.SessionExpiredError("session 5 has ended")
    error.definite = definite
    return error


@pytest.mark.parametrize(
    ("error", "kind"),
    [
        (errors.NoNodeError("/x"), NoNodeError),
        (errors.NodeExistsError("/x"), ExistsError),
        (errors.BadVersionError("/x"), ConflictError),
        (errors.TransactionError("/x"), ConflictError),
        (errors.OverloadedError("busy"), UnavailableError),
        (errors.NoSpaceError("full"), UnavailableError),
        (errors.ConnectionLostError("gone"), InDoubtError),
        (errors.ConnectionLostError("never sent", definite=True), UnavailableError),
        (errors.OperationTimeoutError("late"), InDoubtError),
        (errors.OperationTimeoutError("never sent", definite=True), UnavailableError),
        (errors.ResultUnknownError("too long ago"), InDoubtError),
        (lost(definite=False), SessionLostError),
        (lost(definite=True), UnavailableError),
    ],
)
def test_only_definite_errors_of_the_native_client_count_as_refused(
    error: errors.CoordError, kind: type[StoreError]
) -> None:
    found = native.translated(error)
    assert type(found) is kind
    assert isinstance(found, RefusedError) == error.definite
    assert found.text


@pytest.mark.needs("kazoo")
def test_kazoo_server_errors_count_as_refused_and_connection_errors_as_in_doubt() -> None:
    from kazoo import exceptions as kazoo

    from jepsen_lite.clients import wire

    refusals = {
        kazoo.NoNodeError: NoNodeError,
        kazoo.NodeExistsError: ExistsError,
        kazoo.BadVersionError: ConflictError,
        kazoo.NotEmptyError: ConflictError,
        kazoo.RolledBackError: ConflictError,
    }
    for error, kind in refusals.items():
        assert type(wire.translated(error("/x"))) is kind
    for doubt in (kazoo.ConnectionLoss, kazoo.SessionExpiredError, kazoo.OperationTimeoutError,
                  kazoo.ConnectionClosedError, kazoo.ZookeeperError, OSError):  # fmt: skip
        assert isinstance(wire.translated(doubt("what")), InDoubtError)


class NoStore(Store):
    """A store whose operations are never called."""

    kind = "none"

    @property
    def session_id(self) -> int:
        return 7

    async def open(self) -> None:
        raise NotImplementedError

    async def close(self) -> None:
        raise NotImplementedError

    async def get(self, path: str) -> Value:
        raise NotImplementedError

    async def children(self, path: str) -> list[str]:
        raise NotImplementedError

    async def create(
        self, path: str, data: bytes = b"", *, ephemeral: bool = False, sequential: bool = False
    ) -> Written:
        raise NotImplementedError

    async def set(self, path: str, data: bytes, version: int = -1) -> Written:
        raise NotImplementedError

    async def delete(self, path: str, version: int = -1) -> int:
        raise NotImplementedError

    async def commit(self, parts: Sequence[Part]) -> int:
        raise NotImplementedError


async def recorded(path: Path, *endings: Answer | Exception) -> tuple[History, list[Op], Recorder]:
    """Record one worker's operations, which return or raise ``endings`` in order."""
    with history_file.Writer(path, History("w", "register")) as writer:
        recorder = Recorder(writer)

        async def open_store() -> Store:
            raise NotImplementedError

        worker = Worker(3, NoStore(), random.Random(0), recorder, 10, open_store)
        ops: list[Op] = []
        for ending in endings:

            async def act(ending: Answer | Exception = ending) -> Answer:
                if isinstance(ending, Exception):
                    raise ending
                return ending

            ops.append(await worker.perform("write", 1, 5, act))
    return history_file.read(path), ops, recorder


async def test_replies_refusals_and_in_doubt_errors_are_recorded_as_ok_fail_and_info(
    tmp_path: Path,
) -> None:
    """After an in-doubt operation, the worker continues under a new process id."""
    history, ops, recorder = await recorded(
        tmp_path / "h",
        Answer("x", 12),
        ConflictError("version 3"),
        InDoubtError("no\nanswer"),
        Answer(),
    )
    assert [op.outcome for op in ops] == [Outcome.OK, Outcome.FAIL, Outcome.INFO, Outcome.OK]
    assert [op.process for op in ops] == [3, 3, 3, 13]
    assert (ops[0].result, ops[0].revision, ops[0].session) == ("x", 12, 7)
    assert ops[1].error == "Conflict: version 3"
    assert ops[2].error == "InDoubt: no answer"
    assert all(op.invoke_ns <= op.complete_ns for op in ops)
    assert [str(op) for op in history.ops] == [str(op) for op in ops]
    counts = recorder.counts
    assert (counts.ok, counts.fail, counts.info) == (2, 1, 1)
    assert counts.errors == {"Conflict": 1, "InDoubt": 1}
    assert counts.longest_gap_ns == ops[3].complete_ns - ops[0].complete_ns


async def test_an_unexpected_exception_propagates_instead_of_being_recorded(tmp_path: Path) -> None:
    """A bug in the harness must end the run, because it shows nothing about the service."""
    with pytest.raises(ZeroDivisionError):
        await recorded(tmp_path / "h", ZeroDivisionError())


async def test_a_close_is_recorded_with_the_id_of_the_session_that_it_closed(
    tmp_path: Path,
) -> None:
    """The store's session id is already 0 when the close returns."""

    class Closing(NoStore):
        session = 7

        @property
        def session_id(self) -> int:
            return self.session

    closing = Closing()

    async def close() -> Answer:
        closing.session = 0
        return Answer()

    with history_file.Writer(tmp_path / "h", History()) as writer:
        op = await Recorder(writer).perform(1, closing, "close", None, None, close)
    assert op.session == 7


@pytest.mark.parametrize("is_answered", [False, True])
async def test_end_session_is_in_doubt_unless_the_server_replies_to_the_close(
    tmp_path: Path, is_answered: bool
) -> None:
    """The library's close never raises. Recording an unanswered close as successful would report a
    false violation.
    """
    with history_file.Writer(tmp_path / "h", History()) as writer:
        store = native.NativeStore(
            "127.0.0.1:1", writer, session_timeout_s=4.0, request_timeout_s=2.0
        )
        waiter: asyncio.Future[Reply] = asyncio.get_running_loop().create_future()
        close = Operation(rq.Close(), waiter, Kind.WRITE, NEVER_MS)
        store._session.submit(close)
        if is_answered:
            close.waiter.set_result(Reply(1, 0, 5, ()))
            await store.end_session()
        else:
            with pytest.raises(InDoubtError):
                await store.end_session()


async def test_an_operation_records_a_server_only_if_that_server_answered_it(
    tmp_path: Path,
) -> None:
    """A read from a cache must not be blamed on the server of an earlier request."""
    store = NoStore()

    async def remote() -> Answer:
        store.note_reply("127.0.0.1:1")
        return Answer()

    async def cached() -> Answer:
        return Answer()

    with history_file.Writer(tmp_path / "h", History()) as writer:
        for action in (remote, cached):
            await Recorder(writer).perform(1, store, "read", None, None, action)
    assert [op.node for op in history_file.read(tmp_path / "h").ops] == ["127.0.0.1:1", None]
