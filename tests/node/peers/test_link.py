"""A link reports a frame that is still arriving, and sets its socket's options on any system."""

from __future__ import annotations

import errno
import socket
from unittest.mock import Mock

from coord.node.peers.codec import encode_batch
from coord.node.peers.hello import PROCESS_BYTES, Hello
from coord.node.peers.link import PeerLink, set_keepalive
from coord.node.peers.messages import Forward
from coord.node.peers.roster import Standing
from coord.raft.types import Incarnation, NodeId

MESSAGE = Forward([bytes(100)])
FRAME = encode_batch([MESSAGE])


class Owner(Mock):
    """Its methods return None, which a compiled link checks."""

    received_bytes = 0

    def _get_child_mock(self, **options):
        return Mock(**{**options, "return_value": None})


async def test_a_part_of_a_frame_is_reported_as_an_empty_batch():
    """The message itself is delivered once its frame is complete."""
    owner = Owner()
    link = PeerLink(owner)
    link.accept(Hello(NodeId(2), Incarnation(1), bytes(PROCESS_BYTES)), Standing.MEMBER)

    link.data_received(FRAME[:50])
    link.data_received(FRAME[50:])

    assert [call.args[1] for call in owner.on_batch.call_args_list] == [[], [MESSAGE]]


async def test_a_partial_frame_before_the_handshake_is_not_reported():
    """Only an admitted member may keep an election timer from expiring."""
    owner = Owner()

    PeerLink(owner).data_received(FRAME[:50])

    owner.on_batch.assert_not_called()


async def test_a_link_can_be_opened_and_reset_although_setsockopt_fails():
    """On macOS, setsockopt fails on a socket that the peer has reset."""
    raw = Mock(socket.socket, family=socket.AF_INET)
    raw.setsockopt.side_effect = OSError(errno.EINVAL, "Invalid argument")
    transport = Mock(get_extra_info={"socket": raw}.get, is_closing=lambda: False)
    transport.abort.return_value = None  # The compiled build checks the type of the result.
    link = PeerLink(owner := Owner())

    link.connection_made(transport)
    link.reset("the peer is silent")

    owner.on_connected.assert_called_once_with(link)
    transport.abort.assert_called_once_with()


def test_keepalive_sets_the_idle_time_on_macos(monkeypatch):
    """Otherwise the first probe is sent after two hours."""
    monkeypatch.delattr(socket, "TCP_KEEPIDLE", raising=False)
    monkeypatch.setattr(socket, "TCP_KEEPALIVE", 0x10, raising=False)
    raw = Mock(socket.socket)

    set_keepalive(raw, 7, 3)

    raw.setsockopt.assert_any_call(socket.IPPROTO_TCP, socket.TCP_KEEPALIVE, 7)
