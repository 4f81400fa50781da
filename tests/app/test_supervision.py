"""Notifications to systemd, and detecting the exit of the parent process."""

from __future__ import annotations

import os
import socket
from pathlib import Path

import pytest

from coord.app.supervision import Notifier, parent_has_ended


def heard(directory: Path, environment: dict[str, str], *lines: str) -> bytes:
    """What a supervisor's socket receives."""
    name = str(directory / "notify")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listening:
        listening.bind(name)
        listening.setblocking(False)
        Notifier({"NOTIFY_SOCKET": name, **environment}, 1).tell(*lines)
        return listening.recv(1_024)


def test_states_arrive_as_one_datagram(tmp_path: Path) -> None:
    """The format is that of sd_notify(3), with one assignment on each line."""
    assert heard(tmp_path, {}, "READY=1", "STATUS=fine") == b"READY=1\nSTATUS=fine"


def test_notifying_without_notify_socket_does_not_raise() -> None:
    Notifier({}, 1).tell("READY=1")


def test_notifying_a_missing_socket_does_not_raise(tmp_path: Path) -> None:
    Notifier({"NOTIFY_SOCKET": str(tmp_path / "absent")}, 1).tell("READY=1")


@pytest.mark.parametrize(
    ("environment", "interval_s"),
    [
        ({"WATCHDOG_USEC": "3000000"}, 1.5),
        ({"WATCHDOG_USEC": "3000000", "WATCHDOG_PID": "1"}, 1.5),
        ({"WATCHDOG_USEC": "3000000", "WATCHDOG_PID": "2"}, None),
        ({"WATCHDOG_USEC": "0"}, None),
        ({"WATCHDOG_USEC": "soon"}, None),
        ({}, None),
    ],
)
def test_the_watchdog_interval_is_half_of_watchdog_usec(
    environment: dict[str, str], interval_s: float | None
) -> None:
    """The watchdog is disabled if WATCHDOG_PID names another process, or WATCHDOG_USEC is
    invalid.
    """
    assert Notifier({"NOTIFY_SOCKET": "/x", **environment}, 1).watchdog_s == interval_s


def test_without_a_socket_there_is_no_watchdog() -> None:
    assert Notifier({"WATCHDOG_USEC": "3000000"}, 1).watchdog_s is None


def test_eof_on_the_pipe_means_that_the_parent_has_exited() -> None:
    reading, writing = os.pipe()
    os.set_blocking(reading, False)
    assert not parent_has_ended(reading)
    os.write(writing, b"noise")
    assert not parent_has_ended(reading)
    os.close(writing)
    assert parent_has_ended(reading)
    os.close(reading)


def test_a_closed_descriptor_is_treated_as_an_exited_parent() -> None:
    """Stopping is safer than running unsupervised forever."""
    reading, writing = os.pipe()
    os.close(reading)
    os.close(writing)

    assert parent_has_ended(reading)
