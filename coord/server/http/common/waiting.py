"""Waits for a revision or a slow client, and runs long work under the scheduler."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final, TypeVar

from aiohttp import web

from coord.model.errors import NotReadyError
from coord.model.limits import KIB
from coord.model.steps import Steps
from coord.node.scheduler import END_SLICE, Job, Scheduler, named, one_step

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Iterator

    from coord.node.access import NodeAccess

APPLIED_S: Final = 5.0
LOOK_S: Final = 0.01
STALLED_S: Final = 30.0
"""A client is disconnected if a write to it stalls for this long."""
CHUNK_BYTES: Final = 256 * KIB

_Result = TypeVar("_Result")


async def wait_applied(node: NodeAccess, revision: int) -> None:
    """Wait until this server has applied ``revision``. Raises NotReadyError after APPLIED_S."""
    if node.views.revision >= revision:
        return
    try:
        async with asyncio.timeout(APPLIED_S):
            while node.views.revision < revision:  # noqa: ASYNC110 - applies set no event
                await asyncio.sleep(LOOK_S)
    except TimeoutError:
        raise NotReadyError(
            f"this server is at revision {node.views.revision}, behind {revision}; try another"
        ) from None


async def send(request: web.Request, response: web.StreamResponse, data: bytes) -> None:
    """Write to a stream. Raises ConnectionError if the client disconnects or stalls."""
    for at in range(0, len(data), CHUNK_BYTES):
        try:
            async with asyncio.timeout(STALLED_S):
                await response.write(data[at : at + CHUNK_BYTES])
        except TimeoutError:
            if request.transport is not None:
                request.transport.abort()
            raise ConnectionResetError("write timed out: the client is not reading") from None


async def take_turn(scheduler: Scheduler) -> None:
    """Wait until the scheduler has time for a step whose cost depends on user data."""
    if scheduler.has_time():
        return
    granted = asyncio.Event()

    def grant() -> Job:
        granted.set()
        yield END_SLICE  # Give the time slice to the waiting task.

    scheduler.add(grant(), named("HTTP"))
    await granted.wait()
    scheduler.take_over_slice()


async def in_turns(scheduler: Scheduler, chunks: Iterator[bytes]) -> AsyncIterator[bytes]:
    """Yield the chunks, waiting for the scheduler before each one is produced."""
    await take_turn(scheduler)
    for chunk in chunks:
        yield chunk
        await take_turn(scheduler)


async def run_steps(scheduler: Scheduler, steps: Steps[_Result]) -> _Result:
    """Run ``steps`` under the scheduler and return the result. No other task runs between the last
    step and the return, so the result is still current."""
    while True:
        try:
            next(steps)
        except StopIteration as end:
            result: _Result = end.value
            return result
        await take_turn(scheduler)


async def reported(
    node: NodeAccess, request: web.Request, report: Callable[[], _Result]
) -> _Result:
    """Run ``report``, which may scan all connections or sessions, in the gateway's report queue."""
    done: asyncio.Future[_Result] = asyncio.get_running_loop().create_future()

    def run() -> None:
        if not done.cancelled():
            try:
                done.set_result(report())
            except Exception as error:  # noqa: BLE001 - the handler raises it
                done.set_exception(error)

    fields: dict[str, object] = {"address": request.remote, "request": request.path}
    node.gateway.reports.add(one_step(run), lambda: fields)
    return await done
