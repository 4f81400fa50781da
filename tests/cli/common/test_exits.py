"""Exit codes: scripts rely on them."""

from __future__ import annotations

import signal

import pytest

from coord.cli.common import exits
from coord.model import errors


@pytest.mark.parametrize(
    ("error", "code"),
    [
        (errors.NoNodeError("/a"), exits.NO_NODE),
        (errors.NodeExistsError("/a"), exits.REFUSED),
        (errors.BadVersionError("/a"), exits.REFUSED),
        (errors.TransactionError("no"), exits.REFUSED),
        (errors.NotReadyError("no leader"), exits.UNAVAILABLE),
        (errors.OverloadedError("busy"), exits.UNAVAILABLE),
        (errors.ResultUnknownError("gone"), exits.UNKNOWN),
        (errors.ConnectionLostError("cut"), exits.UNKNOWN),
        (errors.ConnectionLostError("refused", definite=True), exits.UNAVAILABLE),
        (errors.OperationTimeoutError("late"), exits.UNKNOWN),
        (errors.OperationTimeoutError("unsent", definite=True), exits.UNAVAILABLE),
        (errors.ProtocolError("not coord"), exits.PROTOCOL),
        (errors.ConfigError("bad key"), exits.CONFIG),
        (errors.CorruptionError("crc"), exits.STORAGE),
        (errors.NewerFormatError("format 9"), exits.DATA),
    ],
    ids=lambda value: type(value).__name__ if isinstance(value, Exception) else str(value),
)
def test_each_error_maps_to_its_exit_code(error: errors.CoordError, code: int) -> None:
    assert exits.of_error(error) == code


@pytest.mark.parametrize("cls", errors.BY_CODE.values(), ids=lambda cls: cls.__name__)
def test_definite_errors_never_exit_with_the_code_for_an_unknown_result(
    cls: type[errors.CoordError],
) -> None:
    """A script that retries only on exit code 3 must not repeat a refused operation."""
    error = errors.from_code(cls.code, "why")

    assert (exits.of_error(error) == exits.UNKNOWN) <= (not error.definite)
    assert exits.of_error(error) != exits.OK


def test_an_indefinite_session_expiry_exits_with_the_code_for_an_unknown_result() -> None:
    """Exit code 1 would mean that nothing was changed."""
    error = errors.SessionExpiredError("the session has ended")
    assert exits.of_error(error) == exits.REFUSED
    error.definite = False
    assert exits.of_error(error) == exits.UNKNOWN


def test_child_codes_follow_the_shell() -> None:
    """A command ended by signal n is reported as 128 + n, as a shell would."""
    assert exits.of_returncode(7) == 7
    assert exits.of_returncode(-signal.SIGKILL) == 137
    assert exits.INTERRUPTED == 130
