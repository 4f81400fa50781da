"""``coord export --readable``, and loading its file with ``coord revert --from``."""

from __future__ import annotations

import gzip
import json
import re
import shlex
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from coord.cli.common import exits
from coord.cli.data.revert import run
from coord.model.acl import ADMIN, ALL, OPEN, READ, Acl
from coord.model.recipes import MARKS
from coord.model.znode import CreateMode
from coord.node.view import subtree_states
from coord.testing import Cluster
from coord_client import sync
from tests.cli.data.revert_world import LOCAL, OWN, World
from tests.support.snippets import blocks

ANN = {"COORD_AUTH": "digest:ann:pw"}
FILE = Path("app.json")
GUIDE = Path(__file__).parents[3] / "docs/guide/export.md"


class Site(World):
    def export(self, *flags, path="/app", **options):
        return self.run("export", path, "--readable", FILE, *flags, **options)

    def load(self, *flags, path="/app", **options):
        return self.run("revert", path, "--from", FILE, "-r", "-y", *flags, **options)

    def undo(self, result, **options):
        return self.run(*shlex.split(result.stdout.splitlines()[-1])[1:], "-y", **options)


@contextmanager
def new_site():
    with Cluster(1) as cluster, sync.connect(cluster.hosts, auth=[("digest", "ann:pw")]) as client:
        yield Site(cluster.hosts, client)


@pytest.fixture
def site(tmp_path, monkeypatch):
    """A page holds only a few znodes."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(subtree_states, "LISTED_MAX", 2)
    with new_site() as one:
        yield one


def write(znodes):
    FILE.write_text(json.dumps({"coord_export": 1, "znodes": znodes}, indent=2), "utf-8")


def names():
    return list(json.loads(FILE.read_bytes())["znodes"])


def test_the_guides_example(site):
    text = GUIDE.read_text("utf-8")
    exported, edited = blocks(GUIDE, "json")
    *first, verify, load = map(shlex.split, re.findall(r"\$ coord (.*)", text))
    printed = [site.run(*it).stdout for it in first][-1]
    assert Path("shop.json").read_text("utf-8") == exported
    Path("shop.json").write_text(edited, "utf-8")
    printed += site.run(*verify).stdout.splitlines(keepends=True)[0]
    printed += site.run(*load, "--yes", "--show-values").stdout
    for line in printed.splitlines():
        assert re.sub(r"--undo \d+ --show-values (\S+).*", r"--undo 12 \1", line) in text
    assert site.tree("/shop")["/shop/limits"] == (b"carts=100\nitems=50", LOCAL)


def test_a_protected_tree_moves_to_another_cluster_and_is_undone(site):
    create = site.client.create
    create("/app", acl=OWN)
    create('/app/a "b" é', b"\xef\xbb\xbfx\r\ny", acl=OWN)
    create("/app/key", bytes(range(256)), acl=OWN)
    create("/app/box", acl=OWN, mode=CreateMode.CONTAINER)
    create("/app/cache", acl=OWN, mode=CreateMode.PERSISTENT_TTL, ttl_s=3_600)
    site.export(**ANN)
    assert FILE.stat().st_mode & 0o777 == 0o600
    with new_site() as other:
        loaded = other.load(**ANN)
        assert other.tree() == site.tree()
        assert (
            other.run("export", "/app", "--readable", "-", **ANN).stdout_bytes == FILE.read_bytes()
        )
        assert "nothing to restore" in other.load(**ANN).stdout
        other.undo(loaded, **ANN)
        assert other.tree() == {}


def test_the_export_omits_versions_ephemerals_and_locks(site):
    site.make(app_a=b"1")
    site.export()
    before = FILE.read_bytes()
    site.make(app_a=b"1", app_lock=MARKS["lock"])
    site.client.create("/app/curator", mode=CreateMode.CONTAINER)
    for parent in ("/app", "/app/lock", "/app/curator"):
        site.client.create(f"{parent}/c-", mode=CreateMode.EPHEMERAL_SEQUENTIAL)
    assert "left out: 5" in site.export().stderr
    assert FILE.read_bytes() == before
    alive = site.tree()
    site.load("--delete")
    assert site.tree() == alive
    site.export(path="/")
    assert names() == [".", "app", "app/a"]


def test_sequential_names_are_not_issued_again(site):
    site.make(app=b"")
    jobs = [site.client.create("/app/job-", mode=CreateMode.PERSISTENT_SEQUENTIAL) for _ in "abc"]
    site.client.delete("/app/job-0000000000")
    site.export()
    site.load(path="/copy")
    site.client.create("/copy/job-", mode=CreateMode.PERSISTENT_SEQUENTIAL)
    assert max(site.client.children("/copy")) == f"job-{len(jobs):010}"


def test_values_and_acls_omitted_from_the_file_are_kept_or_inherited(site):
    site.client.create("/top", acl=OWN)
    site.client.create("/top/app", b"root", acl=LOCAL)
    site.client.create("/top/app/old", b"kept", acl=OWN)
    private = site.tree("/top")["/top"][1]
    write({"old": {}, "old/a/b": {"value": "1"}, "new": {"value": "2"}})
    site.load(path="/top/app", **ANN)
    assert site.tree("/top/app") == {
        "/top/app": (b"root", LOCAL),
        "/top/app/new": (b"2", LOCAL),
        "/top/app/old": (b"kept", private),
        "/top/app/old/a": (b"", private),
        "/top/app/old/a/b": (b"1", private),
    }
    site.load(path="/top/missing/parent", **ANN)
    assert {acl for _, acl in site.tree("/top/missing").values()} == {private}


@pytest.mark.parametrize(
    "kind", [{"mode": CreateMode.CONTAINER}, {"mode": CreateMode.PERSISTENT_TTL, "ttl_s": 3_600}]
)
def test_an_omitted_type_is_kept_and_an_exported_one_is_restored(site, kind):
    site.make(app_a=b"1")
    site.export()
    exported = FILE.read_bytes()
    site.client.delete("/app/a")
    site.client.create("/app/a", **kind)
    write({"a": {"value": "1"}})
    assert site.load().stdout.startswith("change   /app/a")
    FILE.write_bytes(exported)
    assert site.load().stdout.startswith("replace  /app/a")


def test_a_new_znode_inherits_the_acl_that_its_parent_gets(site):
    site.make(app=b"")
    write({".": {"acl": ["ip:127.0.0.1:cdrwa"]}, "secret": {"value": "s"}})
    site.load()
    assert site.tree()["/app/secret"] == (b"s", LOCAL)


def test_export_warns_of_masked_hashes_and_loading_them_is_refused(site):
    site.client.create("/app", acl=(*OWN, Acl(ALL & ~ADMIN, "world", "anyone")))
    assert "masked" in site.export().stderr
    assert "digest:ann:x:cdrwa" in FILE.read_text("utf-8")
    assert "masked" in site.load(path="/copy", code=exits.REFUSED, **ANN).stderr
    assert site.tree("/copy") == {}


@pytest.mark.parametrize("path", ["/app", "/app/new", "/app/missing/parent"])
def test_an_acl_is_inherited_by_a_caller_who_cannot_see_its_hashes(site, path):
    site.client.create("/app", acl=(*OWN, Acl(ALL & ~ADMIN, "ip", "127.0.0.1")))
    write({"a/b": {"value": "1"}})
    site.load(path=path)
    tree = site.tree()
    assert tree[f"{path}/a/b"] == (b"1", tree["/app"][1])


def test_an_acl_that_is_restricted_during_the_prompt_is_not_inherited(site, monkeypatch):
    site.make(app=b"")
    write({"secret": {"value": "s"}})
    monkeypatch.setattr(run, "confirm", lambda _: site.client.set_acl("/app", LOCAL))
    result = site.run("revert", "/app", "--from", FILE, "-r", code=exits.REFUSED)
    assert "nothing was changed" in result.stderr
    assert list(site.tree()) == ["/app"]


def test_an_unreadable_znode_stops_the_export_unless_it_is_excluded(site):
    site.make(app_a=b"1", app_z=b"2")
    site.client.create("/app/secrets", acl=OWN)
    site.client.create("/app/secrets/key", acl=(Acl(READ, "world", "anyone"),))
    assert "/app/secrets" in site.export(code=exits.REFUSED).stderr
    assert not list(Path().iterdir())
    stderr = site.export("--exclude", "/app/secrets", "--exclude", "/app/typo").stderr
    assert stderr == "warning: the exclusion /app/typo matches no znode\n"
    assert names() == [".", "a", "z"]
    good = site.tree()
    site.make(app_a=b"changed")
    site.load("--delete")
    assert site.tree() == good


def test_znodes_that_the_file_lacks_are_deleted_only_on_request(site):
    site.make(app_a=b"1", app_beat_x=b"")
    site.export("--exclude", "/app/beat")
    good = site.tree()
    site.make(app_new_child=b"")
    extended = site.tree()
    assert "--delete" in site.load().stdout
    assert site.tree() == extended
    site.load("--delete", "--only-missing", code=exits.USAGE)
    deleted = site.load("--delete")
    assert site.tree() == good
    site.undo(deleted)
    assert site.tree() == extended


@pytest.mark.parametrize("path", ["/app", "/app/keys", "/app/keys/db"])
def test_loading_any_part_of_a_file_with_delete_keeps_its_excluded_znodes(site, path):
    site.make(app_keys_db_old=b"1")
    file = {"coord_export": 1, "path": "/app", "excluded": ["keys"], "znodes": {"keys/db/new": {}}}
    FILE.write_text(json.dumps(file), "utf-8")
    site.load("--delete", path=path)
    assert sorted(site.client.children("/app/keys/db")) == ["new", "old"]


def test_a_subtree_of_the_file_can_be_loaded_at_its_original_or_another_path(site):
    site.make(app_db_host=b"1", app_other=b"1")
    site.export()
    site.make(app_db_host=b"2", app_other=b"2")
    site.load(path="/app/db")
    site.load("--from-path", "/app/db", path="/copy")
    assert "--from-path /app" in site.load(path="/", code=exits.REFUSED).stderr
    assert "--from-path /app" in site.load(path="/app/typo", code=exits.NO_NODE).stderr
    assert site.tree("/copy") == {"/copy": (b"", OPEN), "/copy/host": (b"1", OPEN)}
    assert [data for data, _ in site.tree().values()] == [b"", b"", b"1", b"2"]


def test_a_gzipped_export_from_one_chroot_loads_under_another(site):
    site.make(staging_app_a=b"1", staging_app_b=b"", prod=b"")
    site.export("--exclude", "/app/b", chroot="/staging")
    Path("packed").write_bytes(gzip.compress(FILE.read_bytes()))
    shallow = site.run("revert", "/app", "--from", "packed", "-y", chroot="/prod")
    assert "--recursive" in shallow.stderr
    site.run("revert", "/app", "--from", "packed", "-ry", chroot="/prod")
    assert list(site.tree("/prod")) == ["/prod", "/prod/app", "/prod/app/a"]


def test_verify_and_revert_report_the_position_of_an_error_in_the_file(site):
    write({"a": {"value": "1"}, "b": {"value": 2}})
    place = 'app.json: line 8, column 16, in znode "b": '
    assert place in site.run("verify", FILE, code=exits.STORAGE).stdout
    assert place in site.load(code=exits.REFUSED).stderr
    assert site.tree() == {}


def test_export_file_writes_the_binary_format_even_to_a_json_file_name(site):
    site.make(app_a=b"1")
    assert "--readable" in site.run("export", "/app", "--file", FILE).stderr
    assert FILE.read_bytes().startswith(b"ZKSN")
    site.make(app_a=b"2")
    site.load()
    assert site.tree() == {"/app": (b"", OPEN), "/app/a": (b"1", OPEN)}


def test_a_binary_export_of_a_child_does_not_delete_its_siblings(site):
    """The file has the child's ancestors too, so it looks like an export of /app."""
    site.make(app_a=b"1", app_b=b"2")
    site.run("export", "/app/a", "--file", FILE)
    assert "--delete" not in site.load().output
    assert "readable export" in site.load("--delete", code=exits.USAGE).stderr
    assert "/app/b" in site.tree()


@pytest.mark.parametrize("words", [[FILE], ["/app", FILE], ["file", FILE]])
def test_import_names_the_command_that_loads_an_export(site, words):
    write({})
    result = site.run("import", *words, code=exits.USAGE)
    assert "coord load PATH app.json" in result.stderr


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="needs /dev/full")
def test_a_small_export_redirected_to_a_full_disk_keeps_its_exit_code(site, monkeypatch):
    """If the text stayed in Python's buffer, the flush at exit would change the code to 120."""
    monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)
    script = '"$0" -m coord export --hosts "$1" --readable - >/dev/full'

    done = subprocess.run(["sh", "-c", script, sys.executable, site.hosts], check=False)

    assert done.returncode == exits.STORAGE
