"""Edit ACL says how many descendants stay more open, and can change them too."""

from __future__ import annotations

import pytest

from coord.model.acl import ADMIN, ALL, OPEN, READ, Acl
from coord_client import digest_id
from coord_client.sync import connect
from tests.server.http.ui.browser.signing_in import sign_in

ANNS = (Acl(ALL, "digest", digest_id("ann", "secret")),)
NEW = (*ANNS, Acl(READ, "ip", "10.0.0.0/8"))


@pytest.fixture(scope="module")
def ann(cluster):
    with connect(cluster.hosts, auth=[("digest", "ann:secret")]) as client:
        yield client


def press(within, name):
    within.get_by_role("button", name=name, exact=True).click()


@pytest.fixture
def protect(new_tab, ann):
    """Creates a subtree with two public znodes and a secret, and tries to give its root NEW."""

    def protect(root):
        for path in (root, f"{root}/db", f"{root}/db/host"):
            ann.create(path)
        ann.create(f"{root}/key", acl=ANNS)
        page = new_tab(errors_allowed=True).open(f"#/tree{root}?tab=access")
        sign_in(page)
        press(page, "Edit ACL")
        dialog = page.get_by_role("dialog")
        dialog.get_by_label("Scheme").select_option("auth")
        press(dialog, "Add entry")
        dialog.get_by_label("Scheme").last.select_option("ip")
        dialog.get_by_role("textbox", name="Address or network").fill("10.0.0.0/8")
        press(dialog, "Save")
        dialog.get_by_text("2 descendants stay more open").wait_for()
        return page, dialog

    return protect


def acls(client, root):
    return [tuple(client.get_acl(root + it)[0]) for it in ("", "/db", "/db/host", "/key")]


@pytest.mark.parametrize(
    ("root", "button", "expected"),
    [
        ("/sub-one", "Save only this znode", [NEW, OPEN, OPEN, ANNS]),
        ("/sub-all", "Open 1 stricter descendant, and protect 2 more", [NEW] * 4),
    ],
)
def test_each_button_changes_the_znodes_that_it_names(protect, ann, root, button, expected):
    _, dialog = protect(root)
    dialog.get_by_text(f"new access to {root}/key").wait_for()
    dialog.get_by_text(f"access to {root}/db, {root}/db/host away from everybody").wait_for()
    assert dialog.locator("button.danger").all_inner_texts() == [
        "Open 1 stricter descendant, and protect 2 more"
    ]
    assert acls(ann, root) == [OPEN, OPEN, OPEN, ANNS]
    press(dialog, button)
    dialog.wait_for(state="detached")
    assert acls(ann, root) == expected


def test_a_descendant_that_was_added_meanwhile_is_shown_before_it_is_protected(protect, ann):
    page, dialog = protect("/sub-late")
    ann.create("/sub-late/new")
    press(dialog, "Also protect 2 descendants, and skip 1 stricter one")
    changed = dialog.get_by_text("have changed meanwhile.")
    changed.filter(has_text="3 descendants stay more open").wait_for()
    assert acls(ann, "/sub-late") == [OPEN, OPEN, OPEN, ANNS]
    press(dialog, "Also protect 3 descendants, and skip 1 stricter one")
    page.get_by_text("Saved the ACL of 4 znodes.").wait_for()
    assert acls(ann, "/sub-late") == [NEW, NEW, NEW, ANNS]


def test_a_lost_reply_is_reported_as_an_unknown_outcome(protect):
    page, dialog = protect("/sub-lost")

    def lose(route):
        route.fetch()
        route.abort()

    page.route("**/v1/acl/sub-lost?*fingerprint*", lose)
    press(dialog, "Also protect 2 descendants, and skip 1 stricter one")
    dialog.get_by_text("The ACL is now at version 1").wait_for()
    dialog.get_by_text("Descendants are changed before this znode").wait_for()


def test_what_stays_open_is_named_before_and_after_the_save(protect, ann):
    """Everybody may read /notice, and the new ACL would let ann write it."""
    page, dialog = protect("/sub-left")
    notice = (ANNS[0]._replace(perms=READ | ADMIN), Acl(READ, "world", "anyone"))
    ann.create("/sub-left/notice", acl=notice)
    press(dialog, "Save")
    left = "1 descendant stays more open than this znode: /sub-left/notice."
    dialog.get_by_text(f"Unless you open the stricter ones, {left}").wait_for()
    press(dialog, "Also protect 2 descendants, and skip 2 stricter ones")
    page.get_by_text(f"Saved the ACL of 3 znodes. {left}").wait_for()
    assert tuple(ann.get_acl("/sub-left/notice")[0]) == notice


def test_saving_only_the_top_znode_names_what_stays_open(protect):
    page, dialog = protect("/sub-top")
    press(dialog, "Save only this znode")
    page.locator(".toast").get_by_text("this znode: /sub-top/db, /sub-top/db/host.").wait_for()


def test_the_second_click_of_a_double_click_opens_nothing(protect, ann):
    """The buttons of a warning can appear where Save has just been."""
    page, dialog = protect("/sub-twice")
    dialog.get_by_role("button", name="Open 1 stricter").hover()
    page.mouse.down(click_count=2)
    page.mouse.up(click_count=2)
    press(dialog, "Also protect 2 descendants, and skip 1 stricter one")
    dialog.wait_for(state="detached")
    assert acls(ann, "/sub-twice") == [NEW, NEW, NEW, ANNS]


def test_descendants_follow_a_change_that_adds_a_colleague_and_undo_reverts_it(new_tab, ann):
    """The stricter /key does not follow."""
    team = (*ANNS, Acl(READ, "sasl", "app"))
    for path in ("/sub-team", "/sub-team/db", "/sub-team/db/host"):
        ann.create(path, acl=team)
    ann.create("/sub-team/key", acl=ANNS)
    page = new_tab(errors_allowed=True).open("#/tree/sub-team?tab=access")
    sign_in(page)
    press(page, "Edit ACL")
    dialog = page.get_by_role("dialog")
    press(dialog, "Add entry")
    dialog.get_by_role("textbox", name="User name").last.fill("bob")
    press(dialog, "Save")
    dialog.get_by_text("the same new access: /sub-team/db, /sub-team/db/host.").wait_for()
    dialog.get_by_text("new access to /sub-team/key.").wait_for()
    press(dialog, "Also change 2 descendants, and skip 1 stricter one")
    dialog.wait_for(state="detached")
    assert acls(ann, "/sub-team") == [(*team, Acl(READ, "sasl", "bob"))] * 3 + [ANNS]

    press(page, "Undo")
    press(dialog, "Restore")
    dialog.wait_for(state="detached")
    assert acls(ann, "/sub-team") == [team] * 3 + [ANNS]


def test_descendants_are_offered_again_and_every_one_can_be_read(new_tab, ann):
    paths = [f"/sub-again/n{it:02}" for it in range(26)]
    for path in ("/sub-again", *paths):
        ann.create(path, acl=ANNS)
    ann.set_acl("/sub-again", NEW)
    page = new_tab(errors_allowed=True).open("#/tree/sub-again?tab=access")
    sign_in(page)
    press(page, "Edit ACL")
    dialog = page.get_by_role("dialog")
    press(dialog, "Save")
    press(dialog, "Show all 26")
    assert dialog.get_by_role("listitem").all_inner_texts() == paths
    press(dialog, "Open 26 stricter descendants")
    dialog.wait_for(state="detached")
    assert tuple(ann.get_acl(paths[-1])[0]) == NEW


def test_the_delete_dialog_can_list_every_child(new_tab, ann):
    with ann.transaction() as txn:
        for path in ("/sub-wide", *(f"/sub-wide/n{it:02}" for it in range(60))):
            txn.create(path)
    page = new_tab(errors_allowed=True).open("#/tree/sub-wide")
    sign_in(page)
    page.get_by_role("button", name="Delete").first.click()
    dialog = page.get_by_role("dialog")
    press(dialog, "Show all 60")
    dialog.get_by_text("/sub-wide/n59").wait_for()
    assert dialog.get_by_role("listitem").count() == 60
