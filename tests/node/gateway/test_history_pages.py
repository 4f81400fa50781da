"""The history of a znode that large transactions changed is read a little at a time."""

from __future__ import annotations

import pytest

from coord.model import requests as rq
from coord.model.steps import to_end
from coord.node.view import history as pages
from coord.protocol.native.long_replies import packed_in_steps
from coord.protocol.native.server import NativeCodec
from coord.store.query import history
from tests.support.node.single import Single, create, put
from tests.support.node.stepping import ONE_STEP, iterate


@pytest.mark.uncompiled
def test_history_reads_one_record_of_a_large_transaction_per_step(monkeypatch):
    """No change is lost between pages."""
    single, paths = Single(step_ms=ONE_STEP), [f"/{n}" for n in range(200)]
    peer = single.client()
    batches = [tuple(map(create, paths)), *[tuple(put(it, b"x") for it in paths)] * 3]
    revisions = [peer.call(rq.Multi(it)).revision for it in batches]
    reads, record = [0], history.JournalReader.record

    def counted(journal, row, number):
        reads[-1] += 1
        return record(journal, row, number)

    monkeypatch.setattr(history.JournalReader, "record", counted)
    monkeypatch.setattr(history, "SEARCHED_BYTES", 1)
    monkeypatch.setattr(pages, "HISTORY_READ_BYTES_MAX", 1)
    seen, before = [], 0
    for _ in revisions:
        (xid,) = peer.send(rq.Admin(rq.HISTORY, {"path": paths[-1], "before": before}))
        reads.append(0)
        while iterate(single):
            reads.append(0)
        rows, _, before = peer.reply(xid).body
        seen += [row["revision"] for row in rows]

    assert (seen, before) == (revisions[::-1], 0)
    assert max(reads) == 1


def repeated_sets():
    """A server on which one transaction, and then one write, has changed /a."""
    single = Single(step_ms=ONE_STEP)
    peer = single.client()
    peer.call(create("/a"))
    revision = peer.call(rq.Multi(tuple(put("/a", b"%d" % n) for n in range(1_000)))).revision
    peer.call(put("/a", b"last"))
    return single, peer, revision


@pytest.mark.uncompiled
def test_many_changes_in_one_revision_are_read_in_steps(monkeypatch):
    """The changes are still returned on one page and in order, even with concurrent writes."""
    monkeypatch.setattr("coord.store.tables.journal.SPILL_BYTES", 100_000)
    single, peer, _ = repeated_sets()
    other, counts, describe = single.client(), [0], history._describe

    def counted(*arguments):
        counts[-1] += 1
        return describe(*arguments)

    monkeypatch.setattr(history, "_describe", counted)
    (xid,) = peer.send(rq.Admin(rq.HISTORY, {"path": "/a", "limit": 2}))
    while peer.reply(xid) is None:
        counts.append(0)
        other.send(put("/", b""))
        iterate(single)

    values = [row["data"] for row in peer.reply(xid).body[0]]
    assert values == [b"last", *(b"%d" % n for n in reversed(range(1_000)))]
    assert max(counts) <= history.SEARCHED_BYTES // history.CHANGE_WEIGHT


@pytest.mark.parametrize("pauses", [1, 5])
def test_a_revision_that_is_trimmed_while_it_is_read_is_left_out(pauses):
    """A page never has only some changes of a revision."""
    single, _, revision = repeated_sets()
    steps = single.node.views.of(()).history("/a", None, 100)
    for _ in range(pauses):
        next(steps)
    single.node.reader.floor = revision

    rows, following = to_end(steps)

    assert ([row["data"] for row in rows], following) == ([b"last"], 0)


def test_a_page_that_is_encoded_in_steps_can_hold_the_largest_value():
    """The lower size limit of listings does not apply."""
    rows = [{"data": bytes(size)} for size in (1, 2**24, 2)]
    frame = NativeCodec.reply(1, 2, (to_end(packed_in_steps(rows)), 0, 0))
    assert len(frame) > 2**24
    assert frame == NativeCodec.reply(1, 2, (rows, 0, 0))


@pytest.mark.slow
def test_the_identities_of_writers_count_toward_the_page_size():
    """A writer can have 256 identities of 500 bytes each."""
    single = Single(step_ms=ONE_STEP)
    peer = single.client()
    for number in range(200):
        assert peer.call(rq.Auth("digest", b"%0500d:password" % number)).code == 0
    revisions = [peer.call(it).revision for it in [create("/a"), *[put("/a", b"")] * 20]]

    seen, before = [], 0
    while not seen or before:
        rows, _, before = peer.call(rq.Admin(rq.HISTORY, {"path": "/a", "before": before})).body
        assert 0 < len(rows) <= 6
        assert all(len(row["who"]) >= 200 for row in rows)
        seen += [row["revision"] for row in rows]
    assert seen == revisions[::-1]
