"""``--inherit-acl``, and the warning when a znode becomes more open than its parent."""

from __future__ import annotations

import json

import pytest

from coord.model.acl import ALL, CREATE, OPEN, READ, WRITE, Acl
from coord_client import digest_id, sync
from tests.cli.data.revert_world import World, on_terminal

ANN = Acl(ALL, "digest", digest_id("ann", "pw"))
BOB = Acl(ALL, "digest", digest_id("bob", "pw"))
AS_ANN, AS_BOB = {"COORD_AUTH": "digest:ann:pw"}, {"COORD_AUTH": "digest:bob:pw"}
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
def test_a_non_interactive_create_under_a_protected_parent_warns_and_stays_open(world, argv):
    """The new znode gets the open ACL, as in earlier releases."""
    warned = world.run(*argv, **AS_ANN)
    assert acls_below(world) == {OPEN}
    assert warned.stderr.count("will be open to everyone, unlike /app (digest:ann:x:cdrwa)") == 1
    assert "--inherit-acl" in warned.stderr
    assert "warning" not in warned.stdout

    for name in world.client.children("/app"):
        world.client.delete(f"/app/{name}", recursive=True)
    assert not world.run(*argv, "--no-inherit-acl", **AS_ANN).stderr
    assert acls_below(world) == {OPEN}


@pytest.mark.slow
@pytest.mark.parametrize("argv", CREATES, ids=" ".join)
def test_inherit_protects_every_new_znode(world, argv):
    assert not world.run(*argv, "--inherit-acl", **AS_ANN).stderr
    assert acls_below(world) == {(ANN,)}


def test_no_warning_unless_a_new_znode_is_more_open_than_its_parent(world):
    world.client.create("/app/old", acl=[ANN])
    world.client.create("/open")

    assert not world.run("create", "-p", "/open/a/b").stderr
    assert not world.run("set", "-c", "/app/old", "v", **AS_ANN).stderr
    assert "warning" not in world.run("create", "/app/old", code=1, **AS_ANN).stderr
    assert "warning" not in world.run("create", "/app/no/a", code=4, **AS_ANN).stderr
    assert "warning" not in world.run("create", "/app/old", code=1).stderr
    assert "warning" not in world.run("create", "/app/denied", code=1).stderr


def test_the_json_option_formats_the_warning_as_json(world):
    result = world.run("create", "/app/a", "--json", **AS_ANN)

    assert "--inherit-acl" in json.loads(result.stderr)["warning"]


def test_an_error_and_a_warning_are_printed_as_one_json_value(world):
    result = world.run("txn", "check /app 7", "create /app/a", "--json", code=1, **AS_ANN)
    failure = json.loads(result.stderr)

    assert failure["error"]["definite"]
    assert "--inherit-acl" in failure["warnings"][0]


@pytest.mark.slow
@pytest.mark.parametrize("perms", [CREATE, CREATE | READ], ids=["unreadable", "masked"])
@pytest.mark.parametrize("argv", [["create", "-p", "/app/a/b"], ["txn", "create /app/a"]])
def test_a_hidden_acl_is_copied_without_locking_the_user_out(world, perms, argv):
    parent = (ANN, BOB._replace(perms=perms))
    world.client.set_acl("/app", parent)

    assert not world.run(*argv, "--inherit-acl", **AS_BOB).stderr
    assert acls_below(world) == {(*parent, BOB._replace(perms=READ | WRITE))}
    assert "will be open to everyone" in world.run("create", "/app/z", **AS_BOB).stderr


def test_an_anonymous_caller_gets_the_exact_parent_acl_and_a_lockout_warning(world):
    drop_box = (ANN, Acl(CREATE, "world", "anyone"))
    world.client.set_acl("/app", drop_box)

    assert "you will not be able" in world.run("create", "/app/a", "--inherit-acl").stderr
    assert acls_below(world) == {drop_box}


def test_a_transaction_that_cannot_copy_an_acl_writes_nothing(world):
    world.client.set_acl("/app", (ANN, BOB._replace(perms=CREATE | READ)))
    argv = ["txn", "create /app/a", "create /app/a/b"]

    assert "admin permission" in world.run(*argv, "--inherit-acl", code=1, **AS_BOB).stderr
    assert not acls_below(world)
    assert " --inherit-acl" not in world.run(*argv, **AS_BOB).stderr


def test_a_transaction_that_replaces_a_znode_can_keep_its_acl(world):
    argv = ["txn", "delete /app", "create /app new"]

    world.run(*argv, "--inherit-acl", **AS_ANN)
    assert world.tree() == {"/app": (b"new", (ANN,))}
    assert "unlike the znode that it replaces" in world.run(*argv, **AS_ANN).stderr


def test_the_warning_and_inherit_acl_use_a_parent_above_the_chroot(world):
    warned = world.run("create", "-p", "/a", chroot="/app/open", **AS_ANN)
    world.run("create", "-p", "/a/b", "--inherit-acl", chroot="/app/safe", **AS_ANN)

    assert "unlike /app (above the chroot)" in warned.stderr
    assert {acl for _, acl in world.tree("/app/safe").values()} == {(ANN,)}
    assert "unlike / (" in world.run("txn", "create /x", chroot="/app", **AS_ANN).stderr


def test_acl_set_warns_if_it_grants_more_than_the_old_acl_or_the_parent(world):
    world.client.create("/app/a", acl=[ANN])
    world.client.create("/app/open")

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
    world.client.create("/app/a")
    world.client.set_acl("/app", (ANN, Acl(READ, "world", "anyone")))

    assert "admin permission" in world.run("acl", "set", "/app/a", "--inherit-acl", code=1).stderr
    world.run("acl", "set", "/app/a", code=2)
    world.run("acl", "set", "/app/a", "world:anyone:r", "--inherit-acl", code=2)
    assert acls_below(world) == {OPEN}


@pytest.mark.parametrize("inherit", [False, True])
def test_an_anonymous_mirror_push_warns_of_a_wider_acl_unless_it_inherits(world, tmp_path, inherit):
    parent = (ANN, Acl(CREATE | READ, "world", "anyone"))
    world.client.set_acl("/app", parent)
    (tmp_path / "a").write_text("v")
    flags = ["--inherit-acl"] if inherit else []
    result = world.run("mirror", "push", tmp_path, "/app", "--once", *flags)

    assert ("more open than their parent (world:anyone:w)" in result.stderr) is not inherit
    assert (acls_below(world) == {parent}) is inherit


@pytest.mark.slow
@pytest.mark.parametrize(
    ("answer", "acls"), [(b"\n", {(ANN,)}), (b"n\n", {OPEN}), (b"\x04", set())]
)
def test_an_interactive_user_is_asked_whether_to_protect_the_new_znodes(world, answer, acls):
    """The value is typed too, and the Ctrl-D that ends it must not count as the answer."""
    script = "set -m; coord set -p /app/a/b -; true"
    assert "Protect it" in on_terminal(world, script, b"v\n\x04" + answer)
    assert acls_below(world) == acls


@pytest.mark.slow
@pytest.mark.parametrize("script", ["coord create /app/a; true", "exec coord create /app/a"])
def test_a_script_on_a_terminal_is_not_asked(world, script):
    """`docker exec -t` runs a command as in the second case, and a prompt would wait forever."""
    screen = on_terminal(world, script, b"")

    assert "add --inherit-acl" in screen
    assert acls_below(world) == {OPEN}
