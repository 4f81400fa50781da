"""Signals reach commands on event loops that cannot handle them, as on Windows."""

from __future__ import annotations

import asyncio
import signal
from unittest.mock import Mock

from coord.cli.common.signals import signals


async def test_the_fallback_delivers_the_signal_and_restores_the_previous_handler(monkeypatch):
    loop = asyncio.get_running_loop()
    monkeypatch.setattr(loop, "add_signal_handler", Mock(side_effect=NotImplementedError))
    former = signal.getsignal(signal.SIGINT)
    with signals([signal.SIGINT]) as arrived:
        signal.raise_signal(signal.SIGINT)
        assert await arrived.get() == signal.SIGINT
    assert signal.getsignal(signal.SIGINT) is former
