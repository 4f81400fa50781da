"""The page of a server that requires a login."""

from __future__ import annotations

from coord.node.gateway.auth.identity import digest_of
from coord_client.sync import connect
from tests.server.http.ui.browser.conftest import PATIENCE_MS
from tests.support.cluster.processes import HOST, ServedNode, free_port, initial_members


def test_a_user_sees_only_the_granted_subtree_until_the_account_is_deleted(chromium, tmp_path):
    """Before sign-in and after the deletion, the page shows only "Sign in required"."""
    node, http = ServedNode(1, tmp_path / "node"), f"{HOST}:{free_port()}"
    settings = ("--set", "auth.required=true", "--set", f"node.http={http}")
    secret = {"COORD_ZOOKEEPER_SUPER_DIGEST": digest_of("root:toor")}
    node.start(initial_members([node]), *settings, environment=secret)
    page = chromium.new_page()
    page.set_default_timeout(PATIENCE_MS)
    try:
        node.wait_ready()
        with connect(node.client, auth=[("digest", "root:toor")]) as root:
            page.goto(f"http://{http}/")
            page.get_by_text("Sign in required").wait_for()
            while root.call(lambda it: it.admin.status())["feature_level"] < 2:
                page.wait_for_timeout(20)
            root.create("/granted")
            root.create("/withheld")
            root.call(lambda it: it.admin.add_role("app", {"/granted": "read"}))
            root.call(lambda it: it.admin.add_user("ann", password="secret", roles=["app"]))
            page.get_by_role("main").get_by_role("button", name="Sign in").click()
            page.get_by_label("User").fill("ann")
            page.get_by_label("Password").fill("secret")
            page.keyboard.press("Enter")
            page.get_by_role("tree").get_by_text("granted").wait_for()
            page.get_by_text("only to paths below this znode").wait_for()
            assert page.get_by_text("withheld").count() == 0

            root.call(lambda it: it.admin.delete_user("ann"))
            page.get_by_text("Sign in required").wait_for()
            assert page.get_by_text("granted").count() == 0
    finally:
        page.close()
        node.kill()
