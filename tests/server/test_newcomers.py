"""``Newcomers`` uses one timer to time out connections that send no handshake."""

from __future__ import annotations

import asyncio

import pytest

from coord.server.newcomers import Newcomers

TIMEOUT_MS = 20


class Caller:
    """A fake new connection."""

    def __init__(self, name: str, given_up: list[str]) -> None:
        self.name = name
        self._given_up = given_up

    def give_up(self) -> None:
        """Record the timeout."""
        self._given_up.append(self.name)


async def test_connections_time_out_oldest_first_unless_they_were_discarded() -> None:
    newcomers, given_up = Newcomers(TIMEOUT_MS), list[str]()
    first, spoke, last = (Caller(name, given_up) for name in ("first", "spoke", "last"))
    newcomers.add(first)
    newcomers.add(spoke)
    newcomers.discard(spoke)
    newcomers.discard(spoke)
    newcomers.add(last)

    while len(given_up) < 2:
        await asyncio.sleep(0)

    assert given_up == ["first", "last"]
    assert not len(newcomers)


@pytest.mark.slow
async def test_the_timer_of_a_discarded_connection_does_not_time_out_a_later_one_early() -> None:
    timeout_ms = 20 * TIMEOUT_MS  # A busy machine must not sleep for so long.
    newcomers, given_up = Newcomers(timeout_ms), list[str]()
    loop = asyncio.get_running_loop()
    gone = Caller("gone", given_up)
    newcomers.add(gone)
    await asyncio.sleep(TIMEOUT_MS / 2_000)
    newcomers.discard(gone)
    came_s = loop.time()
    newcomers.add(Caller("late", given_up))

    while not given_up:
        await asyncio.sleep(0)

    assert given_up == ["late"]
    # Add as Newcomers does: a difference of two times can round to less than the timeout.
    assert loop.time() >= came_s + timeout_ms / 1_000


async def test_the_timer_restarts_for_a_connection_added_after_all_others_timed_out() -> None:
    newcomers, given_up = Newcomers(TIMEOUT_MS), list[str]()
    newcomers.add(Caller("one", given_up))
    while not given_up:
        await asyncio.sleep(0)
    newcomers.add(Caller("two", given_up))
    while len(given_up) < 2:
        await asyncio.sleep(0)

    assert given_up == ["one", "two"]
