"""The state digest, its periodic samples, and the checksums of records."""

from __future__ import annotations

import pytest

from coord.model import requests
from coord.model.acl import OPEN
from coord.model.commands import STAMP, encode_write
from coord.model.errors import CorruptionError
from coord.model.limits import DIGEST_SAMPLE_ENTRIES, DIGEST_SAMPLES_KEPT
from coord.raft.types import EntryKind, Membership
from coord.store.apply import state_machine
from coord.store.apply.state_machine import StateMachine
from coord.store.engine.memory_kv import MemoryEnvironment
from coord.store.tables.digest import MASK, digest_of, mix64
from coord.store.tables.schema import DIGESTED, Tables, open_tables, seal, unseal
from coord.store.tables.write_behind import WriteBehind
from tests.support.store.tree_fixtures import Log, contents, log, slices_of

__all__ = ["log"]


def damage(env: MemoryEnvironment, table: str, key: bytes, record: bytes) -> None:
    """Write a record directly, bypassing the state machine."""
    handle = getattr(open_tables(env), table)
    with env.write() as txn:
        txn.put(key, record, db=handle)
        txn.commit()


def key_of(log: Log, path: bytes) -> bytes:
    """Key of the node at a path."""
    return next(key for key, record in contents(log.env)["nodes"].items() if path in record)


def test_the_incremental_digest_equals_one_recomputed_from_the_records(log: Log) -> None:
    session = log.open_session()
    log.create("/a", b"x" * 2_000)
    for number in range(70):
        log.create(f"/a/{number}", session=session)
        log.set("/a", b"%d" % number)
    log.delete("/a/3")
    log.close(session)
    with log.env.read() as txn:
        assert digest_of(log.env, txn) == (log.machine.digest, log.machine.replicated_bytes)


def test_creating_and_deleting_a_znode_changes_the_digest(log: Log) -> None:
    """The digest covers history as well as the current znodes."""
    before = log.machine.digest
    log.create("/a")
    log.delete("/a")
    assert log.machine.digest != before


def test_replicas_have_the_same_digest_after_a_failed_write() -> None:
    first, second = Log(MemoryEnvironment()), Log(MemoryEnvironment())
    for one in (first, second):
        assert one.delete("/none").code
    assert first.machine.digest == second.machine.digest


def test_mix64_is_not_linear() -> None:
    """Otherwise changes to two checksums could cancel out in the digest's sum."""
    assert (mix64(5) - mix64(3)) & MASK != (mix64(9) - mix64(7)) & MASK
    assert mix64(0) == 0
    assert mix64(1) & MASK > 2**60


def test_the_digest_covers_all_tables_except_meta() -> None:
    env = MemoryEnvironment()
    StateMachine(WriteBehind(env))
    found = set()
    for name in Tables._fields:
        damage(env, name, b"key", seal(b"key", b""))
        with env.read() as txn:
            found.add(digest_of(env, txn))
    assert len(found) == len(DIGESTED) == len(Tables._fields) - 1


@pytest.mark.uncompiled
def test_samples_are_taken_every_4096_entries_regardless_of_batching_and_are_stored(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(state_machine, "DIGEST_SAMPLE_MS", 0)
    one, other = MemoryEnvironment(), MemoryEnvironment()
    machine, batched = StateMachine(WriteBehind(one)), StateMachine(WriteBehind(other))
    payload = b"\x00" * 16
    create = requests.Create("/n", b"", OPEN, 2, 0)
    command = payload + encode_write(create, 0, 0, 0, 0, None)
    entries = [(EntryKind.NOOP, b"")] * (2 * DIGEST_SAMPLE_ENTRIES - 90)
    entries += [(EntryKind.NORMAL, command)] * 100
    machine.apply(slices_of(1, entries))
    for start in range(0, len(entries), 1_000):
        batched.apply(slices_of(start + 1, entries[start : start + 1_000]))
    assert [index for index, _ in machine.digests] == [4_096, 8_192]
    assert list(machine.digests) == list(batched.digests)
    exact = StateMachine(WriteBehind(MemoryEnvironment()))
    exact.apply(slices_of(1, entries[: 2 * DIGEST_SAMPLE_ENTRIES]))
    assert exact.digest == machine.digests[-1][1]
    batched.flush_tree()
    assert list(StateMachine(WriteBehind(other)).digests) == list(machine.digests)


def test_samples_within_ten_seconds_are_skipped_except_every_32768_entries() -> None:
    """From the next multiple of 32,768, a restarted server samples at the same indexes as the
    others.
    """
    env = MemoryEnvironment()
    members = [StateMachine(WriteBehind(env))]
    noops = [(EntryKind.NOOP, b"")] * (DIGEST_SAMPLE_ENTRIES - 1)
    for turn in range(11):
        stamp = STAMP.pack(0, 4_000 * turn)
        command = stamp + encode_write(requests.Set("/none", b"", -1), 0, 0, 0, 0, None)
        entries = [*noops, (EntryKind.NORMAL, command)]
        for member in members:
            member.apply(slices_of(turn * DIGEST_SAMPLE_ENTRIES + 1, entries))
        if turn == 4:
            members[0].flush_tree()
            members.append(StateMachine(WriteBehind(MemoryEnvironment(env.image()))))
    for member in members:
        member.flush_tree()
    sampled = [[at // DIGEST_SAMPLE_ENTRIES for at, _ in member.digests] for member in members]
    assert sampled == [[1, 4, 7, 8, 11], [1, 4, 6, 8, 11]]


@pytest.mark.slow
@pytest.mark.uncompiled
def test_only_the_newest_64_samples_are_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(state_machine, "DIGEST_SAMPLE_MS", 0)
    env = MemoryEnvironment()
    machine = StateMachine(WriteBehind(env))
    count = (DIGEST_SAMPLES_KEPT + 2) * DIGEST_SAMPLE_ENTRIES
    machine.apply(slices_of(1, [(EntryKind.NOOP, b"")] * count))
    machine.flush_tree()
    for found in (machine.digests, StateMachine(WriteBehind(env)).digests):
        assert len(found) == DIGEST_SAMPLES_KEPT
        assert found[0][0] == 3 * DIGEST_SAMPLE_ENTRIES


def test_every_read_of_a_corrupt_record_raises_corruption_error_with_table_and_key(
    log: Log,
) -> None:
    log.create("/a", b"data")
    key = key_of(log, b"/a")
    record = contents(log.env)["nodes"][key]
    assert isinstance(log.engine, MemoryEnvironment)
    damage(log.engine, "nodes", key, record[:-1] + bytes([record[-1] ^ 1]))
    log.reopen()
    computed = int.from_bytes(seal(key, record[4:-1] + bytes([record[-1] ^ 1]))[:4], "big")
    message = (
        f"tree environment, table 'nodes', key {key.hex()}: checksum is {computed:08x}, "
        f"the record says {record[:4].hex()}"
    )
    for read in (
        lambda: log.reader.get("/a"),
        lambda: log.reader.stat("/a"),
        lambda: log.reader.children("/"),
        lambda: log.set("/a", b"new"),
        lambda: digest_of(log.engine, log.engine.read()),
    ):
        with pytest.raises(CorruptionError) as caught:
            read()
        assert str(caught.value) == message


@pytest.mark.parametrize("table", ["journal", "sessions", "facts", "ephemerals"])
def test_a_corrupt_record_outside_the_nodes_table_raises_corruption_error(
    log: Log, table: str
) -> None:
    session = log.open_session()
    log.write(requests.Create("/e", b"", OPEN, 1, 0), session)
    log.apply_all(Membership().encode(), kind=EntryKind.CONFIG)
    key, record = next(iter(contents(log.env)[table].items()))
    assert isinstance(log.engine, MemoryEnvironment)
    damage(log.engine, table, key, bytes([record[0] ^ 1]) + record[1:])

    def reads() -> None:
        log.reopen()
        log.close(session)

    with pytest.raises(CorruptionError, match=f"table '{table}', key {key.hex()}"):
        reads()


def test_unseal_rejects_a_record_under_another_key_or_a_truncated_one() -> None:
    record = seal(b"one", b"body")
    assert unseal("nodes", b"one", record) == b"body"
    with pytest.raises(CorruptionError):
        unseal("nodes", b"two", record)
    with pytest.raises(CorruptionError):
        unseal("nodes", b"one", b"\x00")
