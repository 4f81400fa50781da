"""The view of one znode: value formats, details, history and diffs."""

from __future__ import annotations

import json
import re
from typing import TYPE_CHECKING, Final

import msgpack

from coord_client.sync import SyncClient

if TYPE_CHECKING:
    from playwright.sync_api import Page

    from tests.server.http.ui.browser.conftest import Tab

MIB: Final = 1024 * 1024 - 1


def form(page: Page) -> str:
    """The form in which the value is shown."""
    return page.locator(".segments [aria-pressed=true]").inner_text()


def test_a_value_is_shown_as_json_messagepack_text_or_hex_by_its_content(
    tab: Tab, client: SyncClient
) -> None:
    client.create("/forms")
    client.create("/forms/json", json.dumps({"replicas": 3, "<b>": None}).encode())
    client.create("/forms/packed", msgpack.packb({"port": 8080, "raw": b"\x00\xff"}))
    client.create("/forms/text", b"plain words")
    client.create("/forms/bytes", b"\xc1\xff\x00")
    client.create("/forms/none")

    page = tab.open("#/tree/forms/json")
    page.get_by_text('"replicas": 3').wait_for()
    assert form(page) == "JSON"
    page.get_by_role("button", name="Hex").click()
    page.get_by_text("7b 22 72 65").wait_for()
    assert page.get_by_role("button", name="MessagePack").is_disabled()

    page.evaluate("location.hash = '#/tree/forms/packed'")
    page.get_by_text('"$bytes": "00ff"').wait_for()
    assert form(page) == "MessagePack"

    page.evaluate("location.hash = '#/tree/forms/text'")
    page.get_by_text("plain words").wait_for()
    assert form(page) == "Text"

    page.evaluate("location.hash = '#/tree/forms/bytes'")
    page.get_by_text("c1 ff 00").wait_for()
    assert form(page) == "Hex"

    page.evaluate("location.hash = '#/tree/forms/none'")
    page.get_by_text("The value is empty.").wait_for()


def test_a_1_mib_value_can_be_scrolled_and_downloaded_with_few_rows_rendered(
    tab: Tab, client: SyncClient
) -> None:
    value = bytes(number % 251 for number in range(MIB))
    client.create("/megabyte", value)
    page = tab.open("#/tree/megabyte")
    page.get_by_text("1 MiB (1,048,575 bytes)").wait_for()
    lines = page.get_by_role("region", name="Bytes in hexadecimal, 65536 lines")
    lines.evaluate("it => it.scrollTo(0, it.scrollHeight)")
    page.get_by_text("0ffff0").wait_for()
    assert page.locator(".hex-row").count() < 100

    with page.expect_download() as download:
        page.get_by_role("button", name="Download").click()
    assert download.value.path().read_bytes() == value
    assert download.value.suggested_filename == "megabyte"


def test_the_details_and_access_tabs_use_words_not_zookeeper_abbreviations(
    tab: Tab, client: SyncClient
) -> None:
    client.create("/words", b"1")
    client.set("/words", b"22")
    page = tab.open("#/tree/words?tab=details")
    page.get_by_text("2 B, version 1").wait_for()
    page.get_by_text("changed once since created").wait_for()
    page.get_by_text("persistent").wait_for()
    with client.watch("/words"):
        page.reload()
        page.get_by_role("cell", name="orders-service").or_(
            page.get_by_text("No client of server 1 watches this znode.")
        ).wait_for()
    page.get_by_role("tab", name="Access").click()
    page.get_by_role("cell", name="everybody").wait_for()
    page.get_by_role("cell", name="everything").wait_for()


def test_any_two_revisions_can_be_compared(tab: Tab, client: SyncClient) -> None:
    client.create("/past", json.dumps({"a": 1, "b": 1}).encode())
    for number in (2, 3):
        client.set("/past", json.dumps({"a": 1, "b": number}).encode())
    page = tab.open("#/tree/past?tab=history")
    page.locator(".difference li.added").get_by_text('"b": 3').wait_for()
    page.locator(".difference li.removed").get_by_text('"b": 2').wait_for()
    assert page.get_by_role("row").count() == 4
    session = page.get_by_role("link", name=re.compile(r"^session 0x[0-9a-f]+$")).first
    assert session.get_attribute("href") == f"#/sessions/{client.session_id:#x}"

    page.get_by_role("radio", name=re.compile("^Compare from")).last.check()
    page.locator(".difference li.removed").get_by_text('"b": 1').wait_for()

    client.set("/past", json.dumps({"a": 1, "b": 4}).encode())
    page.get_by_role("row").nth(4).wait_for()
    assert page.locator(".difference li.added").get_by_text('"b": 3').is_visible()


def test_a_past_revision_is_shown_read_only_with_a_button_to_return_to_the_present(
    tab: Tab, client: SyncClient
) -> None:
    # The tree draws only the rows in sight, so this name must sort before those of other tests.
    client.create("/0-then")
    client.create("/0-then/gone", b"once here")
    client.set("/0-then/gone", b"still here")
    client.delete("/0-then/gone")
    client.create("/0-then/new")
    page = tab.open("#/tree/0-then/gone?tab=history")
    page.get_by_role("tabpanel").get_by_text("deleted", exact=True).wait_for()
    page.get_by_role("link", name="view tree").nth(1).click()
    page.get_by_text("This is the tree as of revision").wait_for()
    page.get_by_text("still here").wait_for()
    page.get_by_role("treeitem", name=re.compile("^gone")).wait_for()
    assert page.get_by_role("treeitem", name=re.compile("^new")).count() == 0
    assert page.get_by_role("button", name="Sign in to change").count() == 0

    page.get_by_role("button", name="Back to now").click()
    page.get_by_role("treeitem", name=re.compile("^new")).wait_for()
    page.get_by_text("This znode does not exist.").wait_for()
    tab.errors = [error for error in tab.errors if "404" not in error]


def test_back_returns_to_the_same_page_of_the_history_and_deleted_tabs(tab, client):
    client.create("/earlier")
    with client.transaction() as txn:
        for number in range(201):
            txn.create(f"/earlier/n{number:03}")
    for number in range(55):
        client.set("/earlier", b"v%d" % number)
    client.delete("/earlier/n000")
    with client.transaction() as txn:
        for number in range(1, 201):
            txn.delete(f"/earlier/n{number:03}")

    page = tab.open("#/tree/earlier?tab=history")
    for name, older, last in (
        ("History", "Older changes", "v0"),
        ("Deleted", "Older deletes", "n000"),
    ):
        page.get_by_role("tab", name=name).click()
        page.get_by_role("button", name=older).click()
        page.get_by_role("cell", name=last, exact=True).wait_for()
        page.get_by_role("navigation", name="Path").get_by_role("link").first.click()
        page.get_by_role("cell", name=last, exact=True).wait_for(state="detached")
        page.go_back()
        page.get_by_role("cell", name=last, exact=True).wait_for()


def test_navigation_works_when_history_replace_state_throws(tab, client):
    """Safari throws after 100 calls in a short time."""
    client.create("/refused/child", b"the next value", make_parents=True)
    page = tab.open("#/tree/refused")
    link = page.get_by_role("region", name="Children", exact=True).get_by_role("link", name="child")
    link.wait_for()
    page.evaluate(
        "() => { history.replaceState = () => { throw new DOMException('', 'SecurityError'); }; }"
    )
    link.click()
    link.wait_for(state="detached")
    page.get_by_text("the next value").wait_for()
    page.get_by_role("tab", name="History").click()
    page.get_by_role("cell", name="the next value").wait_for()
