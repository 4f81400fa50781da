"""Users and tokens over HTTP: Basic, Bearer, the login cookie and event streams."""

from __future__ import annotations

import aiohttp
import pytest

from coord.model.passwords import token_id
from coord.node.gateway.auth import throttle
from tests.server.http.api.conftest import ANN, ROOT
from tests.support.node import zookeeper as zk
from tests.support.node.accounts import REQUIRED, change, logged_in
from tests.support.node.single import create

pytestmark = pytest.mark.parametrize("api", [REQUIRED], indirect=True)


@pytest.fixture
def root(api):
    """The superuser's connection. The user ann can write /a/app and read /b."""
    peer = logged_in(api.single, b"root:toor")
    for path in ("/a", "/a/app", "/a/app/x1", "/a/x2", "/b", "/b/x3", "/x4"):
        peer.call(create(path))
    change(peer, "add_role", role="app", grants=[["/a/app", "write"], ["/b", "read"]])
    change(peer, "add_user", name="ann", password="secret", add_roles=["app"])
    return peer


def bearer(token):
    """The header."""
    return {"Authorization": f"Bearer {token}"}


@pytest.mark.slow
async def test_a_past_listing_outside_the_grants_is_refused_with_a_role_error(api, root):
    """The ACL is open, so the message must not blame the ACL."""
    revision = root.call(create("/later")).revision
    refused = await api.ask("GET", f"/v1/children/a?revision={revision}", headers=ANN)

    assert refused.status == 403
    assert "no role of this user grants read access to /a" in str(refused.json)


async def test_previews_stay_within_the_grants(api, root):
    """/a can be listed, because it leads to a grant, but its value cannot be read."""
    page = await api.get("/v1/children/?previews&child=a&child=b&child=x4", headers=ANN)
    shown = [(bool(it["stat"]), bool(it["value_preview"])) for it in page["children"]]
    assert shown == [(True, False), (True, True), (False, False)]


@pytest.mark.slow
async def test_a_preview_labels_a_value_as_large_only_if_the_user_can_read_it(api, root):
    writer = zk.roomy_client(api.single)
    writer.ok(zk.auth("digest", b"root:toor"))
    for path in ("/a", "/b"):
        revision = writer.ok(zk.put(path, b"x" * 3_000_000)).zxid
    page = await api.get("/v1/children/?previews&child=a&child=b", headers=ANN)
    assert [it["value_preview"] for it in page["children"]] == [None, {"kind": "large"}]
    past = await api.get(f"/v1/children/?previews&child=b&revision={revision}", headers=ROOT)
    assert past["children"][0]["value_preview"] == {"kind": "large"}


async def test_listing_and_search_above_the_grants_return_only_the_granted_subtrees(api, root):
    listed = await api.get("/v1/children/a", headers=ANN)
    found, query = [], {"q": "x", "limit": 1}
    while True:
        page = await api.get("/v1/search", params=query, headers=ANN)
        found += [it["path"] for it in page["found"]]
        if not page["more"]:
            break
        query["after"] = page["next"]

    assert [it["name"] for it in listed["children"]] == ["app"]
    assert found == ["/a/app/x1", "/b/x3"]


async def test_revoking_a_token_ends_its_streams(api, root):
    """A watch and the web UI's feed end, and later requests get 401."""
    token = change(root, "create_token", name="ann")
    urls = ("/v1/watch/a/app", "/page/feed?dir=/b")
    streams = [await api.client.get(api.url(url), headers=bearer(token)) for url in urls]
    assert [it.status for it in streams] == [200, 200]
    change(root, "revoke_token", id=token_id(token.encode()))
    root.call(create("/b/later"))

    for stream in streams:
        async with stream:
            assert b"later" not in await stream.read()
    assert (await api.refused("GET", "/metrics", headers=bearer(token))).status == 401


@pytest.mark.parametrize(("access", "statuses"), [("backup", [200, 403]), ("read", [403, 200])])
async def test_a_backup_needs_the_backup_grant(api, root, access, statuses):
    """Reading every znode is not enough, and the grant does not allow reading one."""
    change(root, "add_role", role="jobs", grants=[["/", access]])
    change(root, "add_user", name="job", add_roles=["jobs"])
    headers = bearer(change(root, "create_token", name="job"))

    async with api.client.get(api.url("/v1/backup"), headers=headers) as backup:
        has_data = b"x3" in await backup.read()
    read = await api.ask("GET", "/v1/nodes/b", headers=headers)

    assert [backup.status, read.status] == statuses
    assert has_data is (access == "backup")


async def test_a_session_survives_token_rotation(api, root):
    """Both tokens belong to the same user."""
    old, new = (bearer(change(root, "create_token", name="ann")) for _ in range(2))
    lease = await api.lease(headers=old)

    assert (await api.get("/v1/nodes/b", headers=new | lease))["path"] == "/b"


async def test_a_password_change_signs_the_browser_out(api, root):
    async with aiohttp.ClientSession(cookie_jar=aiohttp.CookieJar(unsafe=True)) as api.client:
        assert (await api.get("/v1/login"))["required"] is True
        login = await api.post("/v1/login", {"user": "ann", "password": "secret"})
        assert (login["user"], login["required"], login["super"]) == ("ann", False, False)
        await api.get("/v1/nodes/b")
        change(root, "update_user", name="ann", password="")

        assert (await api.refused("GET", "/v1/nodes/b")).status == 401
        assert (await api.get("/v1/login"))["required"] is True


async def test_failed_logins_are_throttled_by_the_client_address_behind_a_proxy(
    api, root, monkeypatch
):
    """Only the last X-Forwarded-For entry counts: the client controls the others."""
    monkeypatch.setattr(
        throttle, "PER_USER", throttle.PER_USER._replace(burst=1, interval_ms=10**9)
    )

    async def status(password, forwarded):
        headers = {"X-Forwarded-For": forwarded, "X-Forwarded-Proto": "https"}
        body = {"user": "ann", "password": password}
        return (await api.ask("POST", "/v1/login", body, headers=headers)).status

    assert await status("guess", "192.0.2.1") == 401
    assert await status("secret", "192.0.2.2, 192.0.2.1") == 429
    assert await status("secret", "192.0.2.2") == 200


async def test_a_recursive_delete_above_the_grants_fails_as_a_transaction(api, root):
    """The error names no child, and nothing is deleted."""
    refused = await api.refused("DELETE", "/v1/nodes/a?recursive=true", headers=ANN)

    assert (refused.status, refused.json["results"]) == (412, [{"code": "no-auth"}])
    assert "x2" not in str(refused.json)
    assert (await api.get("/v1/nodes/a/app/x1", headers=ANN))["path"] == "/a/app/x1"


@pytest.mark.parametrize(("folder", "status"), [("own", 200), ("other", 403)])
async def test_only_an_admin_grant_loads_children_that_a_files_acl_forbids(
    api, root, folder, status
):
    change(root, "add_role", role="owner", grants=[["/a/app/own", "admin"]])
    change(root, "add_user", name="cat", password="secret", add_roles=["app", "owner"])
    headers = bearer(change(root, "create_token", name="cat"))
    znodes = {folder: {"acl": ["world:anyone:r"]}, f"{folder}/key": {}}
    file = {"coord_export": 1, "znodes": znodes}
    reply = await api.ask("PUT", "/v1/revert/a/app?recursive&dry_run", json=file, headers=headers)
    assert reply.status == status
