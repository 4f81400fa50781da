"""The authentication settings of a secured ensemble. Replies were compared with ZooKeeper 3.8."""

from __future__ import annotations

import pytest

from coord.config.parsers import optional_digest
from coord.model import requests as rq
from coord.model.acl import ALL, DIGEST_ALGORITHMS
from coord.node.gateway.auth.audit import Audit, who
from coord.node.gateway.auth.identity import prove
from coord_client import digest_id
from tests.support.node import zookeeper as zk
from tests.support.node.accounts import ANN, DENIED, FAILED, REQUIRED
from tests.support.node.audit import Records
from tests.support.node.single import Peer, Single, create
from tests.support.zookeeper import jute

NO_NODE = -101
BOB = {
    "sha1": "bob:fyVmFCwVbTJYrznoSu1koqYEYF0=",
    "sha256": "bob:huAluaVu3uER4LIpielGv9Qqk5x3YVDr6I2R/mXf2wE=",
    "sha3-256": "bob:ukO6WgYOvbjGYGRnCevsZ2T9tQ3ynirMDLl7Q45X6Rc=",
}
"""ZooKeeper's digest id for bob:secret."""


@pytest.mark.parametrize("algorithm", DIGEST_ALGORITHMS)
def test_a_password_matches_only_entries_of_the_configured_algorithm(algorithm):
    """The superuser's digest works with every setting."""
    single = Single(digest_algorithm=algorithm, super_digest=digest_id("root", "toor", "sha256"))
    bob, root = zk.zoo(single), zk.zoo(single)
    bob.ok(zk.auth("digest", b"bob:secret"))
    root.ok(zk.auth("digest", b"root:toor"))
    for name, digest in BOB.items():
        assert digest_id("bob", "secret", name) == optional_digest(digest) == digest
        root.ok(zk.create(f"/{name}"))
        root.ok(zk.set_acl(f"/{name}", [(ALL, "digest", digest)]))
        assert bob.call(zk.get(f"/{name}")).err == (0 if name == algorithm else DENIED)
        root.ok(zk.get(f"/{name}"))


@pytest.mark.parametrize("algorithm", DIGEST_ALGORITHMS)
def test_a_digest_credential_without_a_colon_is_masked_in_the_audit_log(algorithm):
    """The password would otherwise be recorded as the user name."""
    assert who(prove("digest", b"secret", "", algorithm)) == ["digest:"]


@pytest.mark.parametrize(("names", "name"), [((), b"any"), (("a", "b"), b"b"), (("a",), b"")])
def test_an_expected_ensemble_name_is_accepted_but_does_not_count_as_a_login(names, name):
    """If no name is configured, any name is accepted."""
    peer = zk.zoo(Single(ensemble_names=names, **REQUIRED))
    peer.ok(zk.auth("ensemble", name))
    assert peer.call(zk.get("/")).err == DENIED


def test_a_client_of_another_ensemble_is_disconnected_before_it_writes():
    """A ZooKeeper client gets no reply, so it tries its next server."""
    single = Single(ensemble_names=("a",))
    peer = zk.zoo(single)
    peer.send(zk.auth("ensemble", b"A"), zk.create("/a"))
    single.run()
    assert (peer.replies(), peer.is_closed()) == ([], True)
    assert zk.zoo(single).call(zk.exists("/a")).err == NO_NODE
    assert Peer(single).call(rq.Auth("ensemble", b"A")).code == FAILED


def _fail_sasl(peer):
    peer.ok(zk.Request(102, jute.buffer(b"")))
    return peer.call(zk.Request(102, jute.buffer(b"nonsense")))


def test_a_failed_sasl_client_may_continue_anonymously():
    """The client gets a null token, and the audit log records only the failure. A second failure
    closes the connection.
    """
    records = Records()
    peer = zk.zoo(Single(allow_sasl_failed_clients=True, audit=Audit(records, reads=False)))
    reply = _fail_sasl(peer)
    assert (reply.err, reply.reader().i32()) == (0, -1)
    assert [(it["op"], it["result"]) for it in records] == [("sasl", "denied")]
    peer.ok(zk.create("/a"))
    assert peer.call(zk.set_acl("/a", [(ALL, "auth", "")])).err == -114
    assert (_fail_sasl(peer).err, peer.is_closed()) == (FAILED, True)


def test_a_required_login_overrides_allowing_failed_sasl_clients():
    """ZooKeeper behaves the same way."""
    peer = zk.zoo(Single(allow_sasl_failed_clients=True, **REQUIRED))
    assert (_fail_sasl(peer).err, peer.is_closed()) == (FAILED, True)


def test_clickhouse_probe_paths_outside_a_users_grants_return_no_node(world):
    """The reply is the same whether or not the znodes exist, so it reveals nothing."""
    for path in ("/keeper", "/keeper/api_version"):
        assert world.root.call(create(path)).code == 0
    peer = zk.zoo(world.single)
    assert peer.call(zk.get("/keeper/feature_flags")).err == DENIED
    peer.ok(zk.auth("digest", ANN))
    paths = ("/keeper/feature_flags", "/keeper/api_version", "/keeper", "/keeper/other")
    assert [peer.call(zk.get(path)).err for path in paths] == [NO_NODE, NO_NODE, DENIED, DENIED]
