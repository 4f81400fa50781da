"""Waits for a revision or a slow client, and paces long work on the event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Generator
from time import perf_counter
from typing import TYPE_CHECKING, Any, Final, TypeVar

from aiohttp import web

from coord.model.errors import NotReadyError
from coord.model.limits import KIB
from coord.node.time_slices import TURN_WORK, TimeSlices

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Iterator

    from coord.node.access import NodeAccess

APPLIED_S: Final = 5.0
LOOK_S: Final = 0.01
STALLED_S: Final = 30.0
"""A client that takes nothing for so long is dropped."""
CHUNK_BYTES: Final = 256 * KIB
SHORT_WORK: Final = TURN_WORK // 4
STEPS_WORK: Final = TURN_WORK // 2
PAUSE_S_MIN: Final = 0.005
PAUSE_S_MAX: Final = 0.3
"""A slice that seems to need a longer rest has waited for turns in between."""
REST: Final = 6.0
"""Long work rests this many times as long as it worked: it takes a seventh of the loop's time."""

_Result = TypeVar("_Result")
Steps = Generator[int, None, _Result]
"""A computation that yields the work of each step, in the units of ``time_slices``."""


async def wait_applied(node: NodeAccess, revision: int) -> None:
    """Until this node has applied ``revision``. Raises NotReadyError."""
    if node.reader.revision >= revision:
        return
    try:
        async with asyncio.timeout(APPLIED_S):
            while node.reader.revision < revision:  # noqa: ASYNC110 - applies set no event
                await asyncio.sleep(LOOK_S)
    except TimeoutError:
        raise NotReadyError(
            f"this server is at revision {node.reader.revision}, behind {revision}; try another"
        ) from None


async def send(request: web.Request, response: web.StreamResponse, data: bytes) -> None:
    """Write to a stream. Raises ConnectionResetError if the client has gone, or has taken nothing
    for so long that it is dropped."""
    for at in range(0, len(data), CHUNK_BYTES):
        try:
            async with asyncio.timeout(STALLED_S):
                await response.write(data[at : at + CHUNK_BYTES])
        except TimeoutError:
            if request.transport is not None:
                request.transport.abort()
            raise ConnectionResetError("write timed out: the client is not reading") from None


async def take_turn(slices: TimeSlices, work: int) -> None:
    """Wait until the event loop's budget has room for ``work``, which the caller does next.
    Long steps always wait, so that one iteration of the loop runs only one of them."""
    is_short = work <= SHORT_WORK
    if is_short and slices.left > 0:
        slices.charge(work)
        return
    granted = asyncio.Event()

    def grant() -> bool:
        slices.charge(work)
        granted.set()
        return True

    (slices.defer if is_short else slices.add)(grant, lambda: {"request": "HTTP"})
    await granted.wait()


async def in_turns(slices: TimeSlices, chunks: Iterator[bytes]) -> AsyncIterator[bytes]:
    """Make and handle each chunk in a turn of its own."""
    await take_turn(slices, TURN_WORK)
    for chunk in chunks:
        yield chunk
        await take_turn(slices, TURN_WORK)


async def run_steps(slices: TimeSlices, steps: Steps[_Result]) -> _Result:
    """Take all steps, in turns if they are much work. The caller then has a turn of its own."""
    work, has_waited = 0, False
    while True:
        try:
            work += next(steps)
        except StopIteration as end:
            result: _Result = end.value
            if has_waited:
                await take_turn(slices, TURN_WORK)
            else:
                slices.charge(work)
            return result
        if work >= STEPS_WORK:
            await take_turn(slices, TURN_WORK)
            work, has_waited = 0, True


async def run_checks(slices: TimeSlices, steps: Iterator[None]) -> Any:
    """Take a turn at each pause, and return a generator's result. No pause follows the last step,
    so what it has loaded or decided is still valid."""
    while True:
        try:
            next(steps)
        except StopIteration as end:
            return end.value
        await take_turn(slices, TURN_WORK)


async def reported(
    slices: TimeSlices, request: web.Request, report: Callable[[], _Result]
) -> _Result:
    """The result of ``report``, which passes over all connections or sessions."""
    done: asyncio.Future[_Result] = asyncio.get_running_loop().create_future()

    def run() -> bool:
        if not done.cancelled():
            try:
                done.set_result(report())
            except Exception as error:  # noqa: BLE001 - the handler raises it
                done.set_exception(error)
        return True

    slices.run_report(run, lambda: {"address": request.remote, "request": request.path})
    return await done


class Pace:
    """Of work in slices, each of a few milliseconds at most, beside all that the loop serves."""

    def __init__(self, node: NodeAccess) -> None:
        self._slices = node.gateway.slices
        self._began_s = perf_counter()  # The loop's own clock may stand still within a turn.

    async def pause(self) -> None:
        """After a slice: let everybody else go first."""
        rest_s = REST * (perf_counter() - self._began_s)
        await asyncio.sleep(min(PAUSE_S_MAX, max(PAUSE_S_MIN, rest_s)))
        await take_turn(self._slices, TURN_WORK)
        self._began_s = perf_counter()

    async def run(self, steps: Generator[None, None, _Result]) -> _Result:
        """Take all steps, with a pause between each two."""
        while True:
            try:
                next(steps)
            except StopIteration as end:
                result: _Result = end.value
                return result
            await self.pause()
