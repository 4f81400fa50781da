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


async def test_a_client_rejection_during_a_timeout_stops_the_task():
    """If the timeout's cancellation were mistaken for a stop request, the task would keep
    running.
    """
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
