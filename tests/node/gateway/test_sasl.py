"""The state of a SASL exchange on a connection. Real clients are in
tests/system/zookeeper_clients."""

from __future__ import annotations

from puresasl.client import SASLClient

from coord.node.gateway.auth.audit import Audit
from tests.support.node import zookeeper as zk
from tests.support.node.audit import Records
from tests.support.node.single import Single
from tests.support.zookeeper import jute


def _token(data):
    return zk.Request(102, jute.buffer(data))


def _guess(peer, password):
    client = SASLClient("zk-sasl-md5", "zookeeper", "DIGEST-MD5", username="ann", password=password)
    return _token(client.process(peer.ok(_token(b"")).reader().buffer()))


def test_no_request_is_served_after_a_failed_sasl_login():
    """A write sent behind a wrong password is not applied anonymously."""
    single = Single()
    peer = zk.zoo(single)
    peer.send(_guess(peer, "wrong"), zk.create("/a"))
    single.run()
    assert (peer.replies()[-1].err, peer.is_closed()) == (-115, True)
    assert zk.zoo(single).call(zk.exists("/a")).err == -101


def test_guessing_is_rate_limited_and_audited():
    """Once limited, a client is disconnected without the final AuthFailed."""
    records = Records()
    single = Single(audit=Audit(records, reads=False))
    answers = []
    for number in range(30):
        peer = zk.zoo(single)
        (xid,) = peer.send(_guess(peer, str(number)))
        assert peer.is_closed()
        answers.append(peer.reply(xid))
    assert (answers[0].err, answers[-1]) == (-115, None)
    assert [(it["op"], it["user"], it["result"]) for it in records] == [
        ("sasl", "ann", "denied")
    ] * 30
    assert (records[0]["error"], records[-1]["error"]) == ("auth_failed", "overloaded")
