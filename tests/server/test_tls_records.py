"""A TLS record never holds parts of two ZooKeeper frames, because kazoo would stall."""

from __future__ import annotations

import asyncio
import socket

import pytest

from coord.app.tls import ServerTls
from coord.server.listener import ClientListener
from coord_client._network.tls import tls_context
from tests.support.node import zookeeper as zk
from tests.support.node.single import Single
from tests.support.polling import until
from tests.support.tls.pki import Pki, configured
from tests.support.zookeeper import jute

pytestmark = pytest.mark.slow

HOST = "127.0.0.1"
LARGE = bytes(range(256)) * 9_000
"""A reply with this value is written in pieces."""


def exchange(sock, *requests, events=0):
    """Send the requests together, and return the frames of the replies and events."""
    sock.sendall(b"".join(jute.request(it.xid or 1, it.operation, it.record) for it in requests))
    return [read_frame(sock) for _ in range(len(requests) + events)]


def read_frame(sock):
    """Read whole records up to the end of a frame."""
    frame = bytearray()
    while len(frame) < 4 + int.from_bytes(frame[:4]):
        record = sock.recv(1 << 16)
        assert record, "the server closed the connection"
        frame += record
    assert len(frame) == 4 + int.from_bytes(frame[:4]), "the record goes on after the frame"
    return frame


def converse(address, context):
    """Provoke joined replies, joined events, frames in pieces and a full socket."""
    with context.wrap_socket(socket.create_connection(address, 60), server_hostname=HOST) as sock:
        sock.sendall(jute.handshake(0, bytes(16)))
        read_frame(sock)
        exchange(sock, zk.create("/a", b"x"), zk.create("/large", LARGE), zk.add_watch("/", 1))
        exchange(sock, zk.put("/a", b"y"), zk.PING, events=1)
        exchange(sock, zk.multi(*(zk.create(f"/{n}") for n in range(600))), events=600)
        exchange(sock, zk.set_watches(0, data=["/a", "/0"]), events=2)
        exchange(sock, *[zk.get("/a")] * 1_000)
        frames = exchange(sock, *[zk.get("/large"), zk.get("/a"), zk.exists("/a")] * 5)
        assert all(LARGE in frame for frame in frames[::3])
        exchange(sock, zk.get("/a"), zk.CLOSE)


async def test_each_zookeeper_frame_ends_at_a_tls_record_boundary(tmp_path):
    pki, single = Pki(tmp_path), Single()
    listener = ClientListener(
        single.node.gateway,
        connections_max=1,
        per_address_max=1,
        before_input=lambda: None,
        request_bytes_max=2 * len(LARGE),
    )
    sock = socket.create_server((HOST, 0))
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 17)
    await listener.start(sock, ServerTls(configured(pki.server())).acceptors["client"])
    client = asyncio.create_task(
        asyncio.to_thread(converse, sock.getsockname(), tls_context(pki.client()))
    )

    def is_done():
        single.run()
        return client.done()

    try:
        await until(is_done)
        await client
    finally:
        listener.stop_accepting()
        listener.abort_all()
