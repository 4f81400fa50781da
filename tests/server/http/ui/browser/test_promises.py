"""The dialogs for loading, copying, deleting and undoing do what they say."""

from __future__ import annotations

import json

import pytest

from coord.model.acl import ALL, Acl
from coord.model.recipes import MARKS
from coord_client import digest_id
from coord_client.sync import connect
from tests.server.http.ui.browser.signing_in import sign_in

ANN, APP, BOB = (Acl(ALL, "digest", digest_id(it, "secret")) for it in ("ann", "app", "bob"))
NEW_DIFFERENCE = "I have read the new difference"


@pytest.fixture(scope="module")
def app(cluster):
    with connect(cluster.hosts, auth=[("digest", "app:secret")]) as client:
        yield client


@pytest.fixture
def visit(new_tab, app):
    """Opens a znode as ann."""

    def visit(path):
        page = new_tab(errors_allowed=True).open(f"#/tree{path}")
        sign_in(page)
        return page, page.get_by_role("dialog")

    return visit


def press(within, name):
    within.get_by_role("button", name=name, exact=True).click()


def confirm(dialog, action):
    press(dialog, action)
    dialog.wait_for(state="detached")


def preview_load(page, dialog, znodes):
    text = json.dumps({"coord_export": 1, "znodes": znodes})
    press(page, "Load")
    file = {"name": "a.json", "mimeType": "application/json", "buffer": text.encode()}
    dialog.get_by_label("File").set_input_files(file)
    press(dialog, "Preview")


def test_a_load_whose_acl_forbids_its_children_is_refused_in_the_preview(visit, app):
    app.create("/p-fixed")
    page, dialog = visit("/p-fixed")
    preview_load(page, dialog, {"a": {"acl": ["world:anyone:r"]}, "a/b": {}})
    dialog.get_by_text("cannot create /p-fixed/a/b").wait_for()
    press(dialog, "Leave it out")
    confirm(dialog, "Load")
    assert list(app.children("/p-fixed")) == ["a"]


def test_a_delete_names_the_locks_and_elections_that_undo_skips(visit, app):
    app.create("/p-jobs/config", make_parents=True)
    app.create("/p-jobs/lock", MARKS["lock"])
    app.create("/p-jobs/leader", MARKS["election"])
    app.create("/p-jobs/leader/state", b"7")
    page, dialog = visit("/p-jobs")
    press(page, "Delete")
    dialog.get_by_text("restore /p-jobs/leader, /p-jobs/lock, or anything below").wait_for()
    dialog.get_by_text("can restore the others").wait_for()


@pytest.mark.parametrize("is_changed", [True, False])
def test_a_preview_that_a_new_login_changes_needs_its_own_confirmation(
    visit, app, cluster, is_changed
):
    path = f"/p-login-{is_changed}"
    app.create(path, b"old")
    old = app.exists(path).mzxid
    app.set(path, b"new")
    page, dialog = visit(f"{path}?tab=history")
    press(page, f"Restore revision {old}")
    dialog.get_by_text("1 to change").wait_for()
    login = page.request.get(cluster.url(1, "v1/login")).json()
    page.request.delete(cluster.url(1, "v1/login"), headers={"Coord-Csrf": login["csrf"]})
    page.get_by_text("The login of ann has ended.").first.wait_for()
    press(dialog, "Restore")
    press(dialog.get_by_role("alert"), "Sign in again")
    if is_changed:
        app.set(path, b"theirs")
    page.get_by_label("User").fill("ann")
    page.get_by_label("Password").fill("secret")
    with page.expect_response(f"**/v1/revert{path}?*"):
        page.keyboard.press("Enter")
    dialog.get_by_text("1 to change").wait_for()
    assert dialog.get_by_role("button", name="Restore", exact=True).is_disabled() == is_changed
    if is_changed:
        dialog.get_by_label(NEW_DIFFERENCE).check()
    confirm(dialog, "Restore")
    assert app.get(path).data == b"old"


@pytest.mark.parametrize(
    ("name", "folder"),
    [("other", [APP, ANN, Acl(ALL, "ip", "10.0.0.1")]), ("stricter", [APP, ANN])],
)
def test_an_undo_that_cannot_write_the_former_acl_names_the_dialog_that_can(
    visit, app, name, folder
):
    top, acl = f"/p-{name}", [APP, ANN, BOB]
    app.create(top, acl=acl)
    app.create(f"{top}/key", b"secret", acl=acl)
    page, dialog = visit(f"{top}/key")
    press(page, "Delete")
    confirm(dialog, "Delete")
    app.set_acl(top, folder)
    press(page, "Undo")
    dialog.get_by_text("in the parent's Deleted tab").wait_for()
    assert "allow_open" not in dialog.inner_text()
    assert not dialog.get_by_label("Write the source's ACLs").is_visible()
    confirm(dialog, "Cancel")
    page.get_by_role("tab", name="Deleted").click()
    press(page, "Restore key")
    dialog.get_by_label("Write the source's ACLs").check()
    confirm(dialog, "Restore")
    assert list(app.get_acl(f"{top}/key")[0]) == acl


def test_the_undo_of_a_load_is_not_called_a_restore(visit, app):
    app.create("/p-undone")
    page, dialog = visit("/p-undone")
    preview_load(page, dialog, {"a": {}})
    dialog.get_by_text("1 to create").wait_for()
    assert "Roles" not in dialog.inner_text()
    confirm(dialog, "Load")
    press(page, "Undo")
    dialog.get_by_text("1 to delete").wait_for()
    assert "Restore" not in dialog.inner_text()
    confirm(dialog, "Undo")
    page.get_by_text("Undid the changes to /p-undone.").wait_for()
    assert not list(app.children("/p-undone"))


def test_the_path_to_type_shows_its_trailing_space(visit, app):
    app.create("/p-space /child", make_parents=True)
    page, dialog = visit("/p-space%20")
    press(page, "Delete")
    dialog.get_by_text("This deletes").wait_for()
    assert "/p-spaceU+0020" in dialog.locator("label").text_content()
    dialog.get_by_label("Type /p-space⟨U+0020⟩ to confirm").fill("/p-space ")
    confirm(dialog, "Delete subtree")
    assert app.exists("/p-space ") is None
