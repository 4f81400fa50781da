"""Cheaper stack capture for asyncio's debug mode.

Debug mode records where each future and callback was created. The standard library walks all of
pytest's frames for that and checks each source file on disk, which took half of the time of a
typical asynchronous test. The checks of debug mode and the tracebacks of exceptions are unchanged.
"""

from __future__ import annotations

from asyncio import BaseEventLoop
from itertools import islice
from traceback import FrameSummary, StackSummary

_LOOP = BaseEventLoop.run_forever.__code__
_extract = StackSummary.extract


def extract(frames, *, limit=None, lookup_lines=True, capture_locals=False):
    """Replaces ``StackSummary.extract``: stops at the event loop, and reads lines on demand."""
    if capture_locals or (limit or 0) < 0:
        return _extract(
            frames, limit=limit, lookup_lines=lookup_lines, capture_locals=capture_locals
        )
    stack = StackSummary()
    for frame, line in islice(frames, limit):
        code = frame.f_code
        if code is _LOOP:
            break
        stack.append(FrameSummary(code.co_filename, line, code.co_name, lookup_line=False))
    return stack
