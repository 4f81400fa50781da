"""Choose one timing for all checks of a TOML table. In keepalived, each check has its own."""

from __future__ import annotations

from typing import Any, NamedTuple

from coord.agent.keepalived.syntax import Statement


class Timing(NamedTuple):
    """The timing of a health check. The field names are the TOML keys."""

    interval: float = 1
    check_timeout: float = 1
    rise: int = 1
    fall: int = 1

    @property
    def detection_s(self) -> float:
        """The longest time to notice a fault, if a failing check returns without delay."""
        return self.interval * self.fall

    def __str__(self) -> str:
        return "interval {:g}, timeout {:g}, rise {} and fall {}".format(*self)


def shared_timing(checks: dict[Statement, Timing]) -> Timing:
    """Return the timing that detects a fault soonest, with the longest of the timeouts."""
    quickest = min(checks.values(), key=lambda each: each.detection_s, default=Timing())
    timeout_s = max((each.check_timeout for each in checks.values()), default=1)
    chosen = quickest._replace(check_timeout=timeout_s)
    for statement, own in checks.items():
        if own != chosen:
            statement.remark(
                f"the checks of a table run together, so it has {chosen} instead of {own}; choose"
                " values that suit all of them, or remove a check"
            )
    return chosen


def one_or_list(values: list[str]) -> Any:
    unique = list(dict.fromkeys(values))
    return unique if len(unique) > 1 else unique[0]
