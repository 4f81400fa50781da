"""The history of a znode that large transactions changed is read a little at a time."""

from __future__ import annotations

import pytest

from coord.model import requests as rq
from coord.node import admin
from coord.store.query import history
from tests.node.gateway.test_time_slices import iterate
from tests.node.single import Single, create, put


@pytest.mark.uncompiled
def test_a_step_reads_at_most_two_large_entries(monkeypatch):
    """One gives the page's start and the other its content. No change is lost between pages."""
    single, paths = Single(), [f"/{n}" for n in range(200)]
    peer = single.client()
    batches = [tuple(map(create, paths)), *[tuple(put(it, b"x") for it in paths)] * 3]
    revisions = [peer.call(rq.Multi(it)).revision for it in batches]
    reads, records = [0], history.JournalReader.records

    def counted(journal, row):
        reads[-1] += 1
        return records(journal, row)

    monkeypatch.setattr(history.JournalReader, "records", counted)
    monkeypatch.setattr(history, "SEARCHED_BYTES", 1)
    monkeypatch.setattr(admin, "HISTORY_READ_BYTES_MAX", 1)
    seen, before = [], 0
    for _ in revisions:
        (xid,) = peer.send(rq.Admin(rq.HISTORY, {"path": paths[-1], "before": before}))
        reads.append(0)
        while iterate(single):
            reads.append(0)
        rows, _, before = peer.reply(xid).body
        seen += [row["revision"] for row in rows]

    assert (seen, before) == (revisions[::-1], 0)
    assert max(reads) == 2
