"""Under "live", the Tree view shows the present state, and updates do not disturb the user."""

from __future__ import annotations

import signal
from contextlib import closing

import pytest

from coord.model.acl import ALL, READ, Acl
from coord_client import digest_id
from coord_client.sync import connect
from tests.server.http.ui.browser.conftest import PATIENCE_MS
from tests.server.http.ui.browser.rows import row, set_hidden
from tests.server.http.ui.browser.signing_in import sign_in

OWNER = Acl(ALL, "digest", digest_id("owner", "secret"))
PUBLIC = Acl(READ, "world", "anyone")


def test_the_selected_znode_stays_current_below_a_collapsed_or_unreadable_parent(new_tab, cluster):
    with connect(cluster.hosts, auth=[("digest", "owner:secret")]) as owner:
        owner.create("/folded/leaf", b"first", make_parents=True)
        page = new_tab(errors_allowed=True).open("#/tree/folded/leaf")
        panel = page.get_by_role("tabpanel")
        row(page, "leaf").wait_for()
        with page.expect_response(lambda it: "/feed" in it.url and "dir=%2Ffolded" not in it.url):
            row(page, "folded").locator(".twist").click()
        owner.set("/folded/leaf", b"second")
        panel.get_by_text("second").wait_for()

        owner.set_acl("/folded", [OWNER])
        row(page, "folded").get_by_text("no access").wait_for()
        owner.set("/folded/leaf", b"third")
        panel.get_by_text("third").wait_for()
        owner.delete("/folded/leaf")
        panel.get_by_text("This znode does not exist.").wait_for()
        owner.create("/folded/leaf", b"fourth", acl=[OWNER, PUBLIC])
        panel.get_by_text("fourth").wait_for()


def test_a_stricter_acl_clears_the_value_and_the_rows_and_offers_to_sign_in(new_tab, cluster):
    """The name that is typed has spaces around it, as after pasting."""
    with connect(cluster.hosts, auth=[("digest", "owner:secret")]) as owner:
        owner.create("/closing", b"once public", acl=[OWNER, PUBLIC])
        owner.create("/closing/inner")
        page = new_tab(errors_allowed=True).open("#/tree/closing")
        panel = page.get_by_role("tabpanel")
        row(page, "closing").locator(".twist").click()
        row(page, "inner").wait_for()
        panel.get_by_text("once public").wait_for()
        owner.set_acl("/closing", [OWNER])
    for gone in (page.get_by_text("once public"), row(page, "inner")):
        gone.wait_for(state="detached")
    panel.get_by_role("button", name="Sign in").click()
    page.get_by_label("User").fill(" owner ")
    page.get_by_label("Password").fill("secret")
    page.keyboard.press("Enter")
    panel.get_by_text("once public").wait_for()
    row(page, "inner").wait_for()


def test_an_expanded_directory_is_current_after_it_was_unreadable(new_tab, cluster):
    with connect(cluster.hosts, auth=[("digest", "owner:secret")]) as owner:
        owner.create("/blinking/former", make_parents=True)
        page = new_tab(errors_allowed=True).open()
        row(page, "blinking").locator(".twist").click()
        row(page, "former").wait_for()
        owner.set_acl("/blinking", [OWNER])
        row(page, "former").wait_for(state="detached")
        owner.create("/blinking/latter")
        owner.set_acl("/blinking", [OWNER, PUBLIC])
        row(page, "latter").wait_for()
        owner.delete("/blinking", recursive=True)
        row(page, "blinking").wait_for(state="detached")


def test_a_denied_znode_offers_to_sign_in_on_every_tab(new_tab, client):
    client.create("/shut", acl=[OWNER])
    page = new_tab(errors_allowed=True).open("#/tree/shut")
    offer = page.get_by_role("region", name="Znode", exact=True).get_by_role(
        "button", name="Sign in"
    )
    for tab in page.get_by_role("tab").all():
        tab.click()
        offer.first.wait_for()
    offer.first.click()
    page.get_by_role("dialog", name="Sign in").wait_for()


def test_an_update_keeps_the_selected_text_and_a_pressed_button(tab, client):
    client.create("/steady/m", make_parents=True)
    page = tab.open("#/tree/steady")
    sign_in(page)
    children = page.get_by_role("region", name="Children", exact=True)
    for number, (selected, pressed) in enumerate(
        (
            (children.get_by_role("link", name="m", exact=True), children.get_by_label("Select m")),
            (page.locator(".crumbs bdi"), page.get_by_role("button", name="Edit", exact=True)),
        )
    ):
        pressed.hover()
        page.mouse.down()
        selected.evaluate("it => getSelection().selectAllChildren(it)")
        client.create(f"/steady/a{number}")
        children.get_by_role("link", name=f"a{number}").wait_for()
        page.locator(".node-summary").get_by_text(f"{number + 2} children").wait_for()
        assert page.evaluate("getSelection().toString()") == selected.inner_text()
        pressed.hover()
        page.mouse.up()
    page.get_by_role("dialog", name="Edit /steady").wait_for()
    assert children.get_by_label("Select m").is_checked()


def test_size_gives_its_age_and_scans_again_on_a_return(tab, client):
    client.create("/sized/a", make_parents=True)
    page = tab.open("#/tree/sized?tab=size")
    panel = page.get_by_role("tabpanel")
    panel.get_by_text("in 2 znodes, and").wait_for()
    page.get_by_role("tab", name="Access").click()
    client.create("/sized/b")
    page.locator(".node-summary").get_by_text("2 children").wait_for()
    page.get_by_role("tab", name="Size").click()
    panel.get_by_text("in 3 znodes, and").wait_for()
    panel.get_by_text("Scanned at").locator("time").wait_for()

    set_hidden(page, is_hidden=True)
    client.create("/sized/c")
    set_hidden(page, is_hidden=False)
    panel.get_by_text("in 4 znodes, and").wait_for()


@pytest.mark.parametrize("name", ["history", "deleted"])
@pytest.mark.parametrize("is_past", [False, True])
def test_history_and_deleted_follow_a_missing_or_past_znode(new_tab, client, name, is_past):
    """One transaction creates and deletes the znode, so the feed never sees it exist."""
    path = f"/brief-{name}-{is_past}"

    def come_and_go(child):
        changes = client.transaction().create(path, child.encode()).create(f"{path}/{child}")
        changes.delete(f"{path}/{child}").delete(path).commit()

    client.create(path, b"former")
    client.create(f"{path}/former")
    at = f"&at={client.sync()}" if is_past else ""
    client.delete(path, recursive=True)
    panel = (
        new_tab(errors_allowed=True).open(f"#/tree{path}?tab={name}{at}").get_by_role("tabpanel")
    )
    panel.get_by_role("table").get_by_text("former").wait_for()
    for child in ("second", "third"):
        come_and_go(child)
        panel.get_by_role("table").get_by_text(child).wait_for()


def test_a_frozen_server_stops_being_live_within_ten_seconds(chromium, server):
    """The page's clock is simulated. Selecting another znode must not extend the time."""
    with closing(chromium.new_page()) as page:
        page.set_default_timeout(PATIENCE_MS)
        page.clock.install()
        page.goto(server.url(1))
        live = page.locator("#topbar").get_by_text("live", exact=True)
        live.wait_for()
        row(page, "zookeeper").wait_for()
        server[1].signal(signal.SIGSTOP)
        try:
            page.clock.run_for(5_000)
            row(page, "zookeeper").locator(".twist").click()
            page.clock.run_for(5_000)
            assert "unreachable" in page.locator(".pulse").inner_text()
        finally:
            server[1].signal(signal.SIGCONT)
        live.wait_for()


def test_a_quick_enter_opens_a_match_of_the_text_that_was_typed_last(tab, client):
    for name in ("quick-apple", "quick-pear"):
        client.create(f"/{name}")
    page = tab.open()
    page.keyboard.press("Control+k")
    page.keyboard.type("quick-")
    page.get_by_role("option", name="quick-apple").wait_for()
    page.locator("#search").evaluate(
        """it => {
          it.value = "quick-pear";
          it.dispatchEvent(new Event("input"));
          it.dispatchEvent(new KeyboardEvent("keydown", { key: "Enter" }));
        }"""
    )
    page.wait_for_url("**/#/tree/quick-*")
    assert page.url.endswith("/quick-pear")


def test_a_path_with_dots_is_refused_instead_of_showing_another_znode(tab, client):
    client.create("/dotted/config", b"elsewhere", make_parents=True)
    page = tab.open("#/tree/dotted/nothing/../config")
    panel = page.get_by_role("tabpanel")
    panel.get_by_role("alert").or_(panel.get_by_text("elsewhere")).wait_for()
    assert 'cannot be "." or ".."' in panel.inner_text()


def test_scrolling_a_view_to_its_end_leaves_the_top_bar_in_place(tab):
    page = tab.open("#/cluster")
    page.set_viewport_size({"width": 1000, "height": 400})
    page.get_by_text("Serving, led by").wait_for()
    page.evaluate(
        """() => {
          for (const it of document.querySelectorAll("html, body, main, .page")) it.scrollTop = 1e6;
        }"""
    )
    assert page.locator(".page").evaluate("it => it.scrollTop") > 0
    assert page.locator("#topbar").bounding_box()["y"] == 0
