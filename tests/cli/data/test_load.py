"""``coord load``, and the safeguards that it shares with revert, cp and export."""

from __future__ import annotations

import gzip
import json
import os
import shlex
import subprocess
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest

from coord.cli.common import exits
from coord.model.acl import READ, Acl
from coord.model.limits import MIB
from coord.model.subtrees import Subtrees
from coord.model.znode import CreateMode
from coord.node.view import subtree_states
from coord.testing import Cluster
from coord_client import digest_id, sync
from tests.cli.data.revert_world import LOCAL, OWN, World, on_terminal
from tests.support.snippets import blocks

pytestmark = pytest.mark.slow

ANN = {"COORD_AUTH": "digest:ann:pw"}
GUIDE = Path(__file__).parents[3] / "docs/guide/export.md"
SECRET = "hunter2"


def text_of(znodes, **keys):
    return json.dumps({"coord_export": 1, **keys, "znodes": znodes})


class Site(World):
    def load(self, znodes, *flags, **options):
        text = text_of(znodes) if isinstance(znodes, dict) else znodes
        return self.run("load", "/app", "-", "--yes", *flags, stdin=text, **options)

    def refusal(self, znodes, *flags, **options):
        before = self.tree()
        result = self.load(znodes, *flags, code=exits.REFUSED, **options)
        assert self.tree() == before
        return result.output

    def undo(self, printed, **options):
        return self.run(*shlex.split(printed.splitlines()[-1])[1:], "-y", **options)


@pytest.fixture
def site(tmp_path, monkeypatch):
    """A cluster that lists one znode per page, so that pages also end at excluded znodes."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(subtree_states, "LISTED_MAX", 1)
    with Cluster(1) as cluster, sync.connect(cluster.hosts, auth=[("digest", "ann:pw")]) as client:
        yield Site(cluster.hosts, client)


def test_the_pipeline_in_the_export_guide_never_prints_the_secret(site):
    search = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    env = {**os.environ, "COORD_HOSTS": site.hosts, "PATH": search}

    def shell(script):
        return subprocess.check_output(
            ["/bin/sh", "-c", script], env=env, stderr=subprocess.STDOUT, text=True, timeout=120
        )

    create, export, deploy = blocks(GUIDE, "sh")
    dba, file = {"COORD_AUTH": "digest:dba:dba-password"}, Path("shop.json")
    site.client.create("/shop", acl=LOCAL)
    site.client.create("/shop/db", b"host=test", acl=LOCAL)
    shell(create)
    log = ""
    for turn in range(3):
        log += shell(export) + file.read_text("utf-8")
        site.run("load", "/shop", file, "--delete", "--check")
        file.write_text(file.read_text("utf-8").replace("=test", "=prod"), "utf-8")
        log += shell(deploy)
        assert site.client.get("/shop/db").data == b"host=prod"
        site.run("set", "/shop/secrets", f"{SECRET}-{turn}", **dba)
        log += site.undo(log, COORD_AUTH="digest:ci:ci-password").output
        assert site.client.get("/shop/db").data == b"host=test"
        assert site.run("get", "/shop/secrets", **dba).stdout == f"{SECRET}-{turn}"
    assert SECRET not in log
    assert "digest:dba" not in log


def test_check_detects_differences_and_a_second_load_changes_nothing(site):
    site.make(app_other=b"", app_more=b"")
    znodes = {"a/b": {"value": "1"}}
    site.load(znodes, "--check", code=exits.DIFFERS)
    assert "/app/a" not in site.tree()
    printed = site.load(znodes).stdout
    assert "untouched: 2" in printed
    assert "/app/other" not in printed
    assert json.loads(site.load(znodes, "--json").stdout)["result"] == "unchanged"
    site.load(znodes, "--check")
    site.load(znodes, "--check", "--delete", code=exits.DIFFERS)
    site.refusal("{", "--check")
    assert "--yes" in site.run("load", "/app", "-", code=exits.USAGE).stderr


def test_a_broken_input_deletes_nothing_and_is_not_quoted(site):
    site.make(app_db=b"1")
    whole = text_of({"key": {"value": SECRET}})
    for text in ("", whole[:-1], SECRET, text_of({}), text_of({"key": {SECRET: ""}})):
        assert SECRET not in site.refusal(text, "--delete")


@pytest.mark.parametrize("typed", ["secret", "secrets/*", "sec*", "db,/app/secrets"])
def test_a_mistyped_exclusion_neither_exports_nor_overwrites_nor_deletes(site, typed):
    site.make(app_secrets=SECRET.encode())
    flags = ("--exclude", f"/app/{typed}")
    assert "would be overwritten" in site.refusal({"secrets": {"value": "old"}}, *flags)
    assert "would be deleted" in site.refusal({".": {}}, "--delete", *flags)
    exported = site.run("export", "/app", "--readable", "-", *flags, code=exits.REFUSED)
    assert SECRET not in exported.output
    assert "matches no znode" in site.load({"other": {"value": "1"}}, *flags).stderr


def test_a_mistyped_exclusion_refuses_changes_below_the_similarly_named_znode(site):
    site.make(app_secrets_db=SECRET.encode())
    flags = ("--exclude", "/app/secret")
    assert "/app/secrets has nearly" in site.refusal({"secrets/db": {"value": "old"}}, *flags)
    assert "/app/secrets has nearly" in site.refusal({"secrets": {}}, "--delete", *flags)
    site.undo(site.load({"secrets/new": {}}, *flags).stdout)
    assert list(site.tree()) == ["/app", "/app/secrets", "/app/secrets/db"]


def test_loading_an_excluded_path_reports_it_as_excluded_and_not_as_missing(site):
    text = text_of({"db": {}}, path="/", excluded=["app"])
    refusal = site.load(text, code=exits.NO_NODE).stderr
    assert "/app was excluded" in refusal
    assert "does not exist" not in refusal


def test_the_printed_undo_command_uses_the_same_auth_file_as_the_load(site):
    site.client.create("/app", b"old", acl=OWN)
    Path("my login").write_text(ANN["COORD_AUTH"], "utf-8")
    site.undo(site.load({".": {"value": "new"}}, "--auth-file", "my login").stdout)
    assert site.client.get("/app").data == b"old"


def test_the_printed_undo_command_keeps_the_no_tls_option(site):
    printed = site.load({".": {}}, "--no-tls", COORD_TLS="true").stdout
    site.undo(printed, COORD_TLS="true")
    assert not site.tree()


def test_a_large_file_is_refused_even_if_it_is_compressed(site):
    text = text_of({"a": {}}).encode() + b" " * MIB
    for content in (text, gzip.compress(text)):
        assert "at most 1 MiB" in site.refusal(content, "--max-mib", 1)
        site.load(content, "--max-mib", 2)


@pytest.mark.parametrize("form", [[], ["--json"]])
def test_values_and_hashes_are_printed_only_on_request(site, form):
    site.make(app_changed=SECRET.encode())
    site.client.create("/app/deleted", SECRET.encode(), acl=OWN)
    words = {"changed": {"value": SECRET * 2}, "new": {"value": SECRET}}, "--delete", *form
    shown = site.load(*words, "--dry-run", "--show-values", **ANN).output
    hidden = site.load(*words, **ANN).output
    for secret in (SECRET, digest_id("ann", "pw")):
        assert secret in shown
        assert secret not in hidden


def test_widening_an_acl_requires_allow_open(site):
    site.client.create("/app", acl=LOCAL)
    znodes = {".": {"acl": ["world:anyone:cdrwa"]}}
    for flags in ([], ["--dry-run"], ["--allow-lockout"]):
        assert "--allow-open" in site.refusal(znodes, *flags)
    site.load(znodes, "--check", code=exits.DIFFERS)
    site.load(znodes, "--allow-open")
    site.load(znodes, "--check")


@pytest.mark.parametrize(
    ("name", "entry"),
    [
        (".", "world:anyone:r"),
        (".", f"digest:{digest_id('ann', 'former')}:cdrwa"),
        ("new", f"digest:{digest_id('bob', 'pw', 'sha256')}:cdrwa"),
    ],
)
def test_an_acl_that_locks_the_caller_out_requires_allow_lockout(site, name, entry):
    site.make(app=b"")
    site.load({"own": {"acl": [f"digest:{digest_id('ann', 'pw')}:r"]}}, **ANN)
    znodes = {name: {"acl": [entry]}}
    assert "--allow-lockout" in site.refusal(znodes, "--allow-open", **ANN)
    assert "not be able to undo" in site.load(znodes, "--allow-lockout", **ANN).stderr


@pytest.mark.parametrize(
    ("entry", "acl"), [({"value": "1"}, LOCAL), ({"value": ""}, LOCAL), ({}, OWN)]
)
def test_loading_over_an_ephemeral_znode_is_refused_unless_it_is_excluded(site, entry, acl):
    site.make(app=b"")
    site.client.create("/app/a", mode=CreateMode.EPHEMERAL, acl=acl)
    site.load({".": {}}, "--delete", "--check")
    znodes = {"a": entry}
    assert "ephemeral" in site.refusal(znodes)
    site.load(znodes, "--check", code=exits.DIFFERS)
    site.load(znodes, "--exclude", "/app/a")


def test_export_load_cp_and_revert_refuse_a_mistyped_exclusion(site):
    before = site.make(app_db=b"", other=b"")
    site.make(app_secrets=b"1")
    Path("in").write_text(text_of({"db": {}}), "utf-8")
    for words in (
        "export /app --readable out",
        "export /app --file out",
        "load /app in --delete -y",
        "cp /other /app --delete -y",
        f"revert /app --to {before} -ry",
    ):
        result = site.run(*words.split(), "--exclude", "/app/secret", code=exits.REFUSED)
        assert "/app/secrets has nearly" in result.stderr
    site.refusal(text_of({"db": {}}, excluded=["secret"]), "--delete")
    assert not Path("out").exists()
    assert not site.revert("/app", before, "-r", "--exclude", "/app/db").stderr


def test_a_first_deploy_and_its_undo_work_before_the_excluded_znode_exists(site):
    result = site.load(text_of({"key": {}}, excluded=["keys", "secrets"]), "--delete")
    assert "/app/secrets matches no znode" in result.stderr
    site.client.create("/app/secrets", acl=OWN)
    site.undo(result.stdout)
    assert list(site.tree()) == ["/app", "/app/secrets"]


@pytest.mark.parametrize("name", ["cert", "cert/url"])
def test_repeated_loads_and_undo_work_if_an_excluded_znode_does_not_exist(site, name):
    for value in "12":
        result = site.load(text_of({name: {"value": value}}, excluded=["certs"]), "--delete")
    site.undo(result.stdout)
    assert site.client.get(f"/app/{name}").data == b"1"


def test_the_printed_undo_works_if_only_the_source_has_the_excluded_znode(site):
    old = site.make(app_cert_url=b"1", app_certs=b"", stg_cert_url=b"1", stg_certs=b"")
    site.run("export", "/app", "--readable", "in")
    site.client.delete("/app/certs")
    site.make(app_cert_url=b"2")
    before = site.tree()
    for words in ("load /app in", "cp /stg /app", f"revert /app -r --to {old}"):
        site.undo(site.run(*words.split(), "-y", "--exclude", "/app/certs").stdout)
        assert site.tree() == before


@pytest.mark.parametrize("login", [{}, ANN])
def test_an_excluded_subtree_needs_no_read_permission_and_is_not_printed(site, login):
    before = site.make(app_z=b"1")
    for path in ("/app/s", "/app/s/key"):
        site.client.create(path, SECRET.encode(), acl=OWN)
    site.run("export", "/app", "--file", "all", **ANN)
    for words in (
        "cp /app /copy --exclude /copy/s",
        "cp /copy /app --delete --exclude /app/s",
        f"revert /app --to {before} -r --exclude /app/s",
        "revert /app --from all -r --exclude /app/s",
    ):
        result = site.run(*words.split(), "-y", "--json", **login)
        assert SECRET not in result.stdout
        assert "warning" not in result.stderr
    assert list(site.tree("/copy")) == ["/copy", "/copy/z"]
    assert "/app/s/key" in site.tree()


def test_an_exclusion_does_not_reveal_the_child_names_of_an_unreadable_znode(site):
    site.make(app=b"")
    site.client.create("/app/s", acl=OWN)
    before = site.client.sync()
    site.client.create("/app/s/key", acl=OWN)
    right, wrong = (
        site.revert("/app", before, "-r", "--exclude", it, code=exits.REFUSED).output
        for it in ("/app/s/key", "/app/s/guess")
    )
    assert right == wrong


def test_cp_keep_acls_warns_only_if_a_private_value_gains_readers(site):
    """Readers that merely differ between the staging and production trees cause no warning."""
    staging, production = ((*OWN, Acl(READ, "sasl", it)) for it in ("staging", "production"))
    site.client.create("/app", acl=staging)
    site.client.create("/app/db", b"1", acl=staging)
    site.client.create("/prod", acl=production)
    assert not site.run("cp", "/app", "/prod", "--keep-acls", "--dry-run", **ANN).stderr
    site.client.create("/app/key", b"1", acl=OWN)
    for path in ("/prod", "/prod/new"):
        refused = site.run("cp", "/app", path, "--dry-run", **ANN, code=exits.REFUSED)
        assert "--keep-acls" not in refused.stderr
        warning = site.run("cp", "/app", path, "--keep-acls", "--dry-run", **ANN).stderr
        assert f"{path}/key" in warning
        assert "sasl:production can read" in warning


def test_the_diff_shows_changes_in_a_long_line_and_a_trailing_space_in_a_name(site):
    line = "x" * 500 + "{0}1" + "y" * 500 + "2{0}" + "z" * 500
    site.make(app_a=line.format("old").encode())
    printed = site.load({"a": {"value": line.format("new")}, "a ": {}}, "--show-values").stdout
    for part in ("old1", "2old", "new1", "2new", '"/app/a "'):
        assert part in printed


def test_export_and_revert_work_with_a_server_that_ignores_exclusions(site, monkeypatch):
    monkeypatch.setattr("coord.node.admin.requests.subtrees_below", lambda *_: Subtrees())
    site.make(app_a_db=b"1", app_z=b"1")
    site.client.create("/app/a/s", acl=OWN)
    before = site.tree()
    words = "export", "/", "--readable", "out", "--exclude", "/a/s"
    assert "warning" not in site.run(*words, chroot="/app").stderr
    site.make(app_a_db=b"2", app_new=b"")
    site.run("revert", "/app", "--from", "out", "-ry", "--delete")
    assert site.tree() == before
    site.client.create("/app/z/other", acl=OWN)
    assert "/app/z/other" in site.run(*words, chroot="/app", code=exits.REFUSED).stderr


def test_the_undo_command_shows_values_only_if_the_load_did(site):
    site.make(app_key=SECRET.encode())
    printed = site.load({"key": {"value": SECRET * 2}}).stdout
    for value in (SECRET, SECRET * 2):
        printed = site.undo(printed).stdout
        assert SECRET not in printed
        assert site.client.get("/app/key").data == value.encode()
    assert SECRET in site.undo(site.load({"key": {"value": ""}}, "--show-values").stdout).stdout


def test_a_revert_that_hides_values_does_not_quote_a_broken_file(site):
    Path("in").write_text(text_of({"key": {SECRET: ""}}), "utf-8")
    words = ("revert", "/app", "--from", "in")
    assert SECRET in site.run(*words, code=exits.REFUSED).output
    assert SECRET not in site.run(*words, "--hide-values", code=exits.REFUSED).output


def test_the_diff_of_long_lines_shows_each_change_or_notes_that_there_are_more(site):
    def shown(old, new):
        site.make(app=old.encode())
        return site.load({".": {"value": new}}, "--show-values").stdout

    gap = "[1,2,3]," * 100
    old, new = (gap.join(f"<{word}{it}>" for it in range(5)) for word in ("old", "newer"))
    printed = shown(old, f"inserted\n{new}")
    assert all(f"<old{it}>" in printed and f"<newer{it}>" in printed for it in range(5))
    assert gap not in printed
    assert "more changes" not in printed
    assert "more changes" in shown(old * 50, new * 50)
    swapped = shown(f"on{gap}a\noff{gap}b", f"off{gap}a\non{gap}b")
    assert all(it in swapped for it in ("-on", "+off", "-off", "+on"))


@pytest.mark.parametrize("grant", ["--write", "--admin"])
def test_a_role_with_an_admin_grant_is_not_locked_out(site, grant):
    site.make(app=b"")
    site.run("role", "add", "deploy", grant, "/app")
    site.run("user", "add", "ci", "--role", "deploy", COORD_PASSWORD="ci-password")
    login = {"COORD_AUTH": site.run("token", "create", "ci").stdout}
    site.load(
        {
            "open": {"acl": ["world:anyone:cdrwa"]},
            "own": {"acl": ["sasl:ci:r", f"digest:{digest_id('ann', 'pw')}:r"]},
        },
        **login,
    )
    znodes = {"theirs": {"acl": ["sasl:other:r"]}}
    if grant == "--admin":
        site.undo(site.load(znodes, **login).stdout, **login)
    else:
        assert "--allow-lockout" in site.refusal(znodes, **login)
        # The password of a user proves a sasl id, and no digest id.
        znodes = {"new": {"acl": [f"digest:{digest_id('ci', 'ci-password')}:r"]}}
        assert "--allow-lockout" in site.refusal(znodes, COORD_AUTH="digest:ci:ci-password")


def test_loading_an_acl_with_an_old_password_hash_requires_allow_open(site):
    site.client.create("/app", acl=(*LOCAL, Acl(READ, "digest", digest_id("web", "new"))))
    znodes = {".": {"acl": ["ip:127.0.0.1:cdrwa", f"digest:{digest_id('web', 'former')}:r"]}}
    assert "another password" in site.refusal(znodes)
    site.load(znodes, "--allow-open")


def test_running_out_of_memory_is_not_a_traceback(site, monkeypatch):
    monkeypatch.setattr("coord.revert.loading.place", Mock(side_effect=MemoryError))
    assert "out of memory" in site.load({"a": {}}, code=exits.SOFTWARE).stderr


def test_the_confirmation_prompt_shows_values_only_in_an_interactive_shell(site):
    Path("in").write_text(text_of({".": {"value": SECRET}}), "utf-8")
    assert SECRET not in on_terminal(site, "coord load /app in; true", b"n\n")
    assert not site.tree()
    assert SECRET in on_terminal(site, "set -m; coord load /app in; true", b"y\n")
    assert site.client.get("/app").data == SECRET.encode()


def test_loading_into_an_excluded_subtree_neither_prints_nor_deletes_the_rest(site):
    site.make(app_s=SECRET.encode(), app_s_key=SECRET.encode())
    text = text_of({"s/new": {}}, excluded=["s"])
    Path("in").write_text(text, "utf-8")
    printed = site.run("revert", "/app", "--from", "in", "-r", "--dry-run", "--json").output
    printed += site.load(text, "--delete", "--json", "--show-values").output
    assert SECRET not in printed
    assert sorted(site.client.children("/app/s")) == ["key", "new"]
