"""Fuzz targets for the network decoders, and their seed inputs.

A target returns whether its input was accepted. Any exception that leaves it is a finding.
"""

from __future__ import annotations

import json
from dataclasses import fields
from types import SimpleNamespace

import msgpack

from coord.model import commands
from coord.model import requests as rq
from coord.model.acl import OPEN, Acl
from coord.model.errors import (
    AuthFailedError,
    CoordError,
    NoAuthError,
    NoNodeError,
    ProtocolError,
    TransactionError,
)
from coord.model.events import Change, ChangeKind, WatchEvent
from coord.node.gateway.auth.audit import Audit
from coord.node.gateway.base.connection import Connection
from coord.node.peers import codec, hello, messages
from coord.protocol.framing import frame
from coord.protocol.native import client
from coord.protocol.native.requests import ADMIN_OPERATIONS
from coord.protocol.native.server import NativeCodec
from coord.protocol.zookeeper import sasl
from coord.protocol.zookeeper.server import ZooKeeperCodec
from coord.raft.messages import MESSAGE_TYPES
from coord.raft.types import EntryKind, LogSlice, Member, Membership, SnapshotMeta
from tests.support.zookeeper import jute
from tests.support.zookeeper.zookeeper_requests import encoded

MEMBERS = Membership((Member(1, 7, peer="a:1", client="a:2"), Member(2, 8)), (Member(1, 7),))
WRITES = (
    rq.Create("/a", b"value", OPEN, 0, 0),
    rq.Create("/a/é-", b"", (Acl(1, "ip", "10.0.0.0/8"), Acl(31, "digest", "u:h")), 6, 1_000),
    rq.Set("/a", b"value", 3),
    rq.SetAcl("/a", (Acl(31, "auth", ""),), -1),
    rq.Delete("/a", -1),
)
COMMON = (
    *WRITES,
    rq.Multi((*WRITES[:3], rq.Check("/a", 1))),
    rq.Get("/a", True, 1),
    rq.Exists("/a", False, 1),
    rq.Children("/a", True, 1, "b", 10, 5),
    rq.GetAcl("/a", 1),
    rq.Auth("digest", b"user:password"),
    rq.Sync("/"),
    rq.WhoAmI(),
    rq.Ping(),
    rq.Close(),
)
_AUDIT = Audit(SimpleNamespace(write=json.dumps), reads=True)
"""Must be able to describe every request that a decoder accepts."""


def _stream(data):
    """The first byte's lowest bit frames the rest, so that mutations need not fix its length."""
    return frame(data[1:]) if data[:1] and data[0] & 1 else data[1:]


def _stream_seeds(frames):
    return [*(b"\x07" + one[4:] for one in frames), b"\x06" + b"".join(frames)]


def _decode(make_feed, data):
    """Decode the stream whole and in pieces, which must agree. None: the connection is closed."""
    stream, results = _stream(data), []
    for size in (len(stream) + 1, sum(data[:1]) // 2 + 1):
        feed = make_feed()
        pieces = [stream[at : at + size] for at in range(0, len(stream), size)]
        try:
            results.append([item for piece in pieces for item in feed(piece)])
        except ProtocolError:
            results.append(None)
    # Exceptions compare by identity, and NaN differs from itself.
    assert repr(results[0]) == repr(results[1])
    return results[0]


def _requests(codec_type, opening, data):
    def opened():
        server = codec_type()
        server.feed(opening)
        return server

    items = _decode(lambda: opened().feed, data) or []
    for xid, request, seq, acked in items:
        _AUDIT.answered(Connection(None, opened(), ""), request, 1, NoAuthError.code, None)
        if isinstance(request, CoordError):
            opened().error(xid, 1, request)
        elif isinstance(request, rq.Write):
            # A command that does not decode would stop every server.
            command = commands.encode_write(request, 1, 1, seq, acked, None)
            commands.decode(commands.stamped(bytes(commands.STAMP.size), command))
    return any(not isinstance(item[1], CoordError | rq.HangUp) for item in items)


def native(data):
    """Requests of the native protocol."""
    _decode(lambda: NativeCodec().feed, data)
    return _requests(NativeCodec, client.OPENING, data)


def native_seeds():
    """Each request alone, and all in one stream."""
    requests = (
        *COMMON,
        rq.Multi((rq.Compare("/a", "value", "=", b"x"), rq.Guard("/lock", 9))),
        rq.Watch("/a", 2, True, (1, 9)),
        rq.ListWatch("/a", True, True),
        rq.Unwatch(3),
        rq.Connect(9, bytes(16), 4_000, 9, "client"),
        *(rq.Admin(op, {"path": "/a", "joining": [[4, True]]}) for op in ADMIN_OPERATIONS),
    )
    return _stream_seeds([client.encode_request(n, one, n) for n, one in enumerate(requests, 1)])


def native_client(data):
    """Replies and events of the native protocol, as the client reads them."""
    found = _decode(lambda: client.ClientCodec().feed, data)
    for message in found or ():
        if isinstance(message, client.Reply | client.CancelledPush) and message.code:
            assert isinstance(message.error(), CoordError)
    return bool(found)


def native_client_seeds():
    """Each kind of reply and event."""
    change = Change(ChangeKind.DATA, "/a", 9, bytes(68), b"new", bytes(68), b"old")
    event = WatchEvent(ChangeKind.DATA, "/a", 9, change)
    frames = [
        NativeCodec.reply(1, 9, (b"value", bytes(68))),
        NativeCodec.error(2, 9, NoNodeError("znode /a does not exist")),
        NativeCodec.error(3, 9, TransactionError("failed", (0, -101, -2))),
        NativeCodec.events(4, 9, 0, True, NativeCodec.changes([event], with_values=True)),
        NativeCodec.one_shot(event),
        NativeCodec.notice(9, "draining", "stopping"),
        NativeCodec.cancelled(4, 9, NoNodeError("gone")),
    ]
    return _stream_seeds(frames)


def zookeeper(data):
    """ZooKeeper's handshake and requests."""
    is_handshake = bool(_decode(lambda: ZooKeeperCodec().feed, data))
    return _requests(ZooKeeperCodec, jute.handshake(), data) or is_handshake


def zookeeper_seeds():
    """The handshake and each request."""
    requests = (
        *COMMON,
        rq.MultiRead((rq.Get("/a", False, 1), rq.Children("/", False, 1, "", 0, 0)), 1),
        rq.AddWatch("/a", 1),
        rq.RemoveWatches("/a", 3),
        rq.CheckWatches("/a", 3),
        rq.SetWatches(9, ("/a",), ("/b",), (), ("/c",), ()),
        rq.Reconfig("server.4=a:1:2;3", "1", "", -1),
        rq.Ephemerals("/"),
        rq.CountDescendants("/"),
    )
    frames = [jute.request(1, *encoded(one)) for one in requests]
    return _stream_seeds([jute.handshake(), *frames, jute.request(1, 102, jute.buffer(b""))])


NONCE = b"OA6MG9tEQGm2hh"


def sasl_digest(data):
    """A SASL token, as the first of an exchange and as the response to a challenge."""
    try:
        sasl.challenge(data, NONCE)
        response = sasl.parse_response(data, NONCE)
    except AuthFailedError:
        return False
    assert not sasl.is_proven(response, bytes(16))
    return True


def sasl_seeds():
    """A response in the Java client's form, and one with every liberty of the grammar."""
    common = b'realm="zk-sasl-md5",nonce="%b",nc=00000001,cnonce="c",' % NONCE
    common += b'digest-uri="zookeeper/zk-sasl-md5",response=' + b"0" * 32
    return [
        b'charset=utf-8,username="bob",' + common + b',maxbuf=65536,qop=auth,authzid="bob"',
        b'qop=auth , USERNAME = "\xc3\xa9\\"",,' + common,
    ]


def peer(data):
    """Frames between servers: messages and the hello. What is accepted must encode again."""

    def feed_of(splitter):
        return lambda piece: [codec.decode_body(body) for body in splitter.feed(piece)]

    found = _decode(lambda: feed_of(codec.FrameSplitter(1 << 20)), data)
    for one in found or ():
        if isinstance(one, list):
            for message in one:
                assert repr(codec.decode_body(codec.encode_batch([message])[4:])) == repr([message])
            continue
        try:
            greeting = hello.from_wire(one)
        except ProtocolError:
            return False
        assert hello.from_wire(greeting.to_wire()) == greeting
    return bool(found)


def peer_seeds():
    """Each message, and a hello."""
    special = {
        "entries": LogSlice(2, 1, EntryKind.NORMAL, [b"a", b"b"]),
        "meta": SnapshotMeta(9, 1, MEMBERS, bytes(32), 4_096),
        "data": b"chunk",
        "checksum": bytes(32),
    }
    sent = [
        kind(*(special.get(f.name, f.type in {"bool", bool} or 1) for f in fields(kind)))
        for kind in MESSAGE_TYPES.values()
    ]
    sent += [
        messages.Forward([b"command"]),
        messages.ForwardRefused(1),
        messages.SessionHeartbeats(1, [[9, 10]]),
        messages.SessionHeartbeatsConfirmed(1, [9]),
        messages.AdminCall(1, rq.TRANSFER, {"to": 2}),
        messages.AdminAnswer(1, 0, "", [{"id": 2}]),
        messages.DigestSample(9, 2**63),
    ]
    greeting = hello.Hello(1, 7, bytes(8), cluster_id=b"cluster", membership=MEMBERS)
    frames = [codec.encode_batch([one]) for one in sent]
    return _stream_seeds([*frames, frame(msgpack.packb(greeting.to_wire()))])
