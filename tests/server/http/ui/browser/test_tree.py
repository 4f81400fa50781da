"""The tree: live, searchable, safe, and usable without a mouse."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final
from urllib.parse import quote

import pytest

from coord_client.sync import SyncClient
from tests.server.http.ui.browser.rows import row

if TYPE_CHECKING:
    from playwright.sync_api import Page

    from tests.server.http.ui.browser.conftest import Tab


def test_creates_updates_and_deletes_appear_live_in_the_tree_and_the_value_pane(
    tab: Tab, client: SyncClient
) -> None:
    client.create("/live")
    client.create("/live/a", b"first")
    page = tab.open("#/tree/live/a")
    page.get_by_text("first", exact=True).wait_for()

    client.set("/live/a", b"second")
    page.get_by_text("second", exact=True).wait_for()

    client.create("/live/b", b"12345")
    row(page, "b").get_by_text("5 B").wait_for()
    row(page, "live").get_by_text("2", exact=True).wait_for()

    client.delete("/live/b")
    row(page, "b").wait_for(state="detached")

    client.delete("/live/a")
    page.get_by_text("This znode does not exist.").wait_for()
    row(page, "a").wait_for(state="detached")


def test_the_search_box_finds_znodes_by_name_or_path_and_enter_opens_them(
    tab: Tab, client: SyncClient
) -> None:
    client.create("/search")
    client.create("/search/needle-one", b"1")
    client.create("/search/Needle-two", b"2")
    page = tab.open()
    page.keyboard.press("Control+k")
    page.keyboard.type("needle")
    page.get_by_role("option", name="/search/Needle-two").wait_for()
    page.get_by_text("2 found").wait_for()
    page.keyboard.press("ArrowDown")
    page.keyboard.press("Enter")
    page.wait_for_url(re.compile("#/tree/search/needle-one$"))
    row(page, "needle-one").wait_for()

    page.keyboard.press("Control+k")
    page.keyboard.type("/search/Needle-two/")
    page.get_by_role("option", name="/search/Needle-two").wait_for()
    page.keyboard.press("Enter")
    page.wait_for_url(re.compile("#/tree/search/Needle-two$"))


PRESS_FOR_SEARCH: Final = """() => {
  const key = { key: "k", ctrlKey: true, bubbles: true, cancelable: true };
  document.dispatchEvent(new KeyboardEvent("keydown", key));
  return document.activeElement.id;
}"""


def test_ctrl_k_focuses_the_search_box_synchronously(tab: Tab) -> None:
    """Otherwise the first characters that the user types would be lost."""
    assert tab.open("#/tree/").evaluate(PRESS_FOR_SEARCH) == "search"
    page = tab.open("#/cluster")
    assert page.evaluate(PRESS_FOR_SEARCH) == "search"
    page.wait_for_url(re.compile("#/tree/$"))
    page.go_back()
    page.get_by_role("heading", name="Members", exact=True).wait_for()


NAMES: Final = (
    "<img src=x onerror=alert(1)>",
    "<b>bold",
    "&amp;",
    "%2e%2e",
    "with space?and=this#too",
    "日本語",
    "😀 party",
    "quo\"te'",
    "a\u202eb",
)


def test_names_with_special_characters_are_shown_as_text_not_as_html(
    tab: Tab, client: SyncClient
) -> None:
    client.create("/names")
    for name in NAMES:
        client.create(f"/names/{name}", name.encode())
    page = tab.open("#/tree/names")
    page.get_by_role("tree").press("ArrowRight")
    for name in NAMES:
        page.evaluate(
            "path => { location.hash = path }", f"#/tree/{'/'.join(map(quoted, ['names', name]))}"
        )
        shown = name.replace("\u202e", "⟨U+202E⟩")
        row(page, shown).wait_for()
        page.get_by_role("tabpanel").get_by_text(name, exact=True).wait_for()
    assert page.locator("#main img, .tree b, .crumbs b").count() == 0


def test_the_content_security_policy_blocks_writing_html_or_scripts_from_strings(
    tab: Tab, client: SyncClient
) -> None:
    """This protects against mistakes in later versions of the page."""
    assert client.session_id
    page = tab.open()
    for attempt in (
        "document.body.innerHTML = '<b>x</b>'",
        "document.write('<b>x</b>')",
        "document.createElement('script').text = 'alert(1)'",
    ):
        told = page.evaluate(
            f"() => {{ try {{ {attempt}; return 'done' }} catch {{ return 'no' }} }}"
        )
        assert told == "no", attempt
    assert tab.errors
    tab.errors.clear()


def quoted(name: str) -> str:
    """Like encodeURIComponent."""
    return quote(name, safe="")


def test_the_tree_and_the_tabs_can_be_navigated_by_keyboard(tab: Tab, client: SyncClient) -> None:
    client.create("/keys")
    client.create("/keys/one", b"the value of one")
    client.create("/keys/two", b"the value of two")
    page = tab.open()
    page.keyboard.press("Tab")
    assert focused(page) == "Skip to the content"
    page.keyboard.press("Enter")
    assert page.get_by_role("tree").evaluate("it => it === document.activeElement")

    page.keyboard.type("keys")
    active(page, "keys")
    page.keyboard.press("ArrowRight")
    row(page, "two").wait_for()
    page.keyboard.press("ArrowRight")
    active(page, "one")
    page.keyboard.press("ArrowDown")
    active(page, "two")
    page.get_by_text("the value of two").wait_for()
    page.keyboard.press("ArrowLeft")
    active(page, "keys")
    page.keyboard.press("ArrowLeft")
    row(page, "two").wait_for(state="detached")

    seen = []
    while "Value" not in seen:
        page.keyboard.press("Tab")
        seen.append(focused(page))
    assert "Value" in seen
    page.get_by_role("tab", name="Value").focus()
    page.keyboard.press("ArrowRight")
    assert focused(page) == "Details"
    page.get_by_text("Value changed").wait_for()


def test_a_late_navigation_does_not_undo_later_arrow_key_presses(
    tab: Tab, client: SyncClient
) -> None:
    """A busy browser handles key presses before a pending URL change."""
    for name in ("", "/a", "/b", "/c"):
        client.create(f"/race{name}")
    page = tab.open("#/tree/race/a")
    active(page, "a")
    page.evaluate(
        """() => {
          const tree = document.querySelector("[role=tree]");
          const press = (key) => tree.dispatchEvent(new KeyboardEvent("keydown", { key }));
          const later = window.setTimeout;
          const twice = () => [1, 2].forEach(() => press("ArrowDown"));
          addEventListener("hashchange", twice, { once: true });
          // The timer that this key starts changes the address. One more key follows at once.
          window.setTimeout = (call, ms) => later(() => [call(), press("ArrowDown")], ms);
          press("ArrowUp");
          window.setTimeout = later;
        }"""
    )

    page.wait_for_url(re.compile("race/[bc]$"))
    assert page.url.endswith("race/c")
    active(page, "c")


def focused(page: Page) -> str:
    """What has the focus, by its name or text."""
    name = page.evaluate(
        """() => {
          const it = document.activeElement;
          if (it === document.body) return null;
          return it.getAttribute("aria-label") ?? it.textContent;
        }"""
    )
    assert name is not None, "nothing has the focus"
    return str(name)


def active(page: Page, name: str) -> None:
    """Wait until this row is the tree's ``aria-activedescendant`` and is selected."""
    page.wait_for_function(
        "name => { const tree = document.querySelector('[role=tree]');"
        " const row = document.getElementById(tree.getAttribute('aria-activedescendant'));"
        " return row?.getAttribute('aria-label').split(',')[0] === name"
        " && row.getAttribute('aria-selected') === 'true' }",
        arg=name,
    )


@pytest.mark.parametrize("route", ["#/tree/", "#/services", "#/sessions", "#/cluster"])
def test_every_focusable_element_has_an_accessible_name(
    tab: Tab, client: SyncClient, route: str
) -> None:
    assert client.session_id
    page = tab.open(route)
    page.wait_for_function("() => !document.querySelector('#main [aria-busy=true]')")
    session = tab.context.new_cdp_session(page)
    tree = session.send("Accessibility.getFullAXTree")
    nameless = [
        node["role"]["value"]
        for node in tree["nodes"]
        if not node["ignored"]
        and any(one["name"] == "focusable" for one in node.get("properties", ()))
        and not node.get("name", {}).get("value")
        and node["role"]["value"] not in {"RootWebArea", "main"}
    ]
    assert not nameless


def test_the_theme_follows_the_system_or_the_saved_choice_with_high_contrast(
    tab: Tab, client: SyncClient
) -> None:
    assert client.session_id
    page = tab.open()
    page.emulate_media(color_scheme="dark")
    assert contrast(page) > 7
    dark = background(page)
    page.emulate_media(color_scheme="light")
    assert contrast(page) > 7
    assert background(page) != dark

    page.get_by_role("button", name="Theme: system").click()
    page.get_by_role("button", name="Theme: light").click()
    page.get_by_role("button", name="Theme: dark").wait_for()
    assert background(page) == dark
    page.reload()
    page.get_by_role("button", name="Theme: dark").wait_for()
    assert background(page) == dark


def background(page: Page) -> str:
    """The page's background colour."""
    return str(page.evaluate("() => getComputedStyle(document.body).backgroundColor"))


def contrast(page: Page) -> float:
    """The WCAG contrast ratio of text and background."""
    return float(
        page.evaluate(
            """() => {
              const style = getComputedStyle(document.body);
              const [a, b] = [style.color, style.backgroundColor].map((text) => {
                const [r, g, b] = text.match(/[\\d.]+/g).map((part) => {
                  const c = Number(part) / 255;
                  return c <= 0.04045 ? c / 12.92 : ((c + 0.055) / 1.055) ** 2.4;
                });
                return 0.2126 * r + 0.7152 * g + 0.0722 * b;
              });
              return (Math.max(a, b) + 0.05) / (Math.min(a, b) + 0.05);
            }"""
        )
    )


def test_prefers_reduced_motion_sets_the_animation_duration_to_zero(
    tab: Tab, client: SyncClient
) -> None:
    assert client.session_id
    page = tab.open()
    page.emulate_media(reduced_motion="reduce")
    slow = page.evaluate(
        "() => getComputedStyle(document.documentElement).getPropertyValue('--slow')"
    )
    assert slow.strip() in {"0ms", "0s"}
