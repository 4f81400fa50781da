"""Previewing and applying a revert, and listing deleted children."""

from __future__ import annotations

import asyncio
import random
from urllib.parse import urlencode

import pytest

from coord.bulk import batches
from coord.model import requests as rq
from coord.model.acl import ALL, OPEN, READ, WRITE, Acl
from coord.model.recipes import MARKS
from coord.model.znode import CreateMode
from coord.node.gateway.auth.audit import Audit
from coord.node.view import subtree_history
from coord.revert import writes
from coord.server.http.api import revert
from coord.server.http.backend.local_client import Caller
from coord.server.http.common.forms import acl_fields
from tests.server.http.api.app_tree import PATHS, PRIVATE, made, values, write
from tests.server.http.api.conftest import ANN, BOB
from tests.support.node.accounts import REQUIRED, change, logged_in
from tests.support.node.audit import Records
from tests.support.node.single import create, put
from tests.support.polling import until


def deletes(*paths):
    """One request for each path."""
    return [rq.Delete(it, -1) for it in paths]


async def previewed(api, revision, path="/app", **more):
    """(the preview, the body that applies it)."""
    plan = await api.get(f"/v1/revert{path}?revision={revision}&recursive", **more)
    return plan, {"revision": revision, "recursive": True, "fingerprint": plan["fingerprint"]}


async def deleted(api, path, **more):
    """The listed paths."""
    return [it["path"] for it in (await api.get(f"/v1/deleted{path}", **more))["deleted"]]


async def test_a_copy_conflict_names_the_changed_znodes_that_are_not_excluded(api):
    made(api)
    wanted = {"source": "/app", "recursive": True, "exclude": ["/copy/b"]}
    plan = await api.get("/v1/revert/copy?source=/app&recursive&exclude=/copy/b")
    write(api, put("/app/a", b"new"), put("/app/b/c", b"new"))
    body = {**wanted, "fingerprint": plan["fingerprint"], "read_at": plan["read_at"]}
    refused = await api.refused("POST", "/v1/revert/copy", body)
    assert (refused.status, refused.json["changed"]) == (412, {"count": 1, "paths": ["/app/a"]})


async def test_a_revert_is_previewed_applied_and_undone(api):
    """The preview writes nothing, and lists deletes first."""
    good, original = made(api), values(api)
    write(api, put("/app/a", b"\xff"), *deletes("/app/b/c"), create("/app/new", b"n"))
    damaged = values(api)

    plan, body = await previewed(api, good)

    removed, changed, created = plan["changes"]
    assert (removed["action"], removed["path"], removed["target"]) == ("delete", "/app/new", None)
    assert (changed["current"]["value"], changed["target"]["value"]) == ("/w==", "/app/a")
    assert (created["action"], created["path"]) == ("create", "/app/b/c")
    assert plan["atomic"]
    assert values(api) == damaged
    undo = (await api.post("/v1/revert/app", body))["undo"]
    assert values(api) == original
    await api.post("/v1/revert/app", (await previewed(api, undo["revision"]))[1])
    assert values(api) == damaged


@pytest.mark.slow
@pytest.mark.parametrize(
    "meanwhile",
    [
        [put("/app/a", b"bad")],
        [put("/app/b", b"not in the preview")],
        [create("/app/new")],
        deletes("/app/b/c"),
        [rq.SetAcl("/app/a", (*OPEN, *PRIVATE), -1)],
        [*deletes("/app/a"), create("/app/a", b"bad")],
    ],
)
async def test_a_revert_is_refused_if_the_subtree_changed_after_the_preview(api, meanwhile):
    """This includes changes to znodes that the preview did not list."""
    good = made(api)
    write(api, put("/app/a", b"bad"))
    _, body = await previewed(api, good)
    write(api, *meanwhile)
    before = values(api)

    refused = await api.refused("POST", "/v1/revert/app", body)

    assert (refused.status, refused.json["code"]) == (412, "compare")
    assert values(api) == before


async def test_ephemeral_znodes_and_other_subtrees_do_not_invalidate_a_preview(api):
    """A revert does not write them."""
    good = made(api)
    write(api, put("/app/a", b"bad"))
    _, body = await previewed(api, good)
    write(api, create("/other"), create("/app/worker")._replace(mode=CreateMode.EPHEMERAL))

    assert (await api.post("/v1/revert/app", body))["counts"] == {"change": 1, "skip": 1}


async def test_a_conflict_in_the_write_names_the_znode_and_not_the_transaction(api, monkeypatch):
    """The message must not name the operations and comparisons of the internal transaction."""
    good = made(api)
    write(api, put("/app/a", b"bad"), put("/app/b", b"bad"))
    _, body = await previewed(api, good)
    write_one = Caller.write_one

    async def overtaken(*arguments):
        write(api, put("/app/b", b"other"))
        return await write_one(*arguments)

    monkeypatch.setattr(Caller, "write_one", overtaken)
    refused = await api.refused("POST", "/v1/revert/app", body)

    assert refused.json["detail"].endswith("after the difference was read (/app/b was written)")


async def test_a_revert_that_stops_halfway_reports_what_it_did(api, monkeypatch, caplog):
    """The concurrent write survives, and `undo` leads to the state before the revert."""
    monkeypatch.setattr(batches, "TXN_OPERATIONS_MAX", 2)
    good = made(api)
    write(api, *deletes(*reversed(PATHS)))
    plan, body = await previewed(api, good)
    assert not plan["atomic"]
    write_one = Caller.write_one

    async def interfering(*arguments):
        reply = await write_one(*arguments)
        write(api, create("/app/b", b"other"))
        return reply

    monkeypatch.setattr(Caller, "write_one", interfering)
    refused = (await api.refused("POST", "/v1/revert/app", body)).json

    assert (refused["applied"], refused["operations"], refused["definite"]) == (2, 4, False)
    assert "/app/b already exists" in refused["detail"]
    (logged,) = (it for it in caplog.records if it.message == "revert stopped halfway")
    assert (logged.reason, logged.undo) == (refused["detail"], refused["undo"])
    assert values(api) == {"/app": b"/app", "/app/a": b"/app/a", "/app/b": b"other"}
    assert (await previewed(api, refused["undo"]["revision"]))[0]["counts"] == {"delete": 3}


@pytest.mark.parametrize("api", [{"audit": Audit(Records(), reads=False)}], indirect=True)
async def test_a_revert_is_finished_and_audited_after_its_client_has_gone(api, monkeypatch):
    """The audit record still has the client's address."""
    good, original = made(api), values(api)
    write(api, *deletes(*reversed(PATHS)))
    _, body = await previewed(api, good)
    write_one, records = Caller.write_one, api.single.node.gateway.audit.sink

    async def abandoned(*arguments):
        asking.cancel()
        await asyncio.sleep(0.05)
        return await write_one(*arguments)

    monkeypatch.setattr(Caller, "write_one", abandoned)
    asking = asyncio.create_task(api.post("/v1/revert/app", body))
    await until(lambda: records[-1]["op"] == "request")

    assert values(api) == original
    assert [it["op"] for it in records[-2:]] == ["multi", "request"]
    assert records[-1]["address"].startswith("127.0.0.1")


async def test_containers_that_the_server_deletes_do_not_end_a_series_of_deletes(api):
    """Curator creates parents as containers."""
    containers = [create(it)._replace(mode=CreateMode.CONTAINER) for it in ("/app", "/app/b")]
    write(api, *containers, create("/app/a"), create("/app/b/c"))
    client = api.single.client()
    for path, container in (("/app/b/c", "/app/b"), ("/app/a", "/app")):
        client.call(rq.Delete(path, -1))
        api.single.pass_ms(1_500)
        assert api.single.node.reader.stat(container) is None

    (entry,) = (await api.get("/v1/deleted/"))["deleted"]
    plan, _ = await previewed(api, entry["revision"] - 1)

    assert (await previewed(api, plan["before_deletes"]))[0]["counts"] == {"create": 4}


@pytest.mark.slow
@pytest.mark.parametrize("interruption", ["write", "consumer", "pause", "new session"])
async def test_a_preview_reports_the_earlier_deletes_of_an_interrupted_recursive_delete(
    api, interruption
):
    """``earlier_deletes`` covers the whole recursive delete, but not the jobs that a queue's
    consumer deleted before it.
    """
    made(api)
    deleter, other = api.single.client(), api.single.client()

    def consume():
        for request in (create("/app/job"), *deletes("/app/job")):
            assert other.call(request).code == 0

    if interruption == "consumer":
        consume()
    good = api.single.node.reader.revision
    for request in deletes("/app/b/c", "/app/b", "/app/a"):
        assert deleter.call(request).code == 0
        if interruption == "write":
            assert other.call(put("/app", b"busy")).code == 0
        elif interruption == "consumer":
            consume()
    if interruption == "pause":
        for _ in range(31):
            api.single.pass_ms(1_000)
            deleter.call(rq.Ping())
    last = (other if interruption == "new session" else deleter).call(rq.Delete("/app", -1))

    plan, _ = await previewed(api, last.revision - 1)

    assert (plan["counts"]["create"], plan["before_deletes"]) == (1, None)
    assert plan["earlier_deletes"]["before"] == good
    assert plan["earlier_deletes"]["count"] == 3
    is_one_delete = interruption in {"write", "consumer"}
    plan = await api.get(
        f"/v1/revert/app?recursive&revision={last.revision - 1}&deleted_until={last.revision}"
    )
    assert plan["before_deletes"] == (good if is_one_delete else None)
    plan, _ = await previewed(api, good)
    assert plan["counts"]["create"] == 4
    assert bool(plan["earlier_deletes"]) == (interruption == "consumer")


async def undelete(api, first, last):
    """Undo the deletes from revision ``first`` to ``last`` as the web UI does."""
    wanted = {"revision": first - 1, "deleted_until": last, "recursive": True, "only_missing": True}
    plan = await api.get(f"/v1/revert/app?{urlencode(wanted).lower()}")
    wanted["revision"] = plan["before_deletes"] or wanted["revision"]
    plan = await api.get(f"/v1/revert/app?{urlencode(wanted).lower()}")
    await api.post("/v1/revert/app", {**wanted, "fingerprint": plan["fingerprint"]})


@pytest.mark.slow
@pytest.mark.parametrize("together", [False, True])
@pytest.mark.parametrize("seed", range(6))
async def test_undoing_a_delete_restores_each_znode_as_it_was_removed(
    api, monkeypatch, seed, together
):
    """Random writes precede and interrupt each delete, also in the deleting session."""
    rng = random.Random(seed)
    monkeypatch.setattr(subtree_history, "LISTED_MAX", 3 if seed % 2 else 60)
    made(api)
    deleter, other = api.single.client(), api.single.client()
    last_values = {}

    def delete(client, path):
        value, reply = values(api)[path], client.call(rq.Delete(path, -1))
        if reply.code == 0:
            last_values[path] = value
        return reply

    def disturb():
        client, path = rng.choice([deleter, other, other]), rng.choice(list(values(api)))
        action = rng.choice(["create", "create", "set", "delete"])
        if action == "create":
            client.call(create(f"{path}/{rng.choice('abc')}", rng.randbytes(4)))
        elif action == "set":
            client.call(put(path, rng.randbytes(4)))
        elif path != "/app":
            delete(client, path)

    for _ in range(4):
        for _ in range(10):
            disturb()
        removed = {}
        while left := [it for it in values(api) if not (together and it == "/app")]:
            if rng.random() < 0.5:
                disturb()
            else:
                removed[max(left)] = delete(deleter, max(left)).revision
        listing = await api.get("/v1/deleted/app" if together else "/v1/deleted/")

        await undelete(api, listing["deleted"][-1]["revision"], listing["revision"])

        assert removed
        assert values(api).items() >= {it: last_values[it] for it in removed}.items()


async def test_undoing_a_delete_ignores_later_deletes_and_surviving_children(api):
    """The finished job stays deleted, and /app/a gets the value that the chosen delete removed."""
    good, original = made(api), values(api)
    last = write(api, create("/app/b/job"), *deletes("/app/b/job", "/app/a"))
    write(api, create("/app/a", b"later"), *deletes("/app/a"))

    await undelete(api, good + 1, last)

    assert values(api) == original
    for bad in (f"{good}", "9999", f"{last}&revisions={last}"):
        url = f"/v1/revert/app?revision={good}&deleted_until={bad}"
        assert (await api.refused("GET", url)).status == 400


async def test_earlier_deletes_ignores_recreated_ephemeral_and_unrelated_znodes(api):
    """The unrelated znodes are the child of a former /app and a path with the same prefix."""
    write(api, create("/app"), create("/app/former"), *deletes("/app/former", "/app"))
    made(api)
    write(api, create("/app/e")._replace(mode=CreateMode.EPHEMERAL), *deletes("/app/e"))
    write(api, create("/apple"), *deletes("/apple", "/app/a", "/app/b/c"))
    good = write(api, create("/app/a"), create("/app/b/c"))
    write(api, *deletes("/app/a"))

    assert (await previewed(api, good))[0]["earlier_deletes"] is None


async def test_a_znode_that_changed_often_counts_once_toward_the_limit(api, monkeypatch):
    """The znode appears on every page of the history."""
    monkeypatch.setattr(subtree_history, "LISTED_MAX", 1)
    monkeypatch.setattr(revert, "BYTES_MAX", 2_000)
    good = made(api)
    write(api, *(put("/app/a", b"bad") for _ in range(10)))

    assert (await previewed(api, good))[0]["counts"] == {"change": 1}


async def test_a_revert_holds_the_long_work_semaphore_while_it_writes(api, monkeypatch):
    """The semaphore limits how many revert plans are in memory."""
    good = made(api)
    write(api, put("/app/a", b"bad"))
    _, body = await previewed(api, good)
    api.server.services.long_work = slots = asyncio.Semaphore(1)
    write_one, held = Caller.write_one, []

    async def observed(*arguments):
        held.append(slots.locked())
        return await write_one(*arguments)

    monkeypatch.setattr(Caller, "write_one", observed)
    await api.post("/v1/revert/app", body)

    assert held == [True]


async def test_a_revert_enforces_its_size_limits_and_refuses_bad_arguments(api, monkeypatch):
    """The counts stay complete when the list of changes is truncated."""
    good = made(api)
    write(api, *deletes(*reversed(PATHS)))
    monkeypatch.setattr(revert, "SHOWN_BYTES_MAX", 5)
    plan = await api.get(f"/v1/revert/app?revision={good}&recursive&limit=2")
    assert [it["target"].get("value") for it in plan["changes"]] == ["/app", None]
    assert plan["counts"] == {"create": 4}

    for url, status in (("app", 400), ("app?revision=9999", 400), (f"typo?revision={good}", 404)):
        assert (await api.refused("GET", f"/v1/revert/{url}")).status == status
    assert (await api.refused("POST", "/v1/revert/app", {"revision": good})).status == 400
    _, body = await previewed(api, good)
    numbered = await api.refused("POST", "/v1/revert/app", body, headers={"Coord-Sequence": "1"})
    assert "takes no Coord-Sequence" in numbered.json["detail"]
    for limit in ("ZNODES_MAX", "BYTES_MAX"):
        with monkeypatch.context() as patch:
            patch.setattr(revert, limit, 3)
            refused = await api.refused("GET", f"/v1/revert/app?revision={good}&recursive")
        assert "coord revert" in refused.json["detail"]


@pytest.mark.slow
@pytest.mark.parametrize("api", [REQUIRED], indirect=True)
@pytest.mark.parametrize("access", ["read", "admin"])
async def test_a_revert_and_the_deleted_list_are_limited_to_the_users_grants(api, access):
    """The deleted root of the grant is listed, although the user cannot read its parent."""
    root = {"credential": b"root:toor"}
    admin = logged_in(api.single, b"root:toor")
    change(admin, "add_role", role="app", grants=[["/app", access]])
    change(admin, "add_user", name="bob", password="hidden", add_roles=["app"])
    good, original = made(api, **root), values(api)
    write(api, create("/other"), *deletes("/other", *reversed(PATHS)), **root)

    assert await deleted(api, "/", headers=BOB) == ["/app"]
    for url in ("/v1/deleted/other", f"/v1/revert/other?revision={good}"):
        assert (await api.refused("GET", url, headers=BOB)).status == 403
    _, body = await previewed(api, good, headers=BOB)
    answer = await api.ask("POST", "/v1/revert/app", body, headers=BOB)
    assert (answer.status, values(api)) == ((200, original) if access == "admin" else (412, {}))


async def test_deleted_children_are_listed_once_and_newest_first(api):
    """The deletes span large transactions and journal blocks. Ephemerals and other paths are
    omitted.
    """
    made(api)
    many = [f"/app/n{it}" for it in range(20)]
    write(api, rq.Multi(tuple(map(create, many))), rq.Multi(tuple(deletes(*many))))
    write(api, *(put("/app", b"") for _ in range(70)), create("/apple"), *deletes("/apple"))
    write(api, create("/app/e")._replace(mode=CreateMode.EPHEMERAL), *deletes("/app/e"))
    last = write(
        api, *deletes("/app/a", "/app/b/c", "/app/b"), create("/app/a"), *deletes("/app/a")
    )
    write(api, create("/app/b"))

    assert await deleted(api, "/app") == ["/app/a", "/app/b", *reversed(many)]
    assert await deleted(api, "/app?skip=5") == many[-4::-1]
    page = await api.get("/v1/deleted/app?limit=2")
    assert page["truncated"]
    assert [it["exists"] for it in page["deleted"]] == [False, True]
    assert (page["deleted"][0]["revision"], page["deleted"][0]["who"]) == (last, ["digest:ann"])


async def test_a_deleted_child_is_hidden_if_a_past_or_current_acl_denies_reading(api):
    """Both the child's ACL and its parent's ACL are checked."""

    def private(path):
        return create(path)._replace(acl=PRIVATE)

    write(api, private("/app"), create("/app/in-former-parent"))
    write(api, *deletes("/app/in-former-parent", "/app"), create("/app"))
    write(api, private("/app/then"), *deletes("/app/then"), create("/app/then"))
    write(api, create("/app/now"), *deletes("/app/now"), private("/app/now"))
    write(api, create("/app/open"), *deletes("/app/open"))

    assert await deleted(api, "/app") == ["/app/open"]
    assert len(await deleted(api, "/app", headers=ANN)) == 4
    write(api, rq.SetAcl("/app", (Acl(ALL & ~READ, "world", "anyone"),), -1))
    assert (await api.refused("GET", "/v1/deleted/app")).status == 403


async def carried_out(api, path, **wanted):
    """(the preview, the result) of a recursive revert."""
    wanted["recursive"] = True
    plan = await api.get(f"/v1/revert{path}?{urlencode(wanted).replace('True', 'true')}")
    return plan, await api.post(f"/v1/revert{path}", {**wanted, "fingerprint": plan["fingerprint"]})


async def test_only_missing_and_its_undo_keep_what_others_wrote(api):
    """Restoring a deleted /app must not delete a job that was queued afterwards."""
    good, original = made(api), values(api)
    write(api, *deletes(*reversed(PATHS)), create("/app", b"new"), create("/app/job", b"j"))
    others = values(api)

    plan, done = await carried_out(api, "/app", revision=good, only_missing=True)

    assert (plan["differing"], values(api)) == (1, original | others)
    write(api, create("/app/later", b"l"))
    await carried_out(api, **done["undo"])
    assert values(api) == others | {"/app/later": b"l"}


async def test_a_subtree_is_copied_with_its_acls_but_without_ephemeral_znodes(api):
    """The undo also removes the parent that the copy created."""
    made(api)
    acl, reader = (Acl(READ, "world", "anyone"),), api.single.node.reader
    write(api, rq.SetAcl("/app/a", acl, -1), create("/app/e")._replace(mode=CreateMode.EPHEMERAL))

    plan, done = await carried_out(api, "/new/app", source="/app")

    assert plan["counts"] == {"create": 5, "skip": 1}
    assert [reader.get(f"/new{it}")[0].decode() for it in PATHS] == list(PATHS)
    assert reader.acl("/new/app/a")[0] == acl
    await carried_out(api, **done["undo"])
    assert reader.stat("/new") is None


@pytest.mark.slow
@pytest.mark.parametrize(
    "meanwhile",
    [
        [put("/app/a", b"unseen")],
        [*deletes("/app/a"), create("/app/a", b"unseen")],
        [rq.SetAcl("/app/a", (*OPEN, *PRIVATE), -1)],
        [create("/app/new")],
        [create("/copy/b")],
    ],
)
async def test_a_copy_is_refused_if_source_or_destination_changed_after_the_preview(api, meanwhile):
    made(api)
    write(api, create("/copy"), create("/copy/a"))
    plan = await api.get("/v1/revert/copy?source=/app&recursive")
    write(api, *meanwhile)

    body = {"source": "/app", "recursive": True, "fingerprint": plan["fingerprint"]}
    assert (await api.refused("POST", "/v1/revert/copy", body)).status == 412


async def test_a_copy_is_refused_for_an_unreadable_invalid_or_oversized_source(api, monkeypatch):
    made(api)
    write(api, rq.SetAcl("/app/b/c", PRIVATE, -1))
    for url, status in (
        ("copy?source=/app", 403),
        ("copy?source=/typo", 404),
        ("copy?source=app", 400),
        ("copy?source=/app&revision=2", 400),
        ("app?source=/app/a", 400),
        ("app?revisions=x", 400),
    ):
        assert (await api.refused("GET", f"/v1/revert/{url}&recursive")).status == status, url
    monkeypatch.setattr(revert, "BYTES_MAX", 100)
    assert (await api.refused("GET", "/v1/revert/copy?source=/app/a")).status == 429


@pytest.mark.parametrize("kind", ["exists again", "lock", "counter", "one transaction"])
async def test_earlier_deletes_are_not_reported_if_nothing_is_missing(api, kind):
    """Reverting to an earlier revision would recreate nothing more."""
    made(api)
    path = f"/app/{writes.SCRATCH}" if kind == "counter" else "/app/x"
    requests = create(path, MARKS["election"] if kind == "lock" else b""), *deletes(path)
    good = write(api, *([rq.Multi(requests)] if kind == "one transaction" else requests))
    write(api, *deletes("/app/a"), *[create(path)] * (kind == "exists again"))

    assert (await previewed(api, good))[0]["earlier_deletes"] is None


async def test_a_compacted_revision_gets_410_with_advice_to_use_a_backup(api):
    """The oldest revision that /v1/cluster reports still works on each route."""
    made(api)
    write(api, *(put("/app", b"") for _ in range(70)))
    logged_in(api.single, b"root:toor").send(rq.Admin(rq.DROP_HISTORY, {"through": 10}))
    api.single.pass_ms(300)
    oldest = (await api.get("/v1/cluster"))["history"]["revision"]

    for route in ("nodes", "children", "revert"):
        await api.get(f"/v1/{route}/app?revision={oldest}")
        refused = await api.refused("GET", f"/v1/{route}/app?revision={oldest - 1}")
        assert refused.status == 410
        assert "coord revert PATH --from FILE" in refused.json["detail"]


@pytest.mark.parametrize("allow_open", [False, True])
async def test_a_copy_opens_a_private_subtree_only_on_request(api, allow_open):
    made(api)
    write(api, rq.Create("/prod", b"", PRIVATE, 0, 0))
    wanted = {"source": "/app", "recursive": True, "allow_open": allow_open}
    plan = await api.get(f"/v1/revert/prod?{urlencode(wanted)}", headers=ANN)
    found = [(it["kind"], it["count"]) for it in plan["exposures"]]
    assert found == [("opened", 1), ("below_protected", 3)] * allow_open

    body = {**wanted, "fingerprint": plan["fingerprint"]}
    done = await api.post("/v1/revert/prod", body, headers=ANN)

    assert done["kept_acls"] == plan["kept_acls"]
    assert done["kept_acls"]["count"] == (0 if allow_open else 4)
    reader = api.single.node.reader
    acls = {reader.acl(path)[0] for path, _ in reader.look("/prod", "", 10)[0]}
    assert acls == {OPEN if allow_open else PRIVATE}
    assert reader.get("/prod/b/c")[0] == b"/app/b/c"


async def test_a_last_acl_that_changes_after_the_preview_stops_the_restore(api):
    good = made(api)
    write(api, *deletes("/app/a"))
    _, body = await previewed(api, good, headers=ANN)
    write(api, rq.Create("/app/a", b"", PRIVATE, 0, 0), *deletes("/app/a"))

    assert (await api.refused("POST", "/v1/revert/app", body, headers=ANN)).status == 412

    await api.post("/v1/revert/app", (await previewed(api, good, headers=ANN))[1], headers=ANN)
    assert api.single.node.reader.acl("/app/a")[0] == PRIVATE


async def test_a_recreated_parent_gets_its_acl_back_on_request(api):
    good = write(api, *(rq.Create(it, b"", PRIVATE, 0, 0) for it in PATHS[:2]))
    write(api, *deletes("/app/a", "/app"), create("/app", b"new"))
    wanted = {"revision": good, "recursive": True, "only_missing": True}
    (found,) = (await api.get(f"/v1/revert/app?{urlencode(wanted)}", headers=ANN))["exposures"]
    assert found["kind"] == "open_parent"

    wanted |= found["protect"]
    plan = await api.get(f"/v1/revert/app?{urlencode(wanted)}", headers=ANN)
    await api.post("/v1/revert/app", {**wanted, "fingerprint": plan["fingerprint"]}, headers=ANN)
    assert api.single.node.reader.acl("/app")[0] == PRIVATE
    assert values(api) == {"/app": b"new", "/app/a": b""}


@pytest.mark.parametrize("consent", ["confirm_open", "allow_open"])
async def test_restoring_only_a_protected_value_needs_consent(api, consent):
    good = write(api, rq.Create("/app", b"secret", PRIVATE, 0, 0))
    await api.ask("PUT", "/v1/acl/app", json={"acl": list(acl_fields(OPEN))}, headers=ANN)
    write(api, put("/app", b"public"))
    url, wanted = f"/v1/revert/app?revision={good}&keep_acls", {"revision": good, "keep_acls": True}
    plan = await api.get(url, headers=ANN)
    assert plan["opened"] == {"count": 1, "paths": ["/app"]}

    body = {**wanted, "fingerprint": plan["fingerprint"]}
    refused = await api.refused("POST", "/v1/revert/app", body, headers=ANN)

    assert (refused.status, "allow_open" in refused.json["detail"]) == (400, True)
    assert values(api) == {"/app": b"public"}
    if consent == "allow_open":
        body["fingerprint"] = (await api.get(f"{url}&allow_open", headers=ANN))["fingerprint"]
    await api.post("/v1/revert/app", {**body, consent: True}, headers=ANN)
    assert values(api) == {"/app": b"secret"}


async def test_the_undo_of_a_copy_restores_the_acl_that_it_narrowed(api):
    made(api)
    write(api, rq.Create("/narrow", b"", (Acl(ALL & ~WRITE, "world", "anyone"),), 0, 0))
    _, done = await carried_out(api, "/app/a", source="/narrow")

    await carried_out(api, **done["undo"])

    assert api.single.node.reader.acl("/app/a")[0] == OPEN


@pytest.mark.parametrize("folder", ["/app", "/app/b"])
async def test_undoing_several_deletes_respects_a_protection_between_them(api, folder):
    stricter = (Acl(ALL & ~WRITE, "world", "anyone"),)
    good, child = made(api), "/app/a" if folder == "/app" else "/app/b/c"
    write(api, *deletes(child))
    write(api, rq.SetAcl(folder, stricter, -1))
    last = write(api, *deletes(*["/app/b/c"] * (folder == "/app"), "/app/b"))

    await carried_out(api, "/app", revision=good, deleted_until=last, only_missing=True)

    assert api.single.node.reader.acl(child)[0] == stricter


@pytest.mark.parametrize("is_protected_first", [False, True])
async def test_undoing_several_deletes_respects_the_acl_of_a_newer_folder(api, is_protected_first):
    """A znode stays more open than its folder only if it was created so."""
    stricter = (Acl(ALL & ~WRITE, "world", "anyone"),)
    good, protect = made(api), [rq.SetAcl("/app/new", stricter, -1)]
    child = [rq.Create("/app/new/pw", b"", OPEN, 0, 0), *deletes("/app/new/pw")]
    write(api, *deletes("/app/a"), rq.Create("/app/new", b"", OPEN, 0, 0))
    write(api, *(protect + child if is_protected_first else child + protect))
    last = write(api, *deletes("/app/new"))

    await carried_out(api, "/app", revision=good, deleted_until=last, only_missing=True)

    assert api.single.node.reader.acl("/app/new/pw")[0] == (
        OPEN if is_protected_first else stricter
    )
