"""Chooses the revision at which a restored cluster starts. No I/O.

Revisions are fencing tokens, so the new cluster must start above every revision issued so far. A
backup does not record what happened after it was taken, including earlier restores of the same
file. The default starting revision therefore comes from the clock: it is the wall-clock time in
milliseconds multiplied by REVISIONS_PER_MS. That number grows faster than a cluster can issue
revisions, so it stays above them unless the clock is wrong.
"""

from __future__ import annotations

from typing import Final

from coord.model.errors import ConfigError
from coord.model.limits import SESSION_FOLD_ENTRIES

REVISIONS_PER_MS: Final = 1_024
START_REVISION_MAX: Final = (1 << 53) - (1 << 47)
"""The highest revision at which a restored cluster may start. From there, 100,000 writes a second
take 44 years to reach 2^53, above which JSON numbers lose precision. ``clock_revision`` reaches
this limit in the year 2244."""


def clock_revision(wall_ms: int) -> int:
    return wall_ms * REVISIONS_PER_MS


def start_revision(
    source_revision: int, source_wall_ms: int, wall_ms: int, floor: int | None = None
) -> int:
    """The greater of ``clock_revision(wall_ms)`` and ``floor``, rounded up to a multiple of
    SESSION_FOLD_ENTRIES, the interval between session checkpoints. A clock revision above
    START_REVISION_MAX is ignored.

    ``source_wall_ms`` is the time of the newest write in the data being restored, or 0 if unknown.
    ``floor`` comes from ``--revision-floor``. Raises ConfigError if ``floor`` is out of
    range, or if no ``floor`` is given and the clock is behind that data or too far in the future.
    """
    by_clock = clock_revision(wall_ms)
    if floor is None:
        _check_clock(source_revision, source_wall_ms, wall_ms)
    elif not source_revision < floor <= START_REVISION_MAX:
        raise ConfigError(
            f"--revision-floor {floor} is out of range: it must be above the source's last"
            f" revision, {source_revision}, and at most {START_REVISION_MAX}"
        )
    start = max(floor or 0, by_clock if by_clock <= START_REVISION_MAX else 0)
    return -(-start // SESSION_FOLD_ENTRIES) * SESSION_FOLD_ENTRIES


def _check_clock(source_revision: int, source_wall_ms: int, wall_ms: int) -> None:
    if clock_revision(wall_ms) > START_REVISION_MAX:
        problem = "is too far in the future"
    elif wall_ms < source_wall_ms:
        problem = f"is {(source_wall_ms - wall_ms) / 1_000:,.1f} s behind the source's newest write"
    elif clock_revision(wall_ms) <= source_revision:
        problem = f"gives a revision below the source's last one, {source_revision}"
    else:
        return
    raise ConfigError(
        f"cannot choose safe fencing tokens: this host's clock {problem}. Correct the clock, or"
        " pass --revision-floor with a number above every token issued so far"
    )
