"""A ZooKeeper client cannot join a lock, election or semaphore that coord's clients are using."""

from __future__ import annotations

import pytest

from coord.model import commands
from coord.model.acl import OPEN
from coord.model.errors import NoAuthError
from coord.model.recipes import MARK_PREFIX, READ_WRITE_LOCK, SEMAPHORE
from coord.model.requests import LOCK_WAITER, Create, Delete
from coord.store.engine.memory_kv import MemoryEnvironment
from tests.support.store.tree_fixtures import Log, log

__all__ = ["log"]

REFUSED = NoAuthError.code
THEIRS = Create(f"/l/{'0' * 32}__lock__", b"", OPEN, 3, 0)


def session_of(log, client="zookeeper"):
    session = log.apply(commands.open_session(10_000, b"hash", "10.0.0.2:5", client)).session
    log.seqs[session] = 0
    return session


def contend(log, kind="lock", prefix="c-"):
    log.create("/l", MARK_PREFIX + kind.encode())
    session = log.open_session()
    log.create(f"/l/{prefix}", mode=3, session=session)
    return session


@pytest.mark.parametrize(
    ("kind", "prefix"),
    [("lock", "c-"), ("election", "c-"), (READ_WRITE_LOCK, "r-"), (f"{SEMAPHORE} of 12", "c-")],
)
@pytest.mark.parametrize("client", ["zookeeper", "imported from ZooKeeper"])
def test_a_path_is_refused_only_while_it_has_a_contender(log, kind, prefix, client):
    ours, theirs = contend(log, kind, prefix), session_of(log, client)
    assert log.write(THEIRS, session=theirs).code == REFUSED
    log.reopen()
    failed = log.multi(Create("/l/kept", b"", OPEN, 0, 0), THEIRS, session=theirs)
    assert tuple(failed.body[1]) == (0, REFUSED)
    assert log.stat("/l").num_children == 1

    log.close(ours)
    assert log.write(THEIRS, session=theirs).code == 0
    assert log.write(THEIRS, session=theirs).code == 0


def test_a_contender_in_the_same_batch_counts(log):
    log.create("/l", MARK_PREFIX + b"lock")
    ours, theirs = log.open_session(), session_of(log)
    contender = Create("/l/c-", b"", OPEN, LOCK_WAITER, 0)

    log.apply_all(log.command(ours, contender), log.command(theirs, THEIRS))

    assert log.stat("/l").num_children == 1


def test_a_holder_counts_without_its_contender(log):
    log.create("/l/holder", mode=1, session=contend(log))
    log.write(Delete("/l/c-0000000000", -1))
    assert log.write(THEIRS, session=session_of(log)).code == REFUSED


def test_a_lease_of_curators_semaphore_is_refused(log):
    contend(log, f"{SEMAPHORE} of 1")
    log.create("/l/leases")
    lease = THEIRS._replace(path="/l/leases/_c_0-lease-")
    assert log.write(lease, session=session_of(log)).code == REFUSED


def test_other_creates_below_a_held_lock_succeed(log):
    ours, theirs = contend(log), session_of(log)
    assert log.write(THEIRS, session=ours).code == 0
    assert log.create("/l/nested", session=theirs).code == 0
    assert log.write(THEIRS._replace(path="/l/nested/lock-"), session=theirs).code == 0


@pytest.mark.parametrize("kind", ["group", "locksmith"])
def test_other_recipes_stay_open(log, kind):
    contend(log, kind)
    assert log.write(THEIRS, session=session_of(log)).code == 0


def test_a_client_that_calls_itself_zookeeper_is_still_granted_the_lock(log):
    first, waiter = contend(log), session_of(log)
    log.create("/l/holder", mode=1, session=first)
    log.create("/l/c-", mode=LOCK_WAITER, session=waiter)
    log.close(first)
    assert log.stat("/l/holder").ephemeral_owner == waiter


def test_an_entry_of_level_7_keeps_its_result():
    log = Log(MemoryEnvironment(), level=7)
    contend(log)
    theirs = session_of(log)
    assert log.write(THEIRS, session=theirs).code == 0
    log.apply(commands.raise_feature_level(8))
    assert log.write(THEIRS, session=theirs).code == REFUSED
