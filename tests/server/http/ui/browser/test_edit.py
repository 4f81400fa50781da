"""Editing in the web UI: sign-in, version conflicts and warnings."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

import pytest

from coord.model.errors import NoAuthError
from coord_client.sync import SyncClient
from tests.server.http.ui.browser.rows import row
from tests.server.http.ui.browser.signing_in import sign_in

if TYPE_CHECKING:
    from tests.server.http.ui.browser.conftest import OpenTab, Tab


def test_nothing_can_be_changed_without_signing_in(tab: Tab, client: SyncClient) -> None:
    client.create("/guest", b"")
    page = tab.open("#/tree/guest")
    page.get_by_role("button", name="Sign in to change").click()
    page.get_by_role("dialog", name="Sign in").wait_for()
    page.keyboard.press("Escape")
    page.get_by_role("dialog").wait_for(state="detached")
    assert page.evaluate("() => document.activeElement.textContent") == "Sign in to change"
    for name in ("Edit", "Delete", "Create"):
        assert page.get_by_role("button", name=name, exact=True).count() == 0


def test_a_signed_in_user_creates_edits_and_deletes_a_znode(
    new_tab: OpenTab, client: SyncClient
) -> None:
    client.create("/edit")
    tab = new_tab(errors_allowed=True)
    page = tab.open("#/tree/edit")
    sign_in(page)

    page.get_by_role("button", name="Create", exact=True).click()
    for place in (page.locator("#topbar"), page.get_by_role("dialog")):
        place.get_by_text("production", exact=True).wait_for()
    page.get_by_role("dialog").get_by_label("Name").fill("<i>made & kept")
    page.get_by_role("textbox", name="Value").fill("by hand")
    page.get_by_label("Only ann may read or change it").check()
    page.get_by_role("dialog").get_by_role("button", name="Create").click()
    page.get_by_role("tabpanel").get_by_text("by hand").wait_for()
    with pytest.raises(NoAuthError):
        client.get("/edit/<i>made & kept")

    page.get_by_role("button", name="Edit", exact=True).click()
    page.get_by_role("textbox", name="Value").fill("by hand, twice")
    page.get_by_role("button", name="Save").click()
    page.get_by_text("Saved as version 1.").wait_for()
    page.get_by_role("tabpanel").get_by_text("by hand, twice").wait_for()

    page.get_by_role("button", name="Delete", exact=True).click()
    page.get_by_text("with its value of 14 B, if it is still at version 1").wait_for()
    page.get_by_role("dialog").get_by_role("button", name="Delete").click()
    page.wait_for_url(re.compile("#/tree/edit$"))
    assert client.exists("/edit/<i>made & kept") is None

    assert not tab.errors
    page.get_by_role("button", name=re.compile("ann")).click()
    page.get_by_role("button", name="Sign in to change").wait_for()
    # The server refuses a request in ann's name that the sign-out overtakes.
    assert all("status of 401" in error for error in tab.errors)


def test_a_concurrent_change_is_shown_and_overwritten_only_on_confirmation(
    new_tab: OpenTab, client: SyncClient
) -> None:
    client.create("/conflict", b"seen")
    tab = new_tab(errors_allowed=True)
    page = tab.open("#/tree/conflict")
    sign_in(page)
    page.get_by_role("button", name="Edit", exact=True).click()
    page.get_by_role("textbox", name="Value").fill("mine")
    client.set("/conflict", b"theirs")
    page.get_by_role("button", name="Save").click()
    page.get_by_text("it is at version 1 now. Nothing was written.").wait_for()
    assert client.get("/conflict").data == b"theirs"
    other = page.get_by_role("region", name="The other change")
    assert "seen" in other.locator(".removed").inner_text()
    assert "theirs" in other.locator(".added").inner_text()

    page.get_by_role("button", name="Overwrite").click()
    page.get_by_role("button", name="Save", exact=True).click()
    page.get_by_text("Saved as version 2.").wait_for()
    assert client.get("/conflict").data == b"mine"
    assert all("412" in error or "409" in error for error in tab.errors)


def test_a_znode_recreated_while_a_dialog_is_open_is_not_deleted_or_overwritten(
    new_tab: OpenTab, client: SyncClient
) -> None:
    """A version check is not enough: a lock's next holder znode, for example, has the
    same version.
    """
    client.create("/held", b"first")
    page = new_tab(errors_allowed=True).open("#/tree/held")
    sign_in(page)
    for name, action, says in (
        ("Delete", "Delete", "Nothing was deleted."),
        ("Edit", "Save", "Another client has recreated it: it is at version 0 now."),
    ):
        page.get_by_role("button", name=name, exact=True).click()
        dialog = page.get_by_role("dialog")
        dialog.get_by_role("button", name=action, exact=True, disabled=False).wait_for()
        client.delete("/held")
        client.create("/held", b"next")
        dialog.get_by_role("button", name=action, exact=True).click()
        page.get_by_text(says).wait_for()
        page.keyboard.press("Escape")
        dialog.wait_for(state="detached")
        assert client.get("/held").data == b"next"


def test_deleting_a_subtree_lists_its_znodes_and_requires_typing_the_path(
    tab: Tab, client: SyncClient
) -> None:
    client.create("/doomed")
    for name in ("one", "two", "three"):
        client.create(f"/doomed/{name}")
    client.create("/doomed/two/deep")
    page = tab.open("#/tree/doomed")
    sign_in(page)
    page.get_by_role("button", name="Delete", exact=True).click()
    page.get_by_text("This deletes 5 znodes").wait_for()
    page.get_by_role("dialog").get_by_text("/doomed/three").wait_for()
    page.get_by_role("dialog").get_by_text("and 1 child").wait_for()

    page.get_by_role("button", name="Delete subtree").click()
    page.get_by_text("The path does not match.").wait_for()
    assert client.exists("/doomed") is not None

    page.get_by_label("Type /doomed to confirm").fill("/doomed")
    page.get_by_role("button", name="Delete subtree").click()
    page.get_by_text("Deleted 5 znodes.").wait_for()
    assert client.exists("/doomed") is None


def test_a_binary_value_is_edited_as_hex(tab: Tab, client: SyncClient) -> None:
    client.create("/binary", b"\xff\x00\x01")
    page = tab.open("#/tree/binary")
    sign_in(page)
    page.get_by_role("button", name="Edit", exact=True).click()
    assert page.get_by_role("textbox", name="Value").input_value() == "ff 00 01"
    page.get_by_role("textbox", name="Value").fill("00 5 22 33 7")
    page.get_by_role("button", name="Save").click()
    page.get_by_text("pairs of the digits").wait_for()
    page.get_by_role("textbox", name="Value").fill("ff00 02")
    page.get_by_role("button", name="Save").click()
    page.get_by_text("Saved as version 1.").wait_for()
    assert client.get("/binary").data == b"\xff\x00\x02"


def test_editing_json_into_invalid_json_shows_a_warning_but_can_be_saved(
    tab: Tab, client: SyncClient
) -> None:
    client.create("/was-json", b'{"rate": 1}')
    page = tab.open("#/tree/was-json")
    sign_in(page)
    page.get_by_role("button", name="Edit", exact=True).click()
    value, warning = page.get_by_role("textbox", name="Value"), page.get_by_text("no longer valid")
    value.fill('{"rate": 2,}')
    warning.wait_for()
    value.fill('{"rate": 2}')
    warning.wait_for(state="hidden")
    value.fill("rate = 2")
    page.get_by_role("button", name="Save anyway").click()
    page.get_by_text("Saved as version 1.").wait_for()
    assert client.get("/was-json").data == b"rate = 2"

    page.get_by_role("tabpanel").get_by_text("rate = 2").wait_for()
    page.get_by_role("button", name="Edit", exact=True).click()
    value.fill("rate = 3")
    assert not warning.is_visible()


def test_create_ignores_the_time_to_live_of_another_mode(tab: Tab, client: SyncClient) -> None:
    client.create("/no-ttl")
    page = tab.open("#/tree/no-ttl")
    sign_in(page)
    page.get_by_role("button", name="Create a znode").click()
    page.get_by_role("dialog").get_by_label("Name", exact=True).fill("kept")
    page.get_by_label("Mode").select_option("persistent-ttl")
    page.get_by_label("Time to live, in seconds").fill("0")
    page.get_by_label("Mode").select_option("persistent")
    page.get_by_role("dialog").get_by_role("button", name="Create", exact=True).click()
    page.get_by_text("Created /no-ttl/kept.").wait_for()


@pytest.mark.parametrize("name", ["z", "z/y/x"])
def test_the_tree_scrolls_to_a_new_znode(new_tab: OpenTab, client: SyncClient, name: str) -> None:
    """The reply to the create usually arrives before the feed reports the znode."""
    top = f"/shown-{len(name)}"
    client.create(top)
    for number in range(60):
        client.create(f"{top}/n{number}")
    # The dialog's lookup of a missing parent logs a 404.
    page = new_tab(errors_allowed="/" in name).open(f"#/tree{top}/n0")
    sign_in(page)
    row(page, top[1:]).click()
    page.wait_for_url(f"**/#/tree{top}")
    page.get_by_role("button", name="Create a znode").click()
    page.get_by_role("dialog").get_by_label("Name", exact=True).fill(name)
    client.set(f"{top}/n0", b"The feed pauses after it has reported a change.")
    page.keyboard.press("Enter")
    row(page, name[-1]).and_(page.locator("[aria-selected=true]")).wait_for()
