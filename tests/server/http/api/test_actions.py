"""``/page/actions`` lists for the web UI exactly the changes that the server would accept."""

from __future__ import annotations

import pytest

from coord.model import requests as rq
from coord.model.acl import OPEN, READ_ONLY
from coord.model.errors import NoAuthError
from tests.server.http.api.conftest import ANN
from tests.support.node.accounts import REQUIRED, change, logged_in
from tests.support.node.single import create, put

pytestmark = pytest.mark.parametrize("api", [REQUIRED], indirect=True)

ACLS = {"/app": OPEN, "/app/open": OPEN, "/app/fixed": READ_ONLY, "/app/fixed/open": OPEN}


def user_with(api, grants):
    """A client of ann. Each znode of ACLS has the child "old"."""
    root = logged_in(api.single, b"root:toor")
    change(root, "add_role", role="own", grants=grants)
    change(root, "add_user", name="ann", password="secret", add_roles=["own"])
    for path, acl in ACLS.items():
        assert (
            root.call(rq.Multi((rq.Create(path, b"", acl, 0, 0), create(f"{path}/old")))).code == 0
        )
    return logged_in(api.single, b"ann:secret")


async def actions(api, *paths):
    found = await api.get("/page/actions", params={"path": paths}, headers=ANN)
    return dict(zip(paths, map(set, found["actions"]), strict=True))


@pytest.mark.slow
@pytest.mark.parametrize(
    "grants",
    [[["/", "read"]], [["/app", "write"]], [["/app", "write-acl"]], [["/app/fixed", "admin"]]],
)
async def test_an_action_is_listed_if_its_write_is_not_denied(api, grants):
    ann = user_with(api, grants)
    for path in ("/app/open", "/app/fixed", "/app/fixed/open"):
        writes = {
            "edit": put(path, b""),
            "edit_acl": rq.SetAcl(path, ACLS[path], -1),
            "delete": rq.Delete(path, -1),  # It has a child, so it stays.
            "create_children": create(f"{path}/new"),
            "delete_children": rq.Delete(f"{path}/old", -1),
        }
        listed = await actions(api, path, f"{path}/new")
        accepted = {name for name, it in writes.items() if ann.call(it).code != NoAuthError.code}
        assert listed[path] - {"copy", "edit_below"} == accepted, path
        assert ("create" in listed[f"{path}/new"]) == ("create_children" in accepted)
        assert ("copy" in listed[path]) == (grants != [["/", "read"]])


async def test_a_granted_path_can_be_created_from_its_parent(api):
    user_with(api, [["/app/new", "write"], ["/other/new", "read"]])
    assert await actions(api, "/app", "/other") == {
        "/app": {"create_children", "copy"},
        "/other": {"copy"},
    }
    assert (await api.refused("GET", "/page/actions?path=app", headers=ANN)).status == 400


@pytest.mark.parametrize("grant", ["read", "write"])
async def test_edit_below_is_listed_for_a_read_only_znode_with_writable_children(api, grant):
    """Otherwise the UI would hide Restore and Load, although the server would accept them."""
    ann = user_with(api, [["/", grant]])
    assert (ann.call(put("/app/fixed/open", b"")).code == 0) == (grant == "write")
    listed = await actions(api, "/app/fixed", "/app/fixed/old")
    assert ("edit_below" in listed["/app/fixed"]) == (grant == "write")
    assert "edit_below" not in listed["/app/fixed/old"]
