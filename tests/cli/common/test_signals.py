"""Signals reach commands on event loops that cannot handle them, as on Windows."""

from __future__ import annotations

import asyncio
import signal
from unittest.mock import Mock

from coord.cli.common.signals import signals


async def test_fallback_handler(monkeypatch):
    """The signal is delivered, and the former handler returns afterwards."""
    loop = asyncio.get_running_loop()
    monkeypatch.setattr(loop, "add_signal_handler", Mock(side_effect=NotImplementedError))
    former = signal.getsignal(signal.SIGINT)
    with signals([signal.SIGINT]) as arrived:
        signal.raise_signal(signal.SIGINT)
        assert await arrived.get() == signal.SIGINT
    assert signal.getsignal(signal.SIGINT) is former
