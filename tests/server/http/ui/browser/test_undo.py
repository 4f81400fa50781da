"""A restore or an Undo brings back what the user means, and opens no value without being told."""

from __future__ import annotations

import json

import pytest

from coord.model.acl import ADMIN, ALL, CREATE, OPEN, READ, WRITE, Acl
from coord_client import digest_id
from coord_client.sync import connect
from tests.server.http.ui.browser.signing_in import sign_in

ANN, APP, BOB = (Acl(ALL, "digest", digest_id(it, "secret")) for it in ("ann", "app", "bob"))
VALUE_ONLY = "Restore only the value"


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


def button(within, name):
    return within.get_by_role("button", name=name, exact=True)


def confirm(dialog, action="Restore"):
    button(dialog, action).click()
    dialog.wait_for(state="detached")


def state(client, path):
    return client.get(path).data, list(client.get_acl(path)[0])


def overwritten(client, path, old_acl, new_acl):
    """Replace a znode's ACL and value, and return the revision of the old value."""
    client.create(path, b"old", acl=old_acl, make_parents=True)
    revision = client.exists(path).mzxid
    client.set_acl(path, new_acl)
    client.set(path, b"new")
    return revision


def test_a_restored_value_keeps_a_user_who_was_added_since_if_ann_agrees(visit, app):
    """Restore must not write the old ACL, which would lock bob out."""
    old = overwritten(app, "/u-added", [APP, ANN], [APP, ANN, BOB])
    page, dialog = visit("/u-added?tab=history")
    button(page, f"Restore revision {old}").click()
    dialog.get_by_text("/u-added gets a value that is protected").wait_for()
    dialog.get_by_text("digest:bob can read").wait_for()
    assert button(dialog, "Restore").is_disabled()
    dialog.get_by_label("Open 1 protected value").check()
    confirm(dialog)
    assert state(app, "/u-added") == (b"old", [APP, ANN, BOB])


def test_a_value_can_be_restored_with_the_acl_that_protected_it(visit, app):
    old = overwritten(app, "/u-public", [APP, ANN], OPEN)
    page, dialog = visit("/u-public?tab=history")
    button(page, f"Restore revision {old}").click()
    dialog.get_by_text("anyone can read").wait_for()
    dialog.get_by_label(VALUE_ONLY).uncheck()
    confirm(dialog)
    assert state(app, "/u-public") == (b"old", [APP, ANN])


def test_a_user_without_admin_restores_a_value(visit, app):
    writer = ANN._replace(perms=READ | WRITE)
    old = overwritten(app, "/u-writer", [APP, writer], [APP, writer, BOB._replace(perms=WRITE)])
    page, dialog = visit("/u-writer?tab=history")
    button(page, f"Restore revision {old}").click()
    confirm(dialog)
    assert state(app, "/u-writer") == (b"old", [APP, writer, BOB._replace(perms=WRITE)])


def test_restore_beside_a_change_of_the_acl_restores_that_acl(visit, app):
    app.create("/u-access", acl=[APP, ANN, BOB])
    app.set_acl("/u-access", [APP, ANN])
    strict = app.sync()
    app.set_acl("/u-access", OPEN)
    page, dialog = visit("/u-access?tab=history")
    page.get_by_role("button", name="Restore revision").first.click()
    dialog.get_by_text(f"To return to revision {strict}").wait_for()
    assert dialog.get_by_label(VALUE_ONLY).is_visible()
    confirm(dialog)
    assert state(app, "/u-access") == (b"", [APP, ANN])


def test_a_copy_that_keeps_the_acls_names_each_secret_before_it_opens_them(visit, app):
    keys = [f"key{it}" for it in range(5)]
    app.create("/u-staging")
    app.create("/u-production")
    for key in keys:
        app.create(f"/u-staging/{key}", b"hunter2", acl=[APP, ANN])
    page, dialog = visit("/u-staging")
    button(page, "Copy").click()
    dialog.get_by_label("New path").fill("/u-production")
    button(dialog, "Preview").click()
    dialog.get_by_label("Keep the current ACLs").check()
    dialog.get_by_text("This opens the values of").get_by_role("button", name="Show all 5").click()
    named = dialog.get_by_label("All paths").get_by_role("listitem").all_inner_texts()
    assert named == [f"/u-production/{it}" for it in keys]
    assert button(dialog, "Copy").is_disabled()
    dialog.get_by_label("Open 5 protected values").check()
    confirm(dialog, "Copy")
    assert state(app, "/u-production/key4") == (b"hunter2", list(OPEN))


def test_an_open_znode_returns_protected_if_its_folder_was_protected_since(visit, app):
    app.create("/u-shop/db", b"host", make_parents=True)
    app.delete("/u-shop/db")
    app.set_acl("/u-shop", [APP, ANN])
    page, dialog = visit("/u-shop?tab=deleted")
    button(page, "Restore db").click()
    dialog.get_by_text("would open /u-shop/db, so the stricter ACL is kept").wait_for()
    confirm(dialog)
    assert state(app, "/u-shop/db") == (b"host", [APP, ANN])


def test_undo_of_a_load_gives_access_back_but_opens_no_later_value(visit, app, cluster):
    """The file's ACL locks the application out, so Undo must restore the former one."""
    app.create("/u-load", acl=[APP, ANN])
    for name in ("mode", "key"):
        app.create(f"/u-load/{name}", b"old", acl=[APP, ANN])
    mistaken = {"value": "loaded", "acl": [f"digest:{ANN.id}:cdrwa"]}
    text = json.dumps({"coord_export": 1, "znodes": {"mode": mistaken, "key": mistaken}})
    page, dialog = visit("/u-load")
    button(page, "Load").click()
    file = {"name": "a.json", "mimeType": "application/json", "buffer": text.encode()}
    dialog.get_by_label("File").set_input_files(file)
    button(dialog, "Preview").click()
    with connect(cluster.hosts, auth=[("digest", "ann:secret")]) as ann:
        confirm(dialog, "Load")
        ann.set("/u-load/key", b"for ann")
        ann.sync()
        button(page, "Undo").click()
        dialog.get_by_text("/u-load/mode becomes more open than it is now").wait_for()
        dialog.get_by_text("changed again since").wait_for()
        confirm(dialog, "Undo")
        assert state(ann, "/u-load/mode") == (b"old", [APP, ANN])
        assert state(ann, "/u-load/key") == (b"for ann", [ANN])


def delete(page, dialog, path, *, is_subtree=False):
    page.evaluate("hash => { location.hash = hash; }", f"#/tree{path}")
    page.locator(".crumbs [aria-current]").get_by_text(path.rpartition("/")[2]).wait_for()
    button(page, "Delete").click()
    dialog.get_by_text("This deletes").wait_for()
    said = dialog.inner_text()
    if is_subtree:
        dialog.get_by_label(f"Type {path} to confirm").fill(path)
    confirm(dialog, "Delete subtree" if is_subtree else "Delete")
    return said


def test_a_folder_is_restored_for_a_user_with_admin_but_without_create(visit, app):
    acl = [APP, ANN._replace(perms=ALL - CREATE)]
    app.create("/u-rwda")
    for path in ("/u-rwda/folder", "/u-rwda/folder/key"):
        app.create(path, b"kept", acl=acl)
    page, dialog = visit("/u-rwda")
    assert "not be able" not in delete(page, dialog, "/u-rwda/folder", is_subtree=True)
    button(page, "Undo").click()
    confirm(dialog)
    assert state(app, "/u-rwda/folder") == state(app, "/u-rwda/folder/key") == (b"kept", acl)


@pytest.mark.parametrize("limited", ["/u-final/folder", "/u-final-parent"])
def test_a_delete_that_cannot_be_undone_says_so_first_and_offers_no_undo(visit, app, limited):
    """Ann may delete children of the folder, or of its parent, but may not create any."""
    top = "/" + limited.split("/")[1]
    app.create(f"{top}/folder/key", make_parents=True)
    app.set_acl(limited, [Acl(ALL - CREATE - ADMIN, "world", "anyone")])
    page, dialog = visit(top)
    said = delete(page, dialog, f"{top}/folder", is_subtree=True)
    assert f"You will not be able to restore {top}/folder," in said
    assert "can restore" not in said
    page.get_by_text("Deleted 2 znodes.").wait_for()
    assert not button(page, "Undo").count()


def test_children_and_their_parent_return_by_undo_and_restore_together(visit, app):
    """No znode coord-revert-counter may remain."""
    for name in "ab":
        app.create(f"/u-family/parent/{name}", name.encode(), make_parents=True)
    page, dialog = visit("/u-family")
    for _ in range(2):
        for path in ("/u-family/parent/a", "/u-family/parent/b", "/u-family/parent"):
            delete(page, dialog, path)
        button(page, "Undo").last.click()
        confirm(dialog)
        page.evaluate("location.hash = '#/tree/u-family/parent?tab=deleted'")
        button(page, "Restore together").click()
        dialog.get_by_text("2 to create").wait_for()
        confirm(dialog)
        assert sorted(app.children("/u-family/parent")) == ["a", "b"]


def test_after_a_conflict_the_new_difference_needs_its_own_confirmation(visit, app):
    old = overwritten(app, "/u-raced", OPEN, OPEN)
    page, dialog = visit("/u-raced?tab=history")
    button(page, f"Restore revision {old}").click()
    dialog.get_by_text("1 to change").wait_for()
    app.set("/u-raced", b"theirs")
    button(dialog, "Restore").click()
    dialog.get_by_text("nothing was restored").wait_for()
    assert button(dialog, "Restore").is_disabled()
    page.keyboard.press("Enter")
    dialog.get_by_label("I have read the new difference").check()
    assert app.get("/u-raced").data == b"theirs"
    confirm(dialog)
    assert app.get("/u-raced").data == b"old"


def test_a_write_that_failed_without_a_conflict_can_be_repeated_at_once(visit, app):
    old = overwritten(app, "/u-busy", OPEN, OPEN)
    page, dialog = visit("/u-busy?tab=history")
    button(page, f"Restore revision {old}").click()
    busy = {"detail": "overloaded", "definite": True}
    page.route("**/v1/revert/u-busy", lambda it: it.fulfill(status=503, json=busy), times=1)
    button(dialog, "Restore").click()
    dialog.get_by_text("overloaded").wait_for()
    confirm(dialog)
    assert app.get("/u-busy").data == b"old"


def test_a_restore_that_a_quota_refuses_names_no_operation(visit, app):
    for name in "abc":
        app.create(f"/u-quota/{name}", make_parents=True)
    app.delete("/u-quota", recursive=True)
    app.put("/zookeeper/quota/u-quota/zookeeper_stats", b"count=0,bytes=0", make_parents=True)
    app.put("/zookeeper/quota/u-quota/zookeeper_limits", b"countHardLimit=2")
    page, dialog = visit("/u-quota?tab=history")
    page.get_by_role("button", name="Undo the delete").click()
    button(dialog, "Restore").click()
    alert = dialog.get_by_role("alert").get_by_text("quota")
    assert "operation" not in alert.inner_text()
    app.delete("/zookeeper/quota/u-quota", recursive=True)
