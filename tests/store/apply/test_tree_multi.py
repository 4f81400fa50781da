"""Transactions and their conditions."""

from __future__ import annotations

import msgpack
import pytest

from coord.model import errors
from coord.model.acl import ALL, OPEN, Acl
from coord.model.errors import TransactionError
from coord.model.features import LEVEL_1
from coord.model.limits import (
    TXN_BYTES_MAX,
    TXN_OPERATIONS_MAX,
)
from coord.model.requests import (
    Check,
    Compare,
    Create,
    Delete,
    Guard,
    Multi,
    Operation,
    Set,
    SetAcl,
)
from coord.model.znode import CreateMode, Stat
from coord.store.engine.memory_kv import MemoryEnvironment
from tests.support.store.tree_fixtures import Log, changes_of, check_structure, contents, log

__all__ = ["log"]


def create(path: str, data: bytes = b"", mode: int = 0) -> Create:
    """A create without frills."""
    return Create(path, data, OPEN, mode, 0)


def test_later_operations_see_earlier_ones_and_share_the_revision(log: Log) -> None:
    applied = log.multi(
        create("/a"),
        create("/a/n-", mode=2),
        create("/a/n-", mode=2),
        Set("/a", b"x", 0),
        Check("/a", 1),
        Delete("/a/n-0000000000", 0),
        SetAcl("/a", OPEN, 0),
    )
    assert applied.code == 0
    assert [result[0] for result in applied.body] == [0] * 7
    assert applied.body[2][1] == "/a/n-0000000001"
    assert applied.body[4] == (0,)
    assert Stat.unpack(applied.body[6][1]) == log.stat("/a")
    assert log.stat("/a") == Stat(1, 1, 1_000_000, 1_000_000, 1, 3, 1, 0, 1, 1, 1)


def test_a_failed_transaction_is_rolled_back_completely(log: Log) -> None:
    """Operations before the failing one report the code 0, and those after it −2."""
    session = log.open_session()
    log.create("/a", b"x" * 2_000)
    log.create("/c", mode=CreateMode.CONTAINER)
    log.create("/gone")
    log.delete("/gone")
    before = contents(log.env)
    transaction = (
        Set("/a", b"y" * 3_000, -1),
        create("/gone"),
        create("/e", mode=1),
        create("/c/child"),
        Delete("/c/child", -1),
        SetAcl("/a", (Acl(ALL, "digest", "x:y"),), -1),
        create("/a"),
        Delete("/c", -1),
    )
    batch = log.apply_all(log.command(session, Multi(transaction)))
    (applied,) = batch.results
    assert (applied.code, batch.changes) == (TransactionError.code, [])
    message, codes = applied.body
    assert codes == (0, 0, 0, 0, 0, 0, errors.NodeExistsError.code, -2)
    assert message == "operation 7 of 8 failed: /a"
    after = contents(log.env)
    for name in ("nodes", "blobs", "ephemerals", "reap", "gone", "graves"):
        assert after[name] == before[name], name
    row = log.machine.sessions.get(session)
    assert row is not None
    assert row.ephemerals == 0
    assert list(log.reader.changes_after(session + 4)) == []
    check_structure(log.env)


def test_rolling_back_the_delete_of_an_ephemeral_restores_its_owners_count(log: Log) -> None:
    owner, other = log.open_session(), log.open_session()
    log.create("/e", mode=CreateMode.EPHEMERAL, session=owner)
    for operations in ([Delete("/e", -1), Check("/none", -1)], [Delete("/e", -1)]):
        log.multi(*operations, session=other)
        row = log.machine.sessions.get(owner)
        assert row is not None
        assert row.ephemerals == len(log.reader.owners(owner))
    assert log.reader.get("/e") is None


def test_operations_in_a_transaction_are_checked_against_the_callers_identities(log: Log) -> None:
    alice = ("digest", "x:y")
    log.create("/locked", acl=(Acl(ALL, *alice),))
    request = Multi((Check("/locked", 0), Set("/locked", b"1", 0)))
    refused = log.write(request)
    assert refused.body[1] == (errors.NoAuthError.code, -2)
    assert log.write(request, who=(alice,)).code == 0


def test_an_empty_transaction_succeeds(log: Log) -> None:
    assert (log.multi().code, log.multi().body) == (0, ())


def test_two_large_values_in_one_transaction_do_not_overwrite_each_other(log: Log) -> None:
    log.multi(create("/a", b"a" * 2_000), create("/b", b"b" * 2_000))
    assert [log.reader.get(path) for path in ("/a", "/b")] == [
        (b"a" * 2_000, log.stat("/a").pack()),
        (b"b" * 2_000, log.stat("/b").pack()),
    ]


@pytest.mark.parametrize(
    "operations",
    [
        (Check("/", -1),) * (TXN_OPERATIONS_MAX + 1),
        (create("/a", b"x" * (TXN_BYTES_MAX // 2)), create("/b", b"x" * (TXN_BYTES_MAX // 2))),
    ],
)
def test_a_transaction_with_too_many_operations_or_bytes_is_rejected_at_level_1(
    operations: tuple[Operation, ...],
) -> None:
    log = Log(MemoryEnvironment(), level=1)
    applied = log.write(Multi(operations))
    assert applied.code == errors.TooLargeError.code
    assert log.reader.get("/a") is None


def test_a_transaction_of_the_maximum_1000_operations_is_applied_and_in_history(log: Log) -> None:
    applied = log.multi(*[create("/n", mode=2)] * TXN_OPERATIONS_MAX)
    assert applied.code == 0
    assert applied.body[-1][1] == "/n0000000999"
    assert len(list(log.reader.changes_after(0))) == TXN_OPERATIONS_MAX
    history = changes_of(log.reader, "/n0000000500")
    assert [entry["revision"] for entry in history] == [1]


@pytest.mark.parametrize(
    ("condition", "code"),
    [
        (Check("/a", 0), 0),
        (Check("/a", -1), 0),
        (Check("/a", 1), errors.BadVersionError.code),
        (Check("/none", -1), errors.NoNodeError.code),
        (Check("/locked", 9), errors.NoAuthError.code),
        (Compare("/a", "exists", "=", True), 0),
        (Compare("/a", "exists", "!=", True), errors.CompareError.code),
        (Compare("/none", "exists", "=", False), 0),
        (Compare("/none", "exists", "=", True), errors.CompareError.code),
        (Compare("/none", "version", "!=", 5), errors.CompareError.code),
        (Compare("/a", "value", "=", b"1"), 0),
        (Compare("/a", "value", ">", b"0"), 0),
        (Compare("/a", "value", "<", b"0"), errors.CompareError.code),
        (Compare("/big", "value", "=", b"b" * 2_000), 0),
        (Compare("/a", "version", "<", 1), 0),
        (Compare("/a", "mzxid", "=", 1), 0),
        (Compare("/a", "czxid", "!=", 1), errors.CompareError.code),
        (Compare("/a", "children", "=", 0), 0),
        (Compare("/locked", "version", "=", 0), errors.NoAuthError.code),
        (Compare("/a", "colour", "=", 0), errors.BadArgumentsError.code),
        (Compare("/a", "version", "~", 0), errors.BadArgumentsError.code),
        (Compare("/a", "version", "=", b"0"), errors.BadArgumentsError.code),
        (Compare("/a", "version", "=", True), errors.BadArgumentsError.code),
        (Compare("/a", "exists", "=", 1), errors.BadArgumentsError.code),
        (Guard("/none", 1), errors.GuardError.code),
        (Guard("/a", 1), errors.GuardError.code),
    ],
)
def test_check_compare_and_guard_succeed_or_fail_with_the_expected_error_code(
    log: Log, condition: Operation, code: int
) -> None:
    log.create("/a", b"1")
    log.create("/big", b"b" * 2_000)
    log.create("/locked", acl=(Acl(ALL, "digest", "x:y"),))
    applied = log.multi(condition, create("/made"))
    if code:
        assert applied.body[1] == (code, -2)
    else:
        assert applied.code == 0
    assert (log.reader.get("/made") is None) == bool(code)


def test_a_guard_accepts_only_the_current_holders_fencing_token(log: Log) -> None:
    """The token is the mzxid of the holder's znode, whose session must be open."""
    holder, other = log.open_session(), log.open_session()
    granted = log.create("/lock", mode=CreateMode.EPHEMERAL, session=holder)
    token = granted.index

    def guarded() -> int:
        return log.multi(Guard("/lock", token), session=other).code

    assert guarded() == 0
    again = log.set("/lock", b"handed over", session=holder)
    assert guarded() == TransactionError.code
    token = again.index
    assert guarded() == 0
    log.close(holder)
    assert guarded() == TransactionError.code


def test_a_nested_transaction_raises_newer_format_error(log: Log) -> None:
    """This release never proposes one, so the entry must come from a newer release."""
    inner = Multi(())
    with pytest.raises(errors.NewerFormatError, match="operation of kind 14"):
        log.apply(_command_with([[14, list(inner.operations)]]))


def _command_with(operations: list[list[object]]) -> bytes:
    packed: bytes = msgpack.packb((14, 0, 0, 0, 0, None, operations))
    return packed


def test_a_transaction_that_would_produce_too_much_history_is_rejected_at_level_1() -> None:
    """Setting a znode a thousand times would store its large ACL a thousand times."""
    log = Log(MemoryEnvironment(), level=1)
    others = (
        Acl(ALL, "digest", f"{who:03}:" + "x" * 240) for who in range(LEVEL_1.acl_entries - 1)
    )
    acl = (*OPEN, *others)
    log.multi(Create("/a", b"", acl, 0, 0))
    before = contents(log.env)
    refused = log.multi(*[Set("/a", b"", -1)] * TXN_OPERATIONS_MAX)
    assert refused.code == TransactionError.code
    codes = refused.body[1]
    failed = codes.index(errors.TooLargeError.code)
    assert failed * 2 * 240 * LEVEL_1.acl_entries < LEVEL_1.txn_history_bytes
    assert contents(log.env)["nodes"] == before["nodes"]
    assert log.multi(*[Set("/a", b"", -1)] * failed).code == 0
