"""Downloading a readable export, and loading one through the revert route."""

from __future__ import annotations

import asyncio
import json

import pytest

from coord.model import requests as rq
from coord.model.acl import ADMIN, ALL, DELETE, OPEN, READ, Acl
from coord.node.gateway.auth.identity import digest_of
from coord.server.http.api import export, export_file, revert
from coord.server.http.context.calls import BODY_BYTES_MAX
from coord.server.http.context.services import EXPORTS_MAX
from tests.server.http.api.conftest import ANN, BOB, ROOT
from tests.support.node.accounts import logged_in
from tests.support.node.single import create, put

PRIVATE = (Acl(ALL, "digest", digest_of("ann:secret")),)
JSON = {"Content-Type": "application/json"}


def write(api, *requests):
    client = logged_in(api.single, b"ann:secret")
    for request in requests:
        assert client.call(request).code == 0, request


def private(path, data=b"", mode=0):
    return rq.Create(path, data, PRIVATE, mode, 0)


def tree(api, root):
    """(value, ACL) by the path below ``root``."""
    reader = api.single.node.reader
    paths = [path for path, _ in reader.look(root, "", 1_000)[0]] if reader.stat(root) else []
    return {it.removeprefix(root): (reader.get(it)[0], reader.acl(it)[0]) for it in paths}


def file_of(**znodes):
    return json.dumps({"coord_export": 1, "znodes": znodes}, indent=2).encode()


async def download(api, path, login=ANN):
    async with api.client.get(api.url(f"/v1/export{path}"), headers=login) as reply:
        assert reply.status == 200
        return await reply.read(), reply.headers


async def send(api, path, file, query, login=ANN):
    async def body():  # aiohttp warns about a large body that is not a stream.
        yield file

    url = f"/v1/revert{path}?recursive&{query}"
    return await api.ask("PUT", url, data=body(), headers=JSON | login)


async def load(api, path, file, query="", login=ANN):
    preview = await send(api, path, file, f"dry_run&{query}", login)
    assert preview.status == 200, preview
    done = await send(api, path, file, f"fingerprint={preview.json['fingerprint']}&{query}", login)
    assert done.status == 200, done
    return preview.json, done.json


async def test_a_protected_tree_is_downloaded_edited_loaded_and_undone(api):
    write(api, private("/app"), private("/app/db", b"old"), private("/app/key", b"\xff"))
    write(api, private("/app/worker", mode=1))
    file, headers = await download(api, "/app")
    assert [headers[f"Coord-{it}"] for it in ("Znodes", "Left-Out", "Masked")] == ["3", "1", "0"]
    assert headers["Content-Disposition"].endswith("app.json")
    assert headers["Cache-Control"] == "no-store"

    edited = file.replace(b'"old"', b'"new"').replace(b'"db":', b'"added/x": {}, "db":')
    preview, done = await load(api, "/copy", edited)

    assert preview["counts"] == {"create": 5}
    values = {"": b"", "/db": b"new", "/key": b"\xff", "/added": b"", "/added/x": b""}
    assert tree(api, "/copy") == {path: (data, PRIVATE) for path, data in values.items()}
    undo = {"revisions": done["undo"]["revisions"], "recursive": True}
    plan = await api.get(f"/v1/revert/copy?recursive&revisions={undo['revisions']}", headers=ANN)
    await api.post("/v1/revert/copy", undo | {"fingerprint": plan["fingerprint"]}, headers=ANN)
    assert tree(api, "/copy") == {}


async def test_an_unreadable_znode_fails_the_download_and_the_load(api):
    write(api, create("/app"), private("/app/secret", b"hidden"))
    refused = await api.refused("GET", "/v1/export/app", headers=BOB)
    assert (refused.status, "/app/secret" in refused.json["detail"]) == (403, True)
    assert (await send(api, "/app", file_of(), "dry_run", BOB)).status == 403
    assert (await api.refused("GET", "/v1/export/none")).status == 404


async def test_masked_hashes_are_counted_and_never_written(api):
    acl = (*PRIVATE, Acl(ALL & ~ADMIN, "digest", digest_of("bob:hidden")))
    write(api, rq.Create("/app", b"old", acl, 0, 0))
    file, headers = await download(api, "/app", BOB)
    assert headers["Coord-Masked"] == "1"
    for login in (ANN, BOB):
        refused = await send(api, "/copy", file, "dry_run", login)
        assert (refused.status, "masked" in refused.json["detail"]) == (403, True)
        value = login["Authorization"].encode()
        await load(api, "/app", file.replace(b"old", value), login=login)
        assert tree(api, "/app") == {"": (value, acl)}


@pytest.mark.parametrize("change", ["file", "znode", "inherited ACL"])
async def test_a_load_fails_with_412_if_the_file_or_tree_changed_since_the_preview(api, change):
    write(api, private("/app"), private("/app/a", b"old"))
    file = file_of(a={"value": "new"}, b={})
    preview = await send(api, "/app", file, "dry_run")
    if change == "file":
        file = file.replace(b"new", b"wen")
    else:
        write(api, put("/app/a", b"x") if change == "znode" else rq.SetAcl("/app", OPEN, -1))
    before = tree(api, "/app")
    done = await send(api, "/app", file, f"fingerprint={preview.json['fingerprint']}")
    assert (done.status, tree(api, "/app")) == (412, before)


async def test_znodes_that_the_file_lacks_are_deleted_only_on_request(api):
    write(api, create("/app"), create("/app/a"), create("/app/b"))
    preview, _ = await load(api, "/app", file_of(a={}))
    assert (preview["not_exported"], set(tree(api, "/app"))) == (1, {"", "/a", "/b"})
    preview, _ = await load(api, "/app", file_of(a={}), "delete")
    assert (preview["not_exported"], set(tree(api, "/app"))) == (0, {"", "/a"})


@pytest.mark.parametrize(
    ("rights", "login", "is_allowed"),
    [("r", ANN, False), ("rc", ANN, True), ("ra", ANN, True), ("r", ROOT, True)],
)
async def test_a_preview_refuses_children_that_the_files_acl_forbids(
    api, rights, login, is_allowed
):
    file = file_of(**{"a": {"acl": [f"world:anyone:{rights}"]}, "a/b": {}})
    if is_allowed:
        await load(api, "/app", file, login=login)
        assert set(tree(api, "/app")) == {"", "/a", "/a/b"}
    else:
        refused = await send(api, "/app", file, "dry_run", login)
        assert (refused.status, "cannot create /app/a/b" in refused.json["detail"]) == (403, True)


@pytest.mark.parametrize("znodes", [{"a/b": {}}, {}], ids=["child", "value"])
async def test_a_file_that_makes_a_znode_read_only_writes_its_contents_first(api, znodes):
    before = (Acl(ALL & ~DELETE, "world", "anyone"),)
    write(api, create("/app"), rq.Create("/app/a", b"old", before, 0, 0))

    await load(api, "/app", file_of(a={"acl": ["world:anyone:r"], "value": "new"}, **znodes))

    found = tree(api, "/app")
    assert found["/a"] == (b"new", (Acl(READ, "world", "anyone"),))
    assert set(found) == {"", "/a", *(f"/{it}" for it in znodes)}


async def test_a_load_needs_the_permission_to_write(api):
    write(api, rq.Create("/app", b"", (*PRIVATE, Acl(READ, "world", "anyone")), 0, 0))
    assert (await send(api, "/app", file_of(a={}), "dry_run", BOB)).status == 403


@pytest.mark.parametrize(
    ("file", "query", "detail"),
    [
        (file_of(a={"valeu": ""}), "dry_run", 'line 5, column 7, in znode "a": unknown key'),
        (file_of(), "", "give dry_run"),
        (file_of(), "dry_run&fingerprint=a", "give dry_run"),
        (file_of(), "dry_run&delete&only_missing", "delete needs"),
        (file_of(), "dry_run&revision=1", "unknown query parameter"),
    ],
)
async def test_a_bad_request_is_explained(api, file, query, detail):
    refused = await send(api, "/app", file, query)
    assert (refused.status, refused.json["detail"][: len(detail)]) == (400, detail)


@pytest.mark.slow
async def test_an_export_has_a_higher_size_limit_than_other_request_bodies(api, monkeypatch):
    file = file_of(**{name: {"value": name * 900_000} for name in "abc"})
    assert len(file) > BODY_BYTES_MAX
    await load(api, "/app", file)
    assert (await load(api, "/app", (await download(api, "/app"))[0]))[0]["counts"] == {}
    for module in (export, revert):
        monkeypatch.setattr(module, "EXPORT_BYTES_MAX", len(file) - 1)
    assert (await send(api, "/app", file, "dry_run")).status == 413
    refused = await api.refused("GET", "/v1/export/app")
    assert (refused.status, "coord export" in refused.json["detail"]) == (429, True)


@pytest.mark.parametrize(
    "znodes",
    [
        {str(number): {} for number in range(11)},
        {"/".join("a" * 11): {}},
        {".": {"next_sequence": 2_000_000_000}},
    ],
    ids=["listed", "implied", "counter"],
)
async def test_a_small_file_cannot_ask_for_unlimited_work(api, monkeypatch, znodes):
    monkeypatch.setattr(revert, "ZNODES_MAX", 10)
    assert (await send(api, "/app", file_of(**znodes), "dry_run")).status == 429


async def test_exports_and_loads_get_429_while_slow_uploads_occupy_all_slots(api, monkeypatch):
    monkeypatch.setattr(export_file, "QUEUED_S", 0.05)
    resumed = asyncio.Event()

    async def slowly():
        yield b" "
        await resumed.wait()
        yield file_of()

    async def upload():
        """An upload is refused too if it meets one of the test's exports, so it tries again."""
        while (
            answer := await api.ask("PUT", "/v1/revert/app?dry_run", data=slowly())
        ).status == 429:
            pass
        return answer

    slow = [asyncio.create_task(upload()) for _ in range(EXPORTS_MAX)]
    async with asyncio.timeout(20):
        while (refused := await api.ask("GET", "/v1/export/")).status == 200:
            pass
    assert refused.status == (await send(api, "/app", file_of(), "dry_run")).status == 429
    resumed.set()
    assert {it.status for it in await asyncio.gather(*slow)} == {200}
    await download(api, "/")


async def test_parsing_a_file_yields_to_the_event_loop_after_each_znode(api):
    file = file_of(**{str(number): {} for number in range(200)})[:-1]
    api.slow_down()
    assert (await send(api, "/app", file, "dry_run")).status == 400
    assert api.iteration >= 200


async def test_a_load_and_its_undo_skip_unreadable_znodes_that_are_excluded(api):
    write(api, create("/app"), private("/app/key", b"s3"), private("/app/pin", b"s3"))
    file = json.dumps({"coord_export": 1, "excluded": ["key"], "znodes": {"db": {}}}).encode()
    preview, done = await load(api, "/app", file, "delete&exclude=/app/pin&exclude=/app/x", BOB)
    assert preview["unmatched_exclusions"] == {"count": 1, "paths": ["/app/x"]}
    write(api, put("/app/key", b"rotated"))
    undo = done["undo"]
    query = "".join(f"&exclude={it}" for it in undo["exclude"])
    url = f"/v1/revert/app?recursive&revisions={undo['revisions']}{query}"
    assert (await api.ask("GET", url, headers=BOB)).json["counts"] == {"delete": 1, "skip": 1}
