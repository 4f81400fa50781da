"""The users that an import creates from a JAAS file."""

from __future__ import annotations

import json

import pytest

from coord.model.acl import ALL, READ, Acl
from coord.protocol.zookeeper.jute import packed_acl
from coord_client import digest_id
from tests.migrate.conftest import coord
from tests.support.cluster.processes import initial_members
from tests.support.zookeeper.files import create, log, snapshot

pytestmark = pytest.mark.slow


def jaas(tmp_path, options='user_ann="s3cret" user_root="s3cret"'):
    file = tmp_path / "jaas.conf"
    file.write_text(f"Server {{ any.LoginModule required {options}; }};")
    return ["--jaas", file]


def files_import(tmp_path, target, **acls):
    directory = tmp_path / "zookeeper"
    snapshot(directory, 0)
    znodes = [create(f"/{name}", acl=packed_acl(acl)) for name, acl in acls.items()]
    log(directory, 1, create("/open"), *znodes)
    return ["import", "zookeeper-files", directory, *target.flags]


def run_as(name, target, *arguments, code=0):
    login = {"COORD_AUTH": f"digest:{name}:s3cret"}
    return coord(*arguments, "--hosts", target.client, code=code, environment=login).stdout


@pytest.mark.integration
def test_only_an_admin_overrides_acls_and_manages_users(tmp_path, target):
    command = files_import(tmp_path, target, closed=[Acl(ALL, "ip", "192.0.2.1")])
    required = "--set=auth.required=true"
    done = coord(*command, *jaas(tmp_path), "--admin", "root", required, "--json")
    assert json.loads(done.stdout)["users"] == {"ann": "imported", "root": "admin"}
    assert json.loads(done.stdout)["warnings"] == []
    stored = [it.read_bytes() for it in target.directory.rglob("*") if it.is_file()]
    assert not any(b"s3cret" in it for it in (*stored, done.output_bytes))
    target.start(initial_members([target]), required)
    target.wait_ready()

    run_as("ann", target, "acl", "set", "/open", "sasl:ann:r")
    for privileged in (["get", "/closed"], ["user", "delete", "ann"]):
        run_as("ann", target, *privileged, code=1)
        run_as("root", target, *privileged)


@pytest.mark.integration
def test_imported_users_allow_kerberos_logins_if_a_keytab_is_configured(
    tmp_path, target, coord_cluster
):
    """A user with a password rejects the Kerberos principal of the same name, unless it has opted
    in.
    """
    source = ["import", "zookeeper", coord_cluster.hosts, *target.flags, *jaas(tmp_path)]
    done = coord(
        *source, "--admin=root", f"--set=auth.keytab={tmp_path}/keytab", "--ignore-warnings"
    )
    assert "passwords will work" in done.stderr
    assert "set auth.kerberos_require_account to false" in " ".join(done.stderr.split())
    target.serve()

    listing = run_as("root", target, "user", "list", "--json")

    assert listing.count('"sasl":true') == listing.count('"kerberos":true') == 2


def test_a_warning_stops_an_import_until_it_is_accepted(tmp_path, target):
    """A cutover script must return to ZooKeeper instead of locking an application out."""
    command = files_import(tmp_path, target, app=[Acl(ALL, "sasl", "ann")])

    assert "not ready" in coord(*command, "--dry-run", code=1).stdout
    refused = coord(*command, code=1)

    assert "sasl:ann is in the ACL of /app" in refused.stderr
    assert "--ignore-warnings" in refused.stderr
    assert target.is_empty
    assert "can import" in coord(*command, "--dry-run", "--ignore-warnings").stdout
    assert "imported" in coord(*command, "--ignore-warnings").stdout


def test_a_dry_run_lists_the_users_and_warns_about_unknown_users_in_acls(tmp_path, target):
    acl = [Acl(ALL, "sasl", "ann"), Acl(ALL, "sasl", "bob")]
    command = [*files_import(tmp_path, target, app=acl), "--dry-run"]

    without, given = coord(*command, code=1), coord(*command, *jaas(tmp_path), code=1)

    assert "users: none" in without.stdout
    assert without.stderr.count("pass --jaas") == 2
    assert "users with the role imported: ann, root" in given.stdout
    assert "sasl:bob" in given.stderr
    assert "sasl:ann" not in given.stderr


@pytest.mark.parametrize("flags", [[], ["--dry-run"]])
def test_an_import_fails_and_lists_every_user_that_cannot_be_created(tmp_path, target, flags):
    users = jaas(tmp_path, f'"user_a:b"="s3cret" user_empty="" user_long="{"s3cret" * 200}"')

    refused = coord(*files_import(tmp_path, target), *users, *flags, code=1)

    for name in ("a:b", "empty", "long"):
        assert f"user {name}: " in refused.stderr
    assert "s3cret" not in refused.output
    assert not target.directory.exists()


def test_a_dry_run_warns_about_digest_acls_that_an_imported_user_would_disable(tmp_path, target):
    same = Acl(ALL, "digest", digest_id("ann", "s3cret"))
    command = files_import(
        tmp_path,
        target,
        covered=[same, Acl(ALL, "sasl", "ann")],
        lost=[same, Acl(READ, "sasl", "ann")],
        refused=[Acl(ALL, "digest", digest_id("ann", "another"))],
        unrelated=[Acl(ALL, "digest", digest_id("bob", "s3cret"))],
    )

    done = coord(*command, *jaas(tmp_path), "--dry-run", "--json", code=1)

    refused, lost = json.loads(done.stdout)["warnings"]
    assert "of /refused, but ann becomes a user with another password" in refused
    assert "of /lost, but" in lost
    assert all("leave that user out" in it for it in (refused, lost))
    assert same.id not in done.output


@pytest.mark.integration
def test_an_export_warns_about_znodes_that_a_digest_client_cannot_use_in_zookeeper(
    tmp_path, target
):
    """Znodes that the client created as a user have only a sasl entry, which its digest login does
    not match in ZooKeeper.
    """
    digest, user = Acl(ALL, "digest", digest_id("ann", "s3cret")), Acl(ALL, "sasl", "ann")
    acls = {"old": [digest], "both": [digest, user], "new": [user]}
    command = files_import(tmp_path, target, **acls, kafka=[Acl(ALL, "sasl", "root")])
    coord(*command, "--ignore-warnings")
    target.serve()

    def export(name):
        return coord("export", "--zookeeper-dir", tmp_path / name, "--hosts", target.client).stderr

    said = export("first")
    assert said.count("warning") == 1
    assert "warning: sasl:ann is in the ACL of /new, but" in said
    assert "note: in ZooKeeper, only clients that log in with SASL" in said
    assert "all the entries that `coord acl get` shows" in said
    assert "--algorithm" in said
    entries = ["sasl:ann:cdrwa", f"digest:{digest.id}:cdrwa"]
    coord("acl", "set", "/new", *entries, "--hosts", target.client)
    assert "warning" not in export("second")


def test_options_that_would_have_no_effect_are_refused(tmp_path, target):
    users = jaas(tmp_path)
    assert "bob" in coord(*files_import(tmp_path, target), *users, "--admin=bob", code=2).stderr
    for mode in ("--online", "--verify"):
        command = ["import", "zookeeper", target.client, mode, "--hosts", target.client]
        assert "--jaas" in coord(*command, *users, code=2).stderr


@pytest.mark.parametrize(
    ("name", "warned", "quiet"),
    [
        ("super", [], ["--admin=super"]),
        ("ann@EXAMPLE.COM", ["--set=auth.kerberos_remove_realm=true"], []),
    ],
)
def test_a_dry_run_warns_about_a_user_who_matched_other_acls_in_zookeeper(
    tmp_path, target, name, warned, quiet
):
    """The warning stops an import, so it appears only while an ACL would shut the user out."""
    options = [*jaas(tmp_path, f'"user_{name}"="s3cret" user_ann="s3cret"'), "--dry-run", "--json"]
    ann, own = Acl(ALL, "sasl", "ann"), Acl(ALL, "sasl", name)
    command = [*files_import(tmp_path, target, app=[ann]), *options]

    (warning,) = json.loads(coord(*command, *warned, code=1).stdout)["warnings"]

    assert f"user {name} " in warning
    assert json.loads(coord(*command, *quiet).stdout)["warnings"] == []
    for case, acls in (("open", {}), ("granted", {"app": [ann, own]})):
        (tmp_path / case).mkdir()
        harmless = files_import(tmp_path / case, target, **acls)
        assert json.loads(coord(*harmless, *options, *warned).stdout)["warnings"] == []


def test_a_digest_acl_causes_no_warning_about_auth_required(tmp_path, target):
    """The clients may use SASL too. Only ZooKeeper's configuration shows which logins it
    accepted.
    """
    command = files_import(tmp_path, target, app=[Acl(ALL, "digest", digest_id("bob", "s3cret"))])

    done = coord(*command, *jaas(tmp_path), "--dry-run", "--json", "--set=auth.required=true")

    assert json.loads(done.stdout)["warnings"] == []
