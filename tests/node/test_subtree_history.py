"""Each page of a subtree's history takes a bounded amount of work."""

from __future__ import annotations

from functools import partial

import pytest

from coord.model import acl as acls
from coord.model.acl import ALL, OPEN, READ, Acl
from coord.model.errors import NoAuthError
from coord.model.requests import HISTORY, Admin, Create, Delete, SetAcl
from coord.model.steps import to_end
from coord.model.znode import CreateMode
from coord.node.view import subtree_history
from coord.node.view.subtree_history import changed_since
from coord.store.query import history
from tests.support.node.single import Single, create
from tests.support.node.stepping import ONE_STEP, count_entries, growth
from tests.support.store.tree_fixtures import Log, make_memory

PATHS = [f"/n{number}" for number in range(900)]
CONTAINERS = ["/c" * depth for depth in range(12, 0, -1)]
NEW = f"{CONTAINERS[0]}/new"


@pytest.fixture
def log(tmp_path, monkeypatch):
    """A tree in which 900 changes are many pages of work."""
    monkeypatch.setattr(history, "DECODED_BYTES", 1_000)
    monkeypatch.setattr(subtree_history, "DECODED_MAX", 100)
    log = Log(make_memory(tmp_path))
    log.create("/first")
    return log


def read_pages(log, monkeypatch, **cursor):
    """The listed paths, and the number of changes decoded for each page."""
    paths, work = {}, []

    def counted(decode, *arguments):
        changes = decode(*arguments)
        work[-1] += len(changes)
        return changes

    for name in ("changes_of", "unpack_changes"):
        monkeypatch.setattr(history, name, partial(counted, getattr(history, name)))
    while cursor:
        assert len(work) < 1_000
        work.append(0)
        page = changed_since(log.reader, "/", {"recursive": True, **cursor}, ())
        paths |= dict.fromkeys(it["path"] for it in page["znodes"])
        cursor = page["next"] and dict(zip(("since", "skip"), page["next"], strict=True))
    return list(paths), work


@pytest.mark.parametrize("skip", [0, 850])
def test_a_large_transaction_is_decoded_once_over_many_pages(log, monkeypatch, skip):
    """With ``skip``, the server continues a listing whose earlier pages it did not send."""
    since = log.multi(*(Create(path, b"", OPEN, 0, 0) for path in PATHS)).index - 1
    paths, work = read_pages(log, monkeypatch, since=since, skip=skip)
    assert paths == PATHS[skip:]
    assert max(work) < 150
    assert sum(work) == len(PATHS)


def test_acls_of_znodes_deleted_in_alternating_groups_are_decoded_once(log, monkeypatch):
    """Consecutive lookups need different large entries."""
    since = log.reader.revision
    log.multi(*(Create(path, b"", OPEN, 0, 0) for path in PATHS))
    for group in (PATHS[::2], PATHS[1::2]):
        log.multi(*(Delete(path, -1) for path in reversed(group)))
    paths, work = read_pages(log, monkeypatch, since=since)
    assert paths == PATHS
    assert max(work) < 150
    assert sum(work) == 2 * len(PATHS)


def test_the_last_acl_in_a_large_entry_protects_the_history(log, monkeypatch):
    """The entry deletes the path twice, and the ACL at the second delete applies."""
    since = log.create("/secret").index - 1
    closed = (Acl(ALL & ~READ, "world", "anyone"),)
    creates = [Create(path, b"", OPEN, 0, 0) for path in PATHS]
    delete = Delete("/secret", -1)
    log.multi(delete, *creates, Create("/secret", b"", closed, 0, 0), delete)
    with pytest.raises(NoAuthError):
        read_pages(log, monkeypatch, since=since, until=since + 1)


def below_containers(entries):
    """A client, and the revision before it created NEW. No ACL of CONTAINERS is cached."""
    peer = Single(step_ms=ONE_STEP).client()
    for number, path in enumerate(reversed(CONTAINERS)):
        acl = (*(Acl(ALL, "digest", f"{number}-{n}:x") for n in range(entries)), *OPEN)
        peer.call(Create(path, b"", acl, int(CreateMode.CONTAINER), 0))
    since = peer.call(create(NEW)).revision - 1
    acls._large.clear()
    return peer, since


@pytest.mark.slow
@pytest.mark.uncompiled
@pytest.mark.parametrize("entries", [300, 3_000])
def test_the_acls_of_container_ancestors_are_loaded_in_steps(monkeypatch, entries):
    """There are more ACLs than the server caches. The reply omits their entries, because encoding
    them would also be one long step.
    """
    peer, since = below_containers(entries)
    loaded = count_entries(monkeypatch, acls, "_add_to_index")
    (xid,) = peer.send(Admin(HISTORY, {"path": NEW, "since": since}))
    assert 0 < max([loaded(), *growth(peer.single, loaded)]) < 3_000
    parents = peer.reply(xid).body[0]["parents"]
    assert list(parents) == CONTAINERS
    assert {(len(it["acl"]), it["perms"]) for it in parents.values()} == {(0, ALL)}


@pytest.mark.uncompiled
def test_an_ancestor_that_becomes_protected_while_its_acl_is_loaded_is_not_listed(monkeypatch):
    """The ancestors above it are omitted too."""
    peer, since = below_containers(3_000)
    loaded = count_entries(monkeypatch, acls, "_add_to_index")
    steps = peer.single.node.views.of(()).changed_since(NEW, {"since": since})
    while loaded() < 4_000:
        next(steps)
    peer.call(SetAcl(CONTAINERS[1], (Acl(ALL & ~READ, "world", "anyone"),), -1))
    assert list(to_end(steps)["parents"]) == CONTAINERS[:1]
