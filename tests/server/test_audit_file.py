"""The audit log's file: format, rotation, overflow and disk errors."""

from __future__ import annotations

import errno
import json
import os
import threading

import pytest

from coord.server import audit_file
from coord.server.audit_file import AuditFile
from tests.support.polling import wait_until


@pytest.fixture
def path(tmp_path):
    """Where the log is."""
    return tmp_path / "audit.log"


@pytest.fixture
def sink(path, monkeypatch):
    """An open log that flushes often."""
    monkeypatch.setattr(audit_file, "FLUSH_S", 0.005)
    opened = AuditFile(path, 3)
    yield opened
    opened.close()


def _write(sink, op):
    count = sink.written + sink.dropped
    sink.write({"op": op})
    wait_until(lambda: sink.written + sink.dropped > count)


def _ops(path):
    return [json.loads(line)["op"] for line in path.read_text().splitlines()]


def _replace_write(monkeypatch, path, replacement):
    real, inode = os.write, path.stat().st_ino

    def write(fd, data):
        return replacement(real, fd, data) if os.fstat(fd).st_ino == inode else real(fd, data)

    monkeypatch.setattr(os, "write", write)


def test_a_record_is_one_escaped_line_in_a_file_that_only_its_owner_can_read(sink, path):
    text = '/é\n{"op": "forged"}\x1b[2J\u2028\u202e\ud800'
    sink.write({"op": text})
    sink.close()
    (line,) = path.read_text().splitlines()
    assert line.isprintable()
    assert list(json.loads(line).items())[1:] == [("node", 3), ("op", text)]
    assert path.stat().st_mode & 0o777 == 0o600


def test_the_log_follows_a_rename_deletion_or_truncation_without_a_signal(sink, path):
    _write(sink, "first")
    old = path.rename(path.with_suffix(".1"))
    _write(sink, "second")
    assert (_ops(old), _ops(path)) == (["first"], ["second"])
    for rotate in (path.unlink, lambda: os.truncate(path, 0)):
        rotate()
        _write(sink, "next")
        assert _ops(path) == ["next"]


def test_a_failed_reopen_keeps_the_renamed_file(sink, path, caplog):
    """No record is lost if the new file cannot be opened."""
    old = path.rename(path.with_suffix(".1"))
    path.mkdir()
    _write(sink, "kept")
    assert (_ops(old), sink.dropped, sink.errors) == (["kept"], 0, 1)
    assert "cannot reopen the audit log" in caplog.text


def test_a_stuck_disk_drops_records_instead_of_blocking_the_caller(sink, path, monkeypatch, caplog):
    """Records beyond the queue's size are dropped, counted and reported in the file."""
    is_stuck, may_continue = threading.Event(), threading.Event()

    def stuck(real, fd, data):
        is_stuck.set()
        may_continue.wait()
        return real(fd, data)

    _replace_write(monkeypatch, path, stuck)
    monkeypatch.setattr(audit_file, "QUEUE_BYTES_MAX", 1_000)
    sink.write({"op": "set"})
    is_stuck.wait()
    for _ in range(99):
        sink.write({"op": "set"})
    may_continue.set()
    sink.close()
    gap = json.loads(path.read_text().splitlines()[1])
    assert (gap["op"], gap["count"]) == ("records_dropped", sink.dropped)
    assert _ops(path).count("set") == sink.written == 100 - sink.dropped < 100
    assert caplog.text.count("audit records are being dropped") == 1


def test_after_a_partial_write_on_a_full_disk_the_next_record_starts_a_new_line(
    sink, path, monkeypatch
):
    def full(real, fd, data):
        if os.fstat(fd).st_size:
            raise OSError(errno.ENOSPC, "No space left on device")
        return real(fd, data[:10])

    with monkeypatch.context() as patch:
        _replace_write(patch, path, full)
        _write(sink, "lost")
    _write(sink, "kept")
    _, gap, kept = path.read_text().splitlines()
    assert (json.loads(gap)["count"], json.loads(kept)["op"]) == (1, "kept")
    assert (sink.written, sink.dropped) == (1, 1)
    assert sink.errors >= 1
