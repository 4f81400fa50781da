"""Unsaved input is not discarded without confirmation."""

from __future__ import annotations

from contextlib import closing

from coord.node.gateway.auth.identity import digest_of
from tests.server.http.ui.browser.conftest import PATIENCE_MS
from tests.server.http.ui.browser.signing_in import sign_in
from tests.support.cluster.processes import HOST, ServedNode, free_port, initial_members


def press(within, name):
    """Click a button."""
    within.get_by_role("button", name=name, exact=True).click()


def test_every_way_of_closing_a_dialog_with_unsaved_input_asks_for_confirmation(tab, client):
    """Escape is pressed three times, because a browser lets a page cancel only the first press."""
    client.create("/draft/child", make_parents=True)
    page = tab.open("#/tree/draft?tab=access")
    sign_in(page)
    dialog = page.get_by_role("dialog")
    ways_out = [
        *[lambda: page.keyboard.press("Escape")] * 3,
        lambda: dialog.evaluate("it => it.close()"),
        lambda: press(dialog, "Close"),
        lambda: press(dialog, "Cancel"),
        lambda: page.evaluate("location.reload()"),
    ]
    for opener in ("Edit", "Create", "Edit ACL", "Copy"):
        press(page, opener)
        if opener == "Edit ACL":
            press(dialog, "Add entry")
        field = dialog.get_by_role("textbox").first
        field.fill("typed")
        for leave in ways_out:
            page.once("dialog", lambda question: question.dismiss())
            with page.expect_event("dialog"):
                leave()
            assert field.input_value() == "typed"
        page.once("dialog", lambda question: question.accept())
        page.keyboard.press("Escape")
        page.locator("dialog").wait_for(state="detached")
    # A typed delete confirmation is discarded without a prompt, which Playwright would dismiss.
    press(page, "Delete")
    dialog.get_by_role("textbox").fill("typed")
    page.keyboard.press("Escape")
    page.locator("dialog").wait_for(state="detached")


def test_an_unsaved_edit_can_be_saved_after_signing_in_again(chromium, tmp_path):
    """The page must not reload when a required login ends."""
    node, http = ServedNode(1, tmp_path / "node"), f"{HOST}:{free_port()}"
    settings = ("--set", "auth.required=true", "--set", f"node.http={http}")
    secret = {"COORD_ZOOKEEPER_SUPER_DIGEST": digest_of("ann:secret")}
    node.start(initial_members([node]), *settings, environment=secret)
    try:
        node.wait_ready()
        with closing(chromium.new_page()) as page:
            page.set_default_timeout(PATIENCE_MS)
            page.request.post(f"http://{http}/v1/login", data={"user": "ann", "password": "secret"})
            page.goto(f"http://{http}/")
            press(page, "Edit")
            page.locator("textarea").fill("typed")
            page.context.clear_cookies()
            press(page, "Save")
            press(page, "Sign in again")
            page.get_by_label("User").fill("ann")
            page.get_by_label("Password").fill("secret")
            page.keyboard.press("Enter")
            press(page, "Save")
            assert page.get_by_role("region", name="Value as text").inner_text() == "typed"
    finally:
        node.kill()
