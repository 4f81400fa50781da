"""asyncio's debug mode still works with the stack capture of tests/support/stacks.py."""

from __future__ import annotations

import asyncio
import traceback

import pytest


async def test_an_unretrieved_exception_is_reported_with_the_line_that_created_its_future():
    """The report shows the source line, and none of pytest's frames."""
    loop, reports = asyncio.get_running_loop(), []
    loop.set_exception_handler(lambda _loop, report: reports.append(report))

    asyncio.Future().set_exception(ValueError("lost"))

    (report,) = reports
    stack = "".join(traceback.format_list(report["source_traceback"]))
    assert 'asyncio.Future().set_exception(ValueError("lost"))' in stack
    assert "_pytest" not in stack


async def test_a_call_from_another_thread_is_refused():
    """Only debug mode checks this."""
    with pytest.raises(RuntimeError, match="Non-thread-safe"):
        await asyncio.to_thread(asyncio.get_running_loop().call_soon, int)
