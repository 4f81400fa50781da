"""Reports and bookkeeping over many sessions, znodes or ACL entries take bounded steps."""

from __future__ import annotations

import sys
from itertools import pairwise

import msgpack
import pytest

from coord.model import acl as acls
from coord.model import requests as rq
from coord.model.limits import SESSION_FOLD_ENTRIES
from coord.model.steps import to_end
from coord.model.znode import CreateMode
from coord.node.admin.requests import Admin
from coord.node.gateway.watches import catch_up
from coord.node.view.changes import LOOK_MAX, gather_steps
from coord.protocol.native.long_replies import ITEMS_AT_ONCE, packed_in_steps
from coord.protocol.native.server import NativeCodec
from coord.store.apply import retention
from coord.store.apply.batch import STEP_OPERATIONS
from coord.store.query import ephemerals, history
from tests.support.node.single import Single, create, put
from tests.support.node.stepping import ONE_STEP, growth, open_sessions, write

pytestmark = pytest.mark.uncompiled


@pytest.fixture
def single():
    """A server."""
    return Single(step_ms=ONE_STEP)


@pytest.fixture
def calls(monkeypatch):
    """Records the calls of a function."""

    def watch(owner, name):
        made, function = [], getattr(owner, name)

        def counted(*arguments):
            made.append(None)
            return function(*arguments)

        monkeypatch.setattr(owner, name, counted)
        return made

    return watch


def _owner(single, count):
    """A client and the paths of its ephemeral znodes."""
    peer, paths = single.client(), [f"/{number:05}" for number in range(count)]
    for at in range(0, count, 1_000):
        write(
            peer, *(create(it)._replace(mode=CreateMode.EPHEMERAL) for it in paths[at : at + 1_000])
        )
    return peer, paths


def test_changed_sessions_are_checkpointed_in_steps(single, calls):
    """All servers checkpoint at the same index, so a single step would stall them all at once."""
    peers = open_sessions(single, 3 * STEP_OPERATIONS)
    while (single.store.machine.applied_index + 1) % SESSION_FOLD_ENTRIES:
        peers[0].send(put("/", b""), acked=peers[0].seq)
        single.run()
    written = calls(retention, "session_key")
    applier, counts = single.node.driver.applier, [0]
    step = applier._apply_step
    applier._apply_step = lambda: (step(), counts.append(len(written)))[0]
    peers[1].call(put("/", b""))

    assert max(after - before for before, after in pairwise(counts)) <= STEP_OPERATIONS
    assert len(written) == len(peers)


def test_sessions_are_listed_in_steps(single, calls):
    peers = open_sessions(single, 900)
    listed = calls(Admin, "_open_session")
    (xid,) = peers[0].send(rq.Admin(rq.SESSIONS, {}))

    assert max(len(listed), *growth(single, listed.__len__)) < len(peers) // 2
    assert len(peers[0].reply(xid).body[0]) == len(peers)


def test_ephemeral_znodes_are_listed_in_steps(single):
    """Reading 10,000 in one step would take 35 ms."""
    peer, paths = _owner(single, 2 * ephemerals.READ_AT_ONCE + 1)
    arguments = (lambda: single.node.reader, peer.conn.session)

    assert len(list(ephemerals.owned_in_steps(*arguments))) == 2
    assert to_end(ephemerals.owned_in_steps(*arguments)) == paths


def test_acls_are_checked_in_steps_when_the_end_of_a_session_is_replayed(single, calls):
    """The ACL of each deleted znode comes from history."""
    (owner, paths), watcher = _owner(single, 1_000), single.client()
    seen = single.node.reader.revision
    owner.call(rq.Close())
    checked = calls(catch_up.HistoryAccess, "may_replay")
    watcher.send(rq.Watch("/", 2, False, (single.store.machine.history_id, seen)))

    assert max(growth(single, checked.__len__)) < len(paths) // 4
    assert len(checked) == len(paths)


@pytest.mark.slow
@pytest.mark.parametrize(("count", "decoded_count"), [(LOOK_MAX, LOOK_MAX), (LOOK_MAX + 1, 0)])
def test_the_web_ui_does_not_decode_more_changes_than_it_shows(single, calls, count, decoded_count):
    """After an entry with more changes, the UI reloads its pages instead."""
    owner, _ = _owner(single, count)
    revision = owner.call(rq.Close()).revision
    decoded = calls(history, "_summarize")

    changed = to_end(gather_steps(single.node.reader, revision - 1, revision))

    assert (changed is None, len(decoded)) == (count > LOOK_MAX, decoded_count)


@pytest.mark.parametrize("wrap", [lambda it: [it, None], lambda it: {"znodes": [it], "next": ()}])
def test_a_report_with_a_long_acl_is_encoded_in_steps(wrap):
    """The frame is the same as if it were encoded at once."""
    acl = tuple(acls.Acl(acls.READ, "digest", str(at)) for at in range(5 * ITEMS_AT_ONCE))
    field = wrap({"path": "/é", "now": {"acl": acl, "data": b"x"}})

    assert len(list(packed_in_steps(field))) >= 5
    packed = to_end(packed_in_steps(field))
    assert NativeCodec.reply(1, 2, (packed, 3)) == NativeCodec.reply(1, 2, (field, 3))


@pytest.mark.slow
def test_an_evicted_acl_is_freed_in_steps():
    """Each ACL entry consists of three Python objects."""
    count = 4 * acls._FREED_AT_ONCE
    *cached, last = [
        msgpack.packb([(acls.READ, "digest", f"{number}-{at}") for at in range(count)])
        for number in range(acls._LARGE_KEPT + 1)
    ]
    for packed in cached:
        to_end(acls.load_in_steps(packed))

    blocks = [sys.getallocatedblocks()]
    blocks += [sys.getallocatedblocks() for _ in acls.load_in_steps(last)]
    blocks.append(sys.getallocatedblocks())

    assert max(before - after for before, after in pairwise(blocks)) <= 4 * acls._FREED_AT_ONCE
    assert list(acls._large) == [*cached[1:], last]
