"""Retry policy: backoff delays and the classification of error codes. No I/O."""

from __future__ import annotations

from typing import Final

from coord.model import errors

BACKOFF_MS_MIN: Final = 20
BACKOFF_MS_MAX: Final = 1_000
_DOUBLINGS_MAX: Final = 6

assert BACKOFF_MS_MIN << _DOUBLINGS_MAX >= BACKOFF_MS_MAX


def backoff_ms(attempt: int, spread: float) -> int:
    """Return the delay in milliseconds before retry ``attempt``, counted from 1.

    It doubles from BACKOFF_MS_MIN to BACKOFF_MS_MAX. The random ``spread`` in [0, 1) scales it to
    between 50 and 100 %, so that clients do not retry together.
    """
    return _doubled_ms(attempt, spread, BACKOFF_MS_MIN, BACKOFF_MS_MAX)


def failed_term_pause_ms(failures: int, spread: float) -> int:
    """Return how long an election or partitioner recipe waits after consecutive ``failures``."""
    return _doubled_ms(failures, spread, 500, 30_000)


def _doubled_ms(attempt: int, spread: float, first_ms: int, most_ms: int) -> int:
    assert attempt >= 1
    assert 0 <= spread < 1
    full = min(first_ms << min(attempt - 1, _DOUBLINGS_MAX), most_ms)
    return full - int(full * spread / 2)


TEMPORARY_ERRORS: Final = (
    errors.ConnectionLostError,
    errors.LimitError,
    errors.NoNodeError,
    errors.NoSpaceError,
    errors.OperationTimeoutError,
    errors.OverloadedError,
    errors.SessionExpiredError,
)
"""Recipe errors that can clear up without a change to the program or its permissions."""
STEADY_TERM_MS: Final = 30_000
"""Work that runs this long as leader or partition owner resets the failure count."""

NOT_SEQUENCED: Final = frozenset(
    error.code
    for error in (
        errors.OverloadedError,
        errors.NotReadyError,
        errors.NotLeaderError,
        errors.NoSpaceError,
        errors.SequenceGapError,
    )
)
"""Errors that reject a write without using up its sequence number."""

TRANSIENT: Final = NOT_SEQUENCED - {errors.NoSpaceError.code}
"""Errors that are retried until the operation times out."""

SESSION_GONE: Final = frozenset({errors.SessionExpiredError.code, errors.SessionMovedError.code})
"""Errors for a session that has ended or moved to another connection."""

MAYBE_SEQUENCED: Final = frozenset(
    error.code
    for error in (
        errors.BadArgumentsError,
        errors.InvalidAclError,
        errors.TooLargeError,
        errors.UnimplementedError,
    )
)
"""Errors that may or may not have used up the write's sequence number. If the number is unused,
the next write is refused, and the client reconnects to renumber its writes."""
