"""When a job is signalled, and which exit code results."""

from __future__ import annotations

import asyncio
import signal

import pytest

from coord.agent.jobs.guardian import KILL_MARGIN_S, Lease
from coord.agent.jobs.holding import renew_interval_s, run_while_held


def test_sigterm_then_sigkill_before_the_lease_expires():
    """SIGTERM is sent once; SIGKILL is repeated."""
    lease = Lease(expiry=10, grace_s=3)
    due = [lease.due(at) for at in (6.9, 7, 9, 10 - KILL_MARGIN_S, 11)]

    assert due == [None, signal.SIGTERM, None, signal.SIGKILL, signal.SIGKILL]


def test_expired_lease_has_no_grace_period():
    """This can happen after the machine was suspended."""
    assert Lease(expiry=10, grace_s=3).due(15) == signal.SIGKILL


def test_a_renewal_extends_the_lease_only_before_sigterm_is_sent():
    """A job that was asked to exit must exit."""
    lease = Lease(expiry=10, grace_s=3)
    lease.expiry = 20
    assert lease.due(16) is None
    assert lease.due(17) == signal.SIGTERM
    lease.expiry = 60
    assert lease.due(20) == signal.SIGKILL


def test_losing_the_lock_cuts_the_grace_period_short():
    """Another client may already hold the lock."""
    lease = Lease(expiry=10, grace_s=3)
    assert lease.due(1, must_end=True) == signal.SIGTERM
    lease.revoke(2)
    assert lease.due(2) == signal.SIGKILL


@pytest.mark.parametrize(("slack_s", "interval_s"), [(-1, 0.2), (2, 0.5), (float("inf"), 1)])
def test_a_longer_lease_is_renewed_less_often(slack_s, interval_s):
    """Each renewal wakes an idle agent and its guardian."""
    assert renew_interval_s(slack_s) == interval_s


class FakeCommand:
    """Records what run_while_held does to it."""

    def __init__(self):
        self.calls = asyncio.Queue()
        self.signals = asyncio.Queue()
        self.ended = asyncio.Future()
        self.lost = asyncio.Future()
        self.renewals = asyncio.Semaphore(0)
        self.renew = self.renewals.release
        self.signal = self.calls.put_nowait
        self.kill = lambda: self.calls.put_nowait("kill")
        self.wait = lambda: self.ended
        self.task = asyncio.create_task(run_while_held(self, lost=self.lost, signals=self.signals))


@pytest.mark.parametrize(("ended", "code"), [(0, 0), (75, 75), (-signal.SIGSEGV, 139)])
async def test_exit_code_passes_through(ended, code):
    """Death by signal n is reported as 128 + n, as in a shell."""
    command = FakeCommand()
    command.ended.set_result(ended)

    assert await command.task == code
    assert command.calls.empty()


async def test_lease_is_renewed_and_signals_are_forwarded():
    command = FakeCommand()
    for _ in range(2):
        await command.renewals.acquire()
    for number in (signal.SIGINT, signal.SIGTERM):
        command.signals.put_nowait(number)
        assert await command.calls.get() == number
    command.ended.set_result(0)
    assert await command.task == 0


async def test_losing_the_lock_kills_the_command_and_waits_for_its_exit():
    """The caller releases the lock as soon as the call returns."""
    command = FakeCommand()
    command.lost.set_result(None)

    assert await command.calls.get() == "kill"
    assert not command.task.done()
    command.ended.set_result(None)
    assert await command.task is None


async def test_cancellation_kills_the_command():
    """Otherwise the command would continue unsupervised."""
    command = FakeCommand()
    await command.renewals.acquire()
    command.task.cancel()

    assert await command.calls.get() == "kill"
    command.ended.set_result(None)
    with pytest.raises(asyncio.CancelledError):
        await command.task
