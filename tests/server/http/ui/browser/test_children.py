"""The list of a znode's children: its order, its live updates, and deleting several at once."""

from __future__ import annotations

import gzip
import re

import pytest

from coord_client import Acl, CreateMode
from tests.server.http.ui.browser.rows import row, rows
from tests.server.http.ui.browser.signing_in import sign_in
from tests.support.polling import wait_until

ANN = "ann:7RJfAeIvrl4zdj6sS2fXrQHDvHM="
"""The digest of the login that ``sign_in`` uses."""


def listed(page):
    """The section of the Value tab."""
    return page.get_by_role("region", name="Children", exact=True)


def child(page, name):
    """A child's row."""
    return listed(page).get_by_role("row").filter(has=page.get_by_text(name, exact=True))


def create_all(client, paths):
    """Create the znodes in transactions of 1,000."""
    for start in range(0, len(paths), 1_000):
        with client.transaction() as txn:
            for path in paths[start : start + 1_000]:
                txn.create(path, b"x")


def test_numbers_sort_naturally_across_pages(tab, client):
    """In byte order, n2 is on the server's second page, and n3 on its third."""
    client.create("/natural")
    create_all(client, [f"/natural/n{number}" for number in range(2, 4_400, 2)])
    page = tab.open("#/tree/natural")
    links = listed(page).get_by_role("link")
    child(page, "n98").get_by_text("1 B").wait_for()
    assert links.all_inner_texts() == [f"n{number}" for number in range(2, 202, 2)]
    listed(page).get_by_text("x", exact=True).nth(99).wait_for()
    assert sum("previews=" in url for url in tab.asked) == 1

    # These are too many for the feed to name, so the page has to find them.
    create_all(client, [f"/natural/n{number}" for number in range(1, 600, 2)])
    child(page, "n99").get_by_text("1 B").wait_for()
    assert links.all_inner_texts() == [f"n{number}" for number in range(1, 101)]
    listed(page).get_by_role("button", name="Next").click()
    child(page, "n101").get_by_text("1 B").wait_for()
    client.set("/natural/n101", b"live")
    child(page, "n101").get_by_text("4 B").wait_for()

    links.first.click()
    row(page, "n101").get_by_text("4 B").wait_for()
    assert row(page, "n101").get_attribute("aria-posinset") == "101"
    numbers = [
        int(it[1]) for text in rows(page).all_inner_texts() if (it := re.match(r"n(\d+)", text))
    ]
    assert numbers == list(range(numbers[0], numbers[-1] + 1))


def test_values_are_shown_as_text_and_kept_current(tab, client):
    values = {"host": "<b>db</b>\n\u202e1".encode(), "raw": b"\0", "packed": gzip.compress(b"a")}
    for name, value in (values | {"long": b"y" * 1_000_000}).items():
        client.create(f"/glance/{name}", value, make_parents=True)
    page = tab.open("#/tree/glance")
    child(page, "host").get_by_text("<b>db</b> ⟨U+202E⟩1").wait_for()
    child(page, "raw").get_by_text("binary").wait_for()
    child(page, "packed").get_by_text("compressed").wait_for()
    child(page, "long").get_by_text("y…").wait_for()
    assert listed(page).locator(".rows").evaluate("it => it.scrollWidth <= it.clientWidth")
    client.set("/glance/host", b"db-2")
    child(page, "host").get_by_text("db-2").wait_for()
    client.set_acl("/glance/host", [Acl(31, "ip", "192.0.2.1")])
    child(page, "host").get_by_text("no access").wait_for()
    assert "db-2" not in listed(page).inner_html()


def test_signing_out_hides_values_without_waiting_for_the_server(new_tab, client):
    tab = new_tab(errors_allowed=True)
    client.create("/concealed/key", b"hush", make_parents=True)
    client.set_acl("/concealed/key", [Acl(31, "digest", ANN)])
    page = tab.open("#/tree/concealed")
    child(page, "key").get_by_text("no access").wait_for()
    sign_in(page)
    child(page, "key").get_by_role("button", name="Show the value").click()
    child(page, "key").get_by_text("hush").wait_for()
    page.route("**/v1/children/concealed?*", lambda _: None)
    page.get_by_title("Sign out").click()
    page.get_by_role("button", name="Sign in", exact=True).wait_for()
    assert "hush" not in page.content()
    # The server refuses a request in ann's name that the sign-out overtakes.
    assert all("status of 401" in error for error in tab.errors)


def test_a_preview_that_a_lagging_server_withheld_is_read_again(tab, client):
    """A Stat has no revision for its ACL, so the request cannot wait until an ACL change is
    applied.
    """
    client.create("/granted/key", b"open", make_parents=True)
    withheld = {"children": [{"name": "key", "value_preview": None}]}
    tab.page.route(re.compile("previews="), lambda it: it.fulfill(json=withheld), times=1)
    child(tab.open("#/tree/granted"), "key").get_by_text("open").wait_for()


def test_a_listing_that_is_older_than_a_live_update_is_read_again(tab, client):
    client.create("/belated/key", b"", make_parents=True)
    page, held = tab.open("#/tree/belated?tab=details"), []
    page.locator("#tab-panel dl").first.wait_for()
    page.route("**/v1/children/belated?*", lambda it: held.append((it, it.fetch())))
    page.get_by_role("tab", name="Value").click()
    wait_until(lambda: page.title() and held)
    with client.transaction() as txn:
        txn.set("/belated/key", b"newer")
        txn.set("/belated", b"reported")
    page.get_by_text("reported").wait_for()
    page.route("**/v1/children/belated?*", lambda it: it.continue_())
    for route, response in held:
        route.fulfill(response=response)
    child(page, "key").get_by_text("newer").wait_for()


def test_a_value_stays_selected_for_copying(tab, client):
    """Redrawing the rows after a click would clear the selection."""
    client.create("/copied/user", b"orders", make_parents=True)
    tab.page.clock.install()
    page = tab.open("#/tree/copied")
    child(page, "user").get_by_text("orders").dblclick()
    page.clock.run_for(3_000)
    assert page.evaluate("getSelection().toString().trim()") == "orders"


def test_long_names_get_their_previews_with_one_short_request(tab, client):
    client.create("/lengthy")
    create_all(client, [f"/lengthy/{'n' * 200}{number}" for number in range(100)])
    listed(tab.open("#/tree/lengthy")).get_by_text("x", exact=True).nth(99).wait_for()
    (url,) = (it for it in tab.asked if "previews=" in it)
    assert len(url) < 8_000


@pytest.mark.parametrize("count", [250, 20_100], ids=["natural order", "byte order"])
def test_the_reversed_list_follows_the_newest_entries(tab, client, count):
    root, names = f"/log{count}", [f"e{number:05}" for number in range(count + 400)]
    client.create(root)
    create_all(client, [f"{root}/{it}" for it in names[:count]])
    page = tab.open(f"#/tree{root}")
    listed(page).get_by_role("button", name="Reverse").click()
    child(page, names[count - 1]).get_by_text("x", exact=True).wait_for()
    create_all(client, [f"{root}/{it}" for it in names[count:]])
    child(page, names[-1]).get_by_text("x", exact=True).wait_for()
    listed(page).get_by_role("button", name="Next").click()
    child(page, names[-101]).wait_for()
    assert listed(page).get_by_role("link").all_inner_texts() == names[::-1][100:200]


def test_selected_children_are_deleted_and_restored_by_undo(tab, client):
    """Undo does not restore an earlier delete, and the focus stays in the pane."""
    for name in ("a", "b/deep", "c", "earlier"):
        client.create(f"/several/{name}", name.encode(), make_parents=True)
    page = tab.open("#/tree/several/earlier")
    sign_in(page)
    dialog = page.get_by_role("dialog")
    page.get_by_role("button", name="Delete", exact=True).click()
    dialog.get_by_role("button", name="Delete").click()
    child(page, "c").get_by_text("1 B").wait_for()
    assert page.evaluate("document.activeElement.role") == "tree"

    page.get_by_label("Select all on this page").check()
    page.get_by_label("Select c", exact=True).uncheck()
    page.get_by_role("button", name="Delete 2 selected").click()
    dialog.get_by_text("This deletes 3 znodes").wait_for()
    dialog.get_by_role("button", name="Delete").click()
    dialog.get_by_text("The path does not match.").wait_for()
    dialog.get_by_label("Type /several to confirm").fill("/several")
    page.keyboard.press("Enter")
    undo = page.locator(".toast", has_text="Deleted 3 znodes.").get_by_role("button", name="Undo")
    undo.wait_for()
    assert list(client.children("/several")) == ["c"]
    assert page.evaluate("document.activeElement.role") == "tabpanel"

    undo.click()
    dialog.get_by_text("3 to create").wait_for()
    dialog.get_by_role("button", name="Restore", exact=True).click()
    child(page, "b").wait_for()
    assert client.get("/several/b/deep").data == b"b/deep"
    assert client.exists("/several/earlier") is None


def test_nothing_is_deleted_if_a_selected_child_changes_before_the_confirmation(new_tab, client):
    for name in "ab":
        client.create(f"/contested/{name}", make_parents=True)
    page = new_tab(errors_allowed=True).open("#/tree/contested")
    sign_in(page)
    child(page, "b").wait_for()
    page.get_by_label("Select all on this page").check()
    page.get_by_role("button", name="Delete 2 selected").click()
    page.get_by_text("This deletes 2 znodes").wait_for()
    client.set("/contested/b", b"theirs")
    page.get_by_role("dialog").get_by_role("button", name="Delete").click()
    page.get_by_text("changed one of the znodes. Nothing was deleted.").wait_for()
    assert client.exists("/contested").num_children == 2


def test_container_and_ttl_znodes_are_labelled_with_their_type(tab, client):
    """This includes a child that is added live, although the update feed does not carry types."""
    client.create("/types/box", mode=CreateMode.CONTAINER, make_parents=True)
    page = tab.open("#/tree/types")
    child(page, "box").get_by_text("container").wait_for()
    client.create("/types/brief", mode=CreateMode.PERSISTENT_TTL, ttl_s=7200)
    child(page, "brief").get_by_text("TTL 2 h").wait_for()
    tab.open("#/tree/types/brief?tab=details")
    page.get_by_text("unless its value changes").wait_for()


def test_undo_leaves_the_deletes_of_other_clients_alone(tab, client):
    """A worker finishes one job during the user's delete, and one after it."""
    for name in ("big", "done-after", "done-during", "leaf"):
        client.create(f"/working/{name}", make_parents=True)
    create_all(client, [f"/working/big/{number}" for number in range(450)])
    page = tab.open("#/tree/working")
    sign_in(page)
    dialog = page.get_by_role("dialog")

    def finish_a_job(route):
        client.delete("/working/done-during")
        route.continue_()

    page.route("**/v1/nodes/working/big?recursive*", finish_a_job)
    for name in ("big", "leaf"):
        page.get_by_label(f"Select {name}", exact=True).check()
    page.get_by_role("button", name="Delete 2 selected").click()
    dialog.get_by_label("Type /working to confirm").fill("/working")
    dialog.get_by_role("button", name="Delete").click()
    page.get_by_text("Deleted 452 znodes.").wait_for()
    client.delete("/working/done-after")
    page.get_by_role("button", name="Undo").click()
    dialog.get_by_role("button", name="Restore", exact=True).click()
    page.get_by_text("Restored /working.").wait_for()
    assert sorted(client.children("/working")) == ["big", "leaf"]
    assert client.exists("/working/big").num_children == 450


def test_undo_restores_a_single_deleted_znode(tab, client):
    client.create("/single/key", b"kept", make_parents=True)
    page = tab.open("#/tree/single/key")
    sign_in(page)
    page.get_by_role("button", name="Delete", exact=True).click()
    page.get_by_role("dialog").get_by_role("button", name="Delete").click()
    page.get_by_role("button", name="Undo").click()
    page.get_by_role("dialog").get_by_role("button", name="Restore", exact=True).click()
    page.get_by_text("Restored /single/key.").wait_for()
    assert client.get("/single/key").data == b"kept"


def test_a_subtree_recreated_while_the_delete_dialog_is_open_is_not_deleted(new_tab, client):
    client.create("/replaced/old", make_parents=True)
    page = new_tab(errors_allowed=True).open("#/tree/replaced")
    sign_in(page)
    dialog = page.get_by_role("dialog")
    page.get_by_role("button", name="Delete", exact=True).click()
    dialog.get_by_text("This deletes 2 znodes").wait_for()
    client.delete("/replaced", recursive=True)
    client.create("/replaced/new", make_parents=True)
    dialog.get_by_label("Type /replaced to confirm").fill("/replaced")
    dialog.get_by_role("button", name="Delete subtree").click()
    dialog.get_by_text("Nothing was deleted.").wait_for()
    assert client.exists("/replaced/new")


def test_a_protected_value_stays_on_the_server_until_it_is_clicked(tab, client):
    client.create("/covered/host", b"db.example", make_parents=True)
    for name in ("key", "other"):
        client.create(f"/covered/{name}", f"hunter2-{name}".encode(), acl=[Acl(31, "digest", ANN)])
    page, replies = tab.open("#/tree/covered"), []
    page.on("requestfinished", lambda it: "previews=" in it.url and replies.append(it.response()))
    sign_in(page)
    child(page, "other").get_by_role("button", name="Show the value").wait_for()
    child(page, "host").get_by_text("db.example").wait_for()
    child(page, "key").get_by_role("button", name="Show the value").click()
    child(page, "key").get_by_text("hunter2-key").wait_for()
    received = "".join(it.text() for it in replies)
    assert "masked" in received
    assert "hunter2-other" not in received


def test_back_restores_the_order_page_scroll_position_format_and_tab(tab, client):
    client.create("/back", b"folder")
    create_all(client, [f"/back/e{number:03}" for number in range(250)])
    page = tab.open("#/tree/back")
    page.get_by_role("button", name="Hex").click()
    listed(page).get_by_role("button", name="Reverse").click()
    listed(page).get_by_role("button", name="Next").click()
    child(page, "e060").get_by_text("1 B").wait_for()
    child(page, "e060").get_by_role("link").click()
    listed(page).wait_for(state="detached")
    page.get_by_role("tab", name="Details").click()

    page.go_back()
    page.wait_for_function("() => document.querySelector('.children .rows')?.scrollTop > 1000")
    assert listed(page).get_by_role("link").first.inner_text() == "e149"
    page.get_by_role("button", name="Hex", pressed=True).wait_for()


def test_edit_delete_and_restore_are_offered_only_while_the_acls_allow_them(tab, client):
    for name in ("kept", "gone"):
        client.create(f"/changeable/app/{name}", b"x", make_parents=True)
    client.set("/changeable/app", b"second")
    client.delete("/changeable/app/gone")
    for path in ("/changeable", "/changeable/app"):
        client.set_acl(path, [Acl(17, "world", "anyone")])  # Read and admin.
    page = tab.open("#/tree/changeable/app")
    sign_in(page)
    buttons = page.locator(".node-actions").get_by_role("button")
    buttons.get_by_text("Copy").wait_for()
    assert buttons.all_inner_texts() == ["Copy", "Export", "Load"]
    assert listed(page).get_by_role("checkbox").count() == 0
    assert page.get_by_role("button", name="Create a znode").is_disabled()
    page.get_by_role("tab", name="Deleted").click()
    page.get_by_role("link", name="gone").wait_for()
    assert page.get_by_role("button", name="Restore").count() == 0

    client.set_acl("/changeable", [Acl(31, "world", "anyone")])
    buttons.get_by_text("Delete").wait_for()
    client.set_acl("/changeable/app", [Acl(31, "world", "anyone")])
    buttons.get_by_text("Edit").wait_for()
    page.get_by_role("button", name="Restore gone").wait_for()
