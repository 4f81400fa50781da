"""The entry that releases a lock grants it to the next waiter."""

from __future__ import annotations

import pytest

from coord.model import commands
from coord.model.acl import ALL, CREATE, OPEN, Acl
from coord.model.requests import LOCK_WAITER, Check, Create, Delete, Guard, Multi, Set, SetAcl
from coord.model.znode import CreateMode
from tests.store.apply.quotas import limit, stats
from tests.support.store.tree_fixtures import changes_of, check_structure, log

__all__ = ["log"]

HOLDER, NEXT = "/l/holder", "/l/c-0000000002"
RELEASE = (Delete(HOLDER, -1), Delete("/l/c-0000000000", -1))
ALICE = (("digest", "alice:hash"),)


def contend(log, mode=LOCK_WAITER, acl=OPEN, data=b"next"):
    """Return the sessions of a holder, of a waiter with ``mode``, and of another waiter."""
    log.create("/l", acl=acl)
    sessions = first, second, third = [log.open_session() for _ in range(3)]
    log.create("/l/c-", mode=LOCK_WAITER, session=first, who=ALICE)
    log.create(HOLDER, mode=CreateMode.EPHEMERAL, session=first, who=ALICE)
    log.create("/l/c-", data, mode=mode, session=second, who=ALICE)
    log.create("/l/c-", b"last", mode=LOCK_WAITER, session=third, who=ALICE)
    return sessions


ENDS = {
    "release": lambda log, session: log.multi(*RELEASE, session=session),
    "close": lambda log, session: log.close(session),
    "expiry": lambda log, session: log.apply(commands.expire_session(session, 1, {})),
}


@pytest.mark.parametrize("end", ENDS)
@pytest.mark.parametrize("size", [4, 5_000])
def test_next_waiter_gets_a_new_token(log, end, size):
    """The grant has the waiter's data and ends with its session."""
    first, second, third = contend(log, data=bytes(size))
    old = log.stat(HOLDER).mzxid
    log.reopen()
    token = ENDS[end](log, first).index
    stat = log.stat(HOLDER)
    assert (stat.ephemeral_owner, stat.pzxid) == (second, log.stat(NEXT).czxid)
    assert log.reader.get(HOLDER)[0] == bytes(size)
    assert log.multi(Guard(HOLDER, token)).code == 0
    assert log.multi(Guard(HOLDER, old)).code != 0
    assert [it["revision"] for it in changes_of(log.reader, HOLDER)] == [token, token, old]
    log.reopen()
    log.close(second)
    assert log.stat(HOLDER).ephemeral_owner == third
    log.close(third)
    assert log.stat("/l").num_children == 0
    check_structure(log.env)


def test_retry_after_a_restart_has_the_same_result(log):
    """The grant is recorded in the journal, but must not appear in the reply."""
    first, *_ = contend(log)
    command = log.command(first, Multi((*RELEASE, Create("/done", b"", OPEN, 0, 0))))
    applied = log.apply(command)
    log.reopen()
    assert log.apply(command).body == applied.body
    assert log.stat(HOLDER).mzxid == applied.index


def test_grant_has_the_acl_of_the_lock(log):
    """The client that releases the lock needs no permission to create the next holder's znode."""
    contend(log, acl=(Acl(ALL, *ALICE[0]), Acl(ALL & ~CREATE, "world", "anyone")))
    log.multi(*RELEASE)
    assert log.reader.acl(HOLDER)[0] == log.reader.acl(NEXT)[0] == log.reader.acl("/l")[0]
    assert log.create("/l/c-", mode=LOCK_WAITER, session=log.open_session()).code != 0


def test_ordinary_contender_is_neither_granted_nor_skipped(log):
    """A client of an older release does not expect a grant, and would wait for its deletion."""
    contend(log, CreateMode.EPHEMERAL_SEQUENTIAL)
    log.multi(*RELEASE)
    assert log.reader.stat(HOLDER) is None


WITHOUT_GRANT = {
    "foreign contender": (*RELEASE, Create("/l/lock-", b"", OPEN, 2, 0)),
    "changed ACL": (*RELEASE, SetAcl("/l", (Acl(ALL, *ALICE[0]),), -1)),
    "large data": (*RELEASE, Set(NEXT, bytes(500_000), -1)),
    "former holder is still first": (RELEASE[0], Delete(NEXT, -1)),
    "path deleted": (*RELEASE, Delete(NEXT, -1), Delete("/l/c-0000000003", -1), Delete("/l", -1)),
}


@pytest.mark.parametrize("case", WITHOUT_GRANT)
def test_in_unusual_cases_a_release_succeeds_without_granting_the_lock(log, case):
    contend(log)
    assert log.multi(*WITHOUT_GRANT[case]).code == 0
    assert log.reader.stat(HOLDER) is None


@pytest.mark.parametrize("last", [Check("/missing", -1), Create(HOLDER, b"", OPEN, 1, 0)])
def test_lock_that_is_still_held_is_not_granted(log, last):
    """The releasing transaction either fails or acquires the lock again."""
    first, *_ = contend(log)
    log.multi(*RELEASE, last, session=first)
    assert log.stat(HOLDER).ephemeral_owner == first


@pytest.mark.parametrize(("most", "used"), [(12, b"count=4,bytes=12"), (11, b"count=3,bytes=8")])
def test_grant_respects_the_quota(log, most, used):
    """The release succeeds whether or not the grant fits."""
    contend(log)
    limit(log, "/l", b"count=-1,bytes=-1=;byteHardLimit=%d" % most)
    assert log.multi(*RELEASE).code == 0
    assert stats(log, "/l") == used
