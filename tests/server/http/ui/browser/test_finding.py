"""Filters and searches find what exists, and rows that are not current say so."""

from __future__ import annotations

import json
import re
from contextlib import closing
from itertools import count

import pytest

from coord.model.acl import ALL, READ, Acl
from coord.model.recipes import MARKS
from coord_client import CreateMode, digest_id
from coord_client.sync import connect
from tests.server.http.ui.browser.conftest import PageCluster
from tests.server.http.ui.browser.rows import row, rows
from tests.server.http.ui.browser.views import ask
from tests.support.polling import wait_until

OWNER = Acl(ALL, "digest", digest_id("owner", "secret"))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """A server of its own, because these tests depend on the contents of the whole tree."""
    with closing(PageCluster(tmp_path_factory.mktemp("finding"), 1)) as cluster:
        cluster.run(1)
        yield cluster


@pytest.fixture
def client(cluster):
    """A client that starts with a tree that has only /zookeeper."""
    with connect(cluster.hosts, auth=[("digest", "owner:secret")]) as client:
        for name in set(client.children("/")) - {"zookeeper"}:
            client.delete(f"/{name}", recursive=True)
        yield client


def create_all(client, values, **options):
    txn = client.transaction()
    for path, value in values.items():
        txn.create(path, value, **options)
    txn.commit()


def record(port, **more):
    return json.dumps({"address": "10.0.0.1", "port": port, **more}).encode()


def table_row(page, text):
    return page.get_by_role("main").get_by_role("row").filter(has_text=text)


def test_the_filter_finds_the_105th_waiter_and_the_510th_instance(tab, client):
    create_all(client, {"/lock": MARKS["lock"], "/web": MARKS["group"]})
    waiters = {f"/lock/c-{n:010}": f"worker-{n}".encode() for n in range(1, 111)}
    members = {f"/web/i{n:03}": record(n, healthy=n != 510) for n in range(1, 511)}
    create_all(client, waiters | members, mode=CreateMode.EPHEMERAL)
    page = tab.open("#/services")
    page.get_by_text("10 not listed").wait_for()

    page.get_by_label("Filter").fill("worker-105")
    page.get_by_role("listitem").filter(has_text="105worker-105").wait_for()
    page.get_by_label("Filter").fill("unhealthy")
    table_row(page, "i510").wait_for()
    client.set("/web/i509", record(509, healthy=False))
    table_row(page, "i509").wait_for()

    page.reload()
    table_row(page, "i510").wait_for()
    assert page.get_by_label("Filter").input_value() == "unhealthy"


def test_the_filter_names_the_recipes_that_it_could_not_search_in_full(tab, client):
    client.create("/lock", MARKS["lock"])
    client.create("/lock/c-0000000001", b"secret", mode=CreateMode.EPHEMERAL, acl=[OWNER])
    page = tab.open("#/services")
    page.get_by_label("Filter").fill("secret")
    page.get_by_text("/lock: 1 entry was not searched").wait_for()
    page.get_by_text("Nothing that was searched matches the filter.").wait_for()


def test_a_service_stays_live_beside_260_locks_and_rows_that_do_not_say_so(tab, client, cluster):
    create_all(client, {f"/l{n:03}": MARKS["lock"] for n in range(260)} | {"/web": MARKS["group"]})
    client.create("/web/a", record(80), mode=CreateMode.EPHEMERAL)
    ask(cluster, "POST", "/v1/drains/web", name="a")
    page = tab.open("#/services")
    page.get_by_text("update live").wait_for()
    table_row(page, "/web").get_by_text("draining").wait_for()

    client.delete("/web/.drain-a")
    table_row(page, "/web").get_by_text("healthy", exact=True).wait_for()
    table_row(page, "/l199").get_by_text("not live").wait_for()
    assert table_row(page, "not live").count() == 1

    page.get_by_label("Filter").fill("l199")
    table_row(page, "not live").wait_for(state="detached")
    with client.lock("/l199", b"newcomer"):
        table_row(page, "newcomer").wait_for()


def test_search_finds_a_name_that_json_has_escaped_and_survives_a_reload(tab, client):
    client.create("/user", json.dumps({"name": "José"}).encode())
    page = tab.open("#/tree/?tab=search")
    page.get_by_role("button", name="Values").click()
    page.get_by_label("Text to find").fill("José")
    page.keyboard.press("Enter")
    match = page.get_by_role("list", name="Matches").get_by_text('{"name": "José"}')
    match.wait_for()

    page.reload()
    match.wait_for()
    assert page.get_by_label("Text to find").input_value() == "José"
    page.get_by_role("button", name="Values", pressed=True).wait_for()


def test_the_exact_name_comes_first_among_many_that_begin_with_it(tab, client):
    names = ["/a", *(f"/a/item-1{n}" for n in range(300)), "/b", "/b/item-1"]
    create_all(client, dict.fromkeys(names, b""))
    page = tab.open()
    page.keyboard.press("Control+k")
    page.keyboard.type("item-1")
    page.get_by_role("option", name="/b/item-1", selected=True).wait_for()

    page.locator("#search").fill("ITEM-1")
    page.keyboard.press("Enter")
    page.wait_for_url(re.compile("#/tree/b/item-1$"))


def searched_halfway(new_tab, client):
    """Press Enter early. Return the page with a full list, and the held request for the rest."""
    create_all(client, dict.fromkeys((f"/item-{n:03}" for n in range(150)), b""))
    page, held = new_tab(errors_allowed=True).open(), []
    page.route("**/v1/search?*", lambda route: held.append(route))  # noqa: PLW0108 - no builtins
    page.locator("#search").fill("item")
    page.keyboard.press("Enter")
    wait_until(lambda: page.evaluate("true") and held)
    held.pop().continue_()
    page.get_by_role("option", name="/item-000", selected=True).wait_for()
    wait_until(lambda: page.evaluate("true") and held)
    return page, held.pop()


def test_an_arrow_key_withdraws_an_early_enter(new_tab, client):
    page, rest = searched_halfway(new_tab, client)
    page.keyboard.press("ArrowDown")
    rest.continue_()
    page.get_by_text("Showing the first 100 matches").wait_for()
    page.keyboard.press("Enter")
    page.wait_for_url(re.compile("#/tree/item-001$"))


def test_the_matches_stay_if_the_rest_of_the_search_fails(new_tab, client):
    page, rest = searched_halfway(new_tab, client)
    rest.abort()
    page.get_by_text("This server is unreachable.").wait_for()
    assert page.get_by_role("option").count() == 100


def test_a_tab_that_was_pasted_along_with_a_path_is_dropped(new_tab, client):
    client.create("/pasted")
    page = new_tab(errors_allowed=True).open()
    page.locator("#search").fill("/pasted\t")
    page.keyboard.press("Enter")
    page.wait_for_url(re.compile("#/tree/pasted"))
    assert page.url.endswith("/pasted")


def test_a_name_that_ends_in_a_space_is_told_from_its_twin(new_tab, client):
    create_all(client, {"/twin": b"plain", "/twin ": b"spaced", "/only one": b"single"})
    page = new_tab(errors_allowed=True).open()
    row(page, "twin⟨U+0020⟩").get_by_text("U+0020").wait_for()
    page.get_by_role("region", name="Children").get_by_text("U+0020").wait_for()
    row(page, "only one").wait_for()
    page.keyboard.press("Control+k")
    page.keyboard.type("twi")
    page.get_by_text("2 found").wait_for()
    assert page.get_by_role("option").all_inner_texts() == ["/twin", "/twinU+0020"]

    # A space that was pasted along with a path is dropped if no znode has it.
    for typed, value in (("/twin ", "spaced"), ("/twin", "plain"), ("/only one ", "single")):
        page.locator("#search").fill(typed)
        page.keyboard.press("Enter")
        page.locator(".value").get_by_text(value).wait_for()


def test_a_failed_read_keeps_the_value_as_stale_and_is_tried_again(new_tab, client):
    client.create("/flaky", b"first", acl=[OWNER, Acl(READ, "world", "anyone")])
    page = new_tab(errors_allowed=True).open("#/tree/flaky")
    page.get_by_text("first", exact=True).wait_for()
    page.route("**/v1/nodes/flaky?*", lambda route: route.fulfill(status=502, body="Bad Gateway"))
    client.set("/flaky", b"second")
    page.get_by_text("What follows is from").wait_for()
    page.locator(".is-stale").get_by_text("first", exact=True).wait_for()
    page.unroute("**/v1/nodes/flaky?*")
    page.get_by_text("second", exact=True).wait_for()
    assert page.locator(".is-stale").count() == 0

    # A value that the user may no longer read is not kept.
    page.route("**/v1/nodes/flaky?*", lambda route: route.abort())
    client.set_acl("/flaky", [OWNER])
    page.get_by_text("second", exact=True).wait_for(state="detached")


def test_a_failed_listing_is_tried_again(new_tab, client):
    client.create("/dir/child", make_parents=True)
    page = new_tab(errors_allowed=True).open()
    attempts = count()
    page.route("**/v1/children/dir?*", lambda it: it.continue_() if next(attempts) else it.abort())
    row(page, "dir").locator(".twist").click()
    row(page, "child").wait_for()


def test_the_collapsed_root_counts_a_new_child(tab, client):
    client.create("/one")
    page = tab.open()
    row(page, "one").wait_for()
    with page.expect_response(lambda it: "/feed" in it.url and "dir=" not in it.url):
        page.goto(tab.cluster.url(1, "#/tree/one"))
        page.get_by_text("The value is empty.").wait_for()
        rows(page).first.locator(".twist").click()
    client.create("/two")
    page.get_by_role("treeitem", name="/, 3 children").wait_for()
    page.get_by_text("3 znodes in /").wait_for()


def test_a_znode_whose_path_is_too_long_for_the_feed_stays_current(tab, client):
    path = "/" + "名" * 700
    client.create(path, b"first")
    page = tab.open(f"#/tree{path}")
    panel = page.get_by_role("tabpanel")
    panel.get_by_text("first").wait_for()
    for value in ("second", "third"):
        client.set(path, value.encode())
        panel.get_by_text(value).wait_for()
    for name in ("elder", "younger"):
        client.create(f"{path}/{name}")
        panel.get_by_role("link", name=name).wait_for()


def test_a_row_shows_the_waiters_in_the_holders_session_and_links_to_the_history(tab, client):
    for path, kind in (("/lock", "lock"), ("/vote", "election")):
        client.create(path, MARKS[kind])
        names = {f"{path}/c-{n:010}": f"task-{n}".encode() for n in range(3)}
        create_all(client, names | {f"{path}/holder": b"task-0"}, mode=CreateMode.EPHEMERAL)
    for path in ("/lock", "/vote"):
        page = tab.open("#/services")
        queue = table_row(page, path).get_by_role("list")
        queue.wait_for()
        assert queue.get_by_role("listitem").all_text_contents() == ["1task-1", "2task-2"]
        table_row(page, path).get_by_role("link", name="history").click()
        page.wait_for_url(f"**/#/tree{path}/holder?tab=history")


def test_the_filter_finds_each_status(tab, client):
    marks = {"/l1": "lock", "/l2": "lock", "/e1": "election", "/e2": "election", "/web": "group"}
    create_all(client, {path: MARKS[kind] for path, kind in marks.items()})
    create_all(client, {"/rw": b"coord recipe read-write lock", "/web/.drain-gone": b""})
    for path in ("/p1", "/p2"):
        client.create(path, b"coord recipe partitioner")
        create_all(client, {f"{path}/members": MARKS["group"], f"{path}/owners": b""})
    live = {"/l1/holder": b"node", "/e1/holder": b"node", "/p1/members/w": b"s1\ns2"}
    live |= {"/p1/owners/s1": b"w", "/web/i1": record(1), "/web/i2": record(2, backup=True)}
    create_all(client, live, mode=CreateMode.EPHEMERAL)
    page = tab.open("#/services")
    page.get_by_text("created with coord's recipes").wait_for()
    shown = "rows => rows.map(it => it.dataset.key)"
    for status, keys in {
        "free": ["/l2", "/rw"],
        "held": ["/l1"],
        "leader": ["/e1"],
        "no leader": ["/e2"],
        "no owner": ['["/p1","/s2"]'],
        "no workers": ['["/p2","none"]'],
        "backup": ['["/web","/i2"]'],
        "absent": ['["/web","/gone"]'],
    }.items():
        page.get_by_label("Filter").fill(status)
        wait_until(lambda keys=keys: page.locator("tbody tr").evaluate_all(shown) == keys)


def test_a_reload_keeps_the_filter_of_sessions(tab, client):
    page = tab.open("#/sessions")
    page.get_by_label("Filter").fill(f"{client.session_id:#x}")
    page.get_by_text("Matching: 1 of").wait_for()
    page.get_by_role("link", name=f"{client.session_id:#x}").click()
    page.locator("tr.is-selected").wait_for()
    page.reload()
    page.get_by_text("Matching: 1 of").wait_for()
    assert page.get_by_label("Filter").input_value() == f"{client.session_id:#x}"


def test_a_search_without_matches_says_that_it_reads_the_stored_text(tab, client):
    client.create("/compact", b'{"id":13777}')
    page = tab.open("#/tree/compact?tab=search")
    page.get_by_label("Text to find").fill('"id": 13777')
    page.keyboard.press("Enter")
    page.get_by_text("Values are searched as stored").wait_for()
    page.get_by_label("Text to find").fill('"id":13777')
    page.keyboard.press("Enter")
    page.get_by_text("1 match in").wait_for()
    assert page.get_by_text("Values are searched as stored").count() == 0
