"""Dialogs warn before they make a znode more accessible than it was, or than its parent is."""

from __future__ import annotations

import json
import random

import pytest

from coord.model.acl import ADMIN, ALL, CREATE, OPEN, READ, Acl
from coord.model.errors import NoAuthError
from coord.model.exposure import newly_granted
from coord.server.http.common.forms import acl_fields
from coord_client import digest_id
from coord_client.sync import connect
from tests.server.http.ui.browser.signing_in import sign_in

ANN = Acl(ALL, "digest", digest_id("ann", "secret"))
APP = Acl(ALL, "digest", digest_id("app", "secret"))


@pytest.fixture(scope="module")
def app(cluster):
    """A client of the application that owns the protected znodes."""
    with connect(cluster.hosts, auth=[("digest", "app:secret")]) as client:
        yield client


@pytest.fixture
def visit(new_tab):
    """Opens a znode as ann. The browser logs the 404 of a parent that does not exist yet."""

    def visit(path):
        page = new_tab(errors_allowed=True).open(f"#/tree{path}")
        sign_in(page)
        return page, page.get_by_role("dialog")

    return visit


def press(within, name):
    """Click a button."""
    within.get_by_role("button", name=name, exact=True).click()


def acl_of(client, path):
    """The znode's ACL as a list."""
    return list(client.get_acl(path)[0])


def test_newly_granted_gives_the_same_result_in_javascript_and_python(tab):
    """The dialogs need the result before they send a request."""
    rng = random.Random(3)
    who = [("world", "anyone"), ("auth", ""), ("sasl", "a"), ("sasl", "b"), ("digest", "a:h")]
    acls = [[Acl(rng.randint(1, ALL), *it) for it in rng.choices(who, k=3)] for _ in range(400)]
    pairs = list(zip(acls[::2], acls[1::2], strict=True))
    found = tab.open().evaluate(
        """async pairs => {
          const { newlyGranted } = await import("/page/js/acls.js");
          return pairs.map(pair => newlyGranted(...pair));
        }""",
        [[list(acl_fields(acl)) for acl in pair] for pair in pairs],
    )
    assert found == [list(acl_fields(newly_granted(*pair))) for pair in pairs]


def test_create_copies_the_acl_of_the_nearest_parent(visit, app):
    """Ann lacks admin, so she sees masked hashes. The new parents are protected too."""
    private = [APP, ANN._replace(perms=ALL - ADMIN)]
    app.create("/inherit")
    app.create("/inherit/private", acl=private)
    page, dialog = visit("/inherit")
    press(page, "Create")
    dialog.get_by_text("Same as /inherit: everybody").wait_for()
    dialog.get_by_label("Name").fill("private/../b")
    press(dialog, "Create")
    dialog.get_by_text("None of its names can be empty").wait_for()
    dialog.get_by_label("Name").fill("private/a/b/c")
    dialog.get_by_text("Same as /inherit/private: user app (everything), user ann").wait_for()
    press(dialog, "Create")
    page.get_by_text("Created /inherit/private/a/b/c.").wait_for()
    for path in ("a", "a/b", "a/b/c"):
        assert acl_of(app, f"/inherit/private/{path}") == private

    press(page, "Create")
    dialog.get_by_label("Name").fill("x/y")
    dialog.get_by_label("Everybody may").check()
    dialog.get_by_text("and its new parents will be more open than /inherit/private/a").wait_for()
    press(dialog, "Create")
    dialog.wait_for(state="detached")
    assert acl_of(app, "/inherit/private/a/b/c/x/y") == list(OPEN)


def test_create_warns_of_an_acl_that_locks_the_user_out(visit, app):
    """Ann has only the create permission on the parent, and cannot read its ACL."""
    app.create("/office/inbox", make_parents=True)
    app.set_acl("/office/inbox", [APP, ANN._replace(perms=CREATE)])
    page, dialog = visit("/office")
    press(page, "Create")
    dialog.get_by_label("Name").fill("inbox/letter")
    warning = dialog.get_by_text("you may be unable to read or write the new znode")
    warning.wait_for()
    dialog.get_by_label("Only ann may").check()
    assert warning.is_hidden()
    dialog.get_by_label("Same as /office/inbox: you may not see").check()
    press(dialog, "Create")
    page.get_by_text("Created /office/inbox/letter.").wait_for()
    assert acl_of(app, "/office/inbox/letter") == acl_of(app, "/office/inbox")


def test_create_is_aborted_if_the_parents_acl_became_open_meanwhile(visit, app):
    """The dialog showed that the new znode would be private."""
    app.create("/reopened", acl=[APP, ANN])
    page, dialog = visit("/reopened")
    press(page, "Create")
    dialog.get_by_text("Same as /reopened: user app").wait_for()
    app.set_acl("/reopened", OPEN)
    dialog.get_by_label("Name").evaluate("it => { it.value = 'secret'; }")
    press(dialog, "Create")
    dialog.get_by_text("Nothing was created").wait_for()
    assert app.exists("/reopened/secret") is None


def test_the_acl_editor_asks_for_confirmation_before_it_widens_access(visit, app, cluster):
    """The user can keep the current ACL, use the parent's ACL, or save anyway."""
    app.create("/widened", acl=[APP, ANN])
    narrow = [APP._replace(perms=READ | ADMIN), ANN]
    app.create("/widened/key", acl=narrow)
    page, dialog = visit("/widened/key?tab=access")
    for choice, expected in (
        ("Keep the current ACL", narrow),
        ("Use the parent's ACL", [APP, ANN]),
        ("Save anyway", [APP, ANN, Acl(READ, "world", "anyone")]),
    ):
        press(page, "Edit ACL")
        press(dialog, "Add entry")
        dialog.get_by_label("Scheme").last.select_option("world")
        press(dialog, "Save")
        dialog.get_by_text("This opens the znode to everybody (read). It will be more").wait_for()
        press(dialog, choice)
        if "parent" in choice:
            press(dialog, "Save")
            press(dialog, "Save anyway")  # The application gains access.
        dialog.wait_for(state="detached")
        with connect(cluster.hosts, auth=[("digest", "ann:secret")]) as ann:
            assert acl_of(ann, "/widened/key") == expected


def test_a_copy_keeps_the_target_protected_unless_the_box_is_ticked(visit, app):
    """Staging is open, and production is not. The second copy would change only the ACLs."""
    app.create("/staging", acl=OPEN)
    app.create("/staging/mode", b"new", acl=OPEN)
    app.create("/production", acl=[APP, ANN])
    page, dialog = visit("/staging")

    def preview():
        press(page, "Copy")
        dialog.get_by_label("New path").fill("/production")
        press(dialog, "Preview")

    preview()
    dialog.get_by_text("would open /production/mode, so the stricter ACL is kept").wait_for()
    assert not dialog.get_by_label("Write the source's ACLs").is_checked()
    press(dialog, "Copy")
    page.get_by_text("Kept the stricter ACL of /production/mode.").wait_for()
    assert acl_of(app, "/production/mode") == [APP, ANN]

    page, dialog = visit("/staging")
    preview()
    dialog.get_by_label("Only create missing znodes").uncheck()
    dialog.get_by_text("the only change would be to open /production and").wait_for()
    dialog.get_by_label("Write the source's ACLs").check()
    dialog.get_by_text("become more open than they are now").wait_for()
    press(dialog, "Copy")
    dialog.wait_for(state="detached")
    assert acl_of(app, "/production/mode") == list(OPEN)


def test_a_restore_that_only_opens_offers_to_include_the_descendants(visit, app):
    app.create("/locked", acl=OPEN)
    app.create("/locked/rate", b"good", acl=OPEN)
    app.set("/locked", b"")
    good = app.exists("/locked").mzxid
    app.set_acl("/locked", [APP, ANN])
    app.set("/locked/rate", b"bad")
    page, dialog = visit("/locked?tab=history")
    press(page, f"Restore revision {good}")
    dialog.get_by_label("Restore only the value").uncheck()
    dialog.get_by_text("the only change would be to open /locked").wait_for()
    dialog.get_by_label("Include descendants").check()
    dialog.get_by_text("so the stricter ACL is kept").wait_for()
    press(dialog, "Restore")
    dialog.wait_for(state="detached")
    assert (app.get("/locked/rate").data, acl_of(app, "/locked")) == (b"good", [APP, ANN])


def test_a_restore_can_protect_a_recreated_parent(visit, app):
    """The application has recreated the parent with the open ACL."""
    app.create("/recreated")
    for path in ("/recreated/app", "/recreated/app/key"):
        app.create(path, acl=[APP, ANN])
    app.delete("/recreated/app", recursive=True)
    app.create("/recreated/app")
    page, dialog = visit("/recreated?tab=deleted")
    press(page, "Restore app")
    dialog.get_by_text("stays more open than it was").wait_for()
    press(dialog, "Restore the ACL")
    press(dialog, "Restore")
    dialog.wait_for(state="detached")
    assert acl_of(app, "/recreated/app") == acl_of(app, "/recreated/app/key") == [APP, ANN]


def test_an_export_is_edited_loaded_and_undone(visit, app, client, tmp_path):
    """A mistake in the file is explained, and an anonymous client can never read the copy."""
    app.create("/exported", acl=[APP, ANN])
    app.create("/exported/rate", b"100", acl=[APP, ANN])
    app.create("/exported/binary", b"\xff\0", acl=[APP, ANN])
    page, dialog = visit("/exported")
    with page.expect_download() as download:
        press(page, "Export")
    assert download.value.suggested_filename == "exported.json"
    text = download.value.path().read_text().replace('"100"', '"200"')
    assert json.loads(text)["path"] == "/exported"

    def load(text):
        (tmp_path / "edited.json").write_text(text)
        press(page, "Load")
        dialog.get_by_label("File").set_input_files(tmp_path / "edited.json")
        dialog.get_by_label("Load at").fill("/loaded")
        press(dialog, "Preview")

    load(text.replace('"200"', "two"))
    dialog.get_by_role("alert").get_by_text("line").wait_for()
    press(dialog, "Cancel")
    load(text)
    dialog.get_by_text("3 to create").wait_for()
    press(dialog, "Load")
    page.get_by_text("Loaded /loaded.").wait_for()
    assert [app.get(f"/loaded/{it}").data for it in ("rate", "binary")] == [b"200", b"\xff\0"]
    with pytest.raises(NoAuthError):
        client.get("/loaded/rate")

    press(page, "Undo")
    dialog.get_by_text("3 to delete").wait_for()
    press(dialog, "Undo")
    dialog.wait_for(state="detached")
    assert app.exists("/loaded") is None


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-be"])
def test_loading_at_a_path_below_the_exported_root_loads_only_that_subtree(visit, app, encoding):
    """The command line behaves the same way."""
    top = f"/encoded-{encoding}"
    app.create(top)
    znodes = {".": {"value": "whole"}, "part": {"value": "part"}}
    text = json.dumps({"coord_export": 1, "path": top, "znodes": znodes})
    page, dialog = visit(top)
    press(page, "Load")
    file = {"name": "a.json", "mimeType": "application/json", "buffer": text.encode(encoding)}
    dialog.get_by_label("File").set_input_files(file)
    dialog.get_by_label("Load at").fill(f"{top}/part")
    press(dialog, "Preview")
    press(dialog, "Load")
    page.get_by_text(f"Loaded {top}/part.").wait_for()
    assert app.get(f"{top}/part").data == b"part"


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_the_exported_path_is_suggested_as_the_place_to_load(visit, app, encoding):
    top = f"/suggested-{encoding}"
    app.create(top)
    text = json.dumps({"coord_export": 1, "path": f"{top}/part", "znodes": {".": {}}})
    page, dialog = visit(top)
    press(page, "Load")
    file = {"name": "a.json", "mimeType": "application/json", "buffer": text.encode(encoding)}
    dialog.get_by_label("File").set_input_files(file)
    place = dialog.get_by_label("Load at").element_handle()
    page.wait_for_function("([input, path]) => input.value === path", arg=[place, f"{top}/part"])


def test_a_file_with_a_huge_sequence_counter_can_be_loaded_without_it(visit, app):
    """The option appears only after the server has refused to advance the counter."""
    app.create("/counted")
    znodes = {".": {}, "queue": {"next_sequence": 10**6}, "queue/job-0000999999": {"value": "v"}}
    text = json.dumps({"coord_export": 1, "znodes": znodes})
    page, dialog = visit("/counted")
    press(page, "Load")
    file = {"name": "a.json", "mimeType": "application/json", "buffer": text.encode()}
    dialog.get_by_label("File").set_input_files(file)
    press(dialog, "Preview")
    dialog.get_by_label("Do not advance sequence counters").check()
    press(dialog, "Load")
    page.get_by_text("Loaded /counted.").wait_for()
    assert app.get("/counted/queue/job-0000999999").data == b"v"


def test_an_export_continues_when_another_znode_is_selected(visit, app):
    app.create("/awaited/child", make_parents=True)
    page, _ = visit("/awaited")
    held = []
    page.route("**/v1/export/**", lambda route: held.append(route))  # noqa: PLW0108
    press(page, "Export")
    page.get_by_role("link", name="child", exact=True).click()
    page.get_by_role("navigation", name="Path").get_by_text("child").wait_for()
    with page.expect_download() as download:
        held[0].continue_()
    assert download.value.suggested_filename == "awaited.json"


def test_a_load_and_its_undo_leave_an_excluded_secret_alone(visit, app):
    app.create("/shop/db", b"x" * 400 + b"1", make_parents=True)
    app.create("/shop/secrets", b"hunter2", acl=[APP])
    znodes = {"db": {"value": "x" * 400 + "2"}, "db ": {"acl": ["sasl:other:r"]}}
    text = json.dumps({"coord_export": 1, "excluded": ["secrets", "later"], "znodes": znodes})
    page, dialog = visit("/shop")
    press(page, "Load")
    file = {"name": "a.json", "mimeType": "application/json", "buffer": text.encode()}
    dialog.get_by_label("File").set_input_files(file)
    press(dialog, "Preview")
    dialog.get_by_text("admin permission on /shop/db⟨U+0020⟩").wait_for()
    dialog.get_by_text("No znode matches the exclusion of /shop/later").wait_for()
    dialog.get_by_label("Changes").get_by_text("U+0020").wait_for()
    dialog.get_by_label("Keep the current ACLs").check()
    press(dialog, "Load")
    page.get_by_text("Loaded /shop.").wait_for()
    app.set("/shop/secrets", b"rotated")
    press(page, "Undo")
    dialog.get_by_text("1 to delete").wait_for()
    press(dialog, "Undo")
    dialog.wait_for(state="detached")
    assert sorted(app.children("/shop")) == ["db", "secrets"]


def test_a_large_file_is_refused_and_a_change_in_a_long_line_is_marked(visit, app, tmp_path):
    app.create("/long", b"x" * 2_000 + b"1")
    text = json.dumps({"coord_export": 1, "znodes": {".": {"value": "x" * 2_000 + "2"}}})
    (tmp_path / "large.json").write_text(text + " " * 2**24, "utf-8")
    (tmp_path / "small.json").write_text(text, "utf-8")
    page, dialog = visit("/long")
    press(page, "Load")
    dialog.get_by_label("File").set_input_files(tmp_path / "large.json")
    press(dialog, "Preview")
    dialog.get_by_text("This page loads files of at most 16 MiB").wait_for()
    dialog.get_by_label("File").set_input_files(tmp_path / "small.json")
    press(dialog, "Preview")
    assert dialog.locator(".added mark").inner_text() == "2"
