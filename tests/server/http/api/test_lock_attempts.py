"""A lock request without ``wait_ms`` does not block a free lock, but polling still acquires it."""

from __future__ import annotations

import asyncio

import pytest

from coord.server.http.backend import lock_attempts
from tests.support.polling import HANG_AFTER_S, until

pytestmark = pytest.mark.slow

LOCK = "/v1/locks/l"


@pytest.fixture(autouse=True)
def _upkeep(monkeypatch):
    """The node's clock runs faster than the event loop's."""
    monkeypatch.setattr(lock_attempts, "UPKEEP_S", 0.01)


@pytest.fixture
async def sessions(api):
    """Three sessions, of which the first holds the lock."""
    found = [await api.lease(60_000) for _ in range(3)]
    await api.post(LOCK, {}, headers=found[0])
    return found


async def pass_s(api, seconds):
    end_ms = api.single.hands.now_ms + seconds * 1_000
    await until(lambda: api.single.hands.now_ms >= end_ms)


async def test_a_single_attempt_does_not_block_the_next_contender(api, sessions):
    holder, once, waiter = sessions
    await api.post(LOCK, {}, headers=once)
    await api.ask("DELETE", LOCK, headers=holder)
    assert (await api.post(LOCK, {"wait_ms": 30_000}, headers=waiter))["granted"]
    assert not (await api.post(LOCK, {}, headers=once))["granted"]  # Its session is still open.


async def test_a_slow_poller_gets_a_lock_that_others_wait_for(api, sessions):
    holder, poller, waiter = sessions
    first = await api.post(LOCK, {}, headers=poller)

    async def wait_granted():
        """``wait_ms`` is real time, so it can run out on a busy machine."""
        while not (await api.post(LOCK, {"wait_ms": 30_000}, headers=waiter))["granted"]:
            pass

    await api.post(LOCK, {"wait_ms": 1}, headers=waiter)
    waiting = asyncio.create_task(wait_granted())
    await skip_s(api, [holder, poller], 10)
    assert await api.post(LOCK, {}, headers=poller) == first
    await api.ask("DELETE", LOCK, headers=holder)
    await skip_s(api, [poller], 6)
    await pass_s(api, 0.5)
    assert (await api.post(LOCK, {}, headers=poller))["granted"]
    await api.ask("DELETE", LOCK, headers=poller)
    await asyncio.wait_for(waiting, HANG_AFTER_S)


async def skip_s(api, sessions, seconds):
    for _ in range(seconds // 2):
        api.single.pass_ms(2_000)
        for it in sessions:
            session = it["Coord-Session"].partition(".")[0]
            await api.post(f"/v1/sessions/{session}/keep-alive", {}, headers=it)


@pytest.mark.parametrize(
    ("seen_s", "next_s", "stays"), [(10, 18, True), (66, 22, True), (66, 70, False)]
)
async def test_a_poller_stays_queued_for_a_time_that_depends_on_its_poll_interval(
    api, sessions, seen_s, next_s, stays
):
    """A poller may back off, and behind a load balancer a server sees only some of the polls."""
    holder, poller, _ = sessions
    first = await api.post(LOCK, {}, headers=poller)
    await skip_s(api, [holder, poller], seen_s)
    assert await api.post(LOCK, {}, headers=poller) == first
    await api.ask("DELETE", LOCK, headers=holder)
    await skip_s(api, [poller], next_s)
    await pass_s(api, 0.5)
    assert (await api.ask("GET", LOCK)).json.get("waiting", 0) == stays  # An empty lock may go.


async def test_a_waiter_keeps_its_position_and_single_attempts_do_not_pile_up(api, sessions):
    holder, waiter, once = sessions
    await api.post(LOCK, {}, headers=waiter)
    place = (await api.post(LOCK, {"wait_ms": 1}, headers=waiter))["place"]
    await api.ask("DELETE", LOCK, headers=holder)
    await pass_s(api, 6)
    assert not (await api.post(LOCK, {}, headers=once))["granted"]
    assert [it["name"] for it in (await api.get(LOCK))["waiters"]] == [place]


@pytest.mark.parametrize("is_own", [True, False])
async def test_a_get_with_the_waiters_session_keeps_the_waiter_in_the_queue(api, sessions, is_own):
    holder, waiter, other = sessions
    await api.post(LOCK, {}, headers=waiter)
    for _ in range(3):
        await skip_s(api, sessions, 10)
        for _ in range(2):  # The second GET must not shorten the interval.
            told = await api.ask("GET", LOCK, headers=waiter if is_own else other)
        await api.ask("DELETE", LOCK, headers=holder)
    assert told.json.get("waiting", 0) == is_own
    assert (await api.post(LOCK, {"wait_ms": 1}, headers=other))["granted"] != is_own
    await skip_s(api, sessions, 70)  # The waiter no longer polls.
    assert (await api.post(LOCK, {"wait_ms": 30_000}, headers=other))["granted"]
