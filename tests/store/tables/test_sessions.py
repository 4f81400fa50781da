"""Sessions in the state machine: open, attach, close, expiry, and exactly-once writes."""

from __future__ import annotations

import msgpack
import pytest

from coord.model import commands, requests
from coord.model.acl import OPEN
from coord.model.errors import (
    BadVersionError,
    LimitError,
    NodeExistsError,
    ResultUnknownError,
    SequenceGapError,
    SessionExpiredError,
    SessionMovedError,
)
from coord.model.events import ChangeKind
from coord.model.limits import SESSION_FOLD_ENTRIES
from coord.model.znode import CreateMode
from coord.raft.types import EntryKind
from coord.store.apply.applied import ApplyLimits
from coord.store.engine.memory_kv import MemoryEnvironment
from coord.store.tables.sessions import ATTACHES_KEPT, SessionRow
from tests.store.tables.numbered_writes import numbered
from tests.support.store.tree_fixtures import Log, check_structure, contents, log, slices_of

__all__ = ["log"]


def row_of(log: Log, session: int) -> SessionRow:
    """The row of an open session."""
    row = log.machine.sessions.get(session)
    assert row is not None
    return row


def test_a_new_session_has_its_entrys_index_as_id_and_generation_1(log: Log) -> None:
    log.skip_to(4)
    applied = log.apply(commands.open_session(7_000, b"hash", "10.0.0.1:5", "me"))
    assert (applied.session, applied.generation, applied.body) == (5, 1, (b"hash",))
    row = row_of(log, 5)
    assert (row.id, row.timeout_ms, row.secret_hash) == (5, 7_000, b"hash")
    assert (row.address, row.client, row.opened_revision) == ("10.0.0.1:5", "me", 5)
    assert (row.last_seq, row.acked, row.ephemerals) == (0, 0, 0)


def test_opening_a_session_beyond_the_limit_fails_at_level_1_until_another_is_closed() -> None:
    log = Log(MemoryEnvironment(), ApplyLimits(sessions=2), level=1)
    first, _ = log.open_session(), log.open_session()
    opening = commands.open_session(1_000, b"", "", "")
    assert log.apply(opening).code == LimitError.code
    log.close(first)
    assert log.apply(opening).code == 0


def test_a_repeated_write_is_applied_once_and_returns_its_first_result(log: Log) -> None:
    session = log.open_session()
    log.create("/a")
    first = log.apply(numbered(session, 1))
    log.set("/a", b"other")
    again = log.apply_all(numbered(session, 1))
    assert again.results[0].code == 0
    assert again.results[0].body == first.body
    assert again.changes == []
    assert log.reader.get("/a") == (b"other", log.stat("/a").pack())
    assert log.machine.sessions.results_of(session, 1) == (0, first.index, first.body)


def test_a_write_repeated_within_one_batch_is_applied_once(log: Log) -> None:
    session = log.open_session()
    log.create("/a")
    batch = log.apply_all(numbered(session, 1), numbered(session, 1), numbered(session, 2))
    assert [applied.code for applied in batch.results] == [0, 0, 0]
    assert batch.results[0].body == batch.results[1].body
    assert log.stat("/a").version == 2


def test_a_failed_write_consumes_its_sequence_number(log: Log) -> None:
    """A retry gets the same error, even if the write would now succeed."""
    session = log.open_session()
    create = requests.Create("/a", b"", OPEN, 0, 0)
    log.create("/a")
    command = commands.encode_write(create, session, 1, 1, 0, None)
    assert log.apply(command).code == NodeExistsError.code
    log.delete("/a")
    again = log.apply(command)
    assert (again.code, again.body) == (NodeExistsError.code, ("/a",))
    assert log.reader.get("/a") is None
    assert row_of(log, session).last_seq == 1


def test_a_write_that_skips_a_sequence_number_fails_with_sequence_gap_error(log: Log) -> None:
    session = log.open_session()
    log.create("/a")
    assert log.apply(numbered(session, 2)).code == SequenceGapError.code
    assert row_of(log, session).last_seq == 0
    assert log.stat("/a").version == 0


def test_acknowledged_results_are_dropped_and_a_retry_gets_result_unknown_error(log: Log) -> None:
    session = log.open_session()
    log.create("/a")
    for seq, acked in ((1, 0), (2, 0), (3, 1)):
        log.apply(numbered(session, seq, acked=acked))
    kept = [log.machine.sessions.results_of(session, seq) is not None for seq in (1, 2, 3, 4)]
    assert kept == [False, True, True, False]
    assert log.apply(numbered(session, 1)).code == ResultUnknownError.code


def test_an_acknowledgement_beyond_the_last_write_is_clamped(log: Log) -> None:
    """A faulty client must not be able to make the session table inconsistent."""
    session = log.open_session()
    log.create("/a")
    log.apply(numbered(session, 1, acked=100))
    row = row_of(log, session)
    assert (row.acked, row.last_seq, len(row.results)) == (0, 1, 1)
    log.apply(numbered(session, 2, acked=100))
    row = row_of(log, session)
    assert (row.acked, row.last_seq, len(row.results)) == (1, 2, 1)


def test_a_write_beyond_the_limit_of_unacknowledged_results_is_rejected() -> None:
    """The rejected write does not consume its sequence number."""
    log = Log(MemoryEnvironment(), ApplyLimits(writes_in_flight=2))
    session = log.open_session()
    log.create("/a")
    codes = [log.apply(numbered(session, seq)).code for seq in (1, 2, 3)]
    assert codes == [0, 0, LimitError.code]
    assert log.apply(numbered(session, 3, acked=1)).code == 0


def test_after_an_attach_writes_of_the_old_generation_get_session_moved_error(log: Log) -> None:
    session = log.open_session()
    log.create("/a")
    log.apply(numbered(session, 1))
    applied = log.apply(
        commands.attach_session(session, b"n1", 3_000, "10.0.0.2:6", restart_seq=False)
    )
    assert (applied.generation, applied.body) == (2, (b"n1", 1))
    row = row_of(log, session)
    assert (row.timeout_ms, row.address) == (3_000, "10.0.0.2:6")
    assert log.apply(numbered(session, 2)).code == SessionMovedError.code
    assert log.apply(numbered(session, 2, generation=2)).code == 0


def test_a_repeated_attach_returns_the_same_result_and_generation(log: Log) -> None:
    session = log.open_session()
    attach = commands.attach_session(session, b"n1", 3_000, "x", restart_seq=False)
    first, second = log.apply(attach), log.apply(attach)
    assert (first.generation, first.body) == (second.generation, second.body) == (2, (b"n1", 0))


def test_an_attach_with_restart_seq_resets_sequence_numbers_and_drops_results(log: Log) -> None:
    """Writes over the ZooKeeper protocol are numbered from 1 on every connection."""
    session = log.open_session()
    log.create("/a")
    log.apply(numbered(session, 1))
    log.apply(commands.attach_session(session, b"n1", 3_000, "x", restart_seq=True))
    assert row_of(log, session).results == ()
    assert log.apply(numbered(session, 1, generation=2)).code == 0
    log.reopen()
    assert row_of(log, session).last_seq == 1


def test_a_session_keeps_only_its_most_recent_addresses(log: Log) -> None:
    """A session that keeps reconnecting must not grow without limit."""
    session = log.open_session()
    for number in range(12):
        nonce = b"%d" % number
        log.apply(commands.attach_session(session, nonce, 1_000, f"h{number}", restart_seq=False))
    attaches = row_of(log, session).info.details.attaches
    assert len(attaches) == ATTACHES_KEPT
    assert attaches[-1][2] == "h11"


def test_closing_deletes_all_ephemerals_at_one_revision(log: Log) -> None:
    session, other = log.open_session(), log.open_session()
    log.create("/z")
    for path in ("/z/2", "/1", "/z/3"):
        log.create(path, mode=CreateMode.EPHEMERAL, session=session)
    log.create("/other", mode=CreateMode.EPHEMERAL, session=other)
    batch = log.apply_all(commands.close_session(session, 1, 4, 3))
    assert [(change.kind, change.path) for change in batch.changes] == [
        (ChangeKind.DELETED, path) for path in ("/1", "/z/2", "/z/3")
    ]
    assert {change.revision for change in batch.changes} == {batch.last}
    assert log.machine.sessions.get(session) is None
    assert log.reader.owners(other) == ["/other"]
    check_structure(log.env)


def test_closing_a_session_deletes_an_ephemeral_created_in_the_same_batch(log: Log) -> None:
    session = log.open_session()
    create = requests.Create("/e", b"", OPEN, 1, 0)
    log.apply_all(
        commands.encode_write(create, session, 1, 1, 0, None),
        commands.close_session(session, 1, 2, 1),
    )
    assert log.reader.get("/e") is None
    check_structure(log.env)


def test_every_command_of_a_closed_session_fails_with_session_expired_error(log: Log) -> None:
    session = log.open_session()
    log.close(session)
    create = requests.Create("/e", b"", OPEN, 1, 0)
    for command in (
        commands.encode_write(create, session, 1, 2, 1, None),
        commands.encode_write(requests.Multi((create,)), session, 1, 2, 1, None),
        commands.attach_session(session, b"n", 1_000, "", restart_seq=False),
        commands.close_session(session, 1, 2, 1),
        commands.expire_session(session, 1, {}),
    ):
        assert log.apply(command).code == SessionExpiredError.code
    assert log.reader.get("/e") is None


def test_an_expiry_of_an_old_session_generation_is_rejected(log: Log) -> None:
    """The client has reconnected since the leader decided to expire the session."""
    session = log.open_session()
    log.apply(commands.attach_session(session, b"n", 1_000, "", restart_seq=False))
    expire = commands.expire_session(session, 1, {})
    assert log.apply(expire).code == SessionMovedError.code
    assert log.machine.sessions.get(session) is not None
    assert log.apply(commands.expire_session(session, 2, {})).code == 0
    assert log.machine.sessions.get(session) is None


def test_an_ended_session_keeps_its_reason_addresses_ephemeral_paths_and_results(log: Log) -> None:
    session = log.open_session("10.0.0.1:5")
    created = log.create("/e", mode=CreateMode.EPHEMERAL, session=session)
    log.now_ms = 30
    log.apply(commands.expire_session(session, 1, {"last_heard_ms": 9_000, "leader": 2}))
    ended = log.machine.ended_session(session)
    assert ended is not None
    assert ended["reason"] == {"kind": "expired", "last_heard_ms": 9_000, "leader": 2}
    assert ended["attaches"] == ((1, 1_000_000, "10.0.0.1:5"),)
    assert ended["ephemerals"] == ("/e",)
    assert (ended["ended_revision"], ended["ended_wall_ms"]) == (3, 1_000_030)
    assert log.machine.result_of(session, 1) == (0, created.index, created.body)
    assert log.machine.result_of(session, 2) is None
    assert log.machine.ended_session(999) is None


def test_the_record_of_an_ended_session_is_deleted_after_its_retention_time() -> None:
    """It is deleted at the end of the journal block in which that log time is reached."""
    log = Log(MemoryEnvironment(), ApplyLimits(results_after_end_ms=100))
    first, second = log.open_session(), log.open_session()
    log.close(first)
    log.now_ms = 99
    log.close(second)
    log.skip_to(64)
    assert log.machine.ended_session(first) is not None
    log.now_ms = 100
    log.create("/a")
    log.skip_to(127)
    assert log.machine.ended_session(first) is not None
    log.skip_to(128)
    assert log.machine.ended_session(first) is None
    assert log.machine.ended_session(second) is not None
    log.now_ms = 199
    log.set("/a", b"")
    log.skip_to(192)
    assert log.machine.ended_session(second) is None
    assert not contents(log.env)["ended_order"]


def test_all_sessions_can_be_ended_at_once(log: Log) -> None:
    """A restore uses this command, because no session may survive it."""
    sessions = [log.open_session() for _ in range(3)]
    for number, session in enumerate(sessions):
        log.create(f"/e{number}", mode=CreateMode.EPHEMERAL, session=session)
    batch = log.apply_all(end_all())
    assert batch.results[0].body == (3,)
    assert [change.path for change in batch.changes] == ["/e0", "/e1", "/e2"]
    assert log.machine.sessions.ids() == []
    check_structure(log.env)


def end_all() -> bytes:
    """The command that ends every session."""
    packed: bytes = msgpack.packb((commands.END_ALL_SESSIONS, 0, 0, 0, 0, None))
    return packed


@pytest.mark.parametrize("at", [SESSION_FOLD_ENTRIES - 2, SESSION_FOLD_ENTRIES, 1_100])
def test_sessions_survive_a_restart_with_writes_before_and_after_a_checkpoint(
    log: Log, at: int
) -> None:
    """Sessions are stored every 1,024 entries, and later changes are recovered from the journal."""
    session, quiet = log.open_session(), log.open_session()
    log.create("/a")
    log.apply(numbered(session, 1))
    log.skip_to(at)
    log.apply(numbered(session, 2))
    log.apply(numbered(session, 3, acked=1))
    log.write(requests.Multi((requests.Set("/a", b"m", -1), requests.Check("/a", -1))), 0)
    multi = requests.Multi((requests.Create("/n", b"", OPEN, 2, 0),) * 20)
    log.apply(commands.encode_write(multi, session, 1, 4, 2, None))
    failing = requests.Multi((requests.Check("/a", 99),))
    log.apply(commands.encode_write(failing, session, 1, 5, 2, None))
    log.apply(commands.encode_write(requests.Set("/a", b"", 77), session, 1, 6, 2, None))
    log.apply(commands.encode_write(requests.Delete("/n0000000003", -1), session, 1, 7, 2, None))
    before = [row_of(log, one) for one in (session, quiet)]
    assert [code for code, _, _ in before[0].results] == [
        0, 0, -200, BadVersionError.code, 0,
    ]  # fmt: skip
    log.reopen()
    assert [row_of(log, one) for one in (session, quiet)] == before


def test_the_session_table_is_unchanged_until_a_batch_is_fully_applied(log: Log) -> None:
    session = log.open_session()
    log.create("/a")
    stamp = commands.STAMP.pack(0, 0)
    payloads = [stamp + numbered(session, seq, acked=seq - 1) for seq in range(1, 1_200)]
    steps = log.machine.apply_steps(
        slices_of(3, [(EntryKind.NORMAL, payload) for payload in payloads])
    )
    seen = [row_of(log, session).last_seq for _ in steps]
    assert len(seen) >= 2
    assert set(seen) == {0}
    assert row_of(log, session).last_seq == 1_199
