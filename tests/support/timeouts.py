"""A pytest plugin that makes the timeout end a test that runs an event loop or Hypothesis.

pytest-timeout raises one ordinary failure from its signal handler. If a callback or a background
task is running, asyncio logs or stores that failure and goes on. Hypothesis takes it for a failing
example, which it runs again without a limit. Both let ``KeyboardInterrupt`` through, so this plugin
interrupts the test with that, and reports the failure when the test has unwound.

Fixtures keep the ordinary failure, because an interrupt would make pytest skip other finalizers.
Windows has no such signal, so pytest-timeout ends the process there.
"""

from __future__ import annotations

import signal

import pytest

CLEANUP_S = 30
"""The time between alarms. A test or fixture can catch one, and a test can loop as it unwinds."""


class Expired(KeyboardInterrupt):
    """The test has reached its time limit."""


@pytest.hookimpl(wrapper=True)
def pytest_timeout_set_timer(settings):
    """Repeat the alarm until pytest-timeout cancels it."""
    result = yield
    if settings.method == "signal":
        signal.setitimer(signal.ITIMER_REAL, settings.timeout, CLEANUP_S)
    return result


@pytest.hookimpl(wrapper=True, trylast=True)
def pytest_runtest_call():
    """Turn each alarm into an interrupt, and fail the test even if it catches that."""
    fail = signal.getsignal(signal.SIGALRM) if hasattr(signal, "SIGALRM") else None
    if not callable(fail):
        return (yield)
    messages = []

    def interrupt(number, frame):
        __tracebackhide__ = True
        try:
            fail(number, frame)  # This returns if a debugger is attached.
        except pytest.fail.Exception as failure:
            messages.append(failure.msg)
            raise Expired from None

    signal.signal(signal.SIGALRM, interrupt)
    try:
        return (yield)
    finally:
        signal.signal(signal.SIGALRM, fail)
        if messages:
            signal.setitimer(signal.ITIMER_REAL, 0)
            pytest.fail(messages[0])
