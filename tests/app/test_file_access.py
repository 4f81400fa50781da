"""``coord serve --check``, run by root, checks files as the server's user."""

from __future__ import annotations

import grp
import os
import pwd
import re
import shlex
import struct
import subprocess
import sys
import tempfile
import venv
from pathlib import Path

import pytest
from click.testing import CliRunner

from coord.app import file_access, systemd_unit
from coord.cli.migrate.importing import import_group
from coord.cli.server.serve import serve_command
from tests.support.tls.pki import Pki, crl
from tests.support.zookeeper.files import create, log, snapshot

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="acting as another user needs root")

SERVER, ZOOKEEPER = 54_321, 54_322
"""Users without passwd entries, as in a container."""


class Site:
    """A data directory of SERVER's, and a configuration file."""

    def __init__(self, root):
        self.root = root
        self.data = self.directory("data", SERVER, 0o700)
        self.file = root / "coord.toml"
        self.file.write_text('node.id = 1\ncluster.initial = "1=127.0.0.1:2281/127.0.0.1:2181"\n')
        self.file.chmod(0o644)

    def directory(self, name, owner, mode):
        (self.root / name).mkdir()
        return owned(self.root / name, owner, mode)

    def digest(self, name="digest", owner=ZOOKEEPER, mode=0o600):
        (self.root / name).write_text("super:" + "A" * 27 + "=")
        return owned(self.root / name, owner, mode)

    def flags(self, settings):
        more = [f"--set={key}={value}" for key, value in settings.items()]
        return ["--config", str(self.file), "--dir", str(self.data), *more]

    def check(self, settings):
        """What the check prints on standard error. It must pass, and restore root's ids."""
        ids = os.getresuid(), os.getresgid(), os.getgroups()
        result = CliRunner().invoke(serve_command, [*self.flags(settings), "--check"])
        assert result.exit_code == 0, result.output
        assert (os.getresuid(), os.getresgid(), os.getgroups()) == ids
        return result.stderr

    def remedied(self, settings):
        """Follow each warning's advice, after which there must be none. Returns the warnings."""
        warnings, settings = self.check(settings), dict(settings)
        for command in re.findall("`(.*)`", warnings):
            assert Path(shlex.split(command)[-1]).is_relative_to(self.root)
            subprocess.run(["sh", "-c", command], check=True)
        for keys, value in re.findall(r"and set (.*?) to (.*)\. Renew", warnings):
            settings.update(dict.fromkeys(keys.split(" and "), value))
        assert self.check(settings) == ""
        return warnings


def owned(path, owner, mode):
    os.chown(path, owner, owner)
    path.chmod(mode)
    return path


def secret(path):
    return {"zookeeper.super_digest_file": path}


@pytest.fixture
def site(monkeypatch, tmp_path):
    """Other users cannot enter pytest's own temporary directories, and perhaps not the checkout.
    A stand-in for systemctl hides any unit of this host."""
    (tmp_path / "systemctl").write_text(f'#!/bin/sh\nexec cat "{tmp_path}/shown"\n')
    (tmp_path / "systemctl").chmod(0o755)
    (tmp_path / "shown").write_text("LoadState=not-found\n")
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setattr(file_access, "installed_files", list)
    with tempfile.TemporaryDirectory(prefix="coord's site ") as name:
        yield Site(owned(Path(name), 0, 0o755))


def test_the_advice_for_zookeepers_key_store_is_to_copy_it_not_to_change_it(site):
    """Root can read the file, so a check as root would pass although the server cannot start."""
    made = Pki(site.root).server()
    store = site.root / "key store.pem"
    store.write_bytes((made / "tls.key").read_bytes() + (made / "tls.crt").read_bytes())
    before = owned(store, ZOOKEEPER, 0o600).stat()

    warnings = site.remedied({"tls.cert": store, "tls.key": store, "tls.ca": made / "ca.crt"})

    assert f"user {SERVER} cannot read {store} (tls.cert and tls.key)" in warnings
    assert (store.stat().st_uid, store.stat().st_mode) == (before.st_uid, before.st_mode)


@pytest.mark.parametrize("owner", [0, ZOOKEEPER])
@pytest.mark.parametrize("name", [".", "tls.key", "ca.crl"])
def test_the_files_of_a_tls_directory_are_checked(site, owner, name):
    pki = Pki(site.root)
    made = pki.server()
    (made / "ca.crl").write_bytes(crl(pki))
    owned(made / name, owner, 0o700)

    assert f"cannot read {made}/" in site.remedied({"tls.dir": made})
    assert (made / name).stat().st_uid == (owner if owner or name == "." else SERVER)
    assert made.stat().st_uid != SERVER


def test_the_advice_copies_files_with_the_same_name_to_different_paths(site):
    made, settings = Pki(site.root).server(), {}
    for key, name in {"tls.cert": "tls.crt", "tls.key": "tls.key", "tls.ca": "ca.crt"}.items():
        settings[key] = site.directory(key, 0, 0o755) / "zk.pem"
        owned((made / name).rename(settings[key]), ZOOKEEPER, 0o600)

    assert site.remedied(settings).count("cannot read") == 3


def test_an_inaccessible_directory_behind_a_symlink_is_reported(site):
    closed = site.directory("closed", ZOOKEEPER, 0o700)
    (site.root / "link").symlink_to(site.digest("closed/digest", mode=0o644))

    assert f"cannot enter {closed}." in site.remedied(secret(site.root / "link"))


def test_a_supplementary_group_counts_but_roots_groups_do_not(site, monkeypatch):
    nobody = pwd.getpwnam("nobody")
    os.chown(site.data, nobody.pw_uid, 0)
    assert "user nobody cannot read" in site.check(secret(site.digest(owner=0, mode=0o640)))

    monkeypatch.setattr(os, "getgrouplist", lambda _, gid: [gid, ZOOKEEPER])
    assert site.check(secret(site.digest(mode=0o640))) == ""


def test_read_access_through_a_posix_acl_is_accepted(site):
    entries = [(1, 6, -1), (2, 4, SERVER), (4, 0, -1), (16, 4, -1), (32, 0, -1)]
    acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *each) for each in entries)
    path = site.digest()
    try:
        os.setxattr(path, "system.posix_acl_access", acl)
    except OSError:
        pytest.skip("the file system has no ACLs")

    assert site.check(secret(path)) == ""


def test_the_configuration_file_is_checked(site):
    site.file.chmod(0o600)

    assert f"cannot read {site.file} (--config)" in site.remedied({})


def test_no_copy_of_the_configuration_file_is_advised(site):
    """The supervisor would still pass the original path to the server."""
    closed = site.directory("etc", 0, 0o750)
    site.file = site.file.rename(closed / "coord.toml")

    assert f"cannot enter {closed}. Make it readable" in site.check({})


@pytest.mark.slow
@pytest.mark.parametrize("closed", [".", "lib"])
def test_an_installation_that_the_user_cannot_run_is_reported(site, closed):
    """This happens if root installs coord with umask 027."""
    prefix = site.root / "opt"
    venv.create(prefix)
    subprocess.run(["chmod", "-R", "a+rX", prefix], check=True)
    next(prefix.glob("lib/*/site-packages")).joinpath("part.py").touch(0o644)
    (prefix / closed).chmod(0o750)
    code = "import part; from coord.cli.main import main; main()"
    command = [prefix / "bin/python", "-c", code, "serve", *site.flags({}), "--check"]
    env = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}

    before = subprocess.run(command, env=env, capture_output=True, text=True, check=True).stderr
    subprocess.run(["sh", "-c", re.findall("Run `(.*)`", before)[0]], check=True)
    after = subprocess.run(command, env=env, capture_output=True, text=True, check=True).stderr

    assert f"cannot enter {prefix / closed}." in before
    assert str(prefix) not in after


@pytest.mark.parametrize("key", ["audit.file", "local.socket"])
def test_a_file_to_be_created_needs_a_writable_directory(site, key):
    assert "logs does not exist" in site.remedied({key: site.root / "logs" / "x"})
    assert f"cannot write to {site.root}/x ({key})" in site.check({key: site.root / "x"})


def test_root_owned_files_that_the_server_must_write_are_reported(site):
    for path in (site.data / "log", site.root / "audit"):
        path.touch(0o644)

    assert site.remedied({"audit.file": site.root / "audit"}).count("cannot write") == 2


def test_directories_that_the_supervisor_creates_may_be_missing(site):
    assert site.check({"local.socket": "/run/coord-of-a-test/coord.sock"}) == ""


def test_in_a_root_owned_data_directory_the_lock_files_owner_is_the_server_user(site):
    owned(site.data, 0, 0o777)
    assert site.check(secret(site.digest())) == ""

    site.digest(f"data/{file_access.LOCK_FILE}", SERVER)
    assert f"user {SERVER} cannot read" in site.check(secret(site.digest()))


def test_without_a_data_directory_the_user_is_unknown(site):
    site.data.rmdir()

    assert site.check({}).startswith("note: access to the files was checked only as this user")


@pytest.fixture
def show(site, tmp_path, monkeypatch):
    """Makes systemctl show a unit like the shipped one, which runs the site's file as nobody.
    Returns a function that changes its properties."""
    program = owned(site.digest("coord"), 0, 0o755)
    monkeypatch.setattr(sys, "prefix", str(site.root))
    os.chown(site.data, pwd.getpwnam("nobody").pw_uid, 0)
    argv = f"{program} serve --config {site.file}"
    shown = {
        "LoadState": "loaded",
        "ExecStart": f"{{ path={program} ; argv[]={argv} ; ignore_errors=no ; pid=0 }}",
        "User": "nobody",
        "ProtectHome": "yes",
        "ProtectSystem": "strict",
        "ReadWritePaths": f'"-{site.data}"',
        "StateDirectory": "coord",
        "LogsDirectory": "coord",
        "RuntimeDirectory": "coord",
    }

    def change(**properties):
        shown.update(properties)
        (tmp_path / "shown").write_text("".join(f"{k}={v}\n" for k, v in shown.items() if v))

    change()
    return change


def test_the_user_is_read_from_the_systemd_unit_before_the_first_start(site, show):
    site.data.rmdir()

    warnings = site.remedied(secret(site.digest()))

    assert "user nobody cannot read" in warnings
    assert "(node.dir) does not exist" in warnings


def test_the_units_user_takes_precedence_over_the_data_directorys_owner(site, show):
    owned(site.data, SERVER, 0o700)
    assert f"user nobody cannot write to {site.data}" in site.check({})

    show(User="no-such-user")
    assert "warning: a user or group of coord.service does not exist" in site.check({})


@pytest.mark.parametrize("key", ["Group", "SupplementaryGroups"])
def test_read_access_through_the_units_groups_is_accepted(site, show, key):
    group, path = grp.getgrnam("daemon"), site.digest(mode=0o640)
    os.chown(path, 0, group.gr_gid)
    assert "cannot read" in site.check(secret(path))

    show(**{key: group.gr_name})
    assert site.check(secret(path)) == ""


def test_the_units_program_must_be_executable(site, show):
    (site.root / "coord").chmod(0o754)

    assert f"cannot run {site.root}/coord" in site.check({})


def test_a_unit_that_runs_the_virtual_environments_python_is_recognized(site, show):
    """A virtual environment's interpreter is a link to a file outside it."""
    python = site.root / "python"
    python.symlink_to("/bin/sh")
    show(ExecStart=f"{{ path={python} ; argv[]={python} -m coord serve --config {site.file} ; }}")

    assert site.check({}) == ""


def test_a_data_directory_that_the_unit_makes_read_only_needs_a_drop_in(site, show):
    assert site.check({}) == ""

    show(ReadWritePaths="")
    (paths,) = re.findall("ProtectSystem=strict.*Add ReadWritePaths=(.*) under", site.check({}))
    assert shlex.split(paths) == [str(site.data)]

    site.file = site.file.rename(site.root / "of another server.toml")
    assert site.check({}).startswith("note: coord.service was not checked")


@pytest.mark.parametrize("key", ["audit.file", "local.socket"])
def test_the_advice_for_an_unwritable_file_is_a_path_that_the_unit_can_write(site, show, key):
    own = site.directory("own", pwd.getpwnam("nobody").pw_uid, 0o700)
    read_only = site.check({key: own / "x"})
    show(ReadWritePaths=f'"{site.root}"')
    assert site.check({key: own / "x"}) == ""
    refused = site.check({key: site.root / "x"})

    (path,) = set(re.findall(f"Set {key} to (.*)", read_only + refused))
    assert path in read_only
    assert path in refused
    assert site.check({key: path}) == ""


@pytest.mark.parametrize("value", ["yes", "tmpfs"])
def test_paths_hidden_by_protect_home_are_reported(site, show, value):
    show(ProtectHome=value)

    assert "which hides /home/audit" in site.check({"audit.file": "/home/audit"})
    site.data = Path("/home/data")
    assert "which hides /home/data (node.dir)" in site.check({})


@pytest.mark.parametrize(("value", "is_read_only"), [("no", False), ("read-only", True)])
def test_only_protect_home_makes_home_directories_read_only(site, show, value, is_read_only):
    show(ProtectHome=value)
    site.data = Path("/home/data")

    assert ("ReadWritePaths=/home/data" in site.check({})) == is_read_only


def test_a_data_directory_that_links_out_of_the_units_directories_is_checked(site, show):
    """Otherwise the check would pass, and the server would then find its directory read-only."""
    state = site.directory("state", 0, 0o755)
    (state / "data").symlink_to(site.data)
    site.data = state / "data"
    show(ReadWritePaths="", StateDirectory=f'"{state}"')

    assert "ProtectSystem=strict" in site.check({})


@pytest.mark.parametrize(
    ("properties", "reason"),
    [
        ({"LoadState": "masked"}, "does not show it as loaded"),
        ({"BindPaths": "/srv:/srv:rbind", "ReadWritePaths": ""}, "BindPaths="),
        ({"InaccessiblePaths": "/srv"}, "InaccessiblePaths="),
        ({"ProtectSystem": "full"}, "ProtectSystem="),
        ({"Environment": "COORD_AUDIT_FILE=/missing/audit.log"}, "Environment="),
        ({"EnvironmentFiles": "/etc/coord/env (ignore_errors=no)"}, "EnvironmentFile="),
        ({"EnvironmentFile": "/etc/coord/env (ignore_errors=no)"}, "EnvironmentFile="),
        ({"DynamicUser": "yes"}, "a dynamic user"),
        ({"User": "root"}, "runs as root"),
    ],
)
def test_unit_settings_that_cannot_be_checked_produce_a_note(site, show, properties, reason):
    show(**properties)

    (line,) = site.check({}).splitlines()
    assert line.startswith("note: ")
    assert reason in line


def test_the_shipped_unit_has_no_setting_that_produces_a_note():
    text = (Path(__file__).parents[2] / "deploy/systemd/coord.service").read_text()
    settings = dict(re.findall(r"(?m)^(\w+)=(.*)", text))

    assert "ExecStart" in settings
    assert systemd_unit.Unit(settings).unchecked == []


@pytest.mark.parametrize(
    ("properties", "remedy"),
    [
        ({"NeedDaemonReload": "yes"}, "systemctl daemon-reload"),
        # For an invalid drop-in, systemd asks for a reload even after one.
        ({"LoadState": "bad-setting", "NeedDaemonReload": "yes"}, "systemctl status"),
    ],
)
def test_a_changed_or_invalid_unit_is_a_warning(site, show, properties, remedy):
    """Otherwise the dry run of an import would pass, and the server would not start after the
    cutover.
    """
    show(**properties)

    (line,) = site.check({}).splitlines()
    assert line.startswith("warning: ")
    assert remedy in line


def test_a_failure_of_systemctl_is_noted_only_if_the_unit_is_installed(site, tmp_path, monkeypatch):
    (tmp_path / "shown").unlink()
    monkeypatch.setattr(systemd_unit, "UNIT_FILE", site.root / "coord.service")
    assert site.check({}) == ""

    site.digest("coord.service")
    assert site.check({}).startswith("note: coord.service was not checked")


def test_a_check_that_cannot_switch_user_advises_rerunning_as_the_server_user(site, monkeypatch):
    """This happens to other users, and to root in a container without CAP_SETUID."""

    def refuse(_):
        raise PermissionError

    monkeypatch.setattr(os, "setgroups", refuse)

    assert f"check again as the user {SERVER}" in site.check(secret(site.digest()))


@pytest.mark.slow
def test_the_dry_run_of_an_import_warns_too(site):
    snapshot(site.root / "zookeeper", 0)
    log(site.root / "zookeeper", 1, create("/app"))
    words = ["zookeeper-files", str(site.root / "zookeeper"), "--dry-run"]

    def dry_run(owner):
        return CliRunner().invoke(
            import_group, words + site.flags(secret(site.digest(owner=owner)))
        )

    refused, ready = dry_run(ZOOKEEPER), dry_run(SERVER)
    assert f"warning: the server's user {SERVER} cannot read" in refused.stderr
    assert "not ready" in refused.stdout
    assert "cannot read" not in ready.stderr
    assert "can import" in ready.stdout
