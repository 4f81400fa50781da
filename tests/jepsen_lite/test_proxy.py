"""The TCP proxy that injects network faults. A "path" is one direction between two hosts."""

from __future__ import annotations

import asyncio
import random
import select
import socket
from typing import cast

import pytest

from jepsen_lite.clusters import proxy as proxies
from jepsen_lite.clusters.network_state import CLEAR, CUT, Conditions, NetworkState, Path
from jepsen_lite.clusters.pipe import Frames, Late, Pipe
from tests.jepsen_lite.wires import WITHIN_S, frame, world
from tests.support.polling import until

THERE, BACK = ("n1", "n2"), ("n2", "n1")
MANY = [frame(b"%04d" % number) for number in range(300)]


def every(_body: bytes) -> bool:
    """Any frame may be lost."""
    return True


async def test_a_clear_network_changes_nothing_in_either_direction() -> None:
    """Bytes arrive whole and in order, and the end of the stream after them."""
    async with world() as it:
        reader, writer = await it.dial()
        sent = bytes(range(256)) * 4_000
        writer.write(sent)
        await until(lambda: it.server.everything == sent)
        it.server.writers[0].write(b"answer")
        assert await reader.readexactly(6) == b"answer"
        writer.write_eof()
        await until(lambda: it.server.ended[0])
        assert await reader.read() == b""


async def test_a_cut_path_buffers_data_and_delivers_it_in_order_when_healed() -> None:
    async with world() as it:
        _, writer = await it.dial()
        writer.write(b"before ")
        await until(lambda: it.server.everything == b"before ")
        it.network.lay("test", {THERE: CUT})
        path = it.network.path(*THERE)
        crossed = path.crossed_bytes
        writer.write(b"during ")
        await until(lambda: path.held_frames)
        assert path.crossed_bytes == crossed
        assert it.server.everything == b"before "
        it.network.lay("test", {})
        writer.write(b"after")
        await until(lambda: it.server.everything == b"before during after")


async def test_healing_closes_a_connection_with_buffered_data_for_a_closed_peer() -> None:
    """The data provokes a reset, after which the socket cannot be shut down any more."""
    async with world() as it:
        _, writer = await it.dial()
        writer.write(b"x")
        await until(lambda: it.server.everything == b"x")
        it.network.lay("test", {THERE: CUT, BACK: CUT})
        writer.close()
        it.server.writers[0].write(b"too late")
        it.server.writers[0].close()
        back = it.network.path(*BACK)
        await until(lambda: back.held_frames == 2 and it.network.path(*THERE).held_frames)
        it.network.clear()
        await until(lambda: not back.connections)


async def test_a_one_way_cut_blocks_requests_but_delivers_replies() -> None:
    async with world() as it:
        reader, writer = await it.dial()
        writer.write(b"x")
        await until(lambda: it.server.everything == b"x")
        it.network.lay("test", {THERE: CUT})
        it.server.writers[0].write(b"answer")
        assert await reader.readexactly(6) == b"answer"
        writer.write(b"y")
        await until(lambda: it.network.path(*THERE).held_frames)
        assert it.server.everything == b"x"


async def test_a_connection_over_a_cut_path_is_closed_on_both_sides_after_a_timeout(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(proxies, "GIVE_UP_S", 0.05)
    async with world() as it:
        reader, writer = await it.dial()
        writer.write(b"x")
        await until(lambda: it.server.everything == b"x")
        it.network.lay("test", {BACK: CUT})
        it.server.writers[0].write(b"lost")
        async with asyncio.timeout(WITHIN_S):
            with pytest.raises(ConnectionError):
                await reader.readexactly(1)
        await until(lambda: it.server.ended[0])


async def test_a_new_connection_over_a_cut_path_reaches_the_server_only_after_healing() -> None:
    async with world() as it:
        it.network.lay("test", {BACK: CUT})
        _, writer = await it.dial()
        writer.write(b"hello")
        await until(lambda: it.network.path(*THERE).waited)
        assert not it.server.received
        it.network.clear()
        await until(lambda: it.server.everything == b"hello")


async def test_a_close_is_not_delivered_over_a_cut_path_until_it_is_healed() -> None:
    """To the other side, this looks like a machine that has lost power."""
    async with world() as it:
        _, writer = await it.dial()
        writer.write(b"x")
        await until(lambda: it.server.everything == b"x")
        it.network.lay("test", {THERE: CUT})
        writer.close()
        await until(lambda: it.network.path(*THERE).held_frames)
        assert not it.server.ended[0]
        it.network.clear()
        await until(lambda: it.server.ended[0])


async def test_reset_breaks_only_the_selected_connections() -> None:
    async with world() as it:
        reader, writer = await it.dial()
        writer.write(b"x")
        await until(lambda: it.server.received)
        assert it.network.reset(lambda ends: ends == BACK) == 0
        assert it.network.reset(lambda ends: ends == THERE) == 1
        with pytest.raises(ConnectionError):
            await reader.readexactly(1)


async def test_a_delay_with_jitter_does_not_reorder_frames() -> None:
    async with world(every) as it:
        it.network.lay("test", {THERE: Conditions(delay_s=0.01, jitter_s=0.05)})
        _, writer = await it.dial()
        for each in MANY:
            writer.write(each)
        await until(lambda: len(it.server.everything) == sum(map(len, MANY)))
        assert it.server.everything == b"".join(MANY)
        assert it.network.path(*THERE).held_frames >= len(MANY)


async def test_a_bandwidth_limit_slows_the_transfer() -> None:
    async with world(every) as it:
        it.network.lay("test", {THERE: Conditions(bytes_per_s=10_000)})
        _, writer = await it.dial()
        loop = asyncio.get_running_loop()
        begun_s = loop.time()
        for each in MANY:
            writer.write(each)
        await until(lambda: len(it.server.everything) == sum(map(len, MANY)))
        assert loop.time() - begun_s >= sum(map(len, MANY)) / 10_000 * 0.9


@pytest.mark.parametrize(
    ("conditions", "counted", "least", "most"),
    [
        (Conditions(drop=0.3), "dropped", 100, 299),
        (Conditions(duplicate=0.3, late_s=0.01), "duplicated", 301, 500),
        (Conditions(reorder=0.3, late_s=0.01), "reordered", 300, 300),
    ],
)
async def test_only_whole_frames_are_dropped_duplicated_or_reordered(
    conditions: Conditions, counted: str, least: int, most: int
) -> None:
    async with world(every) as it:
        path = it.network.path(*THERE)
        it.network.lay("test", {THERE: conditions})
        _, writer = await it.dial()
        stream = b"".join(MANY)
        for at in range(0, len(stream), 7):
            writer.write(stream[at : at + 7])

        def arrived() -> list[bytes]:
            return Frames().feed(it.server.everything)

        def all_there() -> bool:
            hits = path.dropped + path.duplicated + path.reordered
            return bool(hits) and len(arrived()) == len(MANY) - path.dropped + path.duplicated

        await until(all_there)
        assert getattr(path, counted) == path.dropped + path.duplicated + path.reordered
        assert set(arrived()) <= set(MANY)
        assert least <= len(arrived()) <= most
        if counted == "reordered":
            assert arrived() != MANY


def test_the_delay_of_late_frames_depends_only_on_duplicate_and_reorder_faults() -> None:
    path = Path(*THERE)
    path.lay("slow", Conditions(delay_s=1.0))
    path.lay("twice", Conditions(duplicate=0.5, late_s=0.01))
    assert path.conditions.late_s == 0.01
    path.lay("overtaken", Conditions(reorder=0.5, late_s=0.02))
    assert path.conditions.late_s == 0.02


class Sink:
    """A fake transport that, like asyncio's, rejects a write after EOF."""

    def __init__(self) -> None:
        self.written = b""
        self.has_ended = False

    def is_closing(self) -> bool:
        return False

    def write(self, data: bytes) -> None:
        assert not self.has_ended, "asyncio refuses to write after the end"
        self.written += data

    def write_eof(self) -> None:
        self.has_ended = True


async def test_a_frame_that_arrives_after_eof_is_dropped() -> None:
    """A delayed duplicate can arrive after this direction of the stream has ended."""
    path, sink = Path(*THERE), Sink()
    late = Late(path)
    pipe = Pipe(path, late, None, random.Random(0), lambda: None)
    pipe.sink = cast("asyncio.Transport", sink)
    pipe.open()
    for data in (b"frame", b"", b"frame"):
        pipe.put(data)
    assert sink.written == b"frame"
    assert sink.has_ended
    pipe.close()


async def test_frames_exempt_from_faults_are_not_dropped() -> None:
    """A link's control frames, such as its hello, are exempt."""
    async with world(lambda body: body.startswith(b"batch")) as it:
        it.network.lay("test", {THERE: Conditions(drop=1.0)})
        _, writer = await it.dial()
        writer.write(frame(b"batch 1") + frame(b"hello") + frame(b"batch 2"))
        await until(lambda: it.server.everything == frame(b"hello"))
        assert it.network.path(*THERE).dropped == 2


async def held_up(draining: asyncio.Future[None]) -> bool:
    """Return whether the writer's ``drain()`` is still blocked after half a second."""
    _, pending = await asyncio.wait({draining}, timeout=0.5)
    return bool(pending)


async def test_a_cut_path_applies_backpressure_to_the_sender() -> None:
    """The proxy's buffer is bounded, so it stops reading."""
    async with world() as it:
        _, writer = await it.dial()
        writer.write(b"x")
        await until(lambda: it.server.received)
        it.network.lay("test", {THERE: CUT})
        for _ in range(64):
            writer.write(bytes(1 << 20))
        # Whatever the proxy and the kernel hold, the rest stays with the sender.
        await until(lambda: it.network.path(*THERE).held_frames > 10)
        draining = asyncio.ensure_future(writer.drain())
        assert await asyncio.wait_for(held_up(draining), WITHIN_S)
        draining.cancel()


def test_frames_are_reassembled_from_chunks_of_any_size() -> None:
    stream = b"".join(MANY[:20])
    for width in (1, 3, 8, 100):
        frames = Frames()
        found = [f for at in range(0, len(stream), width) for f in frames.feed(stream[at:][:width])]
        assert found == MANY[:20]


def test_data_with_an_invalid_frame_length_passes_through_unchanged() -> None:
    """Rejecting it is the receiver's job."""
    garbage = b"\xff\xff\xff\xffwhatever"
    assert Frames().feed(MANY[0] + garbage) == [MANY[0], garbage]


def test_faults_on_one_path_combine_and_can_be_removed_independently() -> None:
    network = NetworkState()
    path = network.path(*THERE)
    network.lay("a", {THERE: CUT})
    network.lay("b", {THERE: Conditions(delay_s=0.1, drop=0.2)})
    network.lay("c", {THERE: Conditions(delay_s=0.2, drop=0.1, bytes_per_s=5)})
    assert path.conditions == Conditions(True, 0.1 + 0.2, 0.0, 5, 0.2)
    network.lay("a", {})
    assert not path.conditions.is_cut
    network.lay("b", {BACK: CUT})
    assert path.conditions == Conditions(delay_s=0.2, drop=0.1, bytes_per_s=5)
    network.clear()
    assert path.conditions == CLEAR == network.path(*BACK).conditions


@pytest.mark.parametrize("turns", range(5))
async def test_closing_ends_a_connection_that_is_just_being_accepted(turns) -> None:
    """A leaked socket would cause a warning that fails an unrelated test."""
    network = NetworkState()
    network.lay("test", {THERE: CUT})
    proxy = proxies.Proxy(network, "n2", ("127.0.0.1", 0), "n1", framing=None, rng=random.Random(0))
    with socket.create_connection(("127.0.0.1", await proxy.start("127.0.0.1", 0))) as client:
        for _ in range(turns):
            await asyncio.sleep(0)
        await proxy.close()
        await until(lambda: select.select([client], [], [], 0)[0])
