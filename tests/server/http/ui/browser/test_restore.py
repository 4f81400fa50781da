"""Undoing changes in the browser, as an administrator and as a user with limited grants."""

from __future__ import annotations

import subprocess
import sys
from types import SimpleNamespace

import pytest
from kazoo.client import KazooClient

from coord.node.gateway.auth.identity import digest_of
from coord_client.sync import connect
from tests.server.http.ui.browser.conftest import PATIENCE_MS
from tests.support.cluster.processes import HOST, ServedNode, free_port, initial_members

CONFIG = {"": b"", "/db": b"host=prod", "/db/pool": b'{"size": 8}', "/<b>flags": b"\xff\x00"}


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    """The user "confined" has all rights below /apps and no others."""
    node, http = ServedNode(1, tmp_path_factory.mktemp("restore")), f"{HOST}:{free_port()}"
    secret = {"COORD_ZOOKEEPER_SUPER_DIGEST": digest_of("root:toor")}
    node.start(initial_members([node]), "--set", f"node.http={http}", environment=secret)
    try:
        node.wait_ready()
        with connect(node.client, auth=[("digest", "root:toor")]) as root:
            while root.call(lambda it: it.admin.status())["feature_level"] < 2:
                root.sync()
            root.create("/apps")
            root.call(lambda it: it.admin.add_role("apps", {"/apps": "admin"}))
            for name, role in (("administrator", "admin"), ("confined", "apps")):
                root.call(lambda it, n=name, r=role: it.admin.add_user(n, password="pw", roles=[r]))
            yield SimpleNamespace(root=root, hosts=node.client, http=http)
    finally:
        node.kill()


@pytest.fixture(params=["administrator", "confined"])
def user(request, chromium, server):
    """A page that is not signed in yet, and an application's configuration."""
    page = chromium.new_page()
    page.set_default_timeout(PATIENCE_MS)
    errors = []
    page.on("pageerror", lambda error: errors.append(str(error)))
    name = request.node.name.replace("[", "-").removesuffix("]")
    for below, value in CONFIG.items():
        server.root.create(f"/apps/{name}{below}", value)
    page.goto(f"http://{server.http}/#/tree/apps")
    yield SimpleNamespace(page=page, login=request.param, name=name, path=f"/apps/{name}")
    page.close()
    assert not errors


def press(page, name):
    """Use a button by keyboard."""
    scope = page.get_by_role("dialog") if page.get_by_role("dialog").count() else page
    button = scope.get_by_role("button", name=name, exact=True).and_(page.locator(":enabled"))
    button.press("Enter")


def sign_in(user):
    """Sign in through the dialog that a restore opens first."""
    user.page.get_by_label("User").fill(user.login)
    user.page.get_by_label("Password").fill("pw")
    user.page.keyboard.press("Enter")
    user.page.get_by_role("dialog", name="Restore").wait_for()


def confirm(user):
    """Confirm the restore, and wait until the focus is on the restored znode."""
    press(user.page, "Restore")
    user.page.get_by_text("Restored /apps").wait_for()
    user.page.wait_for_function("() => document.activeElement.id === 'tab-panel'")


def config(server, user):
    """The current values, to compare with CONFIG."""
    return {below: server.root.get(user.path + below).data for below in CONFIG}


@pytest.mark.parametrize("tool", ["coord", "kazoo"])
def test_a_recursive_delete_is_found_and_undone(server, user, tool):
    """The user never sees or chooses a revision."""
    page = user.page
    page.get_by_role("tab", name="Deleted").click()
    if tool == "coord":
        command = ["delete", "-r", user.path, "--hosts", server.hosts]
        subprocess.run([sys.executable, "-m", "coord", *command], check=True)
    else:
        kazoo = KazooClient(server.hosts)
        kazoo.start()
        kazoo.delete(user.path, recursive=True)
        kazoo.stop()
        kazoo.close()

    press(page, f"Restore {user.name}")
    sign_in(user)
    page.get_by_text("4 to create").wait_for()
    page.get_by_role("dialog").get_by_text("/<b>flags").wait_for()
    page.locator("summary", has_text="/db/pool").press("Enter")
    page.get_by_role("dialog").get_by_text('"size": 8').wait_for()
    confirm(user)

    assert config(server, user) == CONFIG


def test_a_restore_can_include_the_earlier_deletes_of_another_session(server, user):
    """The dialog first warns that those znodes would stay deleted."""
    page = user.page
    with connect(server.hosts) as other:
        other.delete(f"{user.path}/db", recursive=True)
        other.set(user.path, b"meanwhile")
    server.root.delete(user.path, recursive=True)
    page.get_by_role("tab", name="Deleted").click()
    press(page, f"Restore {user.name}")
    sign_in(user)
    page.get_by_text("2 to create").wait_for()
    page.get_by_text("2 other znodes were deleted earlier, and would stay deleted").wait_for()

    press(page, "Include earlier deletes")
    page.get_by_text("4 to create").wait_for()
    assert not page.get_by_text("would stay deleted").count()
    confirm(user)

    assert config(server, user) == {**CONFIG, "": b"meanwhile"}


def test_the_past_tree_restores_all_deleted_children(server, user):
    """Each child was deleted by a different session."""
    page = user.page
    for below in ("/<b>flags", "/db/pool", "/db"):
        with connect(server.hosts) as other:
            other.delete(user.path + below)
    page.goto(f"http://{server.http}/#/tree{user.path}?tab=deleted")
    page.get_by_role("link", name="past tree").press("Enter")
    press(page, "Restore")
    sign_in(user)
    page.get_by_text("3 to create").wait_for()
    confirm(user)

    assert config(server, user) == CONFIG


def test_a_value_is_restored_unless_it_changes_meanwhile(server, user):
    """After a concurrent change, the dialog shows the new diff."""
    page, path = user.page, f"{user.path}/db"
    good = server.root.get(path).stat.mzxid
    server.root.set(path, b"host=test")
    page.goto(f"http://{server.http}/#/tree{path}?tab=history")
    press(page, f"Restore revision {good}")
    sign_in(user)
    dialog = page.get_by_role("dialog")
    dialog.locator(".removed", has_text="host=test").wait_for()
    dialog.locator(".added", has_text="host=prod").wait_for()

    server.root.set(path, b"host=other")
    press(page, "Restore")
    dialog.get_by_text("nothing was restored").wait_for()
    dialog.locator(".removed", has_text="host=other").wait_for()
    assert server.root.get(path).data == b"host=other"

    dialog.get_by_label("I have read the new difference").press("Space")
    confirm(user)
    assert config(server, user) == CONFIG


def test_a_repeated_request_is_not_blamed_on_another_client(server, user):
    """A proxy sends the request twice, and passes on the second answer."""
    page = user.page
    server.root.delete(user.path, recursive=True)

    def repeat(route):
        route.fetch()
        route.continue_()

    page.route(f"**/v1/revert{user.path}", repeat)
    page.get_by_role("tab", name="Deleted").click()
    press(page, f"Restore {user.name}")
    sign_in(user)
    press(page, "Restore")

    page.get_by_text("There is nothing to restore").wait_for()
    assert "Another client" not in page.get_by_role("alert").inner_text()
    assert config(server, user) == CONFIG


def test_a_restore_to_a_partly_deleted_state_offers_the_revision_before_the_deletes(server, user):
    page = user.page
    server.root.delete(f"{user.path}/db/pool")
    middle = server.root.sync()
    server.root.delete(user.path, recursive=True)
    page.goto(f"http://{server.http}/#/tree{user.path}?at={middle}")
    press(page, "Restore")
    sign_in(user)
    page.get_by_text("3 to create").wait_for()
    press(page, "Go back to before the first delete")
    page.get_by_text("4 to create").wait_for()
    confirm(user)

    assert config(server, user) == CONFIG
    page.get_by_text("This is the tree as of").wait_for(state="detached")


def test_a_large_restore_warns_first_and_can_be_undone_if_it_stops(server, user):
    """A hard quota stops its second transaction."""
    page, root = user.page, server.root
    for batch in "ab":
        with root.transaction() as txn:
            for number in range(520):
                txn.create(f"{user.path}/{batch}{number}")
    root.delete(user.path, recursive=True)
    root.put(f"/zookeeper/quota{user.path}/zookeeper_stats", b"count=0,bytes=0", make_parents=True)
    root.put(f"/zookeeper/quota{user.path}/zookeeper_limits", b"countHardLimit=1010")
    page.goto(f"http://{server.http}/#/tree{user.path}?tab=history")
    page.get_by_role("button", name="Undo the delete").press("Enter")
    sign_in(user)
    page.get_by_text("it is not atomic").wait_for()
    page.get_by_text("and 544 more changes").wait_for()
    press(page, "Show all 1,044")
    page.locator(".changes > li").nth(1043).wait_for()

    press(page, "Restore")
    page.get_by_text("incomplete after 1,000 of 1,044 operations").wait_for()
    assert "failed" not in page.get_by_role("alert").inner_text()
    page.get_by_text("44 to create").wait_for()
    press(page, "Undo the applied part")
    page.get_by_text("1,000 to delete").wait_for()
    press(page, "Undo")
    page.get_by_text("Undid the changes to /apps").wait_for()

    assert root.exists(user.path) is None


@pytest.mark.parametrize("user", ["confined"], indirect=True)
def test_300_deletes_among_other_writes_are_listed_and_undone(server, user):
    """The undo must include the deletes before the last write, and must keep the new job."""
    page, root = user.page, server.root
    names = [f"n{it}" for it in range(296)]
    with root.transaction() as txn:
        for name in names:
            txn.create(f"{user.path}/{name}")
    with connect(server.hosts) as other:
        for name in names:
            root.delete(f"{user.path}/{name}")
            if name.endswith("5"):
                other.set(user.path, b"busy")
        root.delete(user.path, recursive=True)
    page.goto(f"http://{server.http}/#/tree{user.path}?tab=deleted")
    press(page, "Older deletes")
    page.get_by_text("Deleted children 201 to 298.").wait_for()
    page.get_by_role("link", name="n0", exact=True).wait_for()
    press(page, "Restore together")
    sign_in(user)
    page.get_by_text("300 to create").wait_for()
    press(page, "Cancel")

    page.goto(f"http://{server.http}/#/tree/apps?tab=deleted")
    press(page, f"Restore {user.name}")
    page.get_by_text("300 to create").wait_for()
    assert not page.get_by_text("would stay deleted").count()
    root.create(f"{user.path}/job", make_parents=True)
    page.get_by_label("Only create missing").uncheck()
    page.get_by_text("299 to create, 1 to change, 1 to delete").wait_for()
    page.get_by_label("Only create missing").check()
    confirm(user)

    assert config(server, user) == CONFIG
    assert set(root.children(user.path)) > {*names, "job"}


def test_a_subtree_is_copied(server, user):
    """An invalid path can be corrected in the dialog."""
    page = user.page
    page.goto(f"http://{server.http}/#/tree{user.path}")
    press(page, "Sign in to change")
    page.get_by_label("User").fill(user.login)
    page.get_by_label("Password").fill("pw")
    page.keyboard.press("Enter")
    page.get_by_role("button", name="Copy", exact=True).click()
    page.get_by_label("New path").fill("/apps/../x")
    press(page, "Preview")
    page.get_by_text("The path must start with").wait_for()
    user.path += " <i>?%"
    page.get_by_label("New path").fill(user.path)
    press(page, "Preview")
    page.get_by_text("4 to create").wait_for()
    assert not page.get_by_text("already exists").count()
    press(page, "Copy")
    page.get_by_text("Copied to /apps").wait_for()

    assert config(server, user) == CONFIG
    page.goto(f"http://{server.http}/#/tree/apps/{user.name}/db")
    page.get_by_text("host=prod").wait_for()
    page.get_by_role("button", name="Copy", exact=True).click()
    page.get_by_label("New path").fill(user.path)
    press(page, "Preview")
    page.get_by_text("already exists. The copy is merged into it").wait_for()


@pytest.mark.parametrize("user", ["confined"], indirect=True)
def test_a_copy_says_that_roles_belong_to_paths(server, user):
    page = user.page
    page.goto(f"http://{server.http}/#/tree{user.path}")
    page.get_by_role("navigation", name="Path").get_by_text(user.name).wait_for()
    press(page, "Sign in")
    page.get_by_label("User").fill(user.login)
    page.get_by_label("Password").fill("pw")
    page.keyboard.press("Enter")
    page.get_by_role("dialog").wait_for(state="detached")
    press(page, "Copy")
    press(page, "Preview")
    page.get_by_text("Roles belong to paths").wait_for()
