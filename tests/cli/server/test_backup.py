"""``coord backup`` against an in-process cluster: what it saves, refuses and deletes."""

from __future__ import annotations

import errno
import hashlib
import json
import os
import signal
from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from prometheus_client.parser import text_string_to_metric_families

from coord.cli.common.ask import Channel
from coord.cli.root import root
from coord.cli.server import backup, backup_files, backup_source
from coord.cli.server.backup_files import Series
from coord.cli.server.backup_source import Backup
from coord.model.causes import Cause
from coord.model.errors import CorruptionError, NoAuthError
from coord.node.admin import requests as admin
from coord.store.recovery.snapshot_file import open_sealed
from coord.testing import Cluster
from coord_client import sync


@pytest.fixture
def cluster():
    """One server."""
    with Cluster(1) as one:
        yield one


def run(cluster, *arguments):
    """Run the command."""
    return CliRunner().invoke(root, ["backup", *map(str, arguments), "--hosts", cluster.hosts])


def write(cluster, path):
    """Create a znode and return its revision."""
    with sync.connect(cluster.hosts) as client:
        return client.create(path, b"v" * 1_000).stat.czxid


def revision_of(data):
    """Check a backup's SHA-256 and return its revision."""
    return open_sealed("backup", data)[1].index


def test_a_backup_is_private_and_has_every_earlier_write(cluster, tmp_path, monkeypatch):
    """The read size is small, so that the checksum spans two of several reads."""
    monkeypatch.setattr(admin, "BACKUP_READ_BYTES", 1_023)
    revision, file = write(cluster, "/kept"), tmp_path / "b"
    done = run(cluster, file, "--json")
    assert done.exit_code == 0, done.output
    assert json.loads(done.stdout)["revision"] == revision_of(file.read_bytes()) >= revision
    assert file.stat().st_mode & 0o777 == 0o600
    assert list(tmp_path.iterdir()) == [file]


def test_standard_output_gets_only_the_backup(cluster):
    """The report goes to standard error."""
    done = run(cluster, "-", "--json")
    assert revision_of(done.stdout_bytes) == json.loads(done.stderr)["revision"]


def test_an_existing_file_needs_force(cluster, tmp_path, monkeypatch):
    """This includes a file that appears during the download."""
    file = tmp_path / "b"
    monkeypatch.setattr(backup_files, "_sync", lambda _fd: file.exists() or file.write_text("mine"))
    for _ in range(2):
        done = run(cluster, file)
        assert (done.exit_code, file.read_text()) == (74, "mine")
        assert "--force" in done.stderr
    assert run(cluster, file, "--force").exit_code == 0
    assert revision_of(file.read_bytes())


def test_the_metrics_file_has_the_time_of_the_last_good_backup(cluster, tmp_path, monkeypatch):
    """A backup that fails its verification leaves the file as it was."""
    file = tmp_path / "coord.prom"
    saved = json.loads(run(cluster, tmp_path / "a", "--metrics-file", file, "--json").stdout)
    (family,) = text_string_to_metric_families(file.read_text())
    assert family.name == "coord_backup_last_success_timestamp_seconds"
    assert [it.value for it in family.samples] == [saved["time_ms"] // 1_000]

    unwritable = run(cluster, tmp_path / "b", "--metrics-file", tmp_path / "missing" / "m")
    assert (unwritable.exit_code, "was saved, but" in unwritable.stderr) == (74, True)
    assert run(cluster, "-", "--metrics-file", file).exit_code == 2

    file.write_text("earlier")
    monkeypatch.setattr(backup_files, "_sync", lambda fd: os.pwrite(fd, b"rot", 10))
    assert run(cluster, tmp_path / "c", "--metrics-file", file).exit_code == 74
    assert file.read_text() == "earlier"


def test_the_metrics_file_shows_that_no_backup_has_succeeded(cluster, tmp_path, monkeypatch):
    """Without a file, the CoordBackupOld alert would not fire if backups had never worked."""
    file = tmp_path / "coord.prom"
    monkeypatch.setattr(backup_files, "_sync", full_disk)
    assert run(cluster, tmp_path / "a", "--metrics-file", file).exit_code == 74

    (family,) = text_string_to_metric_families(file.read_text())
    assert family.name == "coord_backup_first_attempt_timestamp_seconds"
    assert [it.value for it in family.samples] == [pytest.approx(file.stat().st_mtime, abs=3_600)]


def full_disk(_fd):
    """Fail as a flush to a full disk does."""
    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fault", "code"),
    [
        (full_disk, 74),
        (lambda fd: os.pwrite(fd, b"rot", 10), 74),
        (lambda _fd: signal.raise_signal(signal.SIGINT), 130),
        (lambda _fd: signal.raise_signal(signal.SIGTERM), 143),
    ],
)
def test_a_failure_changes_no_file(cluster, tmp_path, monkeypatch, fault, code):
    """No partial file remains, and neither --force nor --keep removes an older backup."""
    assert run(cluster, tmp_path).exit_code == 0
    (old,) = tmp_path.iterdir()
    before = old.read_bytes()
    monkeypatch.setattr(backup_files, "_sync", fault)
    assert run(cluster, tmp_path, "--keep", 1).exit_code == code
    assert run(cluster, old, "--force").exit_code == code
    assert list(tmp_path.iterdir()) == [old]
    assert old.read_bytes() == before


@pytest.mark.parametrize("fault", ["kill", "partition"])
def test_a_server_without_the_majority_is_skipped(coord_cluster, tmp_path, fault):
    """The backup comes from another server, and has the write that the first one missed."""
    getattr(coord_cluster, fault)(1)
    with sync.connect(coord_cluster.servers[2]) as client:
        revision = client.create("/missed").stat.czxid
    done = run(coord_cluster, tmp_path / "b", "--timeout", 2)
    assert done.exit_code == 0, done.output
    assert f"skipped {coord_cluster.servers[1]}" in done.stderr
    assert revision_of((tmp_path / "b").read_bytes()) >= revision


def test_without_a_majority_a_backup_needs_allow_stale(coord_cluster, tmp_path):
    coord_cluster.kill(2)
    coord_cluster.kill(3)
    assert run(coord_cluster, tmp_path / "b", "--timeout", 0.5).exit_code == 69
    assert not list(tmp_path.iterdir())
    done = run(coord_cluster, tmp_path / "b", "--allow-stale")
    assert done.exit_code == 0, done.output
    assert "may lack acknowledged writes" in done.stderr


def test_periodic_backups_survive_an_outage(cluster, tmp_path, monkeypatch):
    """The command reports failures and recovery, rotates files, and stops cleanly on SIGTERM."""
    steps = [cluster.kill_all, list, cluster.heal, list, lambda: signal.raise_signal(15)]
    real = backup.time
    clock = SimpleNamespace(time=real.time, monotonic=real.monotonic)
    clock.sleep = lambda _s: steps.pop(0)()
    monkeypatch.setattr(backup, "time", clock)
    done = run(cluster, tmp_path / "hourly.bak", "--every", "1h", "--keep", 2)
    assert done.exit_code == 0, done.output
    assert "retrying in 1.0 s" in done.stderr
    assert "retrying in 2.0 s" in done.stderr
    assert "backups work again; failed attempts: 2" in done.stderr
    assert done.stdout.count("verified") == 3
    assert len(list(tmp_path.glob("hourly-*.bak"))) == len(list(tmp_path.iterdir())) == 2


def test_keep_selects_only_older_files_of_its_series_and_cluster(tmp_path):
    """Files are ordered by revision, because the clock may go back."""
    series = Series(tmp_path, "a.b[1]")

    def save(revision, cluster="ab" * 16, into=series):
        made = Backup("", cluster, revision, 0, b"")
        path = into.path_of(made, 1_000_000 - revision)
        path.touch()
        return made, path

    oldest, older, _ = (save(revision)[1] for revision in (8, 9, 10))
    save(1, cluster="cd" * 16)
    save(2, into=Series(tmp_path, "aXb1"))
    save(99)
    oldest.with_name(oldest.name + ".keep").touch()
    assert series.surplus(*save(11), keep=2) == [older, oldest]


def test_the_checksum_is_not_written_after_a_corrupt_backup_stream():
    """The output then cannot be restored, even if a script ignores the exit code."""
    checksum, written = hashlib.sha256(b"body").digest(), []
    with pytest.raises(CorruptionError):
        backup_source.copy_checked(
            lambda _: b"bodY" + checksum, written.append, Backup("", "", 1, 36, checksum)
        )
    assert written == [b"bodY"]


@pytest.mark.parametrize("arguments", [["-", "--every", "1h"], [""], ["pipe", "--force"]])
def test_unusable_targets_are_usage_errors(arguments, cluster, tmp_path, monkeypatch):
    """A pipe or device is never replaced by a file."""
    monkeypatch.chdir(tmp_path)
    os.mkfifo("pipe")
    assert run(cluster, *arguments).exit_code == 2


@pytest.mark.slow
def test_a_refusal_by_every_server_is_stated_once(coord_cluster, tmp_path, monkeypatch):
    def refuse(_):
        raise NoAuthError("not an operator")

    monkeypatch.setattr(backup_source, "_take", refuse)

    done = run(coord_cluster, tmp_path / "backup")

    assert (done.exit_code, done.stderr.count("not an operator")) == (1, 1)
    assert all(it in done.stderr.splitlines()[-2] for it in coord_cluster.hosts.split(","))


def test_a_missing_socket_is_explained(tmp_path):
    done = run(SimpleNamespace(hosts=f"unix:{tmp_path}/s"), tmp_path / "backup")

    assert (done.exit_code, "local.socket" in done.stderr) == (69, True)


def test_the_error_does_not_advise_a_login_while_no_user_exists(tmp_path, monkeypatch):
    """The summary of the failures keeps the cause of the refusal, whatever its wording."""

    async def refuse(*_, **__):
        raise NoAuthError("reworded").because(Cause.NO_USERS)

    monkeypatch.setattr(Channel, "ask", refuse)

    done = run(SimpleNamespace(hosts="node1:2181"), tmp_path / "backup")

    assert done.stderr == "coord: no backup was taken: node1:2181: reworded\n"
