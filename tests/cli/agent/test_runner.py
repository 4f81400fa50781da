"""A task that runs as a command ends when the cluster rejects its client."""

from __future__ import annotations

import asyncio
import contextlib
from types import SimpleNamespace
from unittest import mock

import pytest

from coord.cli.agent.runner import _supervise
from coord.model.errors import NoAuthError
from tests.support.polling import HANG_AFTER_S


async def test_a_rejection_during_a_timeout_stops_the_task():
    """The timeout's cancellation was taken for a stop, so the task ran on."""
    client = mock.Mock(failure=None)

    async def run(*_):
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(0):
                try:
                    await asyncio.Event().wait()
                finally:
                    client.failure = NoAuthError("rejected")
                    client.on_state.call_args.args[0](None)
        await asyncio.Event().wait()

    task = SimpleNamespace(run=run, settings=None)
    with pytest.raises(NoAuthError):
        async with asyncio.timeout(HANG_AFTER_S):
            await _supervise(client, task, None, asyncio.Queue(), None)
