"""Quota checks, history, reports and the lock path scan do little work per step on long ACLs."""

from __future__ import annotations

import pytest

from coord.model import acl as acls
from coord.model import requests as rq
from coord.model.acl import OPEN, READ, Acl
from coord.model.authorization import redacted, visible_paths, with_current_grants
from coord.model.errors import NoAuthError
from coord.model.recipes import LOCK_PATH_TTL_MS, MARKS
from coord.model.steps import to_end
from coord.model.znode import CreateMode
from coord.node.core.lock_paths import IDLE_MS, LockPathSweeper
from coord.node.view import history
from tests.node.stored_acls import DENIED, ENTRIES, PATHS, World
from tests.support.node.single import create, get

pytestmark = pytest.mark.uncompiled


@pytest.fixture
def world(monkeypatch):
    """A server with many long ACLs, none of them cached."""
    return World(monkeypatch)


def ask(world, request):
    """The reply to a request that finds no ACL cached, and must load them in steps."""
    acls._large.clear()
    world._before = world.loaded()
    (xid,) = world.native.send(request)
    world.settle()
    return world.native.reply(xid)


@pytest.mark.slow
@pytest.mark.parametrize(("root", "code"), [("/d", NoAuthError.code), (PATHS[0], 0)])
def test_a_quota_permission_check_loads_long_acls_in_steps(world, root, code):
    """The denied znode is the last of its subtree."""
    world.native.call(rq.Multi((create("/zookeeper/quota/d"), create("/zookeeper/quota/d/0"))))
    assert ask(world, create(f"/zookeeper/quota{root}/zookeeper_limits", b"count=99")).code == code


@pytest.mark.slow
def test_a_session_report_loads_long_acls_in_steps(world):
    """An ephemeral znode is listed only if the caller has READ permission on its parent."""
    owned = [f"{path}/owned" for path in PATHS]
    for path in owned:
        world.native.call(rq.Create(path, b"", OPEN, int(CreateMode.EPHEMERAL), 0))
    world.native.call(rq.SetAcl(PATHS[0], world.single.node.reader.acl(DENIED)[0], -1))
    reply = ask(world, rq.Admin(rq.WHY_SESSION, {"session": world.native.conn.session}))
    assert reply.body[0]["ephemerals"] == owned[1:]
    assert ask(world, rq.Admin(rq.SESSIONS, {})).body[0][0]["ephemerals"] == owned[1:]


def test_visible_paths_loads_only_one_long_acl_and_hides_the_unchecked_paths(world):
    """Four-letter words use it for reports that cannot run in steps."""
    paths = [f"{path}/child" for path in PATHS]
    assert visible_paths(world.single.node.reader, [*paths, "/d"], ()) == [paths[0], "/d"]
    assert world.loaded() < 2 * ENTRIES


def test_an_activity_report_loads_long_acls_in_steps_and_hides_denied_znodes(world):
    world.native.call(rq.Admin(rq.ACTIVITY, {}))
    for path in (*PATHS, DENIED):
        world.native.call(get(path))
    reply = ask(world, rq.Admin(rq.ACTIVITY, {"interval_ms": 5_000}))
    assert sorted(row[0] for row in reply.body[0]["paths"]) == PATHS


@pytest.mark.slow
def test_a_page_of_history_loads_long_acls_in_steps(world, monkeypatch):
    """ACL ids still count towards the page size, and hashes are shown only with ADMIN permission in
    the latest ACL.
    """
    former = [world.single.node.reader.acl(path)[0] for path in PATHS]
    former.append((*former[0][:ENTRIES], Acl(READ, "world", "anyone")))
    revisions = [world.native.call(rq.SetAcl("/d", acl, -1)).revision for acl in former]
    monkeypatch.setattr(history, "HISTORY_BYTES_MAX", 9 * sum(len(it.id) for it in former[0]))
    rows, _, following = ask(world, rq.Admin(rq.HISTORY, {"path": "/d"})).body
    shown = [tuple(Acl(*it) for it in row["acl"]) for row in rows]
    assert shown == [redacted(acl) for acl in former[:0:-1]]
    assert following == revisions[1]


@pytest.mark.slow
def test_the_history_of_a_subtree_with_long_acls_makes_progress_on_every_page(world):
    until = world.single.node.reader.last_revision(PATHS[-1])
    listed, cursor = set(), [world.single.node.reader.last_revision("/d"), 0]
    while cursor:
        position = {"since": cursor[0], "skip": cursor[1], "until": until}
        (page,) = ask(
            world, rq.Admin(rq.HISTORY, {"path": "/d", "recursive": True, **position})
        ).body
        assert page["znodes"]
        listed |= {it["path"] for it in page["znodes"]}
        cursor = page["next"]
    assert listed == {path + below for path in PATHS for below in ("", "/child")}


@pytest.mark.slow
def test_the_lock_path_scan_takes_one_long_acl_per_batch(world):
    """The remaining lock paths are handled in later batches."""
    reader, mode = world.single.node.reader, int(CreateMode.PERSISTENT_TTL)
    for path in PATHS:
        acl = reader.acl(path)[0]
        world.native.call(rq.Create(f"{path}/lock", MARKS["lock"], acl, mode, LOCK_PATH_TTL_MS))
    sweeper = LockPathSweeper()
    for now_ms, deleted in ((0, 0), (IDLE_MS, 1)):
        assert [len(sweeper.deletions(reader, now_ms)) for _ in PATHS] == [deleted] * len(PATHS)
        assert not sweeper.is_scanning


def test_the_sweeper_keeps_an_idle_lock_path_with_a_very_long_acl(world):
    """The command that deletes it would have to be encoded in one step."""
    reader, mode = world.single.node.reader, int(CreateMode.PERSISTENT_TTL)
    acl = reader.acl(DENIED)[0] + reader.acl(PATHS[0])[0]
    world.native.call(rq.SetAcl("/d", acl, -1))
    assert not world.native.call(rq.Create("/d/l", MARKS["lock"], acl, mode, LOCK_PATH_TTL_MS)).code
    sweeper = LockPathSweeper()
    assert [sweeper.deletions(reader, now_ms) for now_ms in (0, IDLE_MS)] == [[], []]


def test_an_access_check_is_repeated_if_grants_change_between_its_steps():
    """Otherwise a later reply could be based on a revoked grant."""
    identities = [("digest", "ann:x")]

    def decide(who):
        yield
        return who

    steps = with_current_grants(lambda: tuple(identities), decide)
    next(steps)
    identities.clear()
    assert to_end(steps) == ()
