"""The requests of the web UI's delete dialog, Undo and "Restore together"."""

from __future__ import annotations

from urllib.parse import urlencode

import pytest

from coord.model import requests as rq
from coord.model.acl import ADMIN, ALL, CREATE, DELETE, Acl
from coord.model.paths import SCRATCH
from coord.model.recipes import MARKS
from coord.model.znode import CreateMode
from tests.server.http.api.app_tree import PRIVATE, made, values, write
from tests.server.http.api.conftest import BOB
from tests.support.node.single import create

RWDA = (Acl(ALL & ~CREATE, "world", "anyone"),)
RWD = (Acl(ALL & ~CREATE & ~ADMIN, "world", "anyone"),)


async def restore(api, **arguments):
    plan = await api.get(f"/v1/revert/app?recursive&{urlencode(arguments)}", headers=BOB)
    body = {**arguments, "recursive": True, "fingerprint": plan["fingerprint"]}
    done = await api.post("/v1/revert/app", body, headers=BOB)
    assert done["applied"] == done["operations"]


async def delete(api):
    return (await api.ask("DELETE", "/v1/nodes/app?recursive", headers=BOB)).json["revisions"]


async def test_a_folder_with_admin_but_not_create_is_restored(api):
    made(api)
    write(api, rq.SetAcl("/app", RWDA, -1), rq.SetAcl("/app/b", RWDA, -1))
    before = values(api)
    assert (await api.get("/v1/deletable/app", headers=BOB))["protected"]["count"] == 0
    await restore(api, revisions=await delete(api))
    assert values(api) == before
    assert [api.single.node.reader.acl(it)[0] for it in ("/app", "/app/b")] == [RWDA, RWDA]


@pytest.mark.parametrize(
    ("path", "acl", "named"),
    [("/app/b", RWD, ["/app/b"]), ("/", RWDA, ["/app"]), ("/app/a", RWD, [])],
)
async def test_the_count_names_what_the_caller_could_not_create_again(api, path, acl, named):
    made(api)
    write(api, create("/app/a/live")._replace(mode=CreateMode.EPHEMERAL), rq.SetAcl(path, acl, -1))
    assert (await api.get("/v1/deletable/app", headers=BOB))["protected"]["paths"] == named
    revisions = await delete(api)
    preview = await api.ask("GET", f"/v1/revert/app?recursive&revisions={revisions}", headers=BOB)
    assert preview.status == (403 if named else 200)


async def test_the_count_names_what_an_undo_skips(api):
    made(api)
    write(
        api,
        create("/app/lock", MARKS["lock"]),
        create("/app/leader", MARKS["election"]),
        create("/app/leader/state", b"7"),
        create("/app/curator", b"")._replace(mode=CreateMode.CONTAINER),
        create("/app/curator/holder")._replace(mode=CreateMode.EPHEMERAL),
        create("/app/a/live")._replace(mode=CreateMode.EPHEMERAL),
        create("/app/large", b"x" * 2_000),
    )
    before = values(api)
    skipped = (await api.get("/v1/deletable/app", headers=BOB))["skipped"]
    assert skipped == {"count": 3, "paths": ["/app/curator", "/app/leader", "/app/lock"]}
    await restore(api, revisions=await delete(api))
    lost = (*skipped["paths"], "/app/a/live")
    assert set(values(api)) == {it for it in before if not it.startswith(lost)}


async def test_the_count_names_no_lock_below_an_unreadable_znode(api):
    made(api)
    blind = (*PRIVATE, Acl(DELETE, "world", "anyone"))
    write(api, create("/app/b/lock", MARKS["lock"]), rq.SetAcl("/app/b", blind, -1))
    assert "lock" not in str((await api.ask("GET", "/v1/deletable/app", headers=BOB)).json)


async def test_restoring_together_after_an_undo_leaves_no_scratch_znode(api):
    good, before = made(api), values(api)
    write(api, *(rq.Delete(it, -1) for it in ("/app/a", "/app/b/c", "/app/b")))
    await restore(api, revisions=await delete(api))
    await restore(api, revision=good, deleted_until=api.single.node.reader.revision)
    assert values(api) == before


async def test_a_counter_is_advanced_beside_a_znode_with_the_scratch_name(api):
    made(api)
    write(api, *(create(f"/app/{it}") for it in "defg"))
    good = write(api, *(rq.Delete(f"/app/{it}", -1) for it in "defg"))
    await delete(api)
    write(api, create("/app"), create(f"/app/{SCRATCH}"))
    await restore(api, revision=good, only_missing=True)
    assert sorted(values(api)) == ["/app", "/app/a", "/app/b", "/app/b/c", f"/app/{SCRATCH}"]
    listed = (await api.get("/v1/deleted/app"))["deleted"]
    assert not [it for it in listed if SCRATCH in it["path"]]
