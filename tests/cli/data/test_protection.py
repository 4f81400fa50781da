"""``coord cp``, ``coord acl set --recursive``, and the handling of ACLs in ``coord revert``."""

from __future__ import annotations

import json
import shlex
from pathlib import Path

import pytest

from coord.bulk import batches
from coord.cli.common import exits
from coord.cli.common.progress import Progress
from coord.cli.data import acl_recursive
from coord.cli.data.revert import run
from coord.model.acl import ADMIN, ALL, CREATE, OPEN, READ, READ_ONLY, Acl
from coord.model.znode import CreateMode
from coord.revert import past
from coord.revert.past import _changed as changed_of
from coord.testing import Cluster
from coord_client import digest_id, sync
from tests.cli.data.revert_world import OWN, World

ANN, BOB = ({"COORD_AUTH": f"digest:{it}:pw"} for it in ("ann", "bob"))
ANNS, BOBS = ((Acl(ALL, "digest", digest_id(it, "pw")),) for it in ("ann", "bob"))
TO_BOB = f"digest:{BOBS[0].id}:cdrwa"


@pytest.fixture
def world(monkeypatch):
    """A transaction holds only a few znodes."""
    monkeypatch.setattr(batches, "TXN_OPERATIONS_MAX", 4)
    with Cluster(1) as cluster, sync.connect(cluster.hosts, auth=[("digest", "ann:pw")]) as client:
        yield World(cluster.hosts, client)


def protect(world, path="/app", *flags, **options):
    return world.run("acl", "set", "-r", path, "auth::cdrwa", "-y", *flags, **ANN, **options)


def follow(world, text, **options):
    """Run the command on the last line."""
    return world.run(*shlex.split(text.splitlines()[-1])[1:], "-y", **(options or ANN))


def acls(world, path="/app"):
    return {acl for _, acl in world.tree(path).values()}


def interrupt(patch, after):
    """Press Ctrl-C after ``after`` transactions."""
    calls = iter(range(after - 1))

    def progress(_self, stage, _count):
        if stage.startswith("of ") and next(calls, None) is None:
            raise KeyboardInterrupt

    patch.setattr(Progress, "progress", progress)


def test_cp_merges_or_replaces_a_subtree_and_can_be_undone(world):
    world.make(app_a=b"1", app_b_c=b"2", to_a=b"old", to_extra=b"x")
    before = world.tree("/to")
    world.run("cp", "/app", "/to", code=exits.REFUSED)
    merged = world.run("cp", "/app", "/to", "-y", "--only-missing")
    assert [world.client.get(it).data for it in ("/to/a", "/to/b/c")] == [b"old", b"2"]
    follow(world, merged.stdout)
    assert world.tree("/to") == before
    world.run("cp", "/app", "/to", "-y")
    assert [world.client.get(it).data for it in ("/to/a", "/to/extra")] == [b"1", b"x"]
    assert "warning" not in world.run("cp", "/app", "/to", "-y", "--delete").stderr
    assert world.client.children("/to") == ["a", "b"]
    world.run("cp", "/b", "/d", "-y", "--no-recursive", chroot="/app")
    assert world.tree("/app/d") == {"/app/d": (b"", OPEN)}
    world.run("cp", "/app/b", "/app", "-y", code=exits.REFUSED)


@pytest.mark.slow
@pytest.mark.parametrize("target", ["/app", "/app/new", "/app/missing/new"])
def test_a_cp_keeps_the_target_protected_and_prints_no_values(world, target):
    world.make(app_db=b"first", staging_db=b"second", staging_more_x=b"1")
    protect(world)
    printed = world.run("cp", "/staging", target, "-y", **ANN).output
    assert "kept the stricter ACL of /app" in printed
    assert not any(it in printed for it in ("first", "second", ANNS[0].id, "warning"))
    assert world.client.get(f"{target}/db").data == b"second"
    assert acls(world) == {ANNS}


def test_a_cp_that_only_opens_is_refused_and_names_the_choices(world):
    world.make(app_db=b"1", staging_db=b"1")
    protect(world)
    words = ("cp", "/staging", "/app", "-y")
    refused = world.run(*words, **ANN, code=exits.REFUSED).stderr
    assert all(it in refused for it in ("only change", "--allow-open", "--keep-acls"))
    assert "nothing to copy" in world.run(*words, "--keep-acls", **ANN).stdout
    opened = world.run(*words, "--allow-open", **ANN)
    assert acls(world) == {OPEN}
    follow(world, opened.stdout)
    assert acls(world) == {ANNS}


def test_a_revert_that_only_opens_names_the_descendants_that_it_leaves_out(world):
    good = world.make(app_db=b"good")
    world.client.set_acl("/app", OWN)
    assert "--recursive" not in world.revert("/app", good, **ANN, code=exits.REFUSED).stderr
    world.make(app_db=b"bad")
    assert "--recursive" in world.revert("/app", good, **ANN, code=exits.REFUSED).stderr
    world.revert("/app", good, "--recursive", **ANN)
    assert world.tree() == {"/app": (b"", ANNS), "/app/db": (b"good", OPEN)}


@pytest.mark.parametrize("source", ["history", "older server", "export"])
def test_deleted_znodes_come_back_no_more_open_than_they_or_their_parents_were(
    world, source, tmp_path, monkeypatch
):
    """The source is older than the parent's protection, so the public znode is protected too."""
    words = ["--to", world.make(app_password=b"x", app_public=b"up")]
    if source == "export":
        words = ["--from", tmp_path / "app.json"]
        world.run("export", "/app", "--readable", words[1])
    elif source == "older server":
        monkeypatch.setattr(
            past, "_changed", lambda row: changed_of(row)._replace(has_last_acl=False)
        )
    protect(world, "/app", "--exclude", "/app/public")
    before = world.tree()
    world.client.delete("/app", recursive=True)
    world.run("revert", "/app", "-r", *words, "-y", code=exits.REFUSED)
    done = world.run("revert", "/app", "-r", *words, "-y", "--json", **ANN).stdout
    assert json.loads(done.splitlines()[-1])["kept_acls"] == list(before)
    assert world.tree() == before | {"/app/public": (b"up", ANNS)}


def test_a_load_refuses_to_reopen_a_deleted_secret(world, tmp_path):
    world.make(app_password=b"x")
    world.run("export", "/app", "--readable", tmp_path / "f")
    protect(world, "/app/password")
    world.client.delete("/app/password")
    refused = world.run("load", "/app", tmp_path / "f", "-y", **ANN, code=exits.REFUSED).stderr
    assert "more open than it was when it was deleted" in refused


def test_a_copy_into_a_folder_with_an_unreadable_acl_needs_a_choice(world):
    world.client.create("/app", acl=(*ANNS, BOBS[0]._replace(perms=CREATE)))
    world.make(staging=b"1")
    words = ("cp", "/staging", "/app/x", "-y")
    assert "may not read the ACL" in world.run(*words, **BOB, code=exits.REFUSED).stderr
    world.run(*words, "--keep-acls", **BOB)
    assert len(acls(world)) == 1


def test_a_secret_that_is_deleted_during_the_prompt_stops_the_revert(world, monkeypatch):
    good = world.make(app_a=b"1")
    world.client.delete("/app/a")

    def meanwhile(_):
        world.client.create("/app/a", acl=ANNS)
        world.client.delete("/app/a")

    monkeypatch.setattr(run, "confirm", meanwhile)
    world.run("revert", "/app/a", "--to", good, **ANN, code=exits.REFUSED)
    assert world.client.children("/app") == []


@pytest.mark.parametrize("flags", [(), ("--keep-acls",)])
def test_keeping_acls_needs_no_admin_permission(world, flags):
    """The caller cannot read the password hashes that the new znodes need."""
    acl = (*ANNS, BOBS[0]._replace(perms=ALL & ~ADMIN))
    world.client.create("/app", acl=acl)
    world.make(staging_a_b=b"1")
    world.run("cp", "/staging", "/app", *flags, "-y", **BOB)
    assert world.tree() == {"/app": (b"", acl), "/app/a": (b"", acl), "/app/a/b": (b"1", acl)}


def test_keeping_acls_warns_of_a_secret_that_becomes_public(world):
    world.make(app_password=b"x")
    protect(world)
    lines = world.run("cp", "/app", "/to", "--keep-acls", "--dry-run", "--json", **ANN).stdout
    (found,) = json.loads(lines.splitlines()[-1])["exposures"]
    assert (found["kind"], found["paths"]) == ("public_value", ["/to/password"])


@pytest.mark.parametrize("flags", [(), ("--keep-acls",)])
def test_a_parent_that_is_restricted_during_the_prompt_stops_the_copy(world, monkeypatch, flags):
    world.make(app=b"", staging=b"1")
    monkeypatch.setattr(run, "confirm", lambda _: world.client.set_acl("/app", OWN))
    world.run("cp", "/staging", "/app/x", *flags, **ANN, code=exits.REFUSED)
    assert world.client.children("/app") == []


@pytest.mark.slow
@pytest.mark.parametrize(
    "words", [("/app", "-r", "--only-missing"), ("/app/password",), ("/app/password", "-r")]
)
def test_revert_warns_of_a_parent_recreated_open_and_restore_acls_protects_it(world, words):
    world.make(app=b"old", app_password=b"x")
    protect(world)
    good = world.client.sync()
    world.client.delete("/app", recursive=True)
    world.make(app=b"new")
    warned = world.run("revert", *words, "--to", good, **ANN, code=exits.REFUSED).stderr
    assert "warning: /app gets children back, but its ACL differs" in warned
    done = follow(world, next(it for it in warned.splitlines() if "--restore-acls" in it))
    assert world.tree() == {"/app": (b"new", ANNS), "/app/password": (b"x", ANNS)}
    follow(world, done.stdout)
    assert world.tree() == {"/app": (b"new", OPEN)}


@pytest.mark.parametrize("words", [("/app", "-r", "--only-missing"), ("/app/public",)])
def test_a_public_znode_below_a_protected_parent_comes_back_public(world, words):
    world.make(app_public=b"1")
    world.client.set_acl("/app", OWN)
    good = world.client.sync()
    world.client.delete("/app/public")
    assert not world.revert(words[0], good, *words[1:], **ANN).stderr
    assert world.tree() == {"/app": (b"", ANNS), "/app/public": (b"1", OPEN)}


def test_a_concurrent_write_to_an_excluded_znode_does_not_stop_a_revert(world, monkeypatch):
    good = world.make(app_db=b"good", app_beat=b"0")
    world.make(app_db=b"bad", app_beat=b"1", app_new_kept=b"")
    monkeypatch.setattr(run, "confirm", lambda _: world.make(app_beat=b"2"))
    excluded = ("--exclude", "/app/beat", "--exclude", "/app/new/kept")
    result = world.run("revert", "/app", "--to", good, "-r", *excluded)
    assert [world.client.get(it).data for it in ("/app/db", "/app/beat")] == [b"good", b"2"]
    assert world.client.exists("/app/new/kept")
    assert " ".join(excluded) in result.stdout
    world.revert("/app", good, "-r", "--exclude", "/beat", code=exits.USAGE)


def test_recursive_acl_set_protects_a_subtree_and_can_be_undone(world):
    """Lock paths are changed too. Excluded and ephemeral znodes are not."""
    world.make(app_a_b=b"1", app_c=b"2", app_d=b"", app_public_x=b"")
    world.client.lock("/app/lock").acquire().release()
    world.client.create("/app/live", mode=CreateMode.EPHEMERAL)
    protect(world, "/app", "--dry-run")
    protect(world, "/app/", code=exits.USAGE)
    assert acls(world) == {OPEN}
    result = protect(world, "/app", "--exclude", "/app/public")
    still_open = {path for path, (_, acl) in world.tree().items() if acl != ANNS}
    assert still_open == {"/app/live", "/app/public", "/app/public/x"}
    assert "ephemeral" in result.stderr
    assert "warning" not in result.stderr
    assert "nothing to change" in protect(world, "/app", "--exclude", "/app/public").stdout
    world.client.create("/app/d/later", acl=OPEN)
    follow(world, result.stdout)
    assert acls(world) == {OPEN}


def test_recursive_acl_set_refuses_to_open_a_subtree_if_an_exclusion_is_mistyped(world):
    world.make(app_secrets_db=b"1")
    assert "matches no znode" in protect(world, "/app", "--exclude", "/app/secret").stderr
    words = ("acl", "set", "-r", "--yes", "/app", "world:anyone:cdrwa", "--exclude")

    refused = world.run(*words, "/app/secret", code=exits.REFUSED, **ANN)
    assert "/app/secrets has nearly that name" in refused.stderr
    assert acls(world) == {ANNS}

    result = world.run(*words, "/app/secrets", "--exclude", "/app/secrets/db", **ANN)
    assert "matches no znode" not in result.stderr
    assert [path for path, (_, acl) in world.tree().items() if acl == OPEN] == ["/app"]


def test_excluding_the_zookeeper_subtree_gives_no_warning(world):
    assert not protect(world, "/", "--exclude", "/zookeeper").stderr


def test_opening_a_subtree_gives_a_warning_and_a_long_preview_is_summarised(world):
    world.make(**{f"app_n{it}": b"" for it in range(30)})
    protect(world)
    words = ("acl", "set", "-r", "/app", "auth::cdrwa", "world:anyone:r")
    result = world.run(*words, **ANN, code=exits.REFUSED)
    assert "and 28 more become more open than they are now: anyone can read" in result.stderr
    assert len(result.stdout.splitlines()) < 20


def test_the_old_owner_can_finish_an_interrupted_acl_change_to_a_new_owner(world, monkeypatch):
    world.make(**{f"app_{one}_{two}": b"" for one in "abc" for two in "xy"})
    protect(world)
    words = ("acl", "set", "-r", "/app", TO_BOB, "-y")
    with monkeypatch.context() as patch:
        interrupt(patch, after=1)
        assert "cannot undo this" in world.run(*words, **ANN, code=exits.INTERRUPTED).stderr
    world.run(*words, **ANN, code=exits.REFUSED)
    assert "nothing to change" in world.run(*words, **BOB).stdout


def test_acl_set_with_a_mistyped_password_warns_that_the_caller_cannot_undo_it(world):
    world.make(app=b"")
    entry = f"digest:{digest_id('ann', 'wp')}:cdrwa"
    assert "cannot undo" in world.run("acl", "set", "-r", "/app", entry, "--dry-run", **ANN).stderr


def test_recursive_acl_set_continues_after_concurrent_changes_and_denied_znodes(world, monkeypatch):
    world.make(app_beat=b"", app_job1=b"", app_job2=b"", app_theirs=b"")
    world.client.set_acl("/app/theirs", READ_ONLY)

    def meanwhile(_):
        world.make(app_beat=b"1", app_late=b"")
        world.client.delete("/app/job1")
        world.client.delete("/app/job2")

    monkeypatch.setattr(acl_recursive, "confirm", meanwhile)
    result = world.run("acl", "set", "-r", "/app", "auth::cdrwa", **ANN, code=exits.REFUSED)
    assert "may not change the ACL of /app/theirs" in result.stderr
    assert "children of /app were created meanwhile" in result.stderr
    assert world.tree("/app/beat") == {"/app/beat": (b"1", ANNS)}


def test_the_example_of_the_security_guide(world):
    manual = Path(__file__).parents[3] / "docs/operations/access-control.md"
    section = manual.read_text(encoding="utf-8").partition("### Protect a subtree")[2]
    for line in map(str.split, section.partition("\n## ")[0].splitlines()):
        if line[:2] == ["$", "coord"]:
            world.run(*line[2:], *["-y"] * ("acl" in line), **ANN)
    world.run("get", "/shop/db/host", code=exits.REFUSED)
    assert world.run("get", "/shop/status").stdout.strip() == "up"


def test_an_anonymous_load_never_lets_others_read_the_secret(world, tmp_path):
    """Other clients may share the caller's IP address. The undo opens the znode's latest ACL, which
    also controls access to its history.
    """
    world.client.create("/app", b"s3cret", acl=ANNS)
    world.run("export", "/app", "--file", tmp_path / "f", **ANN)
    world.make(to=b"old")
    words = ("--from", tmp_path / "f", "--from-path", "/app", "--allow-open", "-y")
    loaded = world.run("revert", "/to", *words)
    assert world.tree("/to") == {"/to": (b"s3cret", ANNS)}
    follow(world, loaded.stdout)
    assert "s3cret" in world.run("history", "/to", "--json", **ANN).stdout
    assert "s3cret" not in world.run("history", "/to", "--json").stdout


def test_an_interrupted_undo_is_finished_with_the_exact_acl(world, monkeypatch):
    """The undo creates children that only bob may list, and deletes some that only eve may."""
    before = (*ANNS, *BOBS)
    world.make(app_a=b"", app_b=b"", src_x=b"", src_y=b"")
    world.client.set_acl("/app", before)
    world.client.set_acl("/src", (*ANNS, Acl(ALL, "sasl", "eve")))
    copied = world.run("cp", "/src", "/app", "--delete", "--allow-open", "-y", **ANN)
    with monkeypatch.context() as patch:
        interrupt(patch, after=1)
        follow(world, copied.stdout, **ANN, code=exits.INTERRUPTED)
    follow(world, copied.stdout)
    assert (world.client.get_acl("/app")[0], world.client.children("/app")) == (before, ["a", "b"])


def test_a_znode_with_another_type_and_acl_is_replaced_before_it_gets_children(world):
    world.client.create("/src", mode=CreateMode.CONTAINER)
    world.make(src_a=b"1")
    world.client.create("/app", acl=ANNS)
    world.run("cp", "/src", "/app", "-y", "--allow-open", **ANN)
    assert world.tree() == {"/app": (b"", OPEN), "/app/a": (b"1", OPEN)}


def test_an_undo_does_not_publish_a_value_that_was_written_since(world):
    world.make(app_password=b"old")
    protected = protect(world)
    world.make(app_password=b"new")
    assert "changed again since" in follow(world, protected.stdout).stdout
    assert world.tree() == {"/app": (b"", OPEN), "/app/password": (b"new", ANNS)}


def test_an_undo_protects_a_value_that_was_written_since(world):
    world.client.create("/app", b"old", acl=ANNS)
    opened = world.run("acl", "set", "-r", "/app", "world:anyone:cdrwa", "-y", **ANN)
    world.make(app=b"new")
    follow(world, opened.stdout)
    assert world.tree() == {"/app": (b"new", ANNS)}


def test_repeating_a_copy_into_a_child_of_the_source_changes_nothing(world):
    world.make(app_a=b"1")
    world.run("cp", "/app", "/app/old", "-y")
    assert "nothing to copy" in world.run("cp", "/app", "/app/old", "-y").stdout
    assert set(world.tree("/app/old")) == {"/app/old", "/app/old/a"}


def test_parents_created_by_cp_inherit_the_acl_of_their_parent(world):
    """Anyone could otherwise delete the copy."""
    world.make(app_password=b"x")
    protect(world)

    done = world.run("cp", "/app/password", "/app/a/b/password", "-y", **ANN)

    assert "warning" not in done.stderr
    assert {acl for _, acl in world.tree().values()} == {ANNS}
    assert world.tree()["/app/a/b/password"][0] == b"x"


@pytest.mark.slow
@pytest.mark.parametrize("command", ["cp", "load", "revert"])
def test_a_pipeline_stops_at_a_new_protected_key(world, tmp_path, command):
    world.make(staging_host=b"1")
    world.client.create("/app", acl=(*ANNS, *READ_ONLY))
    file = tmp_path / "staging.json"
    words = {
        "cp": ("/staging", "/app"),
        "load": ("/app", file),
        "revert": ("/app", "--from", file, "--from-path", "/staging", "-r"),
    }[command]

    def promote(*flags, **options):
        file.unlink(missing_ok=True)
        world.run("export", "/staging", "--readable", file, **ANN)
        return world.run(command, *words, "--keep-acls", "-y", *flags, **ANN, **options)

    promote()
    before = world.tree()
    world.make(staging_host=b"2")
    world.client.create("/staging/key", b"secret", acl=ANNS)
    refused = promote(code=exits.REFUSED).stderr.splitlines()[-1]
    assert all(it in refused for it in ("/app/key", "--allow-open", "--exclude"))
    assert world.tree() == before
    promote("--exclude", "/app/key")
    assert world.client.children("/app") == ["host"]
    promote("--allow-open")
    assert world.run("get", "/app/key").stdout.strip() == "secret"
    world.make(staging_host=b"3")
    promote()
    assert world.client.get("/app/host").data == b"3"


@pytest.mark.parametrize(
    ("module", "words"),
    [
        (run, ("cp", "/app", "/to", "--keep-acls")),
        (acl_recursive, ("acl", "set", "-r", "/app", "auth::cdrwa", "world:anyone:r")),
    ],
)
def test_a_prompt_that_names_the_secret_can_open_it(world, monkeypatch, module, words):
    world.client.create("/app/key", b"secret", acl=OPEN, make_parents=True)
    world.client.set_acl("/app/key", ANNS)
    key, questions = "/to/key" if module is run else "/app/key", []
    monkeypatch.setattr(module, "confirm", questions.append)
    world.run(*words, **ANN)
    assert [it.endswith(f", and open {key}?") for it in questions] == [True]
    assert world.run("get", key).stdout.strip() == "secret"


@pytest.mark.parametrize("flags", [(), ("--json",)])
def test_recursive_acl_set_opens_a_stricter_descendant_only_on_request(world, flags):
    world.make(app_host=b"db")
    world.client.create("/app/password", b"secret", acl=ANNS)
    before = world.tree()
    words = ("acl", "set", "-r", "-y", "/app", "auth::cdrwa", "world:anyone:r", *flags)
    refused = world.run(*words, **ANN, code=exits.REFUSED)
    last = refused.stderr.splitlines()[-1]
    assert all(it in last for it in ("/app/password", "--allow-open", "--exclude"))
    assert world.tree() == before
    done = world.run(*words, "--allow-open", **ANN)
    assert acls(world) == {(*ANNS, *READ_ONLY)}
    assert ANNS[0].id not in refused.output + done.output


def test_an_auth_entry_counts_when_it_opens_a_stricter_descendant(world):
    world.make(app=b"")
    world.client.create("/app/key", acl=(*BOBS, ANNS[0]._replace(perms=READ | ADMIN)))
    assert "/app/key" in protect(world, code=exits.REFUSED).stderr.splitlines()[-1]


def test_descendants_with_the_acl_of_the_top_follow_it_when_a_colleague_is_added(world):
    world.make(app_db_password=b"x")
    protect(world)
    world.run("acl", "set", "-r", "-y", "/app", "auth::cdrwa", TO_BOB, **ANN)
    assert acls(world) == {(*ANNS, *BOBS)}


def test_adding_a_colleague_keeps_other_users_and_any_other_change_names_them(world):
    cat = Acl(READ, "sasl", "cat")
    world.client.create("/app", acl=ANNS)
    world.client.create("/app/feed", acl=(*ANNS, cat))

    added = world.run("acl", "set", "-r", "-y", "/app", "auth::cdrwa", TO_BOB, **ANN)
    assert world.tree()["/app/feed"][1] == (*ANNS, *BOBS, cat)
    assert "wider access to /app/feed stays" in added.stderr

    assert "sasl:cat can read\n         /app/feed" in protect(world).stderr
    assert acls(world) == {ANNS}


def test_the_present_acl_of_the_top_protects_the_descendants_however_it_is_spelled(world):
    world.client.create("/app", acl=ANNS)
    world.client.create("/app/key", acl=OPEN)

    world.run("acl", "set", "-r", "-y", "/app", "auth::cdrwa", f"digest:{ANNS[0].id}:cdrwa", **ANN)

    assert acls(world) == {ANNS}


@pytest.mark.parametrize("words", [("/app", "-r", "--only-missing"), ("/app/key",)])
def test_a_znode_that_was_deleted_before_its_folder_was_protected_returns_protected(world, words):
    good = world.make(app_key=b"1")
    world.client.delete("/app/key")
    protect(world)
    done = world.revert(words[0], good, *words[1:], **ANN)
    assert "kept the stricter ACL of /app/key" in done.stdout
    assert acls(world) == {ANNS}


@pytest.mark.parametrize("is_rewritten", [False, True])
def test_an_undo_lets_a_reader_back_in_unless_the_value_is_newer(world, is_rewritten):
    world.client.create("/staging", b"new", acl=ANNS)
    world.client.create("/app", b"old", acl=(*ANNS, *BOBS))
    copied = world.run("cp", "/staging", "/app", "-y", **ANN)
    if is_rewritten:
        world.make(app=b"since")
    shown = follow(world, copied.stdout).stdout
    assert ("would open the new value" in shown) == is_rewritten
    assert world.tree()["/app"] == ((b"since", ANNS) if is_rewritten else (b"old", (*ANNS, *BOBS)))


@pytest.mark.parametrize("is_acl_newer", [False, True])
def test_an_undo_does_not_restore_or_suggest_an_acl_that_opens_a_newer_value(world, is_acl_newer):
    world.client.create("/app", b"public", acl=(*ANNS, *READ_ONLY))
    done = protect(world, "/app", *[TO_BOB] * (not is_acl_newer))
    if is_acl_newer:
        world.client.set_acl("/app", (*ANNS, *BOBS))
    world.run("set", "/app", "secret", **BOB)
    assert "--restore-acls" not in follow(world, done.stdout).output
    follow(world, f"{done.stdout.rstrip()} --restore-acls")
    assert world.tree()["/app"] == (b"secret", (*ANNS, *BOBS))


@pytest.mark.parametrize("flags", [(), ("--restore-acls",)])
def test_an_undo_warns_of_an_open_parent_whose_acl_it_cannot_restore(world, flags):
    world.client.create("/app", b"", acl=(*ANNS, *BOBS))
    world.client.create("/app/key", b"secret", acl=ANNS)
    world.client.delete("/app/key")
    deleted = world.client.exists("/app").pzxid
    world.client.set_acl("/app", acl := (*ANNS, Acl(CREATE, "world", "anyone")))
    done = world.run("revert", "/app/key", "--undo", str(deleted), "-y", *flags, **ANN)
    assert "stays more open than it was: anyone can create children" in done.output
    assert "to restore the ACL too" not in done.output
    assert world.tree() == {"/app": (b"", acl), "/app/key": (b"secret", ANNS)}


@pytest.mark.parametrize("words", [("/app", "-r"), ("/app/key",)])
def test_a_folder_that_is_protected_during_the_prompt_stops_the_restore(world, monkeypatch, words):
    good = world.make(app_key=b"1")
    world.client.delete("/app/key")
    monkeypatch.setattr(run, "confirm", lambda _: world.client.set_acl("/app", OWN))
    world.run("revert", *words, "--to", good, **ANN, code=exits.REFUSED)
    assert world.client.children("/app") == []
