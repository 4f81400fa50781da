"""The simulation engine: time, processes, streams and the disk behave as documented."""

from __future__ import annotations

import functools
import random
from collections.abc import Callable

import pytest

from coord.model.errors import StorageError
from coord.store.log.raft_log import LogWrite
from tests.system.sim.engine.disk import DiskConditions, SimLogWriter
from tests.system.sim.engine.kernel import US_PER_S, Kernel, Killed
from tests.system.sim.engine.network import (
    DIAL_US,
    EVERYONE,
    GIVE_UP_US,
    RETRANSMIT_US,
    Conditions,
    End,
    Network,
)
from tests.system.sim.engine.process import Process
from tests.system.sim.engine.streams import Streams


class _Party:
    """A process that listens and dials, and records everything that it receives."""

    def __init__(self, network: Network, name: str) -> None:
        self.process = Process(network.kernel, name)
        self.process.on_death.append(lambda power: network.process_died(self.process, power=power))
        self.network = network
        self.heard: list[object] = []
        self.end: End | None = None
        self.refused = 0

    def start(self) -> None:
        self.process.start()
        self.network.listen(self.process, "p", self._accept)

    def _accept(self, end: End, greeting: object) -> object:
        self.heard.append(greeting)
        self._own(end)
        return "welcome"

    def _own(self, end: End) -> None:
        self.end = end
        end.handler = self

    def dial(self, to: str) -> None:
        self.network.dial(self.process, to, "p", "hello", self._dialled)

    def _dialled(self, end: End | None, answer: object) -> None:
        self.heard.append(answer)
        if end is None:
            self.refused += 1
        else:
            self._own(end)

    def on_item(self, item: object) -> None:
        self.heard.append(item)

    def on_end(self) -> None:
        self.heard.append("end")


def _pair(seed: int = 1, conditions: Conditions | None = None) -> tuple[Kernel, _Party, _Party]:
    kernel = Kernel(seed)
    network = Network(kernel, conditions)
    one, two = _Party(network, "a"), _Party(network, "b")
    one.start()
    two.start()
    one.dial("b")
    kernel.run_until(US_PER_S // 10)
    return kernel, one, two


def _writes(party: _Party, *items: object) -> None:
    assert party.end is not None
    for item in items:
        party.end.write(item)


# --- time ---------------------------------------------------------------------------------------


def test_events_run_in_order_of_time_then_of_scheduling() -> None:
    """Events run in order of time, and those with equal times in the order of scheduling."""
    kernel, ran = Kernel(1), list[str]()
    for name, delay in (("late", 20), ("first", 10), ("second", 10)):
        kernel.schedule(delay, functools.partial(ran.append, name))
    kernel.run_until(100)

    assert ran == ["first", "second", "late"]
    assert kernel.now_us == 100


def test_a_cancelled_event_does_not_run() -> None:
    """A cancelled event never runs."""
    kernel, ran = Kernel(1), list[int]()
    kernel.schedule(5, lambda: ran.append(1)).cancel()
    kernel.run_until(10)

    assert ran == []


def test_kernel_fails_on_an_endless_chain_of_zero_delay_events() -> None:
    kernel = Kernel(1)

    def again() -> None:
        kernel.schedule(0, again)

    again()
    with pytest.raises(AssertionError, match="without end"):
        kernel.run_until(1)


def test_streams_depend_on_seed_and_name_only() -> None:
    """A random stream is repeatable, and drawing from it does not affect the other streams."""
    one, two = Streams(7), Streams(7)
    one.get("network").random()

    assert one.get("disk").random() == two.get("disk").random()
    assert Streams(8).get("disk").random() != Streams(7).get("disk").random()
    assert Streams(7).get("network").random() != Streams(7).get("disk").random()
    assert f"{Streams(7).get('x').random():.12f}" == f"{Streams(7).get('x').random():.12f}"


# --- processes ----------------------------------------------------------------------------------


def test_timer_set_before_a_crash_does_not_fire_after_the_restart() -> None:
    kernel, ran = Kernel(1), list[int]()
    process = Process(kernel, "p")
    process.start()
    process.call_later(5, lambda: ran.append(1))
    process.crash()
    process.start()
    process.call_later(6, lambda: ran.append(2))
    kernel.run_until(US_PER_S)

    assert ran == [2]


def test_a_paused_process_catches_up_in_order() -> None:
    """Timers that become due during a pause fire when it ends, in order of their deadlines."""
    kernel, ran = Kernel(1), list[int]()
    process = Process(kernel, "p")
    process.start()
    for delay in (3, 1, 2):
        process.call_later(delay, functools.partial(ran.append, delay))
    process.pause()
    kernel.run_until(10_000)
    assert ran == []
    process.resume()
    kernel.run_until(10_000)

    assert ran == [1, 2, 3]


def test_killed_ends_the_process_at_that_point() -> None:
    """Raising ``Killed`` in an event crashes its process and drops that process's other events."""
    kernel, deaths = Kernel(1), list[bool]()
    process = Process(kernel, "p")
    process.on_death.append(deaths.append)
    process.start()

    def act() -> None:
        raise Killed("here", power=True)

    process.call_soon(act)
    process.call_soon(lambda: deaths.append(False))
    kernel.run_until(10)

    assert deaths == [True]
    assert not process.alive


def test_fast_clock_runs_ahead_and_its_timers_fire_early() -> None:
    kernel = Kernel(1)
    process = Process(kernel, "p")
    process.clock.rate_ppm = 100_000
    process.start()
    fired: list[int] = []
    process.call_later(110, lambda: fired.append(kernel.now_us))
    kernel.run_until(US_PER_S)

    assert fired == [100_000]
    assert process.clock.monotonic_ms() == 1_100


def test_rate_change_and_wall_clock_step_do_not_make_monotonic_time_jump() -> None:
    kernel = Kernel(1)
    clock = Process(kernel, "p").clock
    kernel.run_until(10 * US_PER_S)
    clock.rate_ppm = 500_000
    assert clock.monotonic_ms() == 10_000
    kernel.run_until(12 * US_PER_S)
    assert clock.monotonic_ms() == 13_000
    wall_ms = clock.wall_ms()
    clock.wall_offset_ms -= 5_000

    assert (clock.wall_ms(), clock.monotonic_ms()) == (wall_ms - 5_000, 13_000)


# --- streams ------------------------------------------------------------------------------------


def test_a_stream_keeps_order_both_ways() -> None:
    """Items arrive once and in the order written, whatever the delays."""
    kernel, one, two = _pair()
    _writes(one, *range(50))
    _writes(two, *"xyz")
    kernel.run_until(US_PER_S)

    assert two.heard == ["hello", *range(50)]
    assert one.heard == ["welcome", *"xyz"]


def test_a_closed_stream_delivers_what_was_written() -> None:
    """After a close, the other end receives the data and then EOF. The closing end gets no EOF."""
    kernel, one, two = _pair()
    _writes(one, 1, 2)
    assert one.end is not None
    one.end.close()
    kernel.run_until(US_PER_S)

    assert two.heard == ["hello", 1, 2, "end"]
    assert one.heard == ["welcome"]


@pytest.mark.parametrize("seed", range(20))
def test_a_broken_stream_delivers_a_prefix(seed: int) -> None:
    """A reset may lose the last items but never one in the middle, and both ends are notified."""
    kernel, one, two = _pair(seed)
    _writes(one, *range(20))
    kernel.run_until(kernel.now_us + 700)
    one.network.break_streams("a", "b")
    _writes(one, "after")
    kernel.run_until(2 * US_PER_S)

    arrived = two.heard[1:-1]
    assert arrived == list(range(len(arrived)))
    assert two.heard[-1] == one.heard[-1] == "end"


def test_a_cut_path_holds_items_until_it_heals() -> None:
    """A cut delays items in its direction only, and healing delivers them in order."""
    kernel, one, two = _pair()
    one.network.cut("a", "b")
    _writes(one, 1, 2)
    _writes(two, "back")
    kernel.run_until(US_PER_S)
    assert two.heard == ["hello"]
    assert one.heard == ["welcome", "back"]
    one.network.heal("a", "b")
    _writes(one, 3)
    kernel.run_until(2 * US_PER_S)

    assert two.heard == ["hello", 1, 2, 3]


def test_a_path_that_stays_cut_ends_the_stream() -> None:
    """A lasting cut ends the stream at both ends after the timeout, and new dials fail."""
    kernel, one, two = _pair()
    one.network.cut("a", "b")
    kernel.run_until(kernel.now_us + GIVE_UP_US + US_PER_S)
    assert one.heard[-1] == two.heard[-1] == "end"
    one.dial("b")
    kernel.run_until(kernel.now_us + 2 * DIAL_US)

    assert one.refused == 1


def test_a_clogged_path_delivers_late_and_in_order() -> None:
    """Congestion delays items in its direction only, keeps their order, and ends on healing."""
    kernel, one, two = _pair()
    one.network.clog("a", "b", US_PER_S)
    _writes(one, 1, 2)
    _writes(two, "back")
    kernel.run_until(US_PER_S)
    assert (two.heard, one.heard) == (["hello"], ["welcome", "back"])
    kernel.run_until(2 * US_PER_S)
    assert two.heard == ["hello", 1, 2]
    one.network.clog("a", "b", US_PER_S)
    one.network.heal_all()
    _writes(one, 3)
    kernel.run_until(kernel.now_us + US_PER_S // 10)

    assert two.heard == ["hello", 1, 2, 3]


def test_peer_sees_a_kill_at_once_but_a_power_loss_only_after_the_restart() -> None:
    kernel, one, two = _pair()
    two.process.crash()
    kernel.run_until(kernel.now_us + US_PER_S // 2)
    assert one.heard == ["welcome", "end"]

    kernel, one, two = _pair()
    two.process.crash(power=True)
    kernel.run_until(kernel.now_us + US_PER_S)
    assert one.heard == ["welcome"]
    two.start()
    kernel.run_until(kernel.now_us + US_PER_S // 2)
    assert one.heard == ["welcome", "end"]


def test_dial_to_a_dead_or_paused_process_fails() -> None:
    kernel, one, two = _pair()
    two.process.crash()
    one.dial("b")
    kernel.run_until(kernel.now_us + US_PER_S // 2)
    assert one.refused == 1
    two.start()
    two.process.pause()
    one.dial("b")
    kernel.run_until(kernel.now_us + 2 * DIAL_US)
    assert one.refused == 2
    two.process.resume()
    heard = len(two.heard)
    kernel.run_until(kernel.now_us + US_PER_S)

    # The listener accepts late, after the dialler has closed its end.
    assert two.heard[heard:] == ["hello", "end"]


def test_late_answer_to_a_dial_does_not_reach_a_restarted_process() -> None:
    kernel, one, two = _pair()
    two.process.pause()
    one.dial("b")
    kernel.run_until(kernel.now_us + US_PER_S // 10)
    one.process.crash()
    one.start()
    two.process.resume()
    heard = len(one.heard)
    kernel.run_until(kernel.now_us + 2 * DIAL_US)

    assert one.heard[heard:] == []


def test_paused_reader_gets_all_items_and_eof_in_order_when_it_resumes() -> None:
    kernel, one, two = _pair()
    assert two.end is not None
    two.end.pause_reading()
    _writes(one, 1, 2)
    assert one.end is not None
    one.end.close()
    kernel.run_until(US_PER_S)
    assert two.heard == ["hello"]
    two.end.resume_reading()

    assert two.heard == ["hello", 1, 2, "end"]


# --- disk ---------------------------------------------------------------------------------------


class _Log:
    """A fake log that records the size of each transaction."""

    def __init__(self) -> None:
        self.transactions: list[int] = []
        self.error: StorageError | None = None

    def write(self, batch: list[LogWrite]) -> None:
        if self.error is not None:
            raise self.error
        self.transactions.append(len(batch))


def _disk(seed: int) -> tuple[Kernel, Process, _Log, SimLogWriter]:
    kernel = Kernel(seed)
    process = Process(kernel, "p")
    process.start()
    log = _Log()
    writer = SimLogWriter(process, log, kernel.streams.get("disk"), DiskConditions())
    process.on_death.append(lambda _power: writer.process_died())
    return kernel, process, log, writer


def _reports(done: list[int], number: int) -> Callable[[BaseException | None], None]:
    def report(error: BaseException | None) -> None:
        assert error is None
        done.append(number)

    return report


def test_writes_that_wait_share_one_transaction() -> None:
    """Writes that are queued during a transaction commit together and are reported in order."""
    kernel, _, log, writer = _disk(1)
    done: list[int] = []
    for at in range(5):
        writer.submit(LogWrite([]), _reports(done, at))
    kernel.run_until(US_PER_S)

    assert log.transactions == [1, 4]
    assert done == [0, 1, 2, 3, 4]


def test_crash_keeps_all_or_none_of_a_transaction_and_loses_queued_writes() -> None:
    outcomes = set()
    for seed in range(30):
        kernel, process, log, writer = _disk(seed)
        done: list[int] = []
        for at in range(5):
            writer.submit(LogWrite([]), _reports(done, at))
        kernel.run_until(10)
        process.crash()
        kernel.run_until(US_PER_S)
        outcomes.add(tuple(log.transactions))
        assert done == []

    assert outcomes == {(), (1,)}


def test_stalled_disk_delays_the_callback_and_a_failed_disk_passes_it_the_error() -> None:
    kernel, _, log, writer = _disk(1)
    errors: list[BaseException | None] = []
    writer.stalled_until_us = US_PER_S
    writer.submit(LogWrite([]), errors.append)
    kernel.run_until(US_PER_S - 1)
    assert errors == []
    kernel.run_until(2 * US_PER_S)
    assert errors == [None]
    failure = log.error = StorageError("EIO")
    writer.submit(LogWrite([]), errors.append)
    kernel.run_until(3 * US_PER_S)

    assert errors == [None, failure]
    assert log.transactions == [1]


# --- links between servers ----------------------------------------------------------------------


def _peers(conditions: Conditions | None = None) -> tuple[Kernel, _Party, _Party]:
    kernel, one, two = _pair(conditions=conditions)
    one.end.is_peer = two.end.is_peer = True
    two.heard.clear()
    return kernel, one, two


def test_a_throttled_path_delivers_bytes_at_its_rate() -> None:
    """A large write arrives in parts, and its last part is read together with the next write."""
    kernel, one, two = _peers(Conditions(delay_us_min=0, delay_us_max=1))
    one.network.throttle("a", "b", 100_000, US_PER_S)
    _writes(one, b"x" * 200_001, b"y")

    kernel.run_until(kernel.now_us + 2 * US_PER_S)
    assert 90_000 < len(b"".join(two.heard)) <= 100_000
    kernel.run_until(kernel.now_us + 2 * US_PER_S)
    assert b"".join(two.heard) == b"x" * 200_001 + b"y"
    assert two.heard[-1].endswith(b"xy")


def test_writes_that_arrive_before_a_read_are_joined() -> None:
    """The order is kept, also around an item that is not bytes."""
    kernel, one, two = _peers(Conditions(delay_us_min=0, delay_us_max=1, read_us_max=5_000))
    _writes(one, b"a", b"b", "hello", b"c", b"d")
    kernel.run_until(US_PER_S)

    assert two.heard == [b"ab", "hello", b"cd"]


@pytest.mark.parametrize("is_repaired", [False, True])
def test_a_black_hole_blocks_a_stream_at_its_first_large_write(is_repaired: bool) -> None:
    """The stream continues if the path is repaired in time, and otherwise ends."""
    kernel, one, two = _peers()
    one.network.drop_large("a", "b", 3)
    _writes(one, b"abc", b"long", b"d")
    kernel.run_until(US_PER_S)
    assert two.heard == [b"abc"]

    if is_repaired:
        one.network.heal_all()
    kernel.run_until(2 * GIVE_UP_US)
    assert two.heard[1:] == ([b"long", b"d"] if is_repaired else ["end"])


def _received(party: _Party) -> bytes:
    return b"".join(it for it in party.heard if isinstance(it, bytes))


def _shared_uplink() -> tuple[Kernel, End, End, _Party, _Party]:
    """Streams from one process to two others, over an uplink of 100 kB/s."""
    kernel, one, two = _peers(Conditions(delay_us_min=0, delay_us_max=1))
    first, three = one.end, _Party(one.network, "c")
    three.start()
    one.dial("c")
    kernel.run_until(US_PER_S)
    one.end.is_peer = three.end.is_peer = True
    one.network.limit("a", EVERYONE, 100_000)
    return kernel, first, one.end, two, three


def test_streams_share_an_uplink_equally() -> None:
    kernel, first, second, two, three = _shared_uplink()
    data = random.Random(1).randbytes(150_000)
    for end in (first, second):
        end.write(data)
        end.write(b"more")
        end.close()

    kernel.run_until(2 * US_PER_S)
    assert all(45_000 < len(_received(it)) <= 50_000 for it in (two, three))
    kernel.run_until(5 * US_PER_S)
    assert all((_received(it), it.heard[-1]) == (data + b"more", "end") for it in (two, three))


@pytest.mark.parametrize("way", ["reset", "closed by the receiver", "healed"])
def test_reset_close_or_healing_frees_the_uplink_for_the_other_stream(way: str) -> None:
    kernel, first, second, two, three = _shared_uplink()
    for end in (first, second):
        end.write(bytes(140_000))
    {"reset": first.reset, "healed": first.network.heal_all}.get(way, two.end.close)()

    kernel.run_until(kernel.now_us + 3 * US_PER_S // 2)
    assert len(_received(three)) == 140_000


def test_a_limited_downlink_does_not_slow_what_the_server_sends() -> None:
    kernel, one, two = _peers()
    one.network.limit(EVERYONE, "b", 100_000)
    _writes(one, bytes(500_000))
    _writes(two, bytes(500_000))

    kernel.run_until(kernel.now_us + US_PER_S)
    assert len(_received(two)) <= 100_000
    assert len(_received(one)) == 500_000


def test_packet_loss_delays_some_small_writes_and_every_large_one() -> None:
    kernel, one, two = _peers()
    one.network.lose_packets("a", "b", 200_000)

    def takes_us(data: bytes) -> int:
        two.heard.clear()
        began_us = kernel.now_us
        _writes(one, data)
        assert kernel.run_while(lambda: _received(two) != data, began_us + 60 * US_PER_S)
        return kernel.now_us - began_us

    assert 20 < sum(takes_us(b"small") > RETRANSMIT_US for _ in range(200)) < 60
    assert takes_us(random.Random(1).randbytes(500_000)) > 5 * RETRANSMIT_US


# --- slow servers -------------------------------------------------------------------------------


def test_a_process_with_a_cpu_quota_runs_only_at_the_end_of_each_period() -> None:
    kernel, ran_ms = Kernel(1), []
    process = Process(kernel, "a")
    process.start()
    for delay_ms in (5, 95, 105, 205):
        process.call_later(delay_ms, lambda: ran_ms.append(kernel.now_us // 1_000))

    process.limit_cpu(10_000)
    kernel.run_until(210_000)
    process.unlimit_cpu()
    kernel.run_until(US_PER_S)

    assert ran_ms == [90, 95, 190, 210]


def test_a_disk_that_hangs_finishes_its_writes_once_it_is_released() -> None:
    (kernel, _, _, writer), done = _disk(1), []
    writer.hang()
    for number in (1, 2):
        writer.submit(number, _reports(done, number))

    kernel.run_until(60 * US_PER_S)
    assert done == []
    writer.release()
    kernel.run_until(61 * US_PER_S)
    assert done == [1, 2]
