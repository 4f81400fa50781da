"""If this process is killed or frozen, remove its addresses sooner than the kernel would."""

from __future__ import annotations

import asyncio
import os
from typing import TYPE_CHECKING, Final

from coord.agent.failover.election import ResourceError
from coord.agent.failover.watchdog import Watchdog
from coord.agent.shell import find_program
from coord_client._holds.work import finish

if TYPE_CHECKING:
    from coord.agent.vip.settings import Binding

_SCRIPT: Final = 'while [ $# -gt 0 ]; do "$0" address del "$1" dev "$2"; shift 2; done'
_TIMEOUT_S: Final = 10.0


def find_ip() -> str | None:
    """Find iproute2's ``ip``, which the watchdog runs because pyroute2 is slow to import."""
    return find_program("ip")


class Remover:
    """Controls the watchdog process that removes the addresses."""

    def __init__(self) -> None:
        self._bindings: tuple[Binding, ...] = ()
        self._watchdog: Watchdog | None = None

    async def guard(self, bindings: tuple[Binding, ...], deadline: float) -> None:
        """Have ``bindings`` removed at ``deadline``. A later call replaces both values.

        Raises OSError or ResourceError.
        """
        if bindings != self._bindings:
            await self.dismiss()
            if bindings:
                words = [str(word) for each in bindings for word in each]
                argv = ["/bin/sh", "-c", _SCRIPT, find_ip() or "ip", *words]
                self._watchdog, self._bindings = Watchdog(argv, os.environ, _TIMEOUT_S), bindings
        if self._watchdog is not None and not self._watchdog.renew(deadline):
            raise ResourceError("the watchdog of the addresses has exited")

    async def dismiss(self) -> None:
        watchdog, self._watchdog, self._bindings = self._watchdog, None, ()
        if watchdog is not None:
            await finish(asyncio.create_task(asyncio.to_thread(watchdog.dismiss)))
