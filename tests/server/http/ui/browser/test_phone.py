"""On a phone or a tablet, nothing in a view or a dialog is cut off or needs scrolling sideways."""

from __future__ import annotations

import pytest

from coord.model.acl import ALL, OPEN, Acl
from coord_client import CreateMode, digest_id
from coord_client.discovery import Instance
from coord_client.sync import connect
from tests.server.http.ui.browser.rows import row
from tests.server.http.ui.browser.signing_in import sign_in

CUT_OFF = """() => {
  const root = document.querySelector("dialog") ?? document.body;
  const parts = root.querySelectorAll("td, th, dd, h1, h2, p, li, label, button, input, select");
  const isCut = (part) => {
    const box = part.getBoundingClientRect();
    if (box.width <= 1 || part.closest("[role=tree], .visually-hidden")) return false;
    if (part.matches("td, th, dd") && part.scrollWidth > part.clientWidth + 1) return true;
    for (let outer = part.parentElement; outer; outer = outer.parentElement) {
      const { left, right } = outer.getBoundingClientRect();
      const clips = getComputedStyle(outer).overflowX !== "visible";
      if (clips && (box.left < left - 1 || box.right > right + 1)) return true;
    }
    return false;
  };
  return [...parts].filter(isCut).map((part) => `${part.tagName} ${part.textContent}`);
}"""
HEADING = """(pattern) => {
  const cell = [...document.querySelectorAll("td")].find((it) => it.textContent.match(pattern));
  return cell && getComputedStyle(cell, "::before").content;
}"""
LONG = "a_long_name_without_any_place_to_break_it_" * 2


def heading_of(page, pattern):
    """The heading that is shown above the first cell whose text matches.

    One script finds the cell and reads its style. A locator takes two steps, between which the
    view can replace the cell, and a detached cell has no style.
    """
    return page.wait_for_function(HEADING, arg=pattern).json_value()


@pytest.mark.parametrize(("width", "height"), [(390, 844), (320, 568), (1024, 768)])
def test_no_view_or_dialog_is_cut_off_on_a_small_screen(tab, cluster, client, width, height):
    top, page = f"/phone{width}", tab.page
    path = f"{top}/{LONG}"
    client.create(top)
    client.create(path, b"first", acl=[*OPEN, Acl(ALL, "digest", digest_id(LONG, "secret"))])
    client.set(path, LONG.encode())
    client.create(f"{path}/{LONG}", mode=CreateMode.EPHEMERAL)
    gone = f"{path}/gone_{LONG}"
    client.create(f"{gone}/earlier", make_parents=True)
    with connect(cluster.hosts) as other:  # The same session's delete would be undone unasked.
        other.delete(f"{gone}/earlier")
    client.set(gone, LONG.encode())
    client.delete(gone)
    record = Instance(service="api", address="10.0.0.1", port=80, healthy=False, failure=LONG)
    page.set_viewport_size({"width": width, "height": height})
    cut = {}

    def check(text):
        page.get_by_text(text).locator("visible=true").first.wait_for()
        cut[text] = page.evaluate(CUT_OFF)

    with client.lock(f"{top}/lock"), client.watch(path):
        member = client.group(f"{top}/api").join(LONG, record.encode())
        for route, text in (
            ("services", "10.0.0.1:80"),
            ("sessions", "orders-service"),
            (f"sessions/{client.session_id}", "Ephemeral znodes"),
            ("cluster", "1 more failure"),
            (f"tree{path}?tab=value", "Download"),
            (f"tree{path}?tab=details", "Watchers"),
            (f"tree{path}?tab=history", "view tree"),
            (f"tree{path}?tab=deleted", "Ephemeral znodes are not listed"),
            (f"tree{path}?tab=access", "everybody"),
        ):
            tab.open(f"#/{route}")
            check(text)
            if route == "services" and width < height:
                assert heading_of(page, "^unhealthy") == '"Status"'
            if route == "cluster":
                assert heading_of(page, "leader") == '"Role"'
            if route.endswith("history"):
                assert heading_of(page, "session") == '"Changed by"'
        member.leave()

    page.get_by_role("button", name="Sign in", exact=True).click()
    check("History shows this name")
    page.get_by_label("User").fill("operator")
    page.get_by_label("Password").fill("secret")
    page.keyboard.press("Enter")
    check("The password was not checked")
    assert page.get_by_role("tabpanel").bounding_box()["height"] > 100
    for button, text in (
        ("Create", "also creates the missing parents"),
        ("Edit", "Editing version"),
        ("Edit ACL", "Add entry"),
        ("Delete", "This deletes"),
        ("Load", "A readable export"),
    ):
        page.get_by_role("button", name=button, exact=True).click()
        check(text)
        page.keyboard.press("Escape")
        page.get_by_role("dialog").wait_for(state="detached")
    page.get_by_role("tab", name="Deleted").click()
    page.get_by_role("button", name="Restore gone_").click()
    page.get_by_role("dialog").locator(".added").first.wait_for()
    check("Include earlier deletes")
    assert {text: parts for text, parts in cut.items() if parts} == {}


def test_a_phone_shows_the_value_without_scrolling(tab, client):
    """The Browse button shows the tree, and choosing a znode hides the tree again."""
    for name in ("first", "second"):
        client.create(f"/pocket/config/{name}", f"value of {name}".encode(), make_parents=True)
    tab.page.set_viewport_size({"width": 360, "height": 560})
    page = tab.open("#/tree/pocket/config/first")
    sign_in(page)
    page.get_by_role("button", name="Browse").click()
    row(page, "second").click()
    assert page.get_by_text("value of second").bounding_box()["y"] < 480
    assert page.get_by_role("tree").is_hidden()
