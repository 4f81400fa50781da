"""Applying entries in steps: a batch is atomic and isolated, and storage errors are raised."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path
from typing import cast

import msgpack
import pytest

from coord.model import commands, requests
from coord.model.accounts import EDITS_PER_STEP, edit
from coord.model.acl import OPEN
from coord.model.commands import STAMP
from coord.model.errors import (
    CorruptionError,
    MisuseError,
    NewerFormatError,
    StorageError,
)
from coord.model.features import FEATURE_LEVEL, LEVEL_1_EPHEMERALS_MAX
from coord.model.limits import (
    DIGEST_SAMPLE_ENTRIES,
    RESULTS_AFTER_END_MS,
)
from coord.model.paths import QUOTA
from coord.model.steps import to_end
from coord.model.znode import CreateMode
from coord.raft.types import EntryKind
from coord.store.apply import long_commands, writes
from coord.store.apply.applied import ApplyLimits
from coord.store.apply.batch import STEP_OPERATIONS
from coord.store.apply.state_machine import StateMachine
from coord.store.engine.kv import Environment
from coord.store.engine.memory_kv import MemoryEnvironment
from coord.store.tables.digest import digest_of
from coord.store.tables.schema import NEWEST_FORMAT, STATE, open_tables, seal
from coord.store.tables.write_behind import STEP_RECORDS, BehindTable, WriteBehind
from tests.support.sampling import sampled
from tests.support.store.subtree import subtree
from tests.support.store.tree_fixtures import (
    FailingEnvironment,
    Log,
    check_structure,
    contents,
    flush_steps,
    make_lmdb,
    make_memory,
    slices_of,
)


@pytest.fixture(params=[make_lmdb, make_memory], ids=["lmdb", "memory"])
def log(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Log]:
    """A log over an empty environment of each kind whose disk can be made to fail."""
    env: Environment = request.param(tmp_path / "tree")
    made = Log(FailingEnvironment(env))
    yield made
    made.reader.close()
    env.close()


def entries(*payloads: bytes) -> list[tuple[EntryKind, bytes]]:
    """Stamped commands as entries."""
    return [(EntryKind.NORMAL, STAMP.pack(5, 5) + payload) for payload in payloads]


def creating(count: int, prefix: str = "/n") -> list[bytes]:
    """Commands that create nodes."""
    return [
        commands.encode_write(requests.Create(f"{prefix}{n}", b"", OPEN, 0, 0), 0, 0, 0, 0, None)
        for n in range(count)
    ]


def steps_of(log: Log, *payloads: bytes) -> int:
    """Apply in steps, check that nothing is visible until the end, and return the number
    of pauses.
    """
    revision, before = log.reader.revision, contents(log.env)
    paused = 0
    for _ in log.machine.apply_steps(slices_of(revision + 1, entries(*payloads))):
        paused += 1
        log.reader.refresh()
        assert (log.reader.revision, contents(log.env)) == (revision, before)
        assert log.machine.applied_index == revision
    log.reader.refresh()
    assert log.reader.revision == revision + len(payloads)
    return paused


def test_a_long_batch_pauses_every_five_hundred_operations(log: Log) -> None:
    """It also pauses while it is committed and while it is flushed."""
    assert steps_of(log, *creating(STEP_OPERATIONS)) == 0
    committing = 4 * STEP_OPERATIONS // STEP_RECORDS
    assert steps_of(log, *creating(4 * STEP_OPERATIONS, "/m")) == 3 + committing
    paused, engine = 0, contents(log.engine)
    for _ in flush_steps(log.machine):
        paused += 1
        assert contents(log.engine) == engine
    assert paused >= 4 * STEP_OPERATIONS // STEP_RECORDS
    assert not log.machine.must_flush
    assert contents(log.engine) != engine


def test_a_long_account_change_pauses_and_takes_effect_only_after_the_last_step(log: Log) -> None:
    roles = [edit("role", f"r{number}", {}) for number in range(3 * EDITS_PER_STEP)]
    before = log.machine.accounts
    command = entries(commands.edit_accounts(b"", 0, roles))

    seen = [log.machine.accounts for _ in log.machine.apply_steps(slices_of(1, command))]

    assert len(seen) >= 3
    assert all(accounts is before for accounts in seen)
    assert (len(log.machine.accounts.roles), log.machine.accounts.version) == (len(roles) + 1, 1)


@pytest.mark.uncompiled
def test_a_long_account_change_is_decoded_once_and_in_steps(
    log: Log, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The steps yield the same fields as ``commands.decode``, and notice a truncated entry."""
    count = 6_000
    roles = [edit("role", f"r{number}", {} if number % 2 else None) for number in range(count)]
    command = entries(commands.edit_accounts(b"nonce", 0, roles))
    payload = command[0][1]
    monkeypatch.setattr(writes, "_unpackb", lambda _: pytest.fail("decoded whole"))

    assert len(list(long_commands.decode_in_steps(payload))) >= 3
    assert to_end(long_commands.decode_in_steps(payload)) == commands.decode(payload)
    with pytest.raises(CorruptionError):
        to_end(long_commands.decode_in_steps(payload[:-5]))
    list(log.machine.apply_steps(slices_of(1, command)))
    assert len(log.machine.accounts.roles) == count // 2 + 1


def test_entries_are_applied_between_the_steps_of_a_flush(log: Log) -> None:
    """The flush writes the state from when it began. Later changes stay in memory."""
    log.apply_all(*creating(1_000))
    begun = log.machine.applied_index
    for number, _ in enumerate(flush_steps(log.machine)):
        log.apply_all(commands.encode_write(requests.Set(f"/n{number}", b"", -1), 0, 0, 0, 0, None))
    lost = StateMachine(WriteBehind(log.engine))
    assert lost.applied_index == begun < log.machine.applied_index
    again = Log(MemoryEnvironment())
    again.apply_all(*creating(1_000))
    assert again.machine.digest == lost.digest != log.machine.digest
    check_structure(log.env)


@pytest.mark.slow
def test_a_digest_is_sampled_without_a_flush(log: Log) -> None:
    """The test also checks that after a failed flush, apply must wait until a flush succeeds."""
    log.skip_to(1)
    log.machine.flush_tree()  # The first entry raises the format, which asks for a flush.
    log.apply_all(*creating(DIGEST_SAMPLE_ENTRIES - 1))
    sampled = log.machine.applied_index
    with log.env.read() as txn:
        assert list(log.machine.digests) == [(sampled, digest_of(log.env, txn)[0])]
    assert StateMachine(WriteBehind(log.engine)).applied_index == 1
    assert isinstance(log.engine, FailingEnvironment)
    must_flush = [log.machine.must_flush]
    log.engine.left = STEP_RECORDS + 1
    next(flush_steps(log.machine))
    must_flush.append(log.machine.must_flush)
    with pytest.raises(StorageError, match="disk failed"):
        log.machine.flush_tree()
    must_flush.append(log.machine.must_flush)
    log.engine.left = None
    steps = flush_steps(log.machine)
    next(steps)
    must_flush.append(log.machine.must_flush)
    for _ in steps:
        pass
    must_flush.append(log.machine.must_flush)
    assert must_flush == [False, False, True, True, False]
    log.apply_all(*creating(1, "/m"))
    whole = Log(MemoryEnvironment())
    whole.skip_to(1)
    whole.apply_all(*creating(DIGEST_SAMPLE_ENTRIES - 1))
    assert list(log.machine.digests) == [(sampled, whole.machine.digest)]


def test_flush_tree_completes_a_running_flush_and_also_writes_later_changes(log: Log) -> None:
    log.apply_all(*creating(1_000))
    next(flush_steps(log.machine))
    log.apply_all(*creating(10, "/m"))
    log.machine.flush_tree()
    assert not log.machine.is_flushing
    assert StateMachine(WriteBehind(log.engine)).applied_index == log.machine.applied_index


@pytest.mark.slow
def test_a_flush_that_is_aborted_changes_nothing(log: Log) -> None:
    log.apply_all(*creating(2_000))
    engine, view = contents(log.engine), subtree(log.reader, "/")
    next(flush_steps(log.machine))
    log.machine.abort_flush()
    assert contents(log.engine) == engine
    assert subtree(log.reader, "/") == view
    log.machine.flush_tree()
    assert contents(log.engine) != engine


def test_applying_a_large_transaction_pauses_between_operations(log: Log) -> None:
    operation = requests.Create("/n", b"", OPEN, 2, 0)
    multi = requests.Multi((operation,) * 1_000)
    assert steps_of(log, commands.encode_write(multi, 0, 0, 0, 0, None)) >= 2


@pytest.mark.slow
@pytest.mark.parametrize(
    "log", sampled([make_lmdb, make_memory], [make_memory]), ids=["lmdb", "memory"], indirect=True
)
def test_closing_a_session_deletes_10000_ephemerals_in_steps_and_in_one_revision(log: Log) -> None:
    session = log.open_session()
    create = requests.Create("/e", b"", OPEN, int(CreateMode.EPHEMERAL_SEQUENTIAL), 0)
    count = LEVEL_1_EPHEMERALS_MAX
    per_entry = 1_000
    for seq in range(1, count // per_entry + 1):
        multi = requests.Multi((create,) * per_entry)
        applied = log.apply(commands.encode_write(multi, session, 1, seq, seq - 1, None))
        assert applied.code == 0
    closing = commands.close_session(session, 1, count // per_entry + 1, 0)
    assert steps_of(log, closing) >= count // STEP_OPERATIONS - 1
    assert len(list(log.reader.changes_after(log.reader.revision - 1))) == count
    ended = log.machine.ended_session(session)
    assert ended is not None
    assert len(ended["ephemerals"]) == count
    check_structure(log.env)


@pytest.mark.slow
def test_history_of_many_deletes_is_dropped_in_steps() -> None:
    """The history of 20,000 deletes expires at a single index."""
    log = Log(MemoryEnvironment(), ApplyLimits(history_entries=2_048))
    parts = [range(start, start + 1_000) for start in range(0, 20_000, 1_000)]
    for part in parts:
        log.multi(*[requests.Create(f"/n{n}", b"", OPEN, 0, 0) for n in part])
    for part in parts:
        log.multi(*[requests.Delete(f"/n{n}", -1) for n in part])
    log.machine.flush_tree()
    tables = [cast("BehindTable", table) for table in open_tables(log.env)]
    first = log.machine.applied_index + 1
    empty = [(EntryKind.NOOP, b"")] * (DIGEST_SAMPLE_ENTRIES - first + 1)
    steps = log.machine.apply_steps(slices_of(first, empty))
    changed = [0, *(sum(len(table.fresh) for table in tables) for _ in steps)]
    assert changed[-1] >= 39_000
    assert max(after - before for before, after in pairwise(changed)) <= 2 * STEP_OPERATIONS + 64
    assert not contents(log.env)["graves"]
    check_structure(log.env)


@pytest.mark.slow
def test_expired_records_of_ended_sessions_are_removed_1000_per_journal_block(log: Log) -> None:
    opening = commands.open_session(10_000, b"hash", "10.0.0.1:5", "test")
    log.apply_all(*[opening] * 2_500)
    log.apply(commands.end_all_sessions())
    log.now_ms = RESULTS_AFTER_END_MS + 1
    log.create("/a")
    left = []
    for _ in range(4):
        left.append(len(contents(log.env)["ended"]))
        log.skip_to((log.machine.applied_index // 64 + 1) * 64)
    assert left == [2_500, 1_500, 500, 0]
    check_structure(log.env)


def test_closing_the_apply_generator_early_applies_nothing(log: Log) -> None:
    """The caller may abandon a batch halfway, for example when a snapshot is installed."""
    before, digest = contents(log.env), log.machine.digest
    steps = log.machine.apply_steps(slices_of(1, entries(*creating(2_000))))
    next(steps)
    steps.close()
    assert contents(log.env) == before
    assert (log.machine.digest, log.machine.applied_index) == (digest, 0)
    assert steps_of(log, *creating(10)) == 0


def test_a_batch_abandoned_within_a_transaction_does_not_affect_the_next_batch(log):
    """Batches share their working state, and the first one stops with a parent half updated."""
    creates = tuple(requests.Create(f"/m{n}", b"", OPEN, 0, 0) for n in range(900))
    multi = commands.encode_write(requests.Multi(creates), 0, 0, 0, 0, None)
    steps = log.machine.apply_steps(slices_of(1, entries(*creating(3, "/lost"), multi)))
    next(steps)
    steps.close()

    unchanged = Log(MemoryEnvironment())
    following = slices_of(1, entries(*creating(3), multi))
    assert log.machine.apply(following) == unchanged.machine.apply(following)
    assert contents(log.env) == contents(unchanged.env)
    assert log.machine.node_count == unchanged.machine.node_count


@pytest.mark.parametrize("left", [0, 1, 5, 30, 300])
def test_a_flush_that_hits_a_disk_error_stores_nothing_and_can_be_retried(
    log: Log, left: int
) -> None:
    session = log.open_session()
    log.create("/a", b"x" * 2_000, session=session)
    before = contents(log.env)
    kept = log.machine.sessions.get(session), log.machine.digest, log.machine.applied_index
    batch = entries(
        commands.encode_write(requests.Set("/a", b"y" * 2_000, -1), session, 1, 2, 1, None),
        commands.encode_write(requests.Create("/e", b"", OPEN, 1, 0), session, 1, 3, 1, None),
        *creating(100),
        commands.close_session(session, 1, 4, 2),
    )
    slices = slices_of(log.machine.applied_index + 1, batch)
    assert isinstance(log.engine, FailingEnvironment)
    assert [one.code for one in log.machine.apply(slices).results] == [0] * 103
    log.engine.left = left
    with pytest.raises(StorageError, match="disk failed"):
        log.machine.flush_tree()
    assert contents(log.engine) == before
    lost = StateMachine(WriteBehind(log.engine))
    assert kept == (lost.sessions.get(session), lost.digest, lost.applied_index)
    log.engine.left = None
    log.machine.flush_tree()
    other = Log(MemoryEnvironment())
    other.create("/a", b"x" * 2_000, session=other.open_session())
    other.machine.apply(slices)
    assert contents(log.engine) == contents(other.env)
    check_structure(log.env)


def test_apply_rejects_a_repeated_or_skipped_index(log: Log) -> None:
    log.create("/a")
    for first in (1, 3):
        with pytest.raises(AssertionError, match="in order"):
            log.machine.apply(slices_of(first, entries(*creating(1))))
    assert log.machine.applied_index == 1


@pytest.mark.parametrize("payload", [b"", b"short", STAMP.pack(1, 1), STAMP.pack(1, 1) + b"\x93"])
def test_an_undecodable_entry_raises_corruption_error_with_its_index(
    log: Log, payload: bytes
) -> None:
    """Skipping the entry would make the replicas diverge."""
    batch = [*entries(*creating(3)), (EntryKind.NORMAL, payload)]
    with pytest.raises(CorruptionError, match="committed entry 4 does not decode"):
        log.machine.apply(slices_of(1, batch))
    assert log.machine.applied_index == 0


def test_an_unknown_command_kind_raises_newer_format_error(log: Log) -> None:
    """A newer server may apply the command, so this server must not skip it."""
    packed = msgpack.packb((9_999, 0, 0, 0, 0, None))
    with pytest.raises(NewerFormatError, match="entry 1 is of kind 9999"):
        log.machine.apply(slices_of(1, entries(packed)))


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ((commands.RAISE_FEATURE_LEVEL, FEATURE_LEVEL + 1), "raises the feature level"),
        ((commands.LEVEL_BARRIER, FEATURE_LEVEL + 1), "raises the feature level"),
        ((requests.CREATE, "/a", b"", OPEN, 99, 0), "has create mode 99"),
        ((requests.MULTI, [(requests.CREATE, "/a", b"", OPEN, 99, 0)]), "has create mode 99"),
        ((requests.MULTI, [(9_999, "/a")]), "has an operation of kind 9999"),
    ],
)
def test_an_unknown_level_mode_or_operation_raises_newer_format_error(log, fields, reason):
    """Accepting such an entry, or failing it as a write, could give other results than on newer
    servers.
    """
    packed = msgpack.packb((fields[0], 0, 0, 0, 0, None, *fields[1:]))
    with pytest.raises(NewerFormatError, match=f"entry 1 {reason}.*upgrade coord"):
        log.machine.apply(slices_of(1, entries(packed)))
    assert log.machine.applied_index == 0


def test_a_tree_of_a_newer_format_is_refused() -> None:
    env = MemoryEnvironment()
    StateMachine(WriteBehind(env))
    with env.write() as txn:
        body = msgpack.packb((NEWEST_FORMAT + 1,))
        txn.put(STATE, seal(STATE, body), db=open_tables(env).meta)
        txn.commit()
    with pytest.raises(NewerFormatError, match="upgrade coord"):
        StateMachine(WriteBehind(env))


def test_log_time_never_decreases(log: Log) -> None:
    """An entry's older log time is raised to the newest applied one. Its wall time is
    used as is.
    """
    log.now_ms = 100
    log.create("/a")
    log.now_ms = 40
    log.create("/b")
    log.apply(commands.raise_feature_level(1))
    assert log.machine.log_ms == 100
    assert log.stat("/b").mtime_ms == 1_000_040
    log.skip_to(10)
    assert log.machine.log_ms == 100


def test_ttls_use_log_time(log: Log) -> None:
    """A TTL starts at the newest applied log time, even if the entry's timestamp is older."""
    log.now_ms = 100
    log.create("/a")
    log.now_ms = 0
    log.create("/t", mode=CreateMode.PERSISTENT_TTL, ttl_ms=10)
    assert log.reader.reapable(109, 10) == []
    assert [path for path, _, _ in log.reader.reapable(110, 10)] == ["/t"]


def test_the_feature_level_only_grows() -> None:
    """A request for a lower level returns the current level."""
    log = Log(MemoryEnvironment(), level=0)
    assert log.machine.feature_level == 0
    assert log.apply(commands.raise_feature_level(3)).body == (3,)
    assert log.apply(commands.raise_feature_level(2)).body == (3,)
    assert log.machine.feature_level == 3
    log.reopen()
    assert log.machine.feature_level == 3


def test_adopt_cluster_accepts_the_same_cluster_again_but_rejects_another(log: Log) -> None:
    log.machine.adopt_cluster(b"c", 1)
    log.machine.adopt_cluster(b"c", 1)
    with pytest.raises(MisuseError):
        log.machine.adopt_cluster(b"d", 1)


@pytest.mark.slow
def test_closing_a_session_succeeds_if_the_tree_is_flushed_between_its_steps(log):
    """A flush replaces the read transaction, so no cursor may stay open across a pause."""
    session = log.open_session()
    create = requests.Create("/e", b"", OPEN, int(CreateMode.EPHEMERAL_SEQUENTIAL), 0)
    for _ in range(3):
        assert log.multi(*[create] * 1_000, session=session).code == 0
    log.machine.flush_tree()
    log.create("/unflushed")
    closing = entries(commands.close_session(session, 1, 4, 0))

    for _ in log.machine.apply_steps(slices_of(log.machine.applied_index + 1, closing)):
        log.machine.flush_tree()

    assert len(log.machine.ended_session(session)["ephemerals"]) == 3_000


def test_apply_pauses_for_each_comparison_that_reads_a_large_value(log):
    """A short transaction could otherwise read gigabytes in one step."""
    log.create("/large", bytes(100_000))

    def comparing(relation):
        multi = requests.Multi((requests.Compare("/large", "value", relation, b""),) * 20)
        return commands.encode_write(multi, 0, 0, 0, 0, None)

    assert steps_of(log, comparing(">")) >= 20
    assert log.multi(requests.Compare("/large", "value", "=", bytes(100_000))).code == 0
    assert log.multi(requests.Compare("/large", "value", "=", bytes(99_999))).code != 0
    assert log.multi(requests.Compare("/large", "value", "!=", bytes(100_000))).code != 0
    assert log.apply(comparing("!=")).code == 0


@pytest.mark.slow
@pytest.mark.parametrize("is_multi", [True, False])
def test_apply_pauses_for_each_added_or_removed_quota_if_there_are_many(
    log: Log, is_multi: bool
) -> None:
    """Each such change copies the set of all quotas."""
    others = log.machine.limited = frozenset(b"/other%d" % n for n in range(100_000))
    log.apply_all(*creating(10, f"{QUOTA}/n"))
    paths = [f"{QUOTA}/n{n}/zookeeper_limits" for n in range(10)]
    creates = [requests.Create(path, b"count=1", OPEN, 0, 0) for path in paths]
    deletes = [requests.Delete(path, -1) for path in paths]

    for operations, added in (creates, {b"/n%d" % n for n in range(10)}), (deletes, set()):
        sent = [requests.Multi(tuple(operations))] if is_multi else operations
        assert steps_of(log, *[log.command(0, it) for it in sent]) >= len(paths) - 1
        assert log.machine.limited ^ others == added
