"""The page notices that its login has ended, and never acts anonymously under the user's name."""

from __future__ import annotations

from contextlib import closing

import pytest

from coord.model.acl import ALL, Acl
from coord_client import digest_id
from coord_client.sync import connect
from tests.server.http.ui.browser.conftest import PATIENCE_MS
from tests.server.http.ui.browser.signing_in import sign_in

ENDED = "The login of ann has ended."


@pytest.fixture(scope="module", autouse=True)
def znodes(server):
    """Only ann may read /private."""
    with connect(server.hosts, auth=[("digest", "ann:secret")]) as ann:
        ann.create("/private", b"hunter2", acl=[Acl(ALL, "digest", digest_id("ann", "secret"))])
        ann.create("/open", b"original")


@pytest.fixture
def page(chromium, server):
    """Signed in as ann, in a profile that can have more tabs."""
    with closing(chromium.new_context()) as context:
        context.set_default_timeout(PATIENCE_MS)
        page = context.new_page()
        page.goto(server.url(1))
        sign_in(page)
        yield page


def press(within, name):
    within.get_by_role("button", name=name, exact=True).click()


def sign_out_elsewhere(page, server):
    login = page.request.get(server.url(1, "v1/login")).json()
    assert page.request.delete(server.url(1, "v1/login"), headers={"Coord-Csrf": login["csrf"]}).ok


def test_after_a_restart_the_page_clears_protected_values_and_offers_to_sign_in(page, server):
    page.goto(server.url(1, "#/tree/private"))
    page.get_by_text("hunter2").wait_for()
    server[1].kill()
    server.run(1)
    page.get_by_text(ENDED).wait_for()
    assert page.get_by_text("hunter2").count() == 0
    assert "ann" not in page.locator("#topbar").inner_text()
    press(page.locator("#notices"), "Sign in again")
    page.get_by_label("Password").fill("secret")
    page.keyboard.press("Enter")
    page.get_by_text("hunter2").wait_for()
    assert page.get_by_text(ENDED).count() == 0


def test_a_sign_out_in_another_tab_clears_search_results_that_are_not_on_display(page, server):
    page.get_by_role("tab", name="Search").click()
    page.get_by_label("Text to find").fill("hunter")
    page.keyboard.press("Enter")
    page.get_by_text("hunter2").wait_for()
    page.get_by_role("link", name="Cluster").click()
    sign_out_elsewhere(page, server)
    page.get_by_text(ENDED).wait_for()
    page.go_back()
    page.get_by_label("Text to find").wait_for()
    assert page.get_by_text("hunter2").count() == 0


@pytest.mark.parametrize("has_noticed", [True, False])
def test_a_draft_is_kept_and_is_saved_only_after_signing_in_again(page, server, has_noticed):
    """Anyone may write the znode. Without its cookie, a request would be an anonymous one."""
    page.goto(server.url(1, "#/tree/open"))
    page.get_by_role("navigation", name="Path").get_by_text("open").wait_for()
    press(page, "Edit")
    page.locator("textarea").fill(f"draft {has_noticed}")
    if has_noticed:
        sign_out_elsewhere(page, server)
        page.get_by_text(ENDED).wait_for()
    else:
        page.context.clear_cookies()
    press(page, "Save")
    dialog = page.get_by_role("dialog")
    dialog.get_by_role("alert").get_by_text(ENDED).wait_for()
    press(dialog, "Sign in again")
    page.get_by_label("Password").fill("secret")
    page.keyboard.press("Enter")
    dialog.get_by_text(ENDED).wait_for(state="hidden")
    press(page, "Save")
    page.get_by_role("tabpanel").get_by_text(f"draft {has_noticed}").wait_for()
    changes = page.request.get(server.url(1, "v1/history/open")).json()["changes"]
    assert all("ann" in "".join(it["who"]) for it in changes)


def test_a_sign_out_in_another_tab_closes_an_untouched_editor(page, server):
    page.goto(server.url(1, "#/tree/private"))
    page.get_by_text("hunter2").wait_for()
    press(page, "Edit")
    assert page.locator("textarea").input_value() == "hunter2"
    sign_out_elsewhere(page, server)
    page.get_by_text("was closed, because the login has changed").wait_for()
    page.locator("textarea").wait_for(state="detached")
    assert page.get_by_text("hunter2").count() == 0


@pytest.mark.parametrize("opener", ["Edit ACL", "Create"])
def test_a_dialog_that_reads_before_it_writes_offers_to_sign_in_again(page, server, opener):
    """Its anonymous read or dry run was denied, and the dialog blocks the top bar."""
    page.goto(server.url(1, "#/tree/private?tab=access"))
    page.get_by_role("navigation", name="Path").get_by_text("private").wait_for()
    press(page, opener)
    dialog = page.get_by_role("dialog")
    action, done = ("Create", "Created") if opener == "Create" else ("Save", "Saved as ACL")
    if opener == "Create":
        dialog.get_by_label("Name", exact=True).fill("child")
    else:
        dialog.get_by_role("checkbox").and_(page.locator("[value=delete]")).uncheck()
    with closing(page.context.new_page()) as other:
        other.goto(server.url(1))
        other.get_by_title("Sign out").click()
        other.get_by_role("button", name="Sign in", exact=True).wait_for()
    page.get_by_text(ENDED).wait_for()
    press(dialog, action)
    press(dialog, "Sign in again")
    page.get_by_label("Password", exact=True).last.fill("secret")
    page.keyboard.press("Enter")
    dialog.get_by_text(ENDED).wait_for(state="hidden")
    press(dialog, action)
    page.get_by_text(done).first.wait_for()
    dialog.wait_for(state="detached")


def test_servers_on_two_ports_of_one_host_keep_separate_logins(page, server, cluster):
    page.goto(cluster.url(2))
    sign_in(page)
    assert page.request.get(server.url(1, "v1/login")).json()["user"] == "ann"
    page.get_by_title("Sign out").click()
    page.get_by_role("button", name="Sign in", exact=True).wait_for()
    assert page.get_by_text(ENDED).count() == 0
    assert page.request.get(server.url(1, "v1/login")).json()["user"] == "ann"


def test_the_membership_preview_works_after_the_login_has_ended(page, server):
    """The browser keeps the cookie, which the restarted server does not know."""
    server[1].kill()
    server.run(1)
    page.get_by_text(ENDED).wait_for()
    page.get_by_role("link", name="Cluster").click()
    page.get_by_label("Change", exact=True).select_option("add")
    page.get_by_role("rowheader", name="after").wait_for()
