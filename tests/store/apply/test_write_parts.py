"""A write that spans several log entries is applied once, whole, or not at all."""

from __future__ import annotations

import pytest

from coord.model import commands
from coord.model.acl import ALL, OPEN, Acl
from coord.model.errors import NoAuthError, SequenceGapError, SessionMovedError
from coord.model.limits import COMMAND_BYTES_MAX, MIB
from coord.model.requests import Create, Multi, Set
from coord.store.engine.memory_kv import MemoryEnvironment
from tests.support.store.tree_fixtures import Log, contents

VALUE = bytes(range(256)) * (3 * MIB // 256)
CREATE = Create("/a", VALUE, OPEN, 0, 0)


@pytest.fixture
def log():
    return Log(MemoryEnvironment())


def entries(log, session, request=CREATE, who=None):
    """The log entries of the session's next write."""
    generation = log.machine.sessions.get(session).generation
    write = log.command(session, request, who)
    numbers = range(commands.entry_count(write))
    return [commands.entry_of(write, session, generation, log.seqs[session], n) for n in numbers]


def parts_left(log):
    """Keys of the stored parts."""
    return [key for key in contents(log.env)["facts"] if key.startswith(b"parts/")]


@pytest.mark.parametrize("write", [CREATE, Multi((CREATE,))], ids=["single", "multi"])
def test_parts_survive_a_restart_and_a_repeat_has_no_effect(log, write):
    """The gateway resends all entries whenever the leader changes."""
    session = log.open_session()
    sent = entries(log, session, write)
    assert max(map(len, sent)) < COMMAND_BYTES_MAX
    log.apply_all(*sent[:3])
    log.reopen()
    assert log.reader.get("/a") is None
    (first,) = log.apply_all(*sent[3:]).results
    (again,) = log.apply_all(*sent).results

    assert (first.code, again.code, again.body) == (0, 0, first.body)
    assert log.reader.get("/a")[0] == VALUE
    assert not parts_left(log)


@pytest.mark.parametrize(("user", "code"), [("owner", 0), ("other", NoAuthError.code)])
def test_a_set_in_parts_is_checked_against_the_identity_of_its_sender(log, user, code):
    """The other user's data must not replace the owner's."""
    log.create("/a", b"old", acl=(Acl(ALL, "digest", "owner:hash"),))
    sent = entries(log, log.open_session(), Set("/a", VALUE, -1), (("digest", f"{user}:hash"),))

    (result,) = log.apply_all(*sent).results

    assert result.code == code
    assert log.reader.get("/a")[0] == (b"old" if code else VALUE)


@pytest.mark.parametrize("lost", [0, 2, -2])
def test_a_lost_part_causes_sequence_gap_error_and_a_resend_succeeds(log, lost):
    sent = entries(log, log.open_session())
    (gap,) = log.apply_all(*(it for it in sent if it is not sent[lost])).results
    assert gap.code == SequenceGapError.code

    assert log.apply_all(*sent).results[0].code == 0
    assert log.reader.get("/a")[0] == VALUE


def test_parts_of_an_abandoned_write_are_never_mixed_in(log):
    """After a reconnect, a ZooKeeper session uses the same sequence number for another write."""
    session = log.open_session()
    old = entries(log, session)
    log.apply_all(*old[:-1])
    log.apply(commands.attach_session(session, b"nonce", 10_000, "h:1", restart_seq=True))
    log.seqs[session] = 0
    sent = entries(log, session, CREATE._replace(data=VALUE[::-1]))
    results = log.apply_all(sent[-1], *sent[:2], *old, *sent[2:]).results

    assert [it.code for it in results] == [SequenceGapError.code, SessionMovedError.code, 0]
    assert log.reader.get("/a")[0] == VALUE[::-1]


def test_session_expiry_deletes_the_parts_of_an_unfinished_write(log):
    """Otherwise every interrupted write would leak storage."""
    session = log.open_session()
    log.apply_all(*entries(log, session)[:-1])
    assert parts_left(log)
    log.apply(commands.expire_session(session, 1, {}))

    assert not parts_left(log)
