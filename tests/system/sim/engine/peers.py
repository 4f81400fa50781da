"""A node's ``Transport`` over the simulated network.

It behaves like ``coord.node.peers.transport``. A node sends messages on the streams that it dialled
and receives them on those that it accepted. Both sides send a hello, which describes the sender,
when they connect and whenever its content changes. The real ``Roster`` decides which peers are
admitted, and the real codec encodes the batches of messages. Probes for duplicate identities,
bounded queues and TLS are not simulated.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any, Final

from coord.model.limits import PEER_FRAME_BYTES_MAX
from coord.node.peers.codec import FrameSplitter, decode_body, encode_batch
from coord.node.peers.hello import Hello
from coord.node.peers.roster import Roster, Standing
from coord.node.ports import PeerHandler
from coord.raft.types import Membership, NodeId
from tests.system.sim.engine.kernel import US_PER_MS
from tests.system.sim.engine.network import PPM, End, Network
from tests.system.sim.engine.process import Process

PORT: Final = "peer"
REDIAL_US_MIN: Final = 10 * US_PER_MS
REDIAL_US_MAX: Final = 200 * US_PER_MS


def host_name(node_id: int) -> str:
    """The name of a node's process, which is also its address on the simulated network."""
    return f"n{node_id}"


class SimTransport:
    """Carries one node's messages. Each start of the process creates a new transport."""

    def __init__(
        self,
        network: Network,
        process: Process,
        own: Hello,
        roster: Roster,
        applied_index: Callable[[], int],
    ) -> None:
        self._applied_index = applied_index
        self._network = network
        self._process = process
        self._own = own
        self._roster = roster
        self._handler: PeerHandler | None = None
        self._outgoing: dict[int, PeerStream] = {}
        self._incoming: dict[int, PeerStream] = {}
        self._dialling: set[int] = set()
        self._closed = False
        self.received_bytes = 0
        network.listen(process, PORT, self._accept)

    # --- coord.node.ports.Transport -------------------------------------------------------------

    def start(self, handler: PeerHandler) -> None:
        """Dial the peers and report events to ``handler``. A later call replaces the handler and
        reports every open link to the new one."""
        self._handler = handler
        self._dial_targets()
        for link in list({**self._outgoing, **self._incoming}.values()):
            self._report_up(link)

    def set_members(self, membership: Membership) -> None:
        """Adopt a membership: dial its new members and close the links that it no longer allows."""
        changed = membership != self._roster.membership
        self._roster.set_members(membership, self._applied_index())
        self._dial_targets()
        if changed:
            self._review_links()
            self._announce()

    def set_feature_level(self, level: int) -> None:
        """Refuse peers that do not support the cluster's feature level."""
        if self._roster.set_feature_level(level):
            self._review_links()

    def send(self, to: NodeId, messages: Sequence[Any]) -> bool:
        """Send one batch. Return False if there is no link to that member or the batch is dropped.

        Batches are also duplicated and reordered at random. TCP does neither, but Raft must not
        depend on that.
        """
        link = self._outgoing.get(int(to))
        if link is None or link.standing is not Standing.MEMBER:
            return False
        conditions = self._network.conditions
        if conditions.drop_ppm and self._happens(conditions.drop_ppm):
            return False
        batch = encode_batch(messages)
        late = self._happens(conditions.reorder_ppm)
        if late or self._happens(conditions.duplicate_ppm):
            self._send_later(link.hello, batch)
        if not late:
            link.end.write(batch)
        return True

    def _happens(self, chance_ppm: int) -> bool:
        return chance_ppm > 0 and self._network.stream.randrange(PPM) < chance_ppm

    def _send_later(self, to: Hello, batch: bytes) -> None:
        """Send ``batch`` after a random delay, unless by then there is no stream to the peer or the
        peer's incarnation has changed."""

        def send() -> None:
            link = self._outgoing.get(int(to.node_id))
            if link is not None and link.hello.incarnation == to.incarnation:
                link.end.write(batch)

        delay_us = self._network.stream.randrange(self._network.conditions.late_us_max)
        self._network.kernel.schedule(delay_us, send, self._process)

    def reset(self, peer: NodeId) -> None:
        """Break both streams to a peer, and lose the bytes in flight."""
        for link in (self._outgoing.get(int(peer)), self._incoming.get(int(peer))):
            if link is not None:
                link.end.reset(may_deliver=False)

    def close(self) -> None:
        """Close all streams, and stop listening and dialling."""
        self._closed = True
        self._network.unlisten(self._process, PORT)
        for link in (*self._outgoing.values(), *self._incoming.values()):
            link.end.close()
        self._outgoing.clear()
        self._incoming.clear()

    def settled(self) -> None:
        """Announce that a committed membership lists this node, which clears ``Hello.empty``."""
        self.introduce(replace(self._own, empty=False))

    def introduce(self, own: Hello) -> None:
        """Replace this node's hello and announce it, for example after joining a cluster."""
        self._own = own
        self._review_links()
        self._announce()

    @property
    def own(self) -> Hello:
        """This node's current hello."""
        return self._roster.introduction(self._own, self._applied_index())

    # --- dialling -------------------------------------------------------------------------------

    def _dial_targets(self) -> None:
        targets = self._roster.targets()
        for peer in [peer for peer in self._outgoing if peer not in targets]:
            self._outgoing.pop(peer).end.close()
        if self._handler is not None:
            for peer in targets:
                self._dial(int(peer))

    def _dial(self, peer: int) -> None:
        if self._closed or peer in self._dialling or peer in self._outgoing:
            return
        address = self._roster.targets().get(NodeId(peer))
        if address is None:
            return
        self._dialling.add(peer)
        said = replace(self.own, to=NodeId(peer))
        self._network.dial(
            self._process,
            address.partition(":")[0],
            PORT,
            said,
            lambda end, hello: self._dialled(peer, end, hello, said),
        )

    def _dialled(self, peer: int, end: End | None, hello: Hello | None, said: Hello) -> None:
        if end is None or hello is None:
            self._redial(peer)
            return
        assert peer not in self._outgoing
        self._before_input()
        link = PeerStream(self, end, hello, dialled=True)
        if not self._admit(link):
            end.close()
            self._redial(peer)
            return
        self._dialling.discard(peer)
        self._outgoing[peer] = link
        now = replace(self.own, to=NodeId(peer))
        if now != said:
            end.write(now)
        self._report_up(link)

    def _redial(self, peer: int) -> None:
        self._dialling.discard(peer)
        pause_us = self._network.stream.randrange(REDIAL_US_MIN, REDIAL_US_MAX)
        self._network.kernel.schedule(pause_us, lambda: self._dial(peer), self._process)

    # --- streams --------------------------------------------------------------------------------

    def _accept(self, end: End, hello: Hello) -> Hello | None:
        self._before_input()
        link = PeerStream(self, end, hello, dialled=False)
        if self._closed or not self._admit(link):
            return None
        old = self._incoming.pop(int(hello.node_id), None)
        if old is not None:
            old.end.close()
        self._incoming[int(hello.node_id)] = link
        # Tell the handler about the link only after this call returns. The handler may send
        # messages at once, and the peer must first get the hello that is returned below.
        self._process.call_soon(lambda: self._report_up(link))
        return replace(self.own, to=hello.node_id)

    def _before_input(self) -> None:
        if self._handler is not None:
            self._handler.before_input()

    def _admit(self, link: PeerStream) -> bool:
        if self._roster.adopt_membership(self.own, link.hello):
            self._dial_targets()
        link.standing = self._roster.judge(self.own, link.hello).standing
        return link.standing is not Standing.REFUSED

    def _report_up(self, link: PeerStream) -> None:
        if self._handler is not None and not link.end.closed:
            self._handler.on_link_up(link.hello.node_id, link.hello.as_dict())

    def _review_links(self) -> None:
        for link in [*self._outgoing.values(), *self._incoming.values()]:
            before = link.standing
            if not self._admit(link):
                self._forget(link)
                link.end.close()
            elif link.standing is not before:
                self._report_up(link)

    def _announce(self) -> None:
        for link in [*self._outgoing.values(), *self._incoming.values()]:
            link.end.write(replace(self.own, to=link.hello.node_id))

    def _forget(self, link: PeerStream) -> bool:
        table = self._outgoing if link.dialled else self._incoming
        peer = int(link.hello.node_id)
        if table.get(peer) is not link:
            return False
        del table[peer]
        if link.dialled:
            self._redial(peer)
        return True

    # --- stream callbacks -------------------------------------------------------------------------

    def arrived(self, link: PeerStream, item: Hello | bytes) -> None:
        """Handle the bytes of one read, or an updated hello."""
        self._before_input()
        if isinstance(item, Hello):
            link.hello = item
            if self._admit(link):
                self._report_up(link)
            else:
                self._forget(link)
                link.end.close()
            return
        self.received_bytes += len(item)
        messages = [it for body in link.splitter.feed(item) for it in _messages(body)]
        if link.standing is Standing.MEMBER and self._handler is not None:
            kernel = self._network.kernel
            if kernel.trace.is_watched:
                for message in messages:
                    kernel.trace.note(kernel.now_us, self._process.name, repr(message)[:160])
            self._handler.on_messages(link.hello.node_id, link.hello.incarnation, messages)

    def ended(self, link: PeerStream) -> None:
        """Handle the end of a stream. Report the peer as lost, unless the stream in the other
        direction is still open to the same peer process."""
        self._before_input()
        peer = link.hello.node_id
        if not self._forget(link) or self._handler is None:
            return
        left = (self._incoming if link.dialled else self._outgoing).get(int(peer))
        if left is not None and left.hello.process == link.hello.process:
            return
        self._handler.on_link_lost(peer)
        if left is not None:
            self._report_up(left)


class PeerStream:
    """A stream to or from a peer, with the peer's latest hello."""

    def __init__(self, transport: SimTransport, end: End, hello: Hello, *, dialled: bool) -> None:
        self.end = end
        self.hello = hello
        self.dialled = dialled
        self.standing = Standing.REFUSED
        self.splitter = FrameSplitter(PEER_FRAME_BYTES_MAX)
        self._transport = transport
        end.handler = self
        end.is_peer = True

    def on_item(self, item: Hello | bytes) -> None:
        self._transport.arrived(self, item)

    def on_end(self) -> None:
        self._transport.ended(self)


def _messages(body: memoryview) -> list[Any]:
    """Decode a frame into new objects, so that nodes never share a message."""
    messages = decode_body(body)
    assert isinstance(messages, list), "control frames travel as hellos here"
    return messages
