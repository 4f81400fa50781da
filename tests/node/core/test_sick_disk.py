"""A server whose tree cannot be written disconnects its clients, and stops if it cannot recover.

``test_paused_disks.py`` covers a log whose writes hang.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from coord.model.errors import CorruptionError, StorageError
from coord.node.core.applier import APPLY_FAILURES_TO_END, APPLY_RETRY_MS
from tests.support.node.failing_apply import LEAVE_MS, fails_with
from tests.support.node.single import Peer, Single, create, put

GIVE_UP_MS = APPLY_FAILURES_TO_END * APPLY_RETRY_MS


def closed_after(single: Single, client: Peer, duration_ms: int) -> bool:
    """Advance the clock, and return whether the server has closed the connection."""
    single.pass_ms(duration_ms)
    return client.link.is_closed


def fatal_after(single: Single, duration_ms: int) -> BaseException | None:
    """Advance the clock, and return the server's fatal error, if any."""
    single.pass_ms(duration_ms)
    return single.fatal


@pytest.fixture
def single() -> Single:
    """A server with the znode /a."""
    made = Single()
    made.client().call(create("/a"))
    return made


@pytest.mark.uncompiled
def test_the_server_stops_after_tree_writes_have_failed_for_30_seconds(
    single: Single, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Clients are disconnected earlier. The shutdown marker is cleared so that the tree
    is rebuilt.
    """
    client = single.client()
    monkeypatch.setattr(single.store.machine, "apply_steps", fails_with(StorageError("EIO")))
    client.send(put("/a", b"1"))
    assert closed_after(single, client, LEAVE_MS + 100)
    assert fatal_after(single, GIVE_UP_MS - LEAVE_MS - 1_000) is None
    fatal = fatal_after(single, 2_000)
    assert isinstance(fatal, CorruptionError)
    assert "the tree could not be written for 30 s" in str(fatal)
    assert single.store.log.shutdown_marker.inode == 0


@pytest.mark.uncompiled
def test_tree_writes_that_fail_on_a_full_disk_do_not_stop_the_server(
    single: Single, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A full disk does not mean that the tree is damaged."""
    monkeypatch.setattr(single.store.space, "look", lambda: None)
    monkeypatch.setattr(single.store.space, "reason", "disk: full")
    monkeypatch.setattr(single.store.space, "disk_is_short", True)
    monkeypatch.setattr(single.store.machine, "apply_steps", fails_with(StorageError("ENOSPC")))
    single.node.driver.propose([b""])
    single.pass_ms(3 * GIVE_UP_MS)
    assert single.fatal is None


@pytest.mark.uncompiled
def test_failing_tree_writes_stop_the_server_even_if_the_quota_is_exhausted(
    single: Single, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Waiting would not help: the tree cannot shrink while no entry is applied."""
    monkeypatch.setattr(single.store.space, "look", lambda: None)
    monkeypatch.setattr(single.store.space, "reason", "quota: 9 replicated bytes of 9")
    monkeypatch.setattr(single.store.machine, "apply_steps", fails_with(StorageError("EIO")))
    single.node.driver.propose([b""])
    assert isinstance(fatal_after(single, GIVE_UP_MS + 1_000), CorruptionError)


@pytest.mark.uncompiled
def test_corruption_during_apply_stops_the_server_without_a_retry(
    single: Single, monkeypatch: pytest.MonkeyPatch
) -> None:
    error = CorruptionError("table 'nodes', key 00: checksum")
    client = single.client()
    monkeypatch.setattr(single.store.machine, "apply_steps", fails_with(error))
    client.send(put("/a", b"1"))
    single.run()
    assert single.fatal is error


@pytest.mark.uncompiled
def test_corruption_during_a_periodic_flush_stops_the_server(
    single: Single, monkeypatch: pytest.MonkeyPatch
) -> None:
    error = CorruptionError("page 3")

    def flush_step() -> None:
        raise error

    single.client().call(put("/a", b"1"))
    monkeypatch.setattr(single.store.machine, "flush_step", flush_step)
    single.pass_ms(2_100)
    assert single.fatal is error


def test_a_failed_log_compaction_stops_the_server_immediately(
    single: Single, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The state of the file is unknown after a failed sync."""
    error = StorageError("log: Input/output error")
    client = single.client()
    client.call(put("/a", b"1"))
    monkeypatch.setattr(
        single.store, "compaction_limit", lambda _matches: single.store.log.first_index() + 1
    )

    def submit(_write: Any, on_done: Callable[[BaseException], None]) -> None:
        on_done(error)

    monkeypatch.setattr(single.hands, "submit", submit)
    single.node.housekeeping.compact_log()
    single.run()
    assert single.fatal is error


def test_a_flush_that_failed_for_a_snapshot_is_retried(single):
    """The retry does not wait for the next write, so an idle server also detects an unwritable tree
    and disconnects its clients.
    """
    outcomes = []
    client = single.client()
    single.store.tree.engine.commit_error = StorageError("EIO")

    single.node.housekeeping.take_snapshot(outcomes.append)

    assert [type(outcome) for outcome in outcomes] == [StorageError]
    assert closed_after(single, client, LEAVE_MS + 100)


def test_the_server_is_no_longer_stuck_after_a_failed_flush_is_retried_successfully(single):
    """A leftover failure would make an idle server report itself as stuck as soon as it has work
    again.
    """
    engine, applier = single.store.tree.engine, single.node.driver.applier
    engine.commit_error = StorageError("EIO")
    single.node.housekeeping.take_snapshot(lambda _outcome: None)
    single.pass_ms(LEAVE_MS + 100)
    assert single.node.is_stuck

    engine.commit_error = None
    single.pass_ms(2 * APPLY_RETRY_MS)
    assert not applier.has_work()
    single.store.tree.request_flush()
    assert applier.has_work()
    assert not single.node.is_stuck
