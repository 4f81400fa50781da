"""MovableClock, which injects clock faults. Its monotonic time never goes back."""

from __future__ import annotations

import json
import socket
from pathlib import Path

import pytest

from jepsen_lite.servers import clock as clocks
from jepsen_lite.servers.clock import MovableClock
from jepsen_lite.servers.control import ClockControl


class Machine:
    """A system clock that the test controls."""

    def __init__(self) -> None:
        self.now_ms = 1_000

    def monotonic_ms(self) -> int:
        return self.now_ms

    def wall_ms(self) -> int:
        return 1_000_000 + self.now_ms


@pytest.fixture
def machine(monkeypatch: pytest.MonkeyPatch) -> Machine:
    """The system clock of every MovableClock that the test creates."""
    made = Machine()
    monkeypatch.setattr(clocks, "SystemClock", lambda: made)
    return made


def test_the_clock_can_drift_jump_forward_and_freeze(machine: Machine) -> None:
    """A change of rate continues from the clock's current reading, not from the real time."""
    clock = MovableClock()
    assert clock.monotonic_ms() == 1_000
    machine.now_ms += 100
    assert clock.monotonic_ms() == 1_100
    clock.move(rate=2.0)
    machine.now_ms += 100
    assert clock.monotonic_ms() == 1_300
    clock.move(rate=0.0)
    machine.now_ms += 5_000
    assert clock.monotonic_ms() == 1_300
    clock.move(forward_ms=700)
    assert clock.monotonic_ms() == 2_000
    clock.move(rate=1.0)
    machine.now_ms += 10
    assert clock.monotonic_ms() == 2_010


def test_the_wall_clock_can_be_set_back_but_the_monotonic_clock_cannot(machine: Machine) -> None:
    clock = MovableClock()
    clock.move(wall_ms=-5_000)
    assert clock.wall_ms() == machine.wall_ms() - 5_000
    clock.move(wall_ms=0)
    assert clock.wall_ms() == machine.wall_ms()
    for wrong in ({"forward_ms": -1}, {"rate": -0.5}, {"rate": 100.0}):
        with pytest.raises(ValueError, match="cannot go back"):
            clock.move(**wrong)
    assert clock.monotonic_ms() == 1_000


def ask(path: Path, request: bytes) -> dict[str, object]:
    """The answer of the control socket."""
    with socket.socket(socket.AF_UNIX) as link:
        link.connect(str(path))
        link.sendall(request)
        answer: dict[str, object] = json.loads(link.makefile().readline())
        return answer


def test_the_control_socket_moves_the_clock_and_rejects_invalid_requests(
    tmp_path: Path, machine: Machine
) -> None:
    path = tmp_path / "clock"
    ClockControl(MovableClock(), path)
    shown = ask(path, b'{"rate": 0.5, "forward_ms": 50}')
    assert shown["monotonic_ms"] == 1_050
    assert shown["system_ms"] == 1_000
    machine.now_ms += 100
    assert ask(path, b"{}")["monotonic_ms"] == 1_100
    for nonsense in (b"nonsense", b"[]", b'{"speed": 3}', b'{"rate": "fast"}', b'{"rate": -1}'):
        assert "error" in ask(path, nonsense), nonsense
    assert ask(path, b"{}")["monotonic_ms"] == 1_100


def test_control_requests_queue_up_while_the_server_is_paused(tmp_path, machine):
    """With a short listen backlog, the request that ends a fault would be lost, and the clock would
    stay wrong.
    """
    path, clock = tmp_path / "clock", MovableClock()
    ClockControl(clock, path)
    with clock._lock:
        for rate in [0.0] * 20 + [2.0]:
            with socket.socket(socket.AF_UNIX) as link:
                link.setblocking(False)
                link.connect(str(path))
                link.sendall(json.dumps({"rate": rate}).encode())
    assert ask(path, b"{}")["rate"] == 2.0
