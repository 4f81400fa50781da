"""A delete removes what the user has selected and seen, and explains a refusal in plain words."""

from __future__ import annotations

import pytest

from coord.model.acl import ALL, DELETE, READ, Acl
from tests.server.http.ui.browser.signing_in import sign_in


def opened(new_tab, path):
    page = new_tab(errors_allowed=True).open(f"#/tree{path}")
    sign_in(page)
    return page, page.get_by_role("dialog")


def press(within, name):
    within.get_by_role("button", name=name, exact=True).click()


@pytest.mark.parametrize("is_subtree", [True, False])
def test_a_changed_acl_needs_another_confirmation(new_tab, client, is_subtree):
    """The new ACL may keep Undo from recreating the znode."""
    top = f"/delete-acl-{is_subtree}"
    client.create(f"{top}/key", b"old", make_parents=True)
    path = top if is_subtree else f"{top}/key"
    page, dialog = opened(new_tab, path)

    def confirm():
        if is_subtree:
            dialog.get_by_label(f"Type {path} to confirm").fill(path)
        press(dialog, "Delete subtree" if is_subtree else "Delete")

    press(page, "Delete")
    dialog.get_by_text("This deletes").wait_for()
    client.set_acl(f"{top}/key", [Acl(READ, "world", "anyone"), Acl(ALL, "digest", "bob:hash")])
    confirm()
    dialog.get_by_text("has changed an ACL").wait_for()
    dialog.get_by_text(f"You will not be able to restore {top}/key").wait_for()
    assert client.exists(f"{top}/key")
    confirm()
    dialog.wait_for(state="detached")
    assert client.exists(path) is None


def test_a_changed_value_is_deleted_and_undo_brings_back_the_newest(new_tab, client):
    client.create("/delete-value/key", b"old", make_parents=True)
    page, dialog = opened(new_tab, "/delete-value")
    press(page, "Delete")
    dialog.get_by_text("This deletes 2 znodes").wait_for()
    client.set("/delete-value/key", b"new")
    dialog.get_by_label("Type /delete-value to confirm").fill("/delete-value")
    press(dialog, "Delete subtree")
    press(page, "Undo")
    press(dialog, "Restore")
    page.get_by_text("Restored /delete-value.").wait_for()
    assert client.get("/delete-value/key").data == b"new"


def test_children_that_are_selected_on_several_pages_are_all_deleted(new_tab, client):
    names = {f"n{it:03}" for it in range(120)}
    client.create("/delete-pages")
    with client.transaction() as txn:
        for name in names:
            txn.create(f"/delete-pages/{name}")
    page, dialog = opened(new_tab, "/delete-pages")
    page.get_by_label("Select n001").check()
    press(page, "Reverse")
    page.get_by_label("Select n119").check()
    press(page, "Next")
    press(page, "Delete 2 selected")
    press(dialog, "Delete")
    page.get_by_text("Deleted 2 znodes.").wait_for()
    assert names - set(client.children("/delete-pages")) == {"n001", "n119"}


def test_a_denied_delete_names_no_operation_of_its_transaction(new_tab, client):
    client.create("/delete-denied/key", make_parents=True)
    page, dialog = opened(new_tab, "/delete-denied/key")

    def deny(route):
        client.set_acl("/delete-denied", [Acl(ALL & ~DELETE, "world", "anyone")])
        route.continue_()

    page.route("**/v1/transactions", deny)
    press(page, "Delete")
    press(dialog, "Delete")
    message = dialog.get_by_role("alert").first.inner_text()
    assert "/delete-denied" in message
    assert "operation" not in message
