"""Clock faults through libfaketime: time jumps and drifts, but never goes back."""

from __future__ import annotations

import asyncio
import random
from pathlib import Path

import pytest

from jepsen_lite.clusters import preloaded_clock
from jepsen_lite.clusters.preloaded_clock import PreloadedClock
from jepsen_lite.clusters.zookeeper import ZooKeeperNode


class Machine:
    """The machine's time, as the module sees it."""

    def __init__(self) -> None:
        self.now_s = 1_000.0

    def monotonic(self) -> float:
        return self.now_s


def shown(file: Path, lived_s: float) -> float:
    """The age of a process by its faked clock, computed from the file as libfaketime does."""
    offset, rate = file.read_text().split()
    return lived_s * float(rate.removeprefix("x")) + float(offset)


def test_time_never_goes_back_after_random_rate_changes_and_jumps(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    machine, rng = Machine(), random.Random(1)
    monkeypatch.setattr(preloaded_clock, "time", machine)
    clock = PreloadedClock(Path("library"), tmp_path / "clock")
    clock.begin()
    latest = lived_s = 0.0
    for _ in range(500):
        step_s = rng.random() * 5
        machine.now_s += step_s
        lived_s += step_s
        assert shown(tmp_path / "clock", lived_s) >= latest
        latest = shown(tmp_path / "clock", lived_s)
        clock.move(rng.choice([0.5, 1.0, 2.0, None]), rng.choice([0, 0, 700]))
        assert shown(tmp_path / "clock", lived_s) >= latest
        assert shown(tmp_path / "clock", lived_s) <= latest + 0.75
    clock.begin()
    assert shown(tmp_path / "clock", 3.0) == 3.0


def test_the_library_does_not_cache_the_file(tmp_path):
    """An offset is correct only at the moment when it is written. If the file were read up to two
    seconds later, a lower rate would set the server's clock back.
    """
    environment = PreloadedClock(Path("library"), tmp_path / "clock").environment
    assert environment["FAKETIME_NO_CACHE"] == "1"


@pytest.mark.parametrize("change", [{"rate": 0.0}, {"forward_ms": -1}])
def test_freezing_the_clock_or_setting_it_back_is_refused(
    change: dict[str, float], tmp_path: Path
) -> None:
    """With a frozen clock, the server would start waits that never end."""
    clock = PreloadedClock(Path("library"), tmp_path / "clock")
    clock.begin()
    with pytest.raises(ValueError, match="cannot go back"):
        clock.move(**change)


async def test_a_zookeeper_servers_clock_drift_is_measured_from_its_mntr_uptime(
    tmp_path: Path,
) -> None:
    """The drift is relative to the first reading after each start."""
    age_ms = 5_000

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        assert await reader.readexactly(4) == b"mntr"
        writer.write(f"zk_version\t3\nzk_uptime\t{age_ms}\n".encode() if age_ms else b"not yet")
        writer.close()

    async with await asyncio.start_server(answer, "127.0.0.1", 0) as server:
        node = ZooKeeperNode(1, tmp_path, server.sockets[0].getsockname()[1])
        node.preloaded = PreloadedClock(Path("library"), tmp_path / "clock")
        node.preloaded.begin()
        node.process.starts = 1
        first = await node.clock()
        assert first["monotonic_ms"] == pytest.approx(first["system_ms"])
        age_ms += 3_600_000
        after = await node.clock(rate=2.0, forward_ms=100)
        assert after["monotonic_ms"] - after["system_ms"] > 1_000_000
        assert (tmp_path / "clock").read_text().endswith("x2.000\n")
        node.process.starts += 1
        again = await node.clock()
        assert again["monotonic_ms"] == pytest.approx(again["system_ms"])
        age_ms = 0
        with pytest.raises(OSError, match="n1 is not serving"):
            await node.clock()


async def test_a_drift_ends_although_the_server_does_not_answer(tmp_path, monkeypatch):
    """Otherwise a server that is paused or in an election when the fault ends would keep the wrong
    rate.
    """

    async def silence(_address, _word):
        return ""

    monkeypatch.setattr("jepsen_lite.clusters.zookeeper.four_letter_word", silence)
    node = ZooKeeperNode(1, tmp_path, 0)
    node.preloaded = PreloadedClock(Path("library"), tmp_path / "clock")
    node.preloaded.begin()
    node.preloaded.move(2.0)
    for rate, then in ((0.5, "x2.000\n"), (1.0, "x1.000\n")):
        with pytest.raises(OSError, match="n1 is not serving"):
            await node.clock(rate=rate)
        assert (tmp_path / "clock").read_text().endswith(then)
