"""``coord import`` and ``coord export`` on generated files and real coord servers."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import threading
import time
import urllib.request

import pytest

from coord.migrate.install import session_password
from coord.migrate.transactions import CONTAINER_OWNER, TTL_OWNER
from coord.model.acl import ALL, Acl
from coord.model.limits import NAME_BYTES_MAX, VALUE_BYTES_MAX
from coord.protocol.zookeeper.jute import packed_acl
from coord_client import digest_id
from tests.migrate.conftest import Target, coord, dump, kazoo
from tests.support.cluster.processes import HOST, free_port, initial_members
from tests.support.store.store_fixtures import DirectoryMachine
from tests.support.zookeeper.files import SESSION, create, log, node, snapshot, with_digest


def source(tmp_path, *nodes, sessions=()):
    """A dataDir with these znodes in its snapshot, and /last in its log."""
    directory = tmp_path / "zookeeper" / "version-2"
    snapshot(directory, 9, *nodes, sessions=sessions)
    log(directory, 10, create("/last"))
    return directory.parent


@pytest.mark.slow
def test_an_import_lists_every_znode_that_cannot_be_stored(tmp_path, target):
    """Nothing is dropped or altered: the import fails until the znodes are excluded."""
    long_name = "/bad/" + "n" * (NAME_BYTES_MAX + 1)
    nodes = node(long_name), node("/bad/big", bytes(VALUE_BYTES_MAX + 1))
    directory = source(tmp_path, node("/bad"), *nodes, node("/bad/no-acl", acl=5))

    refused = coord("import", "zookeeper-files", directory, *target.flags, code=1)

    for path in (long_name, "/bad/big", "/bad/no-acl"):
        assert f"{path}: " in refused.stderr
    assert target.is_empty
    done = coord(
        "import", "zookeeper-files", directory, *target.flags, "--exclude", "/bad", "--json"
    )
    assert json.loads(done.stdout)["znodes"] == 5


def test_an_import_fails_for_a_session_timeout_above_the_limit(tmp_path, target):
    """The client would otherwise get a shorter timeout than it relies on."""
    directory = source(tmp_path, sessions=[(SESSION, 30_000)])
    flags = [*target.flags, "--set", "sessions.timeout_ms_max=20000"]

    assert (
        f"session {SESSION:#x}"
        in coord("import", "zookeeper-files", directory, *flags, code=1).stderr
    )


@pytest.mark.slow
def test_revoked_pem_in_the_target_does_not_block_an_import_and_is_kept(tmp_path, target):
    """Revocation lists belong to the server, not to its data, so even a failed import
    keeps them.
    """
    target.directory.mkdir(exist_ok=True)
    (target.directory / "revoked.pem").write_text("lists")
    coord("import", "zookeeper-files", source(tmp_path, node("/a/b/c")), *target.flags, code=74)
    coord("import", "zookeeper-files", source(tmp_path / "sound"), *target.flags)
    assert (target.directory / "revoked.pem").read_text() == "lists"


@pytest.mark.skipif(os.geteuid() != 0, reason="changing a file's owner needs root")
@pytest.mark.parametrize(("nodes", "code"), [([], 0), ([node("/gone/child")], 74)])
def test_an_import_by_root_gives_its_files_to_the_directorys_owner(tmp_path, target, nodes, code):
    """A failed import leaves the lock file, which the server must be able to write too."""
    target.directory.mkdir()
    os.chown(target.directory, 1234, 4321)

    coord("import", "zookeeper-files", source(tmp_path, *nodes), *target.flags, code=code)

    owners = {(it.stat().st_uid, it.stat().st_gid) for it in target.directory.rglob("*")}
    assert owners == {(1234, 4321)}


def test_an_import_of_damaged_input_fails_and_leaves_the_target_empty(tmp_path, target):
    directory = source(tmp_path, node("/gone/child"))
    refused = coord("import", "zookeeper-files", directory, *target.flags, code=74)
    assert "/gone/child: its parent /gone is missing" in refused.stderr
    assert (
        "not a ZooKeeper snapshot"
        in coord("import", "file", __file__, *target.flags, code=74).stderr
    )
    assert target.is_empty


@pytest.mark.slow
def test_a_non_empty_target_fails_an_import_and_is_reported_by_a_dry_run(tmp_path, target):
    directory = source(tmp_path)
    target.directory.mkdir()
    (target.directory / "precious").write_text("data")

    assert (
        "precious" in coord("import", "zookeeper-files", directory, *target.flags, code=74).stderr
    )
    assert (
        "not ready for the import; read 5"
        in coord("import", "zookeeper-files", directory, *target.flags, "--dry-run", code=1).stdout
    )
    assert [path.name for path in target.directory.iterdir()] == ["precious"]
    (target.directory / "precious").unlink()
    assert (
        "can import 5"
        in coord("import", "zookeeper-files", directory, *target.flags, "--dry-run").stdout
    )


@pytest.mark.slow
def test_revisions_start_above_zookeepers_current_epoch_even_if_it_has_no_writes(tmp_path, target):
    """After a move back to ZooKeeper, its zxids are ahead of the clock. Clients that had seen its
    last election would otherwise lose their sessions in the next cutover.
    """
    directory, epoch = source(tmp_path), 2_000_000
    command = ["import", "zookeeper-files", directory, *target.flags, "--json"]
    (directory / "version-2/currentEpoch").write_bytes(b"\xff")
    assert "currentEpoch is damaged" in coord(*command, "--dry-run").stderr
    (directory / "version-2/currentEpoch").write_text(str(epoch))

    made = json.loads(coord(*command).stdout)

    assert made["revision"] > epoch << 32
    assert made["source_zxid"] == 10


def test_a_missing_snapshot_and_a_wrong_directory_give_different_errors(tmp_path, target):
    directory = source(tmp_path)
    (directory / "version-2/snapshot.9").unlink()
    command = ["import", "zookeeper-files", *target.flags]

    assert "snapCount" in coord(*command, directory, code=74).stderr
    assert "expected its dataDir" in coord(*command, tmp_path, code=74).stderr


def wait_gone(client, path):
    """Wait until the znode has been deleted."""
    gone = threading.Event()
    if client.exists(path, watch=lambda _: gone.set()):
        assert gone.wait(30), path


@pytest.mark.integration
@pytest.mark.needs("kazoo")
def test_imported_sessions_containers_and_ttl_znodes_keep_working(tmp_path, target):
    """Sessions resume or expire, even with a negative id. Emptied containers and expired TTL znodes
    are deleted.
    """
    negative, silent, now_ms = SESSION - 2**63, SESSION + 1, time.time_ns() // 1_000_000
    directory = source(
        tmp_path,
        node("/held", owner=negative),
        node("/silent", owner=silent),
        node("/ownerless", owner=SESSION + 2),
        node("/used", owner=CONTAINER_OWNER, created=1),
        node("/used/child"),
        node("/emptied", owner=CONTAINER_OWNER, created=1),
        node("/unused", owner=CONTAINER_OWNER),
        node("/overdue", owner=TTL_OWNER + 3_600_000, time_ms=now_ms - 3_600_001),
        node("/fresh", owner=TTL_OWNER + 3_600_000, time_ms=now_ms),
        sessions=[(negative, 60_000), (silent, 1_000)],
    )
    assert (
        "/ownerless: left out"
        in coord("import", "zookeeper-files", directory, *target.flags).stderr
    )
    http = f"{HOST}:{free_port()}"
    target.start(
        initial_members([target]),
        "--set",
        "tree.reap_interval_ms=100",
        "--set",
        f"node.http={http}",
    )
    target.wait_ready()

    with kazoo(target.client, client_id=(negative, session_password(negative))) as client:
        assert client.client_id[0] == client.exists("/held").ephemeralOwner == negative
        client.create("/more", ephemeral=True)
        with urllib.request.urlopen(f"http://{http}/v1/sessions/{negative % 2**64}") as reply:
            assert sorted(json.load(reply)["ephemerals"]) == ["/held", "/more"]
        client.delete("/used/child")
        for path in ("/silent", "/emptied", "/overdue", "/used"):
            wait_gone(client, path)
    assert (
        "\n  imported "
        in coord("why-session", hex(silent), "--hosts", target.client, environment={}).stdout
    )
    with kazoo(target.client) as client:
        assert sorted(client.get_children("/")) == ["fresh", "last", "unused", "zookeeper"]


@pytest.mark.integration
@pytest.mark.needs("kazoo")
def test_large_values_and_long_timeouts_are_kept(tmp_path, target):
    """They come from a ZooKeeper whose jute.maxbuffer and maxSessionTimeout were raised."""
    value = bytes(range(256)) * 12_000
    directory = source(tmp_path, node("/big", value), sessions=[(SESSION, 120_000)])
    raised = ["--set", "sessions.timeout_ms_max=120000"]
    coord("import", "zookeeper-files", directory, *target.flags, *raised, "--ignore-warnings")
    target.serve()

    with kazoo(target.client) as client:
        assert client.get("/big")[0] == value
    story = coord("why-session", SESSION, "--hosts", target.client, "--json")
    assert json.loads(story.stdout)["timeout_ms"] == 120_000


@pytest.mark.integration
@pytest.mark.needs("kazoo")
def test_an_export_can_be_imported(tmp_path, target):
    """The subtree keeps all its metadata and its quota. Other subtrees are not exported."""
    from kazoo.security import make_digest_acl

    file, second = tmp_path / "app.snapshot", Target(1, tmp_path / "second")
    target.serve()
    with kazoo(target.client) as client:
        client.create("/other")
        client.create("/apps/one/big", bytes(range(256)) * 20, makepath=True)
        client.create("/apps/one/née", b"x", acl=[make_digest_acl("eve", "pass", all=True)])
        client.set("/apps/one", b"changed")
        client.create("/zookeeper/quota/apps/one/zookeeper_limits", b"count=9", makepath=True)
        client.create("/zookeeper/quota/apps/one/zookeeper_stats")
        before = dump(client, "/apps") | dump(client, "/zookeeper/quota")
    denied = coord("export", "--file", file, "--hosts", target.client, code=1, environment={})
    assert "/apps/one/née: permission denied" in denied.stderr
    assert not file.exists()

    coord("export", "/apps/one", "--file", file, "--hosts", target.client)
    coord("import", "file", file, *second.flags)

    assert file.stat().st_mode & 0o777 == 0o600
    try:
        second.serve()
        with kazoo(second.client) as client:
            assert dump(client, "/apps") | dump(client, "/zookeeper/quota") == before
            assert client.exists("/other") is None
    finally:
        second.kill()


def test_a_dry_run_reports_all_problems_in_the_json_and_on_stderr(tmp_path, target):
    directory = tmp_path / "zookeeper"
    names = {"/u": ("sasl", "kafka"), "/c": ("x509", "CN=web"), "/p": ("plugin", "x")}
    snapshot(directory, 0, sessions=[(SESSION, 4_000)])
    log(
        directory,
        1,
        *(create(path, acl=packed_acl([Acl(ALL, *name)])) for path, name in names.items()),
        create("/big", bytes(1 << 20)),
        create("/e", ephemeral=True),
        *map(create, ["/zookeeper", "/zookeeper/quota", "/zookeeper/quota/u"]),
        create("/zookeeper/quota/u/zookeeper_limits", b"count=-1,bytes=-1=;countHardLimit=2"),
    )
    target.directory.mkdir()
    (target.directory / "precious").touch()
    settings = [
        "limits.sessions_max=1",
        "limits.ephemerals_per_session_max=1",
        f"zookeeper.super_digest_file={tmp_path}/absent",
    ]
    flags = [*target.flags, *(f"--set={it}" for it in settings), "--dry-run", "--json"]

    done = coord("import", "zookeeper-files", directory, *flags, code=1)

    expected = [
        "contains precious",
        "would not start",
        "no scheme plugin",
        "sasl:kafka is in the ACL of /u",
        "no client certificates",
        "/big: raise zookeeper.request_bytes_max",
        "limits.sessions_max",
        "limits.ephemerals_per_session_max",
        "/u has a hard quota",
    ]
    for text, warning in zip(expected, json.loads(done.stdout)["warnings"], strict=True):
        assert text in warning
        assert warning in done.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    ("configured", "unusable"),
    [("sha1", "/sha256, but its password was hashed with sha256"), ("sha256", "/sha1, but its")],
)
def test_an_import_warns_about_acl_entries_that_no_client_can_match(
    tmp_path, target, configured, unusable
):
    """With another digest algorithm than ZooKeeper's, users would be locked out silently."""
    entries = {
        "/sha1": ("digest", digest_id("alice", "secret")),
        "/sha256": ("digest", digest_id("alice", "secret", "sha256")),
        "/md5": ("digest", "alice:" + "A" * 22 + "=="),
        "/plain": ("digest", "alice:pass-word"),
        "/net": ("ip", "10.0.0.0/8"),
        "/zeros": ("ip", "010.0.0.1"),
    }
    directory = tmp_path / "zookeeper"
    snapshot(directory, 0)
    acls = {path: packed_acl([Acl(ALL, *it)]) for path, it in entries.items()}
    log(directory, 1, *(create(path, acl=acl) for path, acl in acls.items()))
    flags = [*target.flags, f"--set=zookeeper.digest_algorithm={configured}", "--json"]

    done = coord("import", "zookeeper-files", directory, *flags, "--ignore-warnings")

    expected = ["2 znodes, such as /md5, but coord does not support", unusable, "/zeros, but"]
    for text, warning in zip(expected, json.loads(done.stdout)["warnings"], strict=True):
        assert text in warning
    assert "alice:" not in done.stderr


def test_ignore_digest_allows_an_import_despite_a_digest_mismatch(tmp_path, target):
    """An operator who has no better files can still migrate."""
    directory = tmp_path / "zookeeper"
    snapshot(directory, 0)
    log(directory, 1, with_digest(create("/a"), node("/other")))
    command = ["import", "zookeeper-files", directory, *target.flags]

    assert "--ignore-digest" in coord(*command, code=74).stderr
    assert "imported 5 znodes" in coord(*command, "--ignore-digest").stdout


@pytest.mark.integration
def test_a_newline_on_piped_stdin_starts_the_cutover_of_import_follow(coord_cluster, target):
    """A script must be able to cut over without a terminal."""
    source = ["zookeeper", coord_cluster.hosts, "--follow"]
    command = [sys.executable, "-m", "coord", "import", *source, *target.flags]

    done = subprocess.run(
        command, input="\n", capture_output=True, text=True, timeout=60, check=True
    )

    assert "imported" in done.stdout


def test_a_dry_run_advises_tls_client_auth_if_acls_use_x509(tmp_path, target):
    directory = tmp_path / "zookeeper"
    snapshot(directory, 0)
    log(directory, 1, create("/c", acl=packed_acl([Acl(ALL, "x509", "CN=web")])))
    flags = [*target.flags, f"--set=tls.dir={tmp_path}", "--set=tls.client_auth=off", "--dry-run"]

    done = coord("import", "zookeeper-files", directory, *flags, code=1)

    assert "set tls.client_auth" in done.stderr


@pytest.mark.slow
@pytest.mark.parametrize("publishes", ["true", "false"])
def test_an_import_publishes_client_addresses_only_if_configured(tmp_path, target, publishes):
    """Curator before 5.6 drops its chroot if it sees an address even once."""
    flags = ["--id=1", "--dir", target.directory, f"--initial=1={HOST}:1/{HOST}:9"]
    setting = f"--set=zookeeper.publish_addresses={publishes}"
    coord("import", "zookeeper-files", source(tmp_path), *flags, setting)

    store = DirectoryMachine(target.directory).open()
    config = store.reader().get("/zookeeper/config")[0].decode()
    store.close(clean=True)

    assert f"={HOST}:1:" in config
    assert (f";{HOST}:9" in config) == (publishes == "true")
