"""Paged child listings, counts, searches and history, at the current and at past revisions."""

from __future__ import annotations

import base64
import gzip
import zlib
from typing import Any

import pytest

from coord.model import requests as rq
from coord.model.acl import OPEN, READ, READ_ONLY, WRITE, Acl
from coord.node.gateway.auth.identity import digest_of
from tests.server.http.api.conftest import ANN, ROOT, Api
from tests.support.node.accounts import logged_in
from tests.support.node.single import Peer

PRIVATE = [{"permissions": ["read"], "scheme": "auth", "id": ""}]


async def fill(api: Api, *paths: str) -> int:
    """Create znodes and return the revision of the last one."""
    revision = 0
    for path in paths:
        revision = (await api.post(f"/v1/nodes/{path}", {"value": path}))["revision"]
    return revision


async def names(api: Api, path: str) -> list[str]:
    """All children, in pages of two."""
    found: list[str] = []
    after = ""
    while True:
        page = await api.get(f"/v1/children/{path}&limit=2&after={after}")
        found += [child["name"] for child in page["children"]]
        if not page["more"]:
            assert page["next"] is None
            return found
        after = page["next"]


async def test_children_are_listed_in_sorted_pages_with_optional_stats(api: Api) -> None:
    await fill(api, "d", "d/b", "d/a", "d/c", "d/z", "d/m")
    page = await api.get("/v1/children/d?limit=2")
    assert [child["name"] for child in page["children"]] == ["a", "b"]
    assert (page["more"], page["next"], page["stat"]["children"]) == (True, "b", 5)
    assert page["children"][0]["stat"]["bytes"] == 3
    assert await names(api, "d?") == ["a", "b", "c", "m", "z"]
    bare = await api.get("/v1/children/d?stats=false")
    assert bare["children"][0] == {"name": "a"}
    assert (await api.refused("GET", "/v1/children/nothing")).status == 404


@pytest.mark.parametrize(
    "query",
    [
        "limit=0",
        "limit=1001",
        "limit=x",
        "previews&limit=101",
        "child=",
        "child=a/b",
        "child=..",
        "child=a&after=a",
        pytest.param("child=a&" * 101 + "limit=200", id="101 names"),
    ],
)
async def test_an_invalid_limit_or_child_parameter_is_refused(api: Api, query: str) -> None:
    assert (await api.refused("GET", f"/v1/children/?{query}")).status == 400


async def test_an_unreadable_child_is_listed_by_name_only_and_its_subtree_is_hidden(
    api: Api,
) -> None:
    await fill(api, "d")
    acl = {"acl": [*PRIVATE, {"permissions": ["create"], "scheme": "auth", "id": ""}]}
    await api.post("/v1/nodes/d/hidden", acl, headers=ANN)
    await api.post("/v1/nodes/d/hidden/below", acl, headers=ANN)

    page = await api.get("/v1/children/d")
    assert page["children"] == [{"name": "hidden", "stat": None}]
    assert (await api.refused("GET", "/v1/children/d/hidden")).status == 403
    found = await api.get("/v1/search?q=BELOW")
    assert found["found"] == []
    mine = await api.get("/v1/search?q=below", headers=ANN)
    assert [each["path"] for each in mine["found"]] == ["/d/hidden/below"]


async def previews(api, url, **options):
    page = await api.get(f"/v1/children/{url}&previews=true", **options)
    return {it["name"]: it["value_preview"] for it in page["children"]}


def text(start, *, truncated=False):
    return {"kind": "text", "text": start, "truncated": truncated}


async def test_previews_show_text_and_label_binary_and_compressed_values(api):
    cases = {
        "empty": (b"", text("")),
        "lines": (b"a\n\tb", text("a\n\tb")),
        "split": ("€".encode() * 100, text("€" * 66, truncated=True)),
        "unfinished": (b"a\xe2", {"kind": "binary"}),
        "counter": (b"\0\0\0\1", {"kind": "binary"}),
        "gzip": (gzip.compress(b"a"), {"kind": "compressed"}),
        "zlib": (zlib.compress(b"a"), {"kind": "compressed"}),
    }
    await fill(api, "d")
    for name, (data, _) in cases.items():
        body = {"value": base64.b64encode(data).decode(), "encoding": "base64"}
        await api.post(f"/v1/nodes/d/{name}", body)
    assert await previews(api, "d?") == {name: it for name, (_, it) in cases.items()}


@pytest.mark.parametrize("is_past", [False, True])
async def test_previews_of_pages_and_of_chosen_children_obey_acls(api, is_past):
    await fill(api, "d", "d/a", "d/b")
    made = await api.post("/v1/nodes/d/key", {"value": "secret", "acl": PRIVATE}, headers=ANN)
    when = f"revision={made['revision']}" if is_past else "stats=false"
    if is_past:
        await api.ask("PUT", "/v1/nodes/d/b", {"value": "later"})
    assert await previews(api, f"d?{when}") == {"a": text("d/a"), "b": text("d/b"), "key": None}
    chosen = f"d?{when}&child=key&child=b&child=gone"
    assert await previews(api, chosen) == {"key": None, "b": text("d/b"), "gone": None}
    assert (await previews(api, chosen, headers=ANN))["key"] == text("secret")
    assert (await api.refused("GET", f"/v1/children/d/key?{when}&child=a")).status == 403


async def test_a_paged_search_returns_each_match_exactly_once(api: Api) -> None:
    await fill(api, "s", *(f"s/node-{number}" for number in range(5)), "s/other")
    found: list[str] = []
    after = ""
    while True:
        page = await api.get(f"/v1/search?q=NODE&under=/s&limit=2&after={after}")
        found += [each["path"] for each in page["found"]]
        if not page["more"]:
            break
        after = page["next"]
    assert found == [f"/s/node-{number}" for number in range(5)]
    for query in ("q=", "q=x&under=/none", "q=x&under=/s&after=/t", "q=x&after=t"):
        assert (await api.refused("GET", f"/v1/search?{query}")).status in {400, 404}


async def test_count_includes_descendants_at_every_depth(api: Api) -> None:
    await fill(api, "c", "c/a", "c/a/b", "c/d")
    assert (await api.get("/v1/count/c"))["count"] == 3


async def test_history_lists_changes_newest_first_with_user_address_and_session(api: Api) -> None:
    await fill(api, "h")
    await api.ask("PUT", "/v1/nodes/h", {"value": "2"}, headers=ANN)
    await api.ask("DELETE", "/v1/nodes/h")
    told = await api.get("/v1/history/h")
    kinds = [(change["kind"], change.get("value")) for change in told["changes"]]
    assert kinds == [("deleted", None), ("data", "2"), ("created", "h")]
    change = told["changes"][1]
    assert change["who"] == ["digest:ann"]
    assert change["address"].startswith("127.0.0.1:")
    assert change["session"] > 0
    assert told["changes"][0]["session"] != change["session"]

    first = await api.get("/v1/history/h?limit=2")
    assert first["more"]
    rest = await api.get(f"/v1/history/h?before={first['next']}")
    assert [change["kind"] for change in rest["changes"]] == ["created"]
    assert (await api.refused("GET", "/v1/history/never")).status == 404


@pytest.mark.slow
async def test_history_without_values_has_full_pages(api):
    """Large values shorten a page only if they are sent."""
    await fill(api, "h")
    for _ in range(8):
        await api.ask("PUT", "/v1/nodes/h", {"value": "x" * 900_000})

    assert (await api.get("/v1/history/h"))["more"]
    told = await api.get("/v1/history/h?values=false")
    assert (len(told["changes"]), told["more"]) == (9, False)
    assert not any("value" in change for change in told["changes"])


async def test_reads_at_a_past_revision_are_unaffected_by_later_changes(api: Api) -> None:
    await fill(api, "p", "p/kept", "p/changed", "p/gone", "p/again")
    then = (await api.ask("PUT", "/v1/nodes/p/changed", {"value": "old"})).json["revision"]
    await api.ask("PUT", "/v1/nodes/p/changed", {"value": "new"})
    await api.ask("PUT", "/v1/nodes/p/gone", {"value": "last"})
    await api.ask("DELETE", "/v1/nodes/p/gone")
    await api.ask("DELETE", "/v1/nodes/p/again")
    await fill(api, "p/again", "p/later", "p/later/below")

    assert await names(api, f"p?revision={then}") == ["again", "changed", "gone", "kept"]
    for name, value in (
        ("kept", "p/kept"),
        ("changed", "old"),
        ("gone", "p/gone"),
        ("again", "p/again"),
    ):
        read = await api.get(f"/v1/nodes/p/{name}?revision={then}")
        assert (read["value"], read["revision"]) == (value, then)
    assert (await api.refused("GET", f"/v1/nodes/p/later?revision={then}")).status == 404

    # Changes made after the first read do not affect later reads of that revision.
    await api.ask("PUT", "/v1/nodes/p/kept", {"value": "new too"})
    await api.ask("DELETE", "/v1/nodes/p/kept")
    assert (await api.get(f"/v1/nodes/p/kept?revision={then}"))["value"] == "p/kept"
    assert await names(api, f"p?revision={then}") == ["again", "changed", "gone", "kept"]
    assert (await api.refused("GET", f"/v1/nodes/p?revision={then + 1_000}")).status == 400


async def test_a_stat_at_a_past_revision_has_the_child_counters_of_that_revision(api: Api) -> None:
    await fill(api, "d", "d/a", "d/b", "d/c", "other")
    await api.ask("DELETE", "/v1/nodes/d/b")
    then = await api.get("/v1/nodes/d")
    await fill(api, "d/x", "d/y", "d/b")
    await api.ask("DELETE", "/v1/nodes/d/a")
    await api.ask("PUT", "/v1/nodes/d", {"value": "changed"})
    await api.ask("DELETE", "/v1/nodes/d/x")
    await fill(api, "d/z")
    for _ in range(2):
        past = await api.get(f"/v1/nodes/d?revision={then['revision']}")
        assert past["stat"]["children_revision"] <= then["revision"]
        for stat in (past["stat"], then["stat"]):
            stat.pop("children_revision")
        assert past["stat"] == then["stat"]
        then["stat"]["children_revision"] = 0
        await api.ask("DELETE", "/v1/nodes/d?recursive=true")
        await fill(api, "d", "d/a")


async def test_a_read_at_a_past_revision_must_pass_the_past_and_the_current_acl(api: Api) -> None:
    await api.post("/v1/nodes/a", {"value": "x", "acl": PRIVATE}, headers=ANN)
    made = await api.post("/v1/nodes/b", {"value": "x"})
    private = [{"permissions": ["read"], "scheme": "digest", "id": "bob:x"}]
    await api.ask("PUT", "/v1/acl/b", {"acl": private})
    await api.ask("DELETE", "/v1/nodes/a")
    then = made["revision"]
    for name in ("a", "b"):
        assert (await api.refused("GET", f"/v1/nodes/{name}?revision={then}")).status == 403
    assert (await api.get(f"/v1/nodes/a?revision={then}", headers=ANN))["value"] == "x"
    assert (await api.get("/v1/history/a"))["changes"] == []


async def test_session_details_omit_paths_under_a_parent_that_the_caller_cannot_read(
    api: Api,
) -> None:
    """The number of a session's ephemerals is public, and the superuser sees all paths."""
    own = {**ANN, **await api.lease(headers=ANN)}
    session = int(own["Coord-Session"].partition(".")[0])
    acl = [{"permissions": ["read", "create", "delete"], "scheme": "auth", "id": ""}]
    await api.post("/v1/nodes/d", {"acl": acl}, headers=ANN)
    await api.post("/v1/nodes/d/e", {"mode": "ephemeral"}, headers=own)
    conn = api.single.node.gateway.attached[session]
    api.single.node.registry.add_stream(conn, 1_000, "/d/w", 0, False)

    async def told(who: dict[str, str]) -> list[Any]:
        story = await api.get(f"/v1/sessions/{session}", headers=who)
        return [story["ephemerals"], story.get("watches"), story["ephemeral_count"]]

    assert await told({}) == [[], [], 1]
    for who in (ANN, ROOT):
        assert await told(who) == [["/d/e"], ["/d/w"], 1]
    for op in (rq.WHY_SESSION, rq.SESSIONS):
        reply = await _stranger(api, rq.Admin(op, {"session": session}))
        (row,) = reply if op == rq.WHY_SESSION else reply[0][:1]
        assert (row["ephemerals"], row["ephemeral_count"]) == ([], 1)

    await api.ask("DELETE", f"/v1/sessions/{session}", headers=own)
    await api.ask("DELETE", "/v1/nodes/d", headers=ANN)
    assert await told({}) == [[], None, 1]
    assert await told(ANN) == [["/d/e"], None, 1]


async def _stranger(api: Api, request: rq.Admin) -> Any:
    """The reply that an anonymous client of the native protocol gets."""
    return Peer(api.single).call(request).body


ANN_READS = Acl(READ, "digest", digest_of("ann:secret"))
BOB_READS = Acl(READ, "digest", digest_of("bob:hidden"))
MANY_READ = tuple(Acl(READ, "sasl", f"user{number}") for number in range(256))


async def kinds(api: Api, query: str) -> list[str]:
    """The kind of each preview in /d."""
    page = await api.get(f"/v1/children/d?previews=true&{query}", headers=ROOT)
    return [child["value_preview"]["kind"] for child in page["children"]]


@pytest.mark.parametrize(
    ("parent", "child", "kind"),
    [
        (OPEN, (ANN_READS,), "masked"),
        (OPEN, (OPEN[0]._replace(perms=WRITE), ANN_READS), "masked"),
        ((ANN_READS, BOB_READS), (ANN_READS,), "masked"),
        (MANY_READ, MANY_READ[:-1], "masked"),
        (OPEN, READ_ONLY, "text"),
        ((ANN_READS,), OPEN, "text"),
        ((ANN_READS,), (BOB_READS, ANN_READS), "text"),
    ],
)
async def test_a_value_with_fewer_readers_than_its_parent_is_masked_on_request(
    api: Api, parent: Any, child: Any, kind: str
) -> None:
    root = logged_in(api.single, b"root:toor")
    assert root.call(rq.Create("/d", b"", parent, 0, 0)).code == 0
    assert root.call(rq.Create("/d/key", b"hunter2", child, 0, 0)).code == 0
    assert await kinds(api, "mask=true") == [kind]
    assert await kinds(api, "") == ["text"]


async def test_a_past_value_is_masked_if_it_was_protected_then_or_is_now(api: Api) -> None:
    root = logged_in(api.single, b"root:toor")
    await fill(api, "d", "d/closed", "d/deleted", "d/open", "d/opened")
    revision = root.call(rq.SetAcl("/d/opened", (ANN_READS,), -1)).revision
    for name, acl in (("closed", (ANN_READS,)), ("deleted", (ANN_READS,)), ("opened", OPEN)):
        assert root.call(rq.SetAcl(f"/d/{name}", acl, -1)).code == 0
    assert root.call(rq.Delete("/d/deleted", -1)).code == 0
    assert await kinds(api, f"mask=true&revision={revision}") == [
        "masked",
        "masked",
        "text",
        "masked",
    ]
