"""Receive stop signals on the event loop, even if they were inherited as ignored."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Final

STOP_SIGNALS: Final = tuple(
    getattr(signal, name) for name in ("SIGINT", "SIGTERM", "SIGHUP") if hasattr(signal, name)
)


def _is_nohup(number: signal.Signals) -> bool:
    return number.name == "SIGHUP" and signal.getsignal(number) is signal.SIG_IGN


class Signals(asyncio.Queue[int]):
    """The signals that nobody has dealt with yet."""

    has_stop = False
    """SIGINT or SIGTERM has arrived, whoever dealt with it. SIGHUP may ask a command to reload."""

    def arrive(self, number: int) -> None:
        """For the loop's signal handler."""
        self.has_stop |= number in {signal.SIGINT, signal.SIGTERM}
        self.put_nowait(number)


@contextmanager
def signals(wanted: Iterable[signal.Signals] = STOP_SIGNALS) -> Iterator[Signals]:
    """A queue of the signals that arrive. A handler replaces an inherited SIG_IGN as well:
    a shell starts background jobs with SIGINT ignored, and they must stop all the same. Only an
    ignored SIGHUP stays so: that is what ``nohup`` is for.
    """
    loop = asyncio.get_running_loop()
    arrived = Signals()
    held = tuple(number for number in wanted if not _is_nohup(number))
    with ExitStack() as handlers:
        for number in held:
            try:
                loop.add_signal_handler(number, arrived.arrive, int(number))
            except NotImplementedError:  # Windows
                old = signal.signal(
                    number, lambda n, _: loop.call_soon_threadsafe(arrived.arrive, n)
                )
                handlers.callback(signal.signal, number, old)
            else:
                handlers.callback(loop.remove_signal_handler, number)
        yield arrived


async def interrupted() -> int:
    """Wait for the first signal that asks to stop, and name it."""
    with signals() as arrived:
        return await arrived.get()
