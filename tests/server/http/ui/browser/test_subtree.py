"""The Search and Size tabs, as an administrator and as a user with one granted subtree."""

from __future__ import annotations

import re

import pytest

from coord.model.acl import ALL, Acl
from coord.node.gateway.auth.identity import digest_of
from coord_client.sync import connect
from tests.server.http.ui.browser.conftest import PATIENCE_MS
from tests.support.cluster.processes import HOST, ServedNode, free_port, initial_members

MARKUP = "<img src=x onerror=alert(1)>"
MANY = 250
"""More matches than are shown without a pause."""


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    """The user ann may read /app, except for /app/vault; boss may read everything."""
    node, http = ServedNode(1, tmp_path_factory.mktemp("subtree")), f"{HOST}:{free_port()}"
    settings = ("--set", "auth.required=true", "--set", f"node.http={http}")
    secret = {"COORD_ZOOKEEPER_SUPER_DIGEST": digest_of("root:toor")}
    node.start(initial_members([node]), *settings, environment=secret)
    try:
        node.wait_ready()
        with connect(node.client, auth=[("digest", "root:toor")]) as root:
            root.create("/app/big/url", f"{MARKUP} host=DB1".encode(), make_parents=True)
            root.create("/app/big/value", bytes(50_000))
            root.create("/app/db1")
            for number in range(MANY):
                root.create(f"/app/many/{number}", b"common", make_parents=True)
            root.create("/app/gone", bytes(200_000))
            root.delete("/app/gone")
            root.create("/app/vault", b"db1", acl=[Acl(ALL, "digest", digest_of("x:y"))])
            root.create("/other", b"db1")
            root.call(lambda it: it.admin.add_role("app", {"/app": "read"}))
            root.call(lambda it: it.admin.add_user("ann", password="secret", roles=["app"]))
            root.call(lambda it: it.admin.add_user("boss", password="secret", roles=["admin"]))
        yield f"http://{http}"
    finally:
        node.kill()


@pytest.fixture(params=["boss", "ann"])
def user(request):
    """The administrator, and the confined user."""
    return request.param


@pytest.fixture
def page(chromium, address, user):
    """Signed in. No script fails, and none violates the content security policy."""
    page, errors = chromium.new_page(base_url=address), []
    page.set_default_timeout(PATIENCE_MS)
    page.on("pageerror", lambda error: errors.append(str(error)))
    page.on("console", lambda it: "Security Policy" in it.text and errors.append(it.text))
    assert page.request.post("/v1/login", data={"user": user, "password": "secret"}).ok
    yield page
    page.close()
    assert not errors


def find(page, text):
    """Submit a search."""
    page.get_by_label("Text to find in this subtree").fill(text)
    page.keyboard.press("Enter")


def status(page, pattern):
    """Wait for the tab's status line, and return it."""
    line = page.get_by_role("tabpanel").get_by_role("status")
    return line.filter(has_text=re.compile(pattern)).inner_text()


def links(page):
    """The matches or ranked subtrees."""
    return page.get_by_role("tabpanel").get_by_role("link").all_inner_texts()


def test_search_finds_only_znodes_that_the_user_may_read(page, user):
    """Excerpts are not rendered as HTML, and Back returns from a match to the results."""
    page.goto("/#/tree/?tab=search")
    find(page, "db1")
    assert ("left out" in status(page, r"^\d match")) == (user == "ann")
    hidden = ["/app/vault", "/other"] if user == "boss" else []
    assert links(page) == ["/app/big/url", "/app/db1", *hidden]
    page.get_by_text("onerror=alert(1)> host=DB1").wait_for()
    assert page.locator("main img").count() == 0

    page.get_by_role("link", name="/app/big/url").press("Enter")
    page.get_by_text(f"{MARKUP} host=DB1").wait_for()
    page.go_back()
    page.get_by_role("link", name="/app/db1").wait_for()
    page.get_by_role("button", name="Paths").press("Enter")
    status(page, "^1 match ")
    assert links(page) == ["/app/db1"]


def test_search_stays_below_the_selected_znode(page):
    """If that znode does not exist, the search shows an error."""
    page.goto("/#/tree/app/big?tab=search")
    find(page, "db1")
    assert status(page, "^1 match") == "1 match in 3 znodes."
    page.goto("/#/tree/app/typo?tab=search")
    status(page, "^Searches this znode")
    find(page, "db1")
    page.get_by_role("alert").get_by_text("does not exist").wait_for()


def test_a_search_can_be_stopped_and_continued(page):
    """Stopping cancels the request, and no match is lost or listed twice."""
    page.goto("/#/tree/app/many?tab=search")
    find(page, "common")
    status(page, "^Not finished. 200 matches")
    page.route("**/v1/search?*", lambda _: None, times=1)
    with page.expect_request("**/v1/search?*"):
        page.get_by_role("button", name="Continue").press("Enter")
    status(page, "^Scanning… 200 matches")
    with page.expect_event("requestfailed"):
        page.keyboard.press("Enter")
    status(page, "^Not finished. 200 matches")
    page.keyboard.press("Enter")
    status(page, f"^{MANY} matches")
    assert sorted(links(page)) == sorted(f"/app/many/{it}" for it in range(MANY))
    assert page.evaluate("document.activeElement.role") == "status"


def test_the_size_tab_ranks_subtrees_and_links_to_them(page, user):
    """Each ranking puts a different subtree first; by history, it is a deleted one."""
    page.goto("/#/tree/?tab=size")
    assert ("left out" in status(page, "of history\\.")) == (user == "ann")
    assert ("other" in links(page)) == (user == "boss")
    page.get_by_role("tabpanel").get_by_role("link", name="app").press("Enter")
    status(page, f"in {MANY + 6 + (user == 'boss')} znodes, and")
    assert page.evaluate("document.activeElement.closest('#tab-panel') !== null")
    assert ("vault" in links(page)) == (user == "boss")
    for figure, first in (("Znodes", "many"), ("History", "gone"), ("Size", "big")):
        page.get_by_role("group", name="Rank by").get_by_text(figure).press("Enter")
        assert links(page)[0] == first

    page.get_by_role("tabpanel").get_by_role("link", name="many").press("Enter")
    page.get_by_text(f"Showing 100 of {MANY} subtrees.").wait_for()
    with page.expect_request("**/v1/usage?*"):
        page.get_by_role("button", name="Rescan").press("Enter")
    status(page, f"in {MANY + 1} znodes, and")


def test_at_a_past_revision_the_size_tab_links_to_the_current_tree(page):
    page.goto("/#/tree/app/big?tab=size&at=20")
    page.get_by_role("link", name="Go to the current tree").press("Enter")
    status(page, "in 3 znodes, and")
