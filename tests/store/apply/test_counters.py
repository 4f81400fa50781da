"""Sequence counters and versions at their 32-bit limits."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coord.model import errors, requests
from coord.model.acl import OPEN
from coord.model.recipes import queue_of
from coord.model.znode import CreateMode, children_created, cversion_of
from coord.store.engine.memory_kv import MemoryEnvironment
from coord.store.tables.records import Records
from coord.store.tables.schema import PathKeys, open_tables
from coord.store.tables.znode_record import Node
from tests.support.store.tree_fixtures import Log

NUMBERED = requests.Create("/p/c-", b"", OPEN, int(CreateMode.PERSISTENT_SEQUENTIAL), 0)


def aged(level, created=0, version=0):
    """A tree at ``level``, in which /p has the counters that billions of writes would leave."""
    log = Log(MemoryEnvironment(), level=level)
    log.create("/p")
    with log.env.write() as txn:
        nodes, key = Records(txn, open_tables(log.env).nodes), PathKeys().key(b"/p")
        record = nodes.load(key)
        node = Node.of(record)
        fields = node._replace(cversion=cversion_of(created, 0), version=version, aversion=version)
        nodes.store(key, fields.head() + record[node.path_at :])
        txn.commit()
    log.reader.refresh()
    return log


@given(st.integers(0, 2**32 - 1), st.integers(0, 2**31 - 1))
def test_the_sequence_counter_can_be_recovered_from_a_stat(created, children):
    """Exports and reverts read the counter from a Stat. Up to 2³¹ − 1, cversion matches
    ZooKeeper's.
    """
    cversion = cversion_of(created, children)
    assert -(2**31) <= cversion < 2**31
    assert children_created(cversion, children) == created
    if created < 2**31:
        assert (cversion - (2 * created - children)) % 2**32 == 0


@pytest.mark.slow
@given(
    st.sampled_from((2**30, 2**31, 2**32 - 1)),
    st.integers(1, 6),
    st.lists(st.sampled_from(("one", "several", "named", "delete", "failed")), max_size=12),
)
def test_sequence_numbers_increase_until_the_32_bit_counter_is_exhausted(edge, distance, steps):
    """If they restarted at 0 after 2147483647, ids would repeat and a new contender would
    be first.
    """
    created = edge - distance
    log, names, present = aged(4, created), [], []
    for at, step in enumerate(steps):
        if step == "named":
            present.append(log.create(f"/p/named-{at}").body[0])
            created = min(created + 1, 2**32 - 1)
        elif step == "delete" and present:
            assert log.delete(present.pop()).code == errors.OK
        elif step == "failed":
            assert log.multi(NUMBERED, requests.Delete("/missing", -1)).code != errors.OK
        else:
            count = 3 if step == "several" else 1
            done = log.multi(*[NUMBERED] * count) if count > 1 else log.write(NUMBERED)
            assert (done.code == errors.OK) is (created + count < 2**32)
            if done.code == errors.OK:
                paths = [each[1] for each in done.body] if count > 1 else [done.body[0]]
                assert paths == [f"/p/c-{created + n:010}" for n in range(count)]
                names += [path.removeprefix("/p/") for path in paths]
                present += paths
                created += count
        stat = log.stat("/p")
        assert (stat.children_created, stat.num_children) == (created, len(present))
    assert queue_of(reversed(names)) == sorted(set(names)) == names


def test_an_exhausted_counter_fails_only_sequential_creates_with_limit_error():
    log = aged(4, 2**32 - 1)
    assert log.create("/p/named").code == errors.OK
    assert log.write(NUMBERED).code == errors.LimitError.code


@pytest.mark.parametrize(("level", "second"), [(3, "0000000000"), (4, "2147483648")])
def test_sequence_numbers_restart_at_zero_only_below_feature_level_4(level, second):
    """An old entry must keep its result when it is replayed."""
    log = aged(level, 2**31 - 1)
    batch = log.apply_all(log.command(0, requests.Multi((NUMBERED, NUMBERED))))
    assert [each[1] for each in batch.results[0].body] == ["/p/c-2147483647", f"/p/c-{second}"]


@pytest.mark.parametrize(
    ("level", "version", "following"),
    [(3, 2**31 - 1, -(2**31)), (4, 2**31 - 1, -(2**31)), (4, -3, -2), (3, -2, -1), (4, -2, 0)],
)
def test_versions_wrap_around_and_skip_minus_one_from_feature_level_4(level, version, following):
    """−1 matches any version, so a client that had read it would overwrite other clients'
    writes.
    """
    log = aged(level, version=version)
    assert log.set("/p", b"", version).code == errors.OK
    assert log.write(requests.SetAcl("/p", OPEN, version)).code == errors.OK
    stat = log.stat("/p")
    assert (stat.version, stat.aversion) == (following, following)
    assert log.set("/p", b"", version).code == errors.BadVersionError.code
