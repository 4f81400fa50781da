"""One suite for the recipes of the library and of the HTTP API, against the same real node."""

from __future__ import annotations

import asyncio
import base64
import contextlib

import pytest

from coord.model.acl import ADMIN, ALL, CREATE, DELETE, OPEN, READ, READ_ONLY
from coord.model.errors import (
    BadArgumentsError,
    CoordError,
    InvalidAclError,
    NoAuthError,
    NoNodeError,
)
from coord.model.recipe_steps import RecipeSteps
from coord.server.http.backend import lock_queue
from coord.server.http.common.forms import acl_fields
from coord_client import Acl, Group, LeaderElection, Lock, connect, digest_id, sync

PASSWORDS = {"ann": "secret", "bob": "hidden", "root": "toor"}


def users(perms, *names):
    """An ACL that gives these users the same permissions."""
    return tuple(Acl(perms, "digest", digest_id(name, PASSWORDS[name])) for name in names)


def auth(name):
    """The credentials of a user; none for an anonymous client."""
    return [("digest", f"{name}:{PASSWORDS[name]}")] if name else []


class Library:
    def __init__(self, client):
        self.client = client

    async def acquire(self, path, acl=None, kind="locks"):
        if kind == "locks":
            self.hold = await Lock(self.client, path, acl=acl).acquire()
        else:
            self.hold = await LeaderElection(self.client, path, "me", acl=acl).campaign()
        return self.hold.token

    async def release(self):
        await self.hold.release()

    async def join(self, path, name, acl=None):
        await Group(self.client, path, acl=acl).join(name)


class Http:
    def __init__(self, api, headers):
        self.api, self.headers = api, headers

    async def ask(self, method, url, acl=None, **body):
        if acl:
            body["acl"] = list(acl_fields(acl))
        answer = await self.api.ask(method, url, body or None, headers=self.headers)
        if answer.status >= 400:
            raise CoordError(answer.json["detail"])
        return answer.json

    async def acquire(self, path, acl=None, kind="locks"):
        self.url = f"/v1/{kind}{path}"
        return (await self.ask("POST", self.url, acl, wait_ms=60_000))["token"]

    async def release(self):
        await self.ask("DELETE", self.url)

    async def join(self, path, name, acl=None):
        await self.ask("POST", f"/v1/services{path}", acl, name=name)


@pytest.fixture
async def client(hosts):
    """Opens library clients."""
    async with contextlib.AsyncExitStack() as stack:
        yield lambda name=None, chroot="": stack.enter_async_context(
            connect(hosts + chroot, auth=auth(name), session_timeout_s=60)
        )


@pytest.fixture
async def root(client):
    """The superuser's client."""
    return await client("root")


@pytest.fixture(params=["library", "http"])
def user(request, api, client, monkeypatch):
    """Makes participants that use the library or HTTP."""
    monkeypatch.setattr(lock_queue, "LOOK_AGAIN_S", 0.05)

    async def make(name=None, via=request.param):
        if via == "library":
            return Library(await client(name))
        login = {}
        if name:
            secret = f"{name}:{PASSWORDS[name]}".encode()
            login["Authorization"] = "Basic " + base64.b64encode(secret).decode()
        return Http(api, login | await api.lease(60_000, headers=login))

    return make


async def acls(root, path):
    """The distinct ACLs of the subtree."""
    found = {(await root.get_acl(path))[0]}
    for name in await root.children(path):
        found |= await acls(root, f"{path}/{name}")
    return found


async def until_children(root, path, count):
    """Wait for that many children."""
    while len(await root.children(path)) != count:
        await root.sync()


async def hand_over(root, path, holder, waiter):
    """The waiter is granted the lock only after the release, with a greater token."""
    token = (await root.exists(f"{path}/holder")).mzxid
    count = len(await root.children(path))
    waiting = asyncio.create_task(waiter.acquire(path))
    await until_children(root, path, count + 1)
    for _ in range(10):  # Round trips in which a wrong grant or an error would arrive.
        await root.sync()
    assert not waiting.done()
    await holder.release()
    assert await waiting > token
    await waiter.release()
    assert await root.children(path) == []


@pytest.mark.slow
@pytest.mark.parametrize("via", ["library", "http"])
async def test_a_lock_is_exclusive_between_users_without_the_admin_permission(root, user, via):
    """Without that permission, neither user can read the other's password hash to copy the ACL."""
    await root.create("/a", acl=users(ALL & ~ADMIN, "ann", "bob"))
    ann = await user("ann")
    await ann.acquire("/a")
    await hand_over(root, "/a", ann, await user("bob", via))


@pytest.mark.slow
async def test_existing_recipes_work_under_a_read_only_parent(root, user):
    """Only creating a recipe needs a permission on the parent."""
    for path in ("/locks/a", "/locks/g"):
        await root.create(path, make_parents=True)
    await root.set_acl("/locks", READ_ONLY)
    first = await user()
    await first.acquire("/locks/a")
    await hand_over(root, "/locks/a", first, await user())
    await first.join("/locks/g", "web")
    with pytest.raises(CoordError, match="ACL"):
        await first.acquire("/locks/new")


@pytest.mark.slow
@pytest.mark.parametrize("source", ["parent", "redacted parent", "argument"])
async def test_every_znode_of_a_recipe_is_protected(root, client, user, source):
    """Parents, paths, contenders, holders and members all get the ACL."""
    acl = users(ALL & ~ADMIN if source == "redacted parent" else ALL, "ann", "bob")
    given = acl if source == "argument" else None
    if given is None:
        await root.create("/app", acl=acl)
    ann, outsider = await user("ann"), await client()
    await ann.acquire("/app/x/y/lock", given)
    await ann.acquire("/app/leader", given, "elections")
    await ann.join("/app/z/group", "web", given)
    assert await acls(root, "/app") == {acl}
    with pytest.raises(NoAuthError):
        await outsider.set("/app/leader/holder", b"")


async def test_a_lock_under_a_create_only_parent_can_be_used(root, user):
    """A plain copy of the parent's ACL would allow no release."""
    await root.create("/locks", acl=users(CREATE, "ann", "bob"))
    ann = await user("ann")
    await ann.acquire("/locks/a")
    assert await acls(root, "/locks/a") == {users(READ | CREATE | DELETE, "ann", "bob")}
    await hand_over(root, "/locks/a", ann, await user("bob"))


async def test_a_member_can_update_itself_without_write_on_the_group(root, client, user):
    """Only the member itself gains WRITE."""
    await root.create("/app", acl=(Acl(READ | CREATE | DELETE, "world", "anyone"),))
    await (await user("ann")).join("/app/g", "ann")
    await (await user()).join("/app/g", "anonymous")
    await (await client("ann")).set("/app/g/ann", b"new")
    anonymous = await client()
    await anonymous.set("/app/g/anonymous", b"new")
    with pytest.raises(NoAuthError):
        await anonymous.set("/app/g/ann", b"other")


async def test_a_user_added_later_waits_for_a_holder_it_cannot_read(root, user):
    """The holder's znodes keep the ACL that they were created with."""
    ann = await user("ann")
    await ann.acquire("/a", users(ALL, "ann"))
    await root.set_acl("/a", users(ALL, "ann", "bob"))
    await hand_over(root, "/a", ann, await user("bob"))


async def test_a_holder_whose_contender_was_deleted_keeps_the_lock(root, user):
    """Only the holder znode determines who has the lock."""
    first = await user()
    await first.acquire("/a")
    await root.delete("/a/c-0000000000")
    await hand_over(root, "/a", first, await user())


@pytest.mark.slow
@pytest.mark.parametrize("step", ["enqueue", "position", "grant"])
async def test_acquire_fails_and_cleans_up_if_a_kazoo_contender_appears(
    root, user, monkeypatch, step
):
    """The contender may appear at any step, even between the last listing and the grant."""
    foreign, original = f"{'0' * 32}__lock__0000000000", getattr(RecipeSteps, step)

    async def after_kazoo(*arguments, **options):
        await root.create(f"/a/{foreign}")
        return await original(*arguments, **options)

    await (await Lock(root, "/a").acquire()).release()
    if step != "enqueue":  # A free lock skips the later steps.
        monkeypatch.setattr("coord.model.recipe_steps._COMBINED_DATA_BYTES_MAX", -1)
    monkeypatch.setattr(RecipeSteps, step, after_kazoo)
    with pytest.raises(CoordError, match="kazoo"):
        await (await user()).acquire("/a")
    await until_children(root, "/a", 1)
    assert await root.children("/a") == [foreign]


async def test_an_acl_that_locks_the_caller_out_is_an_error(root, user):
    """The contender is removed, and not created again in a loop."""
    await root.create("/a")
    with pytest.raises(CoordError, match="ACL"):
        await (await user("ann")).acquire("/a", users(ALL, "bob"))
    await until_children(root, "/a", 0)


async def test_the_inherit_acl_scheme_never_reveals_password_hashes(root, client):
    """The creator cannot give itself ADMIN on the copied ACL."""
    await root.create("/a", acl=users(ALL & ~ADMIN, "ann", "bob"))
    ann, copy = await client("ann"), (Acl(READ, "inherit", "caller"),)
    for acl in ((Acl(ADMIN, "inherit", "caller"),), copy + users(ADMIN, "ann")):
        with pytest.raises(InvalidAclError):
            await ann.create("/a/b", acl=acl)
    with pytest.raises(NoNodeError):
        await ann.create("/a/b/c", acl=copy)
    await ann.create("/a/b", acl=copy)
    assert [entry.id for entry in (await ann.get_acl("/a/b"))[0]] == ["ann:x", "bob:x"]


async def test_a_lock_that_creates_the_chroot_inherits_the_acl_from_above_it(root, client):
    await root.create("/app", acl=users(ALL, "ann"))
    async with Lock(await client("ann", "/app/x"), "/a") as hold:
        assert hold.path == "/a/holder"
        assert await acls(root, "/app") == {users(ALL, "ann")}
    assert await root.children("/app/x/a") == []


async def test_default_acl_applies_to_every_way_of_creating(root, hosts):
    """An explicit ACL and the ACL of an existing recipe take precedence."""
    await root.create("/app")
    await root.create("/shared")

    def work():
        mine = [Acl(ALL, "auth", "")]
        with sync.connect(hosts, auth=auth("ann"), default_acl=mine, session_timeout_s=60) as ann:
            ann.create("/app/a/b", make_parents=True)
            ann.put("/app/c/d", b"", make_parents=True)
            ann.transaction().create("/app/e").commit()
            ann.lock("/app/f/lock").acquire()
            ann.group("/app/g").join("web")
            for name in "acefg":
                assert ann.call(lambda c, n=name: acls(c, f"/app/{n}")) == {users(ALL, "ann")}
            ann.create("/open", acl=OPEN)
            ann.lock("/shared").acquire()
            assert ann.get_acl("/open")[0] == ann.get_acl("/shared/holder")[0] == OPEN

    await asyncio.to_thread(work)


@pytest.mark.parametrize("acl", [(), "world:anyone:r", OPEN[0], [("r", "world", "anyone")]])
def test_a_malformed_default_acl_is_refused_by_connect(acl):
    with pytest.raises(BadArgumentsError, match="non-empty list"):
        connect("127.0.0.1:1", default_acl=acl)
