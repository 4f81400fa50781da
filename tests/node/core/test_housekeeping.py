"""The leader's periodic tasks, such as deleting expired TTL znodes and empty containers."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from coord.model import requests as rq
from coord.model.acl import OPEN
from coord.model.limits import TICK_MS
from coord.node.core.housekeeping import REAP_BATCH, Housekeeping
from coord.node.node import UPKEEP_MS
from tests.support.node.single import Peer, Single, create

CONTAINER = 4
TTL = 5
STEP_MS = 10
LOOK_MS = 10_000


def age_when_gone(single: Single, client: Peer, *paths: str) -> int:
    """Milliseconds until none of the nodes is there any more."""
    started_ms = single.hands.now_ms
    while any(client.call(rq.Exists(path, False, 1)).code == 0 for path in paths):
        assert single.hands.now_ms - started_ms < 60_000
        single.pass_ms(STEP_MS)
    return single.hands.now_ms - started_ms


@pytest.mark.parametrize("interval_ms", [500, 4_000])
def test_ttl_and_container_znodes_are_deleted_at_the_next_reap_interval(interval_ms: int) -> None:
    single = Single(reap_interval_ms=interval_ms)
    client = single.client()
    client.call(rq.Create("/first", b"", OPEN, TTL, 100))
    age_when_gone(single, client, "/first")

    client.call(rq.Create("/ttl", b"", OPEN, TTL, 100))
    client.call(rq.Create("/container", b"", OPEN, CONTAINER, 0))
    client.call(create("/container/child"))
    client.call(rq.Delete("/container/child", -1))
    assert age_when_gone(single, client, "/ttl", "/container") == pytest.approx(
        interval_ms, abs=TICK_MS + STEP_MS
    )


@pytest.mark.slow
def test_several_batches_of_expired_znodes_are_deleted_in_one_reap_interval() -> None:
    single = Single(reap_interval_ms=LOOK_MS)
    client = single.client()
    client.call(rq.Create("/first", b"", OPEN, TTL, 100))
    age_when_gone(single, client, "/first")

    paths = [f"/ttl-{number}" for number in range(2 * REAP_BATCH + 1)]
    for path in paths:
        client.call(rq.Create(path, b"", OPEN, TTL, 100))
    assert LOOK_MS <= age_when_gone(single, client, *paths) < 2 * LOOK_MS


def test_the_deletion_of_an_expired_znode_is_proposed_again_in_a_new_term() -> None:
    """The earlier proposal may be lost, even if this server was the leader at every check."""
    proposed: list[bytes] = []

    def propose(batch: list[bytes]) -> bool:
        proposed.extend(batch)
        return True

    driver: Any = SimpleNamespace(
        accepts_proposals=True,
        log_now_ms=10,
        raft=SimpleNamespace(term=1),
        propose=propose,
    )
    reader: Any = SimpleNamespace(
        revision=5,
        reapable=lambda _now_ms, _limit: [("/ttl", 5, 5)],
        childless_with_ttl=lambda _ttl_ms, _cursor, _limit: ([], None),
    )
    nothing: Any = None
    housekeeping = Housekeeping(driver, nothing, nothing)
    for term in (1, 1, 3, 3):
        driver.raft.term = term
        housekeeping.reap(reader)
    assert len(proposed) == 2


def test_the_unlisted_flag_is_cleared_once_the_server_is_a_committed_member() -> None:
    """From then on, a membership without this server means that it was replaced or removed."""
    single = Single()
    single.store.log.join(b"c" * 16)
    assert single.store.log.is_unlisted

    single.pass_ms(2 * UPKEEP_MS)

    assert not single.store.log.is_unlisted


def test_a_new_snapshot_is_offered_without_waiting_for_a_tick():
    """A follower may be waiting for one."""
    single = Single()

    single.node.housekeeping.take_snapshot(lambda _outcome: None)
    single.run()

    assert single.node.housekeeping.snapshots_taken == 1
    assert not single.node.raft.has_ready()
