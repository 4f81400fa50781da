"""Runs each fault in its own loop: inject, wait, verify, heal and rest."""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from jepsen_lite import history
from jepsen_lite.clusters.cluster import ClusterError
from jepsen_lite.faults.fault import Fault, NoEffectError
from jepsen_lite.recorder import now_ns

if TYPE_CHECKING:
    from jepsen_lite.history_file import Writer


RECOVERY_S_MAX: Final = 60.0
POLL_S: Final = 0.2
BUSY_OK_MIN: Final = 3
"""An injection is idle if fewer operations than this succeed during the injection and the pause
before it, not counting ``Workload.local_ops``. The pause is included because a fault that removes
the quorum can legitimately block all operations."""
IDLE_TOLERATED: Final = 2
"""The number of idle injections that a run always tolerates. A single slow recovery can make that
many injections idle."""


@dataclass(frozen=True, slots=True)
class Rhythm:
    """The mean duration of a fault, and the mean pause between injections."""

    lasts_s: float = 4.0
    rests_s: float = 4.0
    proof_s_max: float = 15.0
    """How long to retry ``verify`` while a fault shows no effect, as on a slow machine."""
    rests_ok: int = 0
    """The number of operations that must succeed after a fault is healed, before it is injected
    again. The wait is limited to RECOVERY_S_MAX."""


class Schedule:
    """Injects and heals a run's cluster faults."""

    def __init__(
        self,
        faults: Sequence[tuple[str, Fault]],
        rhythm: Rhythm,
        writer: Writer,
        rng: random.Random,
        on_problem: Callable[[str], None],
        succeeded: Callable[[], int] = lambda: 0,
    ) -> None:
        """``faults`` are (``NAME[:TARGET]``, fault) pairs. ``succeeded`` returns a running count of
        successful operations."""
        self._faults = faults
        self._rhythm = rhythm
        self._writer = writer
        self._rng = rng
        self._on_problem = on_problem
        self._succeeded = succeeded
        self.active: dict[str, list[str]] = {}
        """The nodes, links or app copies that each active fault affects, by ``NAME[:TARGET]``."""
        self.injections = 0
        self.unproven = [text for text, _ in faults]
        """The faults whose effect has not been verified yet."""
        self.idle = 0
        """The number of idle injections (see BUSY_OK_MIN)."""
        self._ok_when_healed: dict[Fault, int] = {}

    @property
    def was_mostly_idle(self) -> bool:
        """Whether so many injections were idle that the run proves little."""
        return self.idle > IDLE_TOLERATED and 2 * self.idle >= self.injections

    async def run_for(self, seconds: float) -> None:
        """Inject faults for about ``seconds``, and try to heal them all before returning."""
        until_s = asyncio.get_running_loop().time() + seconds
        async with asyncio.TaskGroup() as group:
            for text, fault in self._faults:
                group.create_task(self._repeat(text, fault, until_s))

    async def _repeat(self, text: str, fault: Fault, until_s: float) -> None:
        loop = asyncio.get_running_loop()
        while (left_s := until_s - loop.time()) > self._rhythm.lasts_s / 2:
            await self._once(text, fault, min(left_s, self._about(self._rhythm.lasts_s)))
            succeeded = self._succeeded()
            if succeeded - self._ok_when_healed.get(fault, 0) < BUSY_OK_MIN:
                self.idle += 1
            self._ok_when_healed[fault] = succeeded
            wanted = succeeded + self._rhythm.rests_ok
            await asyncio.sleep(min(self._about(self._rhythm.rests_s), until_s - loop.time()))
            await self._recovered(wanted)

    async def _recovered(self, wanted: int) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(RECOVERY_S_MAX):
                while self._succeeded() < wanted:
                    await asyncio.sleep(POLL_S)

    def _about(self, seconds: float) -> float:
        return seconds * self._rng.uniform(0.5, 1.5)

    async def _once(self, text: str, fault: Fault, lasts_s: float) -> None:
        record = history.Fault(text, [], now_ns())
        try:
            record.targets = await fault.start()
            self.active[text] = record.targets
            await asyncio.sleep(max(0.0, lasts_s))
            record.verified = await self._proof(fault)
            if text in self.unproven:
                self.unproven.remove(text)
        except (NoEffectError, ClusterError, TimeoutError) as error:
            self._on_problem(f"{text} had no effect: {str(error) or 'timed out'}")
        finally:
            self.active.pop(text, None)
            await self._heal(text, fault)
            record.end_ns = now_ns()
            self._writer.fault(record)
            self.injections += 1

    async def _proof(self, fault: Fault) -> str:
        """Wait for evidence that the fault took effect, and return it. Raises NoEffectError."""
        loop = asyncio.get_running_loop()
        until_s = loop.time() + self._rhythm.proof_s_max
        while True:
            try:
                return await fault.verify()
            except NoEffectError:
                if loop.time() >= until_s:
                    raise
                await asyncio.sleep(POLL_S)

    async def _heal(self, text: str, fault: Fault) -> None:
        try:
            await fault.stop()
        except TimeoutError:
            self._on_problem(f"{text}: timed out waiting for the targets to recover")
        except (NoEffectError, ClusterError) as error:
            self._on_problem(f"{text} could not be healed: {error}")
