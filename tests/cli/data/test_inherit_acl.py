"""The ACL of the znodes that commands create, and the warnings of ``coord acl set``."""

from __future__ import annotations

import json

import pytest

from coord.model.acl import ADMIN, ALL, CREATE, DELETE, OPEN, READ, WRITE, Acl
from coord_client import digest_id, sync
from tests.cli.data.revert_world import World

ANN = Acl(ALL, "digest", digest_id("ann", "pw"))
BOB = Acl(ALL, "digest", digest_id("bob", "pw"))
AS_ANN, AS_BOB = {"COORD_AUTH": "digest:ann:pw"}, {"COORD_AUTH": "digest:bob:pw"}
DROP_BOX = (ANN, Acl(CREATE, "world", "anyone"))
CREATES = [
    ["create", "/app/a", "v"],
    ["create", "--parents", "/app/a/b/c"],
    ["create", "--parents", "--sequential", "/app/a/"],
    ["create", "--container", "/app/a"],
    ["set", "--create", "/app/a", "v"],
    ["set", "--create", "--parents", "/app/a/b", "v"],
    ["txn", "create /app/a v"],
    ["txn", "create /app/a", "create /app/a/b", "create -s /app/", "check /", "check /"],
]


@pytest.fixture
def world(coord_cluster):
    """Only ann may use /app."""
    with sync.connect(coord_cluster.hosts, auth=[("digest", "ann:pw")]) as client:
        client.create("/app", acl=[ANN])
        yield World(coord_cluster.hosts, client)


def acls_below(world, path="/app"):
    return {acl for name, (_, acl) in world.tree(path).items() if name != path}


@pytest.mark.slow
@pytest.mark.parametrize("argv", CREATES, ids=" ".join)
@pytest.mark.parametrize(
    ("flags", "acl"), [([], (ANN,)), (["--inherit-acl"], (ANN,)), (["--no-inherit-acl"], OPEN)]
)
def test_every_new_znode_follows_its_parent_unless_told_not_to(world, argv, flags, acl):
    assert not world.run(*argv, *flags, **AS_ANN).stderr
    assert acls_below(world) == {acl}


def test_no_lockout_warning_unless_the_create_locks_the_caller_out(world):
    world.client.create("/app/old")
    world.client.create("/open")

    assert not world.run("create", "-p", "/open/a/b", "--inherit-acl").stderr
    for path, code in (("/app/old", 1), ("/app/denied", 1), ("/app/no/a", 4)):
        assert "warning" not in world.run("create", path, "--inherit-acl", code=code).stderr


def test_the_json_option_formats_the_warning_as_json(world):
    world.client.set_acl("/app", DROP_BOX)
    result = world.run("create", "/app/a", "--inherit-acl", "--json")

    assert "you will not be able" in json.loads(result.stderr)["warning"]


def test_an_error_and_a_warning_are_printed_as_one_json_value(world):
    world.client.set_acl("/app", DROP_BOX)
    result = world.run("txn", "check / 7", "create /app/a", "--inherit-acl", "--json", code=1)
    failure = json.loads(result.stderr)

    assert failure["error"]["definite"]
    assert "you will not be able" in failure["warnings"][0]


@pytest.mark.slow
@pytest.mark.parametrize("perms", [CREATE, CREATE | READ], ids=["unreadable", "masked"])
@pytest.mark.parametrize(
    "argv", [["create", "-p", "/app/a/b"], ["txn", "create /app/a", "create /app/a/b", "check /"]]
)
@pytest.mark.parametrize(
    ("flags", "added"), [([], READ | WRITE | CREATE | DELETE), (["--inherit-acl"], READ | WRITE)]
)
def test_a_hidden_acl_is_copied_without_locking_the_user_out(world, perms, argv, flags, added):
    parent = (ANN, BOB._replace(perms=perms))
    world.client.set_acl("/app", parent)

    assert not world.run(*argv, *flags, **AS_BOB).stderr
    assert acls_below(world) == {(*parent, BOB._replace(perms=added))}


def test_an_anonymous_caller_gets_the_exact_parent_acl_and_a_lockout_warning(world):
    world.client.set_acl("/app", DROP_BOX)

    assert "you will not be able" in world.run("create", "/app/a", "--inherit-acl").stderr
    assert acls_below(world) == {DROP_BOX}


@pytest.mark.parametrize("flags", [[], ["--inherit-acl"]])
def test_a_transaction_that_cannot_keep_an_acl_writes_nothing(world, flags):
    acl = (ANN, BOB._replace(perms=READ))
    world.client.set_acl("/app", acl)
    argv = ["txn", "delete /app", "create /app new"]

    assert "admin permission" in world.run(*argv, *flags, code=1, **AS_BOB).stderr
    assert world.tree() == {"/app": (b"", acl)}


@pytest.mark.parametrize("flags", [[], ["--inherit-acl"]])
def test_a_transaction_that_replaces_a_znode_keeps_its_acl(world, flags):
    world.run("txn", "delete /app", "create /app new", "create /app/a", *flags, **AS_ANN)

    assert world.tree() == {"/app": (b"new", (ANN,)), "/app/a": (b"", (ANN,))}


def test_a_sequential_znode_does_not_get_the_acl_of_a_deleted_namesake(world):
    world.client.create("/app/n0", acl=[ANN, Acl(READ, "world", "anyone")])

    world.run("txn", "delete /app/n0", "create -s /app/n", "--inherit-acl", **AS_ANN)

    assert acls_below(world) == {(ANN,)}


def test_replacing_a_znode_that_has_its_parents_acl_needs_no_admin(world):
    acl = (ANN, BOB._replace(perms=ALL & ~ADMIN))
    world.client.set_acl("/app", acl)
    world.client.create("/app/a")

    world.run("txn", "delete /app/a", "create /app/a new", **AS_BOB)

    assert world.tree()["/app/a"] == (b"new", acl)


@pytest.mark.parametrize("flags", [[], ["--inherit-acl"]])
def test_a_parent_above_the_chroot_is_followed_too(world, flags):
    world.run("create", "-p", "/a/b", *flags, chroot="/app/safe", **AS_ANN)

    assert {acl for _, acl in world.tree("/app/safe").values()} == {(ANN,)}


def test_acl_set_warns_if_it_grants_more_than_the_old_acl_or_the_parent(world):
    world.client.create("/app/a", acl=[ANN])
    world.client.create("/app/open", acl=OPEN)

    def said(*argv):
        return world.run("acl", "set", *argv, **AS_ANN).stderr

    assert "more open than it was: world:anyone:r" in said(
        "/app/a", "auth::cdrwa", "world:anyone:r"
    )
    assert "more than /app: world:anyone:r" in said("/app/open", "auth::cdrwa", "world:anyone:r")
    assert not said("/app/a", "auth::cdrwa")
    assert not said("/app/open", "--inherit-acl")
    assert acls_below(world) == {(ANN,)}
    assert "no entry grants admin (a) to you" in said("/app", f"digest:{BOB.id}:cdrwa")


def test_acl_set_does_not_copy_masked_hashes(world):
    world.client.create("/app/a", acl=OPEN)
    world.client.set_acl("/app", (ANN, Acl(READ, "world", "anyone")))

    assert "admin permission" in world.run("acl", "set", "/app/a", "--inherit-acl", code=1).stderr
    world.run("acl", "set", "/app/a", code=2)
    world.run("acl", "set", "/app/a", "world:anyone:r", "--inherit-acl", code=2)
    assert acls_below(world) == {OPEN}


@pytest.mark.parametrize("inherit", [False, True])
def test_an_anonymous_mirror_push_gives_no_permission_to_others(world, tmp_path, inherit):
    parent = (ANN, Acl(CREATE | READ, "world", "anyone"))
    world.client.set_acl("/app", parent)
    (tmp_path / "a").write_text("v")
    flags = ["--inherit-acl"] if inherit else []
    result = world.run("mirror", "push", tmp_path, "/app", "--once", *flags)

    own = () if inherit else (Acl(READ | WRITE | CREATE | DELETE, "ip", "127.0.0.1"),)
    assert "warning" not in result.stderr
    assert acls_below(world) == {(*parent, *own)}
