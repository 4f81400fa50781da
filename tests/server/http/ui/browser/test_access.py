"""Editing ACLs and signing in, as an administrator and as a user with limited grants."""

from __future__ import annotations

from contextlib import closing

import pytest

from coord.model.acl import ADMIN, ALL, OPEN, READ, Acl
from coord_client import digest_id
from coord_client.sync import connect
from tests.server.http.ui.browser.conftest import PATIENCE_MS, PageCluster
from tests.support.polling import wait_until


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """A cluster of its own, because the other tests expect one without users."""
    cluster = PageCluster(tmp_path_factory.mktemp("access"), 1)
    cluster.run(1)
    yield cluster
    cluster.close()


@pytest.fixture(scope="module")
def root(cluster):
    """The user boss is an administrator, and the user dev is confined to /app."""
    with connect(cluster.hosts) as client:
        wait_until(lambda: client.call(lambda it: it.admin.status())["feature_level"] > 1, "users")
        client.create("/app")
        client.call(lambda it: it.admin.add_user("boss", password="secret", roles=["admin"]))
    with connect(cluster.hosts, auth=[("digest", "boss:secret")]) as client:
        client.call(lambda it: it.admin.add_role("app", {"/app": "write"}))
        client.call(lambda it: it.admin.add_role("owner", {"/app/owned": "admin"}))
        client.call(lambda it: it.admin.add_user("dev", password="secret", roles=["app", "owner"]))
        yield client


def sign_in(page, user, password):
    """Submit the sign-in dialog."""
    page.get_by_role("button", name="Sign in", exact=True).click()
    page.get_by_label("User").fill(user)
    page.get_by_label("Password").fill(password)
    page.keyboard.press("Enter")


def press(page, name):
    """Press a button with the keyboard."""
    page.get_by_role("button", name=name, exact=True).press("Enter")


@pytest.fixture
def edit(new_tab):
    """Signs in, and presses "Edit ACL" on a znode."""

    def edit(user, path):
        page = new_tab(errors_allowed=True).open(f"#/tree{path}?tab=access")
        sign_in(page, user, "secret")
        press(page, "Edit ACL")
        return page

    return edit


def entry(page, number):
    """The fields of an entry in the editor."""
    return page.get_by_role("group", name=f"Entry {number}")


def add(page, scheme, name=None):
    """Add an entry, and return its fields."""
    press(page, "Add entry")
    added = page.get_by_role("dialog").get_by_role("group").last
    added.get_by_label("Scheme").select_option(scheme)
    if name:
        page.keyboard.press("Tab")
        page.keyboard.type(name)
    return added


def saved(page, version, button="Save"):
    """Save, and wait until the tab shows this ACL version."""
    press(page, button)
    page.get_by_role("tabpanel").get_by_text(f"ACL version {version}.").wait_for()
    page.get_by_role("dialog").wait_for(state="detached")


def refused(page, why):
    """Save, and expect this message."""
    press(page, "Save")
    page.get_by_role("dialog").get_by_role("alert").get_by_text(why).wait_for()


@pytest.mark.parametrize(("user", "path"), [("boss", "/all"), ("dev", "/app/owned")])
def test_the_acl_editor_saves_entries_of_every_scheme_and_keeps_a_stored_hash(
    edit, root, user, path
):
    """An admin grant overrides every ACL, so no lockout warning appears."""
    kept = Acl(READ, "digest", digest_id("old", "kept"))
    root.create(path, acl=[*OPEN, kept])
    page = edit(user, path)
    entry(page, 1).get_by_role("button", name="Remove").press("Enter")
    add(page, "auth")
    add(page, "sasl", "<b>web")
    add(page, "x509", "CN=web")
    digest = add(page, "digest", "app:in the wrong field")
    refused(page, "Entry 5: enter a name and its password")
    digest.get_by_label("Name").fill("app")
    digest.get_by_label("Password").fill("pässword")
    network = add(page, "ip", "10.0.0.0/99")
    refused(page, "ip:10.0.0.0/99 is not a valid")
    network.get_by_label("Address").fill("10.0.0.0/8")
    refused(page, "There is no user named <b>web.")
    saved(page, 1, "Save anyway")

    assert list(root.get_acl(path)[0]) == [
        kept,
        Acl(READ, "sasl", user),
        Acl(READ, "sasl", "<b>web"),
        Acl(READ, "x509", "CN=web"),
        Acl(READ, "digest", digest_id("app", "pässword")),
        Acl(READ, "ip", "10.0.0.0/8"),
    ]
    page.get_by_role("cell", name="user <b>web").wait_for()
    assert page.evaluate("document.activeElement.textContent") == "Edit ACL"


def test_removing_the_users_own_read_or_admin_permission_needs_confirmation(edit, root):
    """The loss of read can be undone in the UI, but the loss of admin cannot."""
    root.create("/lockout")
    page = edit("guest", "/lockout")
    entry(page, 1).get_by_label("read").uncheck()
    refused(page, "no longer be able to read this znode")
    refused(page, "no longer be able to read this znode")
    assert root.get_acl("/lockout")[1].aversion == 0
    saved(page, 1, "Save anyway")

    page.reload()
    press(page, "Edit ACL")
    entry(page, 1).get_by_label("read").check()
    entry(page, 1).get_by_label("admin").uncheck()
    refused(page, "you cannot undo this")
    saved(page, 2, "Save anyway")
    assert list(root.get_acl("/lockout")[0]) == [Acl(ALL - ADMIN, "world", "anyone")]


def test_a_concurrent_change_is_not_overwritten(edit, root):
    """Recreating the znode counts as a change, although the ACL version is the same."""
    root.create("/raced")
    page = edit("boss", "/raced")
    entry(page, 1).wait_for()
    root.delete("/raced")
    root.create("/raced")
    refused(page, "Another client has recreated the znode")
    root.set_acl("/raced", [*OPEN, Acl(READ, "sasl", "theirs")])
    refused(page, "Another client has changed the ACL")
    press(page, "Load the current ACL")
    entry(page, 2).get_by_label("admin").check()
    saved(page, 2)
    assert list(root.get_acl("/raced")[0]) == [*OPEN, Acl(READ | ADMIN, "sasl", "theirs")]


def test_the_acl_editor_never_saves_a_masked_password_hash(edit, new_tab, root):
    """Hashes are masked for a user without admin, and another tool may have stored a
    masked hash.
    """
    root.create("/app/hidden", acl=[*OPEN, Acl(ALL, "digest", "app:x")])
    page = new_tab(errors_allowed=True).open("#/tree/app/hidden?tab=access")
    sign_in(page, "dev", "secret")
    page.get_by_role("button", name="Edit", exact=True).wait_for()
    assert page.get_by_role("button", name="Edit ACL").count() == 0
    page.route("**/page/actions?*", lambda route: route.abort())  # Then everything is offered.
    page.reload()
    press(page, "Edit ACL")
    page.get_by_text("You need the admin permission").wait_for()
    assert page.get_by_role("dialog").count() == 0
    refused(edit("boss", "/app/hidden"), "Entry 2: enter a name and its password")


def test_sign_in_refuses_a_wrong_password_and_marks_an_unknown_user_unverified(new_tab, root):
    page = new_tab(errors_allowed=True).open()
    sign_in(page, "boss", "mistyped")
    page.get_by_role("alert").get_by_text("wrong user name or password").wait_for()
    page.get_by_label("User").fill("bos")
    page.keyboard.press("Enter")
    page.get_by_text("digest identity bos, not a user").wait_for()
    page.get_by_role("button", name="unverified").click()
    sign_in(page, "boss", "secret")
    page.get_by_text("Signed in as boss.").wait_for()
    assert page.get_by_text("unverified", exact=True).count() == 0


def test_without_users_sign_in_explains_that_the_name_is_recorded_in_the_history(
    chromium, tmp_path
):
    with closing(PageCluster(tmp_path, 1)) as fresh, closing(chromium.new_page()) as page:
        fresh.run(1)
        page.set_default_timeout(PATIENCE_MS)
        page.goto(fresh.url(1, "#/tree/?tab=history"))
        press(page, "Sign in to change")
        page.get_by_text("This cluster has no users yet").wait_for()
        page.keyboard.press("Escape")
        sign_in(page, "guest", "invented")
        page.get_by_text("Your changes will be recorded as guest.").wait_for()
        press(page, "Edit")
        press(page, "Save")
        page.get_by_role("cell", name="guest").wait_for()
