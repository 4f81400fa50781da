"""PeerTransport over real loopback sockets: identity checks, redialling, limits and callbacks."""

from __future__ import annotations

import asyncio
import random
import socket
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import replace
from typing import Any

import pytest

from coord.health.status_views import NO_CONNECTION_ARRIVES, LinkFault
from coord.model.causes import Cause, Fault
from coord.model.features import FEATURE_LEVEL
from coord.model.safe_advice import rejoin_empty
from coord.node.peers import transport as module
from coord.node.peers.bootstrap import Answer
from coord.node.peers.codec import FrameSplitter, decode_body, encode_batch, encode_control
from coord.node.peers.hello import HELLO_BYTES_MAX, Hello
from coord.node.peers.link import QUEUE_MESSAGES_MAX
from coord.node.peers.messages import DigestSample, Forward
from coord.node.peers.names import PeerNames
from coord.node.peers.roster import Roster, Standing, Verdict
from coord.node.peers.transport import (
    DIAL_DELAY_MS_MAX,
    DIAL_DELAY_MS_MIN,
    PeerTransport,
    dial_delay_ms,
    once_per_turn,
    split_address,
)
from coord.raft.types import Incarnation, Member, Membership, NodeId
from tests.support.polling import until

CLUSTER = b"c" * 16
N1, N2 = NodeId(1), NodeId(2)


class Node:
    """A transport with a handler that records its callbacks in ``heard``."""

    def __init__(
        self,
        node: int,
        incarnation: int,
        membership: Membership,
        configured: Mapping[NodeId, str] | None = None,
        redial_ms_max: int = DIAL_DELAY_MS_MAX,
    ) -> None:
        self.sock = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self.sock.getsockname()[1]}"
        self.hello = Hello(
            NodeId(node),
            Incarnation(incarnation),
            random.randbytes(8),
            cluster_id=CLUSTER,
            feature_level=FEATURE_LEVEL,
        )
        self.roster = Roster(NodeId(node), configured or {}, {})
        self.roster.set_members(membership, 0)
        self.fatal: list[BaseException] = []
        self.transport = PeerTransport(
            self.hello,
            self.roster,
            applied_index=lambda: 0,
            jitter=lambda n: n - 1,
            on_fatal=self.fatal.append,
            redial_ms_max=redial_ms_max,
        )
        self.heard: list[tuple[Any, ...]] = []
        self.checks: list[int] = []
        """For each call of ``before_input``, the number of callbacks recorded before it."""
        self._changed = asyncio.Event()

    def before_input(self) -> None:
        self.checks.append(len(self.heard))

    def on_messages(self, peer: NodeId, incarnation: int, messages: list[Any]) -> None:
        self._hear("messages", peer, incarnation, *messages)

    def on_link_up(self, peer: NodeId, hello: dict[str, Any]) -> None:
        self._hear("up", peer, hello["incarnation"])

    def on_link_lost(self, peer: NodeId) -> None:
        self._hear("lost", peer)

    def _hear(self, *what: Any) -> None:
        self.heard.append(what)
        self._changed.set()

    async def until(self, done: Callable[[], object]) -> None:
        """Wait until a callback makes ``done`` true."""
        while not done():
            self._changed.clear()
            await self._changed.wait()

    async def hears(self, *what: Any) -> None:
        await self.until(lambda: what in self.heard)

    async def start(self) -> None:
        await self.transport.listen(self.sock)
        self.transport.start(self)


Start = Callable[..., Awaitable[Node]]


@pytest.fixture
async def start() -> AsyncIterator[Start]:
    """Starts nodes, and closes them at the end."""
    nodes: list[Node] = []

    async def start_one(node: int, **changes: Any) -> Node:
        incarnation, configured = changes.pop("incarnation", node * 10), changes.pop("peers", {})
        made = Node(node, incarnation, Membership(), configured)
        if changes:
            made.transport.introduce(replace(made.hello, **changes))
        nodes.append(made)
        await made.start()
        return made

    yield start_one
    for node in nodes:
        node.transport.close()
        assert not node.fatal


def members(*nodes: tuple[int, int, str]) -> Membership:
    """Voters as (id, incarnation, address)."""
    return Membership(
        tuple(Member(NodeId(n), Incarnation(inc), peer=address) for n, inc, address in nodes)
    )


async def connected_pair(start: Start) -> tuple[Node, Node]:
    """Two nodes that list and dial each other."""
    first = await start(1)
    second = await start(2)
    both = members((1, 10, first.address), (2, 20, second.address))
    first.transport.set_members(both)
    second.transport.set_members(both)
    await first.until(lambda: first.transport.connected() == (2,))
    await second.until(lambda: second.transport.connected() == (1,))
    return first, second


@pytest.mark.parametrize("cause", ["Connection refused", "no peer handshake"])
async def test_both_ends_report_a_link_that_works_in_one_direction(start, cause):
    """The listed port is closed, or belongs to a program that closes each connection."""
    first, second = await start(1), await start(2)
    async with await asyncio.start_server(lambda _, out: out.close(), "127.0.0.1", 0) as other:
        wrong = f"127.0.0.1:{other.sockets[0].getsockname()[1]}"
        if cause == "Connection refused":
            other.close()
        both = members((1, 10, first.address), (2, 20, wrong))
        first.transport.set_members(both)
        second.transport.set_members(both)
        await second.until(second.transport.connected)
        await until(first.transport.link_faults)
        (fault,) = first.transport.link_faults()

    assert (fault.source, fault.target, fault.address) == (1, 2, wrong)
    assert cause in fault.error
    assert not fault.is_refusal
    assert second.transport.link_faults() == [LinkFault(1, 2, "", NO_CONNECTION_ARRIVES)]


async def test_a_peer_that_shuts_down_is_marked_as_stopped_until_it_reconnects(start):
    first, second = await connected_pair(start)
    second.transport.close()
    await first.hears("lost", 2)
    assert first.transport.stopped == {2}

    again = await start(2)
    again.transport.set_members(first.roster.membership)
    await until(lambda: not first.transport.stopped)


class RawPeer:
    """A peer on a plain stream, which can violate the protocol."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer
        self.splitter = FrameSplitter(HELLO_BYTES_MAX)
        self.frames: list[Any] = []

    @classmethod
    async def dial(cls, node: Node) -> RawPeer:
        host, port = split_address(node.address)
        return cls(*await asyncio.open_connection(host, port))

    def say(self, control: dict[str, Any]) -> None:
        self.writer.write(encode_control(control))

    async def next(self) -> Any:
        """The next frame, None at the end of the stream."""
        while not self.frames:
            try:
                data = await self.reader.read(65_536)
            except ConnectionResetError:
                return None
            if not data:
                return None
            self.frames += [decode_body(body) for body in self.splitter.feed(data)]
        return self.frames.pop(0)

    async def close(self) -> None:
        self.writer.close()
        await self.writer.wait_closed()


def raw_hello(node: int = 2, incarnation: int = 20, **changes: Any) -> dict[str, Any]:
    """Return node 2's hello with the given changes."""
    plain = Hello(
        NodeId(node),
        Incarnation(incarnation),
        b"raw-peer",
        cluster_id=CLUSTER,
        feature_level=FEATURE_LEVEL,
    )
    return replace(plain, **changes).to_wire()


async def raw_listener(node: Node) -> tuple[socket.socket, RawPeer]:
    """Make the node dial a node 2 that is a plain stream."""
    listener = socket.create_server(("127.0.0.1", 0))
    listener.setblocking(False)
    address = f"127.0.0.1:{listener.getsockname()[1]}"
    node.transport.set_members(members((1, 10, node.address), (2, 20, address)))
    accepted, _ = await asyncio.get_running_loop().sock_accept(listener)
    return listener, RawPeer(*await asyncio.open_connection(sock=accepted))


async def lonely(start: Start) -> Node:
    """Start node 1, with an unreachable node 2 in its membership."""
    first = await start(1)
    first.transport.set_members(members((1, 10, first.address), (2, 20, "127.0.0.1:1")))
    return first


# --- helper functions -----------------------------------------------------------------------------


def test_the_redial_delay_doubles_from_20_ms_up_to_a_maximum() -> None:
    delays = [dial_delay_ms(attempt, lambda _: 0) for attempt in range(40)]

    assert delays[:4] == [20, 40, 80, 160]
    assert delays == sorted(delays)
    assert delays[-1] == DIAL_DELAY_MS_MAX


def test_jitter_shortens_the_redial_delay_by_at_most_half() -> None:
    """Two disconnected nodes should not redial in lockstep, and neither should redial
    immediately.
    """
    for attempt in range(12):
        longest = dial_delay_ms(attempt, lambda _: 0)
        shortest = dial_delay_ms(attempt, lambda n: n - 1)
        assert longest // 2 < shortest <= longest
        assert shortest >= DIAL_DELAY_MS_MIN // 2


@pytest.mark.parametrize(
    ("address", "parts"),
    [("h1:2281", ("h1", 2281)), ("[::1]:80", ("::1", 80)), ("10.0.0.1:1", ("10.0.0.1", 1))],
)
def test_split_address_accepts_names_ipv4_and_bracketed_ipv6(
    address: str, parts: tuple[str, int]
) -> None:
    assert split_address(address) == parts


@pytest.mark.parametrize("address", ["", "h1", "h1:", ":80", "h1:0", "h1:65536", "h1:x"])
def test_bad_addresses_are_refused(address: str) -> None:
    with pytest.raises(ValueError, match="host:port"):
        split_address(address)


# --- two nodes ----------------------------------------------------------------------------------


async def test_batches_arrive_in_order_with_the_senders_identity(start: Start) -> None:
    first, second = await connected_pair(start)
    for index in range(3):
        assert first.transport.send(N2, [DigestSample(index, 0), DigestSample(index, 1)])

    def samples() -> list[Any]:
        return [m for kind, *rest in second.heard if kind == "messages" for m in rest[2:]]

    await second.until(lambda: len(samples()) == 6)
    assert samples() == [DigestSample(i, j) for i in range(3) for j in range(2)]
    assert all(what[1:3] == (1, 10) for what in second.heard if what[0] == "messages")


async def test_send_returns_false_without_a_link(start: Start) -> None:
    first = await start(1)

    assert not first.transport.send(N2, [DigestSample(1, 1)])


async def test_a_lost_peer_is_reported_at_once_and_redialled(start: Start) -> None:
    first, second = await connected_pair(start)
    second.transport.close()
    await first.hears("lost", 2)

    again = Node(2, 20, members((1, 10, first.address), (2, 20, "")))
    await again.start()
    first.transport.set_members(members((1, 10, first.address), (2, 20, again.address)))
    try:
        await again.until(lambda: again.transport.connected() == (1,))
        await first.until(lambda: first.transport.connected() == (2,))
    finally:
        again.transport.close()


@pytest.mark.parametrize("answer", [Answer.DEFER, Answer.REFUSE])
async def test_an_empty_server_that_rejects_a_connection_is_redialled_without_backoff(
    start, monkeypatch, answer
):
    """Otherwise, after a quick restart, no peer would reach it in time, and it would bootstrap a
    second cluster.
    """
    monkeypatch.setattr(module, "dial_delay_ms", lambda _attempt, _jitter: 3_600_000)
    empty, calls = await start(2, cluster_id=b"", empty=True), []
    empty.transport.start(empty, lambda hello: calls.append(hello) or answer)
    caller = Node(1, 10, members((1, 10, ""), (2, 20, empty.address)), redial_ms_max=10)
    await caller.start()
    try:
        await until(lambda: len(calls) >= 3)
    finally:
        caller.transport.close()

    assert empty.heard == []


async def test_a_new_handler_is_notified_of_existing_links(start: Start) -> None:
    """After bootstrap, the node takes over the transport without reconnecting."""
    first, _ = await connected_pair(start)
    first.heard.clear()
    first.transport.start(first)

    assert ("up", 2, 20) in first.heard


async def test_a_peer_is_reached_despite_slow_dns_and_a_dead_first_address(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A lookup that outlives one dial attempt is used by the next."""
    real, answer = socket.getaddrinfo, threading.Event()
    first, second = await start(1), await start(2)
    port = int(second.address.rpartition(":")[2])

    def slow(host: str, *rest: Any, **more: Any) -> Any:
        if host != "peer.test":
            return real(host, *rest, **more)
        assert answer.wait(30)
        return [entry for to in ("127.0.0.2", "127.0.0.1") for entry in real(to, *rest, **more)]

    monkeypatch.setattr(module, "DIAL_TIMEOUT_S", 0.01)
    monkeypatch.setattr(socket, "getaddrinfo", slow)
    both = members((1, 10, first.address), (2, 20, f"peer.test:{port}"))
    first.transport.set_members(both)
    second.transport.set_members(both)
    await until(lambda: any("not resolved" in it.error for it in first.transport.link_faults()))
    assert first.transport.link_faults()[0].cause is Cause.UNRESOLVED
    monkeypatch.setattr(module, "DIAL_TIMEOUT_S", 1.0)
    answer.set()
    await first.until(lambda: first.transport.connected() == (2,))


async def test_a_link_local_ipv6_address_keeps_its_interface() -> None:
    """Without the interface, fe80::1 cannot be dialled."""
    (found,) = await PeerNames().addresses("fe80::1%lo", 2281, 1)
    assert found == "fe80::1%lo"


async def test_a_malformed_host_name_is_reported_as_invalid(start):
    """Python's own error message only mentions a codec."""
    first = await start(1)
    first.transport.set_members(members((1, 10, first.address), (2, 20, "127.0.0..2:2281")))

    (fault,) = await until(first.transport.link_faults)

    assert "not valid" in fault.error
    assert fault.cause is Cause.UNRESOLVED


@pytest.mark.slow
@pytest.mark.parametrize(
    ("sent", "cause", "subject"),
    [
        (Fault("reworded", Cause.OTHER_CLUSTER, "0a1b"), Cause.OTHER_CLUSTER, "0a1b"),
        (Fault("TLS", Cause.NOT_MEMBER), Cause.NOT_MEMBER, ""),
        (Fault("something new", "invented_later", "x"), Cause.PEER_REFUSED, ""),
    ],
)
async def test_a_refusal_carries_its_cause(start, monkeypatch, sent, cause, subject):
    first, second = await start(1), await start(2)
    monkeypatch.setattr(second.roster, "judge", lambda *_: Verdict(Standing.REFUSED, sent))
    first.transport.set_members(members((1, 10, first.address), (2, 20, second.address)))

    (fault,) = await until(first.transport.link_faults)

    assert fault == LinkFault(1, 2, second.address, sent.text, cause, subject)
    assert fault.is_refusal


async def test_a_removed_member_loses_its_links(start: Start) -> None:
    first, second = await connected_pair(start)
    first.transport.set_members(members((1, 10, first.address)))
    await second.hears("lost", 1)

    assert first.transport.connected() == ()
    assert not first.transport.send(N2, [DigestSample(1, 1)])


async def test_an_updated_hello_is_delivered_to_connected_peers(start: Start) -> None:
    first, second = await connected_pair(start)
    second.heard.clear()
    first.transport.introduce(replace(first.hello, version="next"))
    await second.hears("up", 1, 10)


async def test_a_hello_updated_during_the_handshake_is_sent_after_the_handshake(
    start: Start,
) -> None:
    first = await start(1)
    listener, peer = await raw_listener(first)
    assert (await peer.next())["version"] == ""
    first.transport.introduce(replace(first.hello, version="next"))
    peer.say(raw_hello())

    assert (await peer.next())["version"] == "next"
    await peer.close()
    listener.close()


async def test_a_joining_node_dials_the_members_listed_in_a_peers_hello(start: Start) -> None:
    """The leader that must add the node may not be a configured peer, and may not dial the node
    itself.
    """
    fourth = await start(4)
    joining = await start(2, peers={N1: "127.0.0.1:1"}, cluster_id=b"", empty=True)
    shown = members((1, 10, "127.0.0.1:1"), (4, 40, fourth.address))
    fourth.transport.set_members(shown)
    peer = await RawPeer.dial(joining)
    peer.say(raw_hello(1, 10, index=50, membership=shown))
    await joining.hears("up", 1, 10)

    joining.transport.introduce(replace(joining.hello, empty=True))
    await fourth.hears("up", 2, 20)
    await joining.hears("up", 4, 40)
    await peer.close()


async def test_a_joined_node_sends_a_non_empty_hello_once_its_membership_is_committed(
    start: Start,
) -> None:
    """From then on, peers may adopt the membership in its hello."""
    joining = await start(2, peers={N1: "127.0.0.1:1"}, empty=True)
    peer = await RawPeer.dial(joining)
    peer.say(raw_hello(1, 10))
    assert (await peer.next())["empty"] is True

    shown = members((1, 10, "127.0.0.1:1"), (2, 20, joining.address))
    joining.transport.set_members(shown)
    said = await peer.next()
    assert (said["empty"], said["membership"]) == (True, shown.encode())
    joining.transport.settled()
    said = await peer.next()
    assert (said["empty"], said["membership"]) == (False, shown.encode())
    await peer.close()


async def test_a_candidates_link_is_reported_but_its_messages_are_dropped_until_it_is_a_member(
    start: Start,
) -> None:
    first = await lonely(start)
    wiped = await RawPeer.dial(first)
    wiped.say(raw_hello(incarnation=99, empty=True))
    await first.hears("up", 2, 99)
    assert (await wiped.next())["node_id"] == 1

    wiped.writer.write(encode_batch([DigestSample(1, 1)]))
    wiped.say({"probe": 5})
    assert await wiped.next() == {"alive": 5}
    assert not [what for what in first.heard if what[0] == "messages"]

    first.transport.set_members(members((1, 10, first.address), (2, 99, "127.0.0.1:1")))
    wiped.writer.write(encode_batch([DigestSample(2, 2)]))
    await first.hears("messages", 2, 99, DigestSample(2, 2))
    await wiped.close()


# --- refusals -----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("hello", "complaint"),
    [
        (raw_hello(node=7), "not a member"),
        (raw_hello(incarnation=99), rejoin_empty()),
        (raw_hello(cluster_id=b"d" * 16), "cluster"),
        (raw_hello(to=NodeId(3)), "dialled"),
    ],
    ids=["stranger", "old-disk", "other-cluster", "wrong-address"],
)
async def test_a_refused_peer_is_sent_the_reason_and_disconnected(
    start: Start, hello: dict[str, Any], complaint: str
) -> None:
    """The peer can then log the reason."""
    first = await lonely(start)
    peer = await RawPeer.dial(first)
    peer.say(hello)

    assert complaint in (await peer.next())["refused"]
    assert await peer.next() is None
    assert not first.heard
    await peer.close()


async def test_repeated_refusals_of_one_peer_are_logged_once(
    start: Start, caplog: pytest.LogCaptureFixture
) -> None:
    """A refused peer redials every two seconds until an operator intervenes."""
    first = await lonely(start)
    for _ in range(3):
        peer = await RawPeer.dial(first)
        peer.say(raw_hello(node=7))
        assert "refused" in await peer.next()
        await peer.close()

    assert [record.message for record in caplog.records].count("peer refused") == 1


@pytest.mark.parametrize(
    "noise",
    [
        b"GET / HTTP/1.1\r\n\r\n",
        b"\0\0\0\1\xc1",
        encode_batch([DigestSample(1, 1)]),
        encode_control({"probe": 1}),
        encode_control({**raw_hello(), "node_id": "two"}),
    ],
    ids=["http", "no-msgpack", "batch-first", "probe-first", "bad-hello"],
)
async def test_invalid_data_instead_of_a_hello_closes_the_connection_without_a_reply(
    start: Start, noise: bytes
) -> None:
    first = await lonely(start)
    peer = await RawPeer.dial(first)
    peer.writer.write(noise)

    assert await peer.next() is None
    assert not first.heard
    await peer.close()


async def test_a_malformed_frame_from_a_member_is_reported_as_a_lost_link(start: Start) -> None:
    first = await lonely(start)
    peer = await RawPeer.dial(first)
    peer.say(raw_hello())
    await first.hears("up", 2, 20)
    peer.writer.write(b"\0\0\0\1\x07")
    await first.hears("lost", 2)
    await peer.close()


async def test_a_connection_that_sends_no_hello_times_out(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It must not occupy one of the few slots for pending handshakes."""
    monkeypatch.setattr(module, "HELLO_TIMEOUT_S", 0.01)
    first = await lonely(start)
    peer = await RawPeer.dial(first)

    assert await peer.next() is None
    await peer.close()


async def test_a_connection_over_the_limit_on_pending_handshakes_is_closed(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "HANDSHAKES_MAX", 1)
    first = await start(1)
    silent = await RawPeer.dial(first)
    late = await RawPeer.dial(first)

    assert await late.next() is None
    await silent.close()
    await late.close()


async def test_before_input_is_called_before_the_first_link_is_reported(start):
    """The handler uses this callback to detect a stall of the process."""
    first, _ = await connected_pair(start)

    assert first.checks[0] == 0


def test_the_stall_check_runs_once_per_event_loop_iteration() -> None:
    checks: list[float] = []
    now = 5.0
    before_input = once_per_turn(lambda: now, lambda: checks.append(now))
    before_input()
    before_input()
    now = 5.001
    before_input()
    before_input()

    assert checks == [5.0, 5.001]


# --- one identity, two connections --------------------------------------------------------------


async def test_a_second_connection_of_the_same_process_is_accepted_without_a_lost_link(
    start: Start,
) -> None:
    first = await lonely(start)
    old = await RawPeer.dial(first)
    old.say(raw_hello())
    await first.hears("up", 2, 20)
    new = await RawPeer.dial(first)
    new.say(raw_hello())
    assert (await new.next())["node_id"] == 1

    new.writer.write(encode_batch([DigestSample(1, 1)]))
    await first.hears("messages", 2, 20, DigestSample(1, 1))
    assert ("lost", 2) not in first.heard
    await old.close()
    await new.close()


async def test_a_stale_connection_that_arrives_late_does_not_report_the_peer_as_lost(
    start: Start,
) -> None:
    """A connection that the peer abandoned during a partition can arrive late, replace the working
    one, and close.
    """
    first, second = await connected_pair(start)
    late = await RawPeer.dial(first)
    late.say(raw_hello(process=second.hello.process))
    assert (await late.next())["node_id"] == 1
    seen = len(first.heard)
    await late.close()

    await first.until(lambda: ("up", 2, 20) in first.heard[seen:])  # the peer has redialled
    assert ("lost", 2) not in first.heard


async def test_a_restarted_peer_is_reported_lost_and_then_up_when_its_old_connection_closes(
    start: Start,
) -> None:
    """The new process connects before the last connection of the old one closes."""
    first = await start(1)
    listener, dialled = await raw_listener(first)
    dialled.say(raw_hello())
    await first.hears("up", 2, 20)
    next_life = await RawPeer.dial(first)
    next_life.say(raw_hello(process=b"restart1"))
    assert (await next_life.next())["node_id"] == 1
    assert ("lost", 2) not in first.heard

    listener.close()
    await dialled.close()
    await first.hears("lost", 2)
    assert first.heard[-2:] == [("lost", 2), ("up", 2, 20)]
    await next_life.close()


async def test_a_second_live_process_with_the_same_identity_is_refused_and_logged(
    start: Start, caplog: pytest.LogCaptureFixture
) -> None:
    """The first process answers the probe, so its data directory must have been copied."""
    first = await lonely(start)
    old = await RawPeer.dial(first)
    old.say(raw_hello())
    assert (await old.next())["node_id"] == 1
    copy = await RawPeer.dial(first)
    copy.say(raw_hello(process=b"copycopy"))
    assert await old.next() == {"probe": 1}
    old.say({"alive": 1})

    assert "already connected" in (await copy.next())["refused"]
    assert first.transport.duplicates == 1
    assert [record.levelname for record in caplog.records if "one identity" in record.message]
    await old.close()
    await copy.close()


@pytest.mark.uncompiled
async def test_a_process_that_reconnects_during_its_probe_is_probed_again(start, monkeypatch):
    """The first probe is cancelled with its link. The duplicate process is refused when the second
    probe is answered.
    """
    monkeypatch.setattr(module, "PROBE_TIMEOUT_S", 60)
    first = await lonely(start)
    old, copy, new = [await RawPeer.dial(first) for _ in range(3)]
    old.say(raw_hello())
    assert (await old.next())["node_id"] == 1
    loop, timers = asyncio.get_running_loop(), []

    def call_later(delay_s, *call, schedule=loop.call_later, **options):
        timer = schedule(delay_s, *call, **options)
        if delay_s == module.PROBE_TIMEOUT_S:
            timers.append(timer)
        return timer

    monkeypatch.setattr(loop, "call_later", call_later)
    copy.say(raw_hello(process=b"copycopy"))
    assert await old.next() == {"probe": 1}

    new.say(raw_hello())
    assert await old.next() is None
    assert timers[0].cancelled(), "it would abort the link that was dialled to the live process"
    assert (await new.next())["node_id"] == 1
    assert await new.next() == {"probe": 1}
    new.say({"alive": 1})
    assert "already connected" in (await copy.next())["refused"]
    assert ("lost", 2) not in first.heard
    for peer in old, copy, new:
        await peer.close()


async def test_a_new_process_is_admitted_if_the_old_one_does_not_answer_the_probe(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "PROBE_TIMEOUT_S", 0.01)
    first = await lonely(start)
    dead = await RawPeer.dial(first)
    dead.say(raw_hello())
    await first.hears("up", 2, 20)
    successor = await RawPeer.dial(first)
    successor.say(raw_hello(process=b"restart1"))

    assert (await successor.next())["node_id"] == 1
    assert first.heard == [("up", 2, 20), ("lost", 2), ("up", 2, 20)]
    assert first.transport.duplicates == 0
    await dead.close()
    await successor.close()


# --- bounds -------------------------------------------------------------------------------------


@pytest.mark.slow
async def test_send_returns_false_when_the_queue_of_a_peer_is_full(start: Start) -> None:
    """This bounds the memory used for a peer that does not read."""
    first = await start(1)
    listener = socket.create_server(("127.0.0.1", 0))
    listener.setblocking(False)
    address = f"127.0.0.1:{listener.getsockname()[1]}"
    first.transport.set_members(members((1, 10, first.address), (2, 20, address)))
    loop = asyncio.get_running_loop()
    accepted, _ = await loop.sock_accept(listener)
    await loop.sock_sendall(accepted, encode_control(raw_hello()))
    await first.until(lambda: first.transport.connected() == (2,))

    big = [DigestSample(n, 2**60) for n in range(QUEUE_MESSAGES_MAX // 2)]
    sent = 0
    while first.transport.send(N2, big):
        sent += 1
        assert sent < 10_000, "the queue has no bound"
    assert sent > 0
    accepted.close()
    listener.close()


async def test_a_reset_discards_queued_messages_and_the_link_reconnects(start):
    """A follower would otherwise wait for the rest of a former leader's large message."""
    first, second = await connected_pair(start)
    for _ in range(12):
        assert first.transport.send(N2, [Forward([bytes(1 << 20)])])

    first.transport.reset(N2)

    await first.hears("lost", N2)
    await until(lambda: first.transport.send(N2, [DigestSample(1, 1)]))
    await second.until(lambda: any(DigestSample(1, 1) in it for it in second.heard))
    assert 0 < second.transport.received_bytes < 12 << 20
