"""Faults on a copy of the program.

The program's session timeout is unknown, and a fault that is shorter tests nothing. These faults
therefore last until the work has been taken over, instead of following the servers' schedule.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Final, NamedTuple

from jepsen_lite.app.copies import KILL_AFTER_S, Copy
from jepsen_lite.app.reports import Reports
from jepsen_lite.checkers.exclusive import PAUSE_GRACE_S
from jepsen_lite.faults.catalogue import UnknownFaultError

TARGETS: Final = ("leader", "any")
DEFAULT: Final = ("app-partition", "app-term", "app-kill", "app-pause", "kill:leader")
FIRST_EFFECT_S: Final = 1.0
"""Time for the successor to use its token before the old leader returns."""


class Kind(NamedTuple):
    """``heal`` is None if the fault ends the copy, which its supervisor then restarts."""

    summary: str
    inject: Callable[[Copy], None]
    heal: Callable[[Copy], None] | None = None


KINDS: Final = {
    "app-partition": Kind(
        "cut a copy of --app off from the cluster", Copy.disconnect, Copy.reconnect
    ),
    "app-term": Kind("stop a copy of --app (SIGTERM), then restart it", Copy.terminate),
    "app-kill": Kind("kill a copy of --app (SIGKILL), then restart it", Copy.kill),
    "app-pause": Kind("pause a copy of --app (SIGSTOP), then resume it", Copy.pause, Copy.resume),
}
"""In the order of injection. The pause is last because it excuses overlaps for a while."""


def select(faults: tuple[str, ...]) -> list[str]:
    """Those of ``faults`` that act on a copy, in order. Raises UnknownFaultError."""
    known = [name + target for name in KINDS for target in ("", *(f":{each}" for each in TARGETS))]
    for text in faults:
        if text.startswith("app") and text not in known:
            raise UnknownFaultError(
                f"unknown fault {text!r}; choose from {', '.join(KINDS)},"
                f" with the target {' or '.join(TARGETS)}"
            )
    return [text for text in known if text in faults]


def choose(text: str, copies: list[Copy], reports: Reports, rng: random.Random) -> Copy:
    """The target of a fault. Some copy must be at work."""
    if text.endswith(":any"):
        return rng.choice([copy for copy in copies if copy.is_running])
    return rng.choice([copy for copy in copies if reports.monitor.of_copy(copy.name)])


async def inject(text: str, copy: Copy, reports: Reports, timeout_s: float) -> str:
    """Inject and heal a fault. Return the evidence of its effect, or "" if nobody took over."""
    kind, monitor, exits = KINDS[text.partition(":")[0]], reports.monitor, copy.exits
    kind.inject(copy)
    names = {work.begin.key for work in monitor.of_copy(copy.name)}
    before = len(monitor.works)

    def takeover() -> str:
        for begin in (work.begin for work in monitor.works[before:]):
            if begin.key in names and (begin.process != copy.name or copy.exits > exits):
                return f"{begin.process} took over"
        return ""

    def is_alone() -> bool:
        return not any(work.successors for work in monitor.active.values())

    if kind.heal is None:
        await reports.wait_until(lambda: copy.exits > exits, 2 * KILL_AFTER_S)
    if names:
        await reports.wait_until(takeover, timeout_s)
    evidence = takeover() if names else f"{copy.name} was not at work"
    if kind.heal:
        await reports.sleep(FIRST_EFFECT_S if names else timeout_s / 2)
        if kind.inject is Copy.disconnect:
            await reports.wait_until(is_alone, 2 * PAUSE_GRACE_S)
        kind.heal(copy)
    # The next fault could end, or excuse, an overlap that has not been proven yet.
    await reports.wait_until(is_alone, 2 * PAUSE_GRACE_S)
    return evidence
