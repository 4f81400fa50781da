"""A recursive ACL change does what its dry run showed, and opens nothing unless asked to."""

from __future__ import annotations

import pytest

from coord.bulk import batches
from coord.model import requests as rq
from coord.model.acl import ALL, CREATE, OPEN, READ, WRITE, Acl
from coord.model.errors import OverloadedError
from coord.node.gateway.auth.identity import digest_of
from coord.server.http.api import subtree_acl
from coord.server.http.backend.local_client import Caller
from coord.server.http.common.forms import acl_fields
from tests.server.http.api.app_tree import PATHS, PRIVATE, made, write
from tests.server.http.api.conftest import BOB
from tests.support.node.single import create

BOBS = (Acl(ALL, "digest", digest_of("bob:hidden")),)
NEW = (*BOBS, Acl(READ, "sasl", "web"))
BODY = {"acl": list(acl_fields(NEW))}


async def preview(api):
    reply = await api.ask("PUT", "/v1/acl/app?recursive&dry_run", json=BODY, headers=BOB)
    return reply.json["descendants"]


async def apply(api, previewed, more=""):
    url = f"/v1/acl/app?recursive&fingerprint={previewed['fingerprint']}{more}"
    return await api.ask("PUT", url, json=BODY, headers=BOB)


def acl_of(api, path):
    return tuple(Acl(*it) for it in api.single.node.reader.acl(path)[0])


@pytest.mark.parametrize("may_open", [False, True])
async def test_the_dry_run_sorts_the_descendants_and_the_write_follows_it(api, may_open):
    made(api)
    write(
        api,
        rq.Create("/app/anns", b"", PRIVATE, 0, 0),
        create("/app/anns/unlisted"),
        rq.Create("/app/bobs", b"", BOBS, 0, 0),
        rq.Create("/app/fixed", b"", (Acl(READ, "world", "anyone"),), 0, 0),
        rq.Create("/app/lock", b"", OPEN, 1, 0),
    )

    previewed = await preview(api)

    assert previewed.pop("losses") == [
        {"acl": list(acl_fields(OPEN)), "opened": False, "count": 3, "paths": list(PATHS[1:])}
    ]
    assert {key: it["paths"] for key, it in previewed.items() if key != "fingerprint"} == {
        "more_open": [*PATHS[1:], "/app/fixed", "/app/lock"],
        "restricted": list(PATHS[1:]),
        "following": [],
        "opened": ["/app/bobs"],
        "stays_open": ["/app/fixed", "/app/lock"],
        "unchangeable": ["/app/fixed", "/app/lock"],
        "unreadable": ["/app/anns"],
    }
    assert acl_of(api, "/app") == OPEN

    done = await apply(api, previewed, "&allow_open" * may_open)

    assert done.json["changed"] == len(PATHS) + may_open
    assert done.json["stat"] == (await api.ask("GET", "/v1/acl/app", headers=BOB)).json["stat"]
    assert {acl_of(api, it) for it in PATHS} == {NEW}
    assert acl_of(api, "/app/bobs") == (NEW if may_open else BOBS)
    assert acl_of(api, "/app/lock") == acl_of(api, "/app/anns/unlisted") == OPEN


async def test_descendants_follow_the_top_and_one_that_stays_open_is_named(api):
    """The new ACL adds a reader. /app/b is stricter than the top, but anyone may write it."""
    public = (*BOBS, Acl(WRITE, "world", "anyone"))
    top = (*BOBS, Acl(WRITE | CREATE, "world", "anyone"))
    acls = {"/app": top, "/app/a": top, "/app/b": public}
    write(api, *(rq.Create(path, b"", acl, 0, 0) for path, acl in acls.items()))

    previewed = await preview(api)
    done = (await apply(api, previewed)).json

    assert previewed["following"]["paths"] == ["/app/a"]
    named = [previewed["opened"], previewed["stays_open"], done["kept"], done["stays_open"]]
    assert [it["paths"] for it in named] == [["/app/b"]] * 4
    assert (acl_of(api, "/app/a"), acl_of(api, "/app/b")) == (NEW, public)
    assert done["undo"]["revisions"] == done["revisions"]


@pytest.mark.parametrize("may_open", [False, True])
async def test_a_change_that_only_adds_access_takes_none_away(api, may_open):
    cat, admin = Acl(READ, "sasl", "cat"), BOBS[0]._replace(perms=ALL & ~WRITE)
    acls = {
        "/app": BOBS,
        "/app/feed": (*BOBS, cat),
        "/app/key": (admin, cat),
        "/app/public": OPEN,
        "/app/writer": (*BOBS, Acl(WRITE, "sasl", "web")),
    }
    write(api, *map(create, acls), *(rq.SetAcl(path, acl, -1) for path, acl in acls.items()))

    previewed = await preview(api)
    done = (await apply(api, previewed, "&allow_open" * may_open)).json

    assert (previewed["losses"], previewed["unchangeable"]["paths"]) == ([], [])
    assert previewed["opened"]["paths"] == ["/app/key"]
    assert done["stays_open"]["paths"] == list(acls)[1:]
    assert [acl_of(api, it) for it in acls] == [
        NEW,
        (*NEW, cat),
        (*NEW, cat) if may_open else (admin, cat),
        OPEN,
        (*BOBS, Acl(READ | WRITE, "sasl", "web")),
    ]


async def test_an_ephemeral_znode_gets_the_acl_if_the_request_names_it(api):
    write(api, rq.Create("/app", b"", OPEN, 1, 0))

    done = await apply(api, await preview(api))

    assert (done.json["changed"], acl_of(api, "/app")) == (1, NEW)


@pytest.mark.parametrize(
    "change",
    [
        [create("/app/b/new")],
        [rq.Delete("/app/a", -1), create("/app/a")],
        [rq.SetAcl("/app/a", BOBS, -1)],
    ],
    ids=["added", "recreated", "protected"],
)
async def test_nothing_is_written_if_the_znodes_have_changed_since_the_dry_run(api, change):
    made(api)
    previewed = await preview(api)
    write(api, *change)

    refused = await apply(api, previewed)

    assert (refused.status, refused.json["definite"]) == (412, True)
    assert acl_of(api, "/app") == acl_of(api, "/app/b/c") == OPEN


@pytest.mark.parametrize("query", ["recursive", "allow_open", "fingerprint=1"])
async def test_an_incomplete_query_is_refused(api, query):
    made(api)
    refused = await api.ask("PUT", f"/v1/acl/app?{query}", json=BODY, headers=BOB)
    assert (refused.status, acl_of(api, "/app")) == (400, OPEN)


async def test_too_large_a_subtree_is_left_to_the_command(api, monkeypatch):
    made(api)
    monkeypatch.setattr(subtree_acl, "ZNODES_MAX", len(PATHS) - 1)
    refused = await api.ask("PUT", "/v1/acl/app?recursive&dry_run", json=BODY, headers=BOB)
    assert (refused.status, "coord acl set" in refused.json["detail"]) == (429, True)


async def test_a_change_that_stops_halfway_says_so_and_can_be_finished(api, monkeypatch):
    made(api)
    monkeypatch.setattr(batches, "TXN_OPERATIONS_MAX", 2)
    write_one, failures = Caller.write_one, [None, OverloadedError("busy")]

    async def failing(self, request):
        if failures and (error := failures.pop(0)):
            raise error
        return await write_one(self, request)

    monkeypatch.setattr(Caller, "write_one", failing)

    stopped = await apply(api, await preview(api))

    assert (stopped.json["definite"], "2 ACLs" in stopped.json["detail"]) == (False, True)
    assert [acl_of(api, it) for it in PATHS] == [OPEN, OPEN, NEW, NEW]
    assert (await apply(api, await preview(api))).json["changed"] == 2
