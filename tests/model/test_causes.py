"""Advice depends on a fault's cause code. Messages are parsed only for releases that send none."""

from __future__ import annotations

from dataclasses import replace

import pytest

from coord.health.diagnosis import diagnose
from coord.health.status_views import NodeView
from coord.model.causes import Cause, Fault

OLD = "server 3 supports feature level 2, but the cluster is at level 3: upgrade that server"
RELEASED = {
    # Since 0.1.0. The messages that name a "node" are those of 0.1.0 only, except the first.
    "node 1 belongs to cluster 0a1b, node 3 to 2c3d": (Cause.OTHER_CLUSTER, "2c3d"),
    "node 3 is not a member of this cluster": Cause.NOT_MEMBER,
    "node 3 was replaced: the cluster knows another incarnation of it. Empty its data directory"
    " to let it join again": Cause.NOT_MEMBER,
    "node 3 is not among the initial members that node 1 is configured with": Cause.PEER_REFUSED,
    "node 3 was dialled, but this is node 2: check the addresses": Cause.PEER_REFUSED,
    "node id 3 is taken by the node that answers here": Cause.PEER_REFUSED,
    "node 3 is already connected from 10.0.0.3:40112": Cause.PEER_REFUSED,
    "another connection of node 3 is being examined": Cause.PEER_REFUSED,
    "peer protocol 2–2 does not overlap 1–1 of node 1: upgrade one version at a time": (
        Cause.PEER_REFUSED
    ),
    "the name h3 has no address": Cause.UNRESOLVED,
    "the name h3 was not resolved within 1 s": Cause.UNRESOLVED,
    "[Errno -2] Name or service not known": Cause.UNRESOLVED,
    "[Errno 111] Connection refused": Cause.OTHER,
    "TimeoutError": Cause.OTHER,
    "disk: 0 bytes free, 134217728 needed": Cause.DISK,
    "quota: 2048 replicated bytes of 1024": Cause.QUOTA,
    "the ACL scheme is one of auth, digest, ip, world, x509": Cause.NO_INHERITED_ACLS,
    # In 0.1.0
    "learner_behind": Cause.LEARNER_BEHIND,
    "change_in_progress": Cause.CHANGE_IN_PROGRESS,
    "term_not_committed": Cause.TERM_NOT_COMMITTED,
    "too_few_alive": Cause.TOO_FEW_ALIVE,
    # Since 0.2.0
    OLD: (Cause.TOO_OLD, "3"),
    "server 3 is not a member of this cluster": Cause.NOT_MEMBER,
    "server 3 was replaced: its id belongs to a different data directory. Empty its data"
    " directory to let it join again": Cause.NOT_MEMBER,
    "server 3 is not among the initial members that server 1 is configured with": (
        Cause.PEER_REFUSED
    ),
    "server 3 was dialled, but this is server 2: check the addresses": Cause.PEER_REFUSED,
    "server id 3 is taken by the server at this address": Cause.PEER_REFUSED,
    "server 3 is already connected from 10.0.0.3:40112": Cause.PEER_REFUSED,
    "another connection from server 3 is being checked": Cause.PEER_REFUSED,
    "its peer address is not known yet": Cause.OTHER,
    "authentication required: log in with a password, a token or a client certificate": (
        Cause.LOGIN_REQUIRED
    ),
    "TLS handshake failed: the peer's certificate is signed by an unknown CA": Cause.TLS,
    "TLS handshake failed: the certificate is for server 2, not for server 3": Cause.TLS,
    "disk: 4096 more bytes needed for the next snapshot": Cause.DISK,
    "cannot change membership: the server has not caught up with the leader (learner_behind)": (
        Cause.LEARNER_BEHIND
    ),
    "cannot change membership: another membership change is in progress (change_in_progress)": (
        Cause.CHANGE_IN_PROGRESS
    ),
    "cannot change membership: the new leader has not committed an entry yet"
    " (term_not_committed)": Cause.TERM_NOT_COMMITTED,
    "cannot change membership: too few voters are reachable to form a majority (too_few_alive)": (
        Cause.TOO_FEW_ALIVE
    ),
    # Since 0.4.0
    "Name or service not known": Cause.UNRESOLVED,
    "Temporary failure in name resolution": Cause.UNRESOLVED,
    "the name 10.0..3 is not valid, so it cannot be resolved": Cause.UNRESOLVED,
    "Connection refused": Cause.OTHER,
    "no answer within 1 s": Cause.OTHER,
    "no connection arrives, although the other direction works": Cause.OTHER,
    "connected, but received no peer handshake (closed by the peer)": Cause.OTHER,
    "connected, but received no peer handshake (dialled server 3, reached server 2)": (
        Cause.PEER_REFUSED
    ),
    "disk: no majority of the voters has enough free space": Cause.DISK,
    "quota: see storage.quota_bytes": Cause.QUOTA,
    # In 0.5.0
    "server 3 was replaced: its id belongs to a different data directory. To let"
    " it join again, first confirm with `coord status` that a healthy majority "
    "of the voters holds the data. If so, move its data directory aside, without"
    " deleting it, and start that server with --join. Otherwise keep every data "
    "directory, and create a new cluster from the newest data or a backup with "
    "`coord restore` (see docs/operations/recovery.md)": Cause.NOT_MEMBER,
    "cannot change membership: fewer than a majority of the new voters is up and has caught up"
    " (too_few_alive)": Cause.TOO_FEW_ALIVE,
    "authentication required, but no user exists yet: run `coord user add NAME --role admin` on a"
    " server's local.socket (--hosts unix:PATH), or as the superuser of zookeeper.super_digest": (
        Cause.NO_USERS
    ),
}
WORDINGS = ["reworded", *RELEASED]
"""Each released message is misleading for every cause but its own."""


@pytest.mark.parametrize(("text", "meaning"), RELEASED.items())
def test_the_cause_is_parsed_from_the_messages_of_released_servers(text, meaning):
    cause, subject = meaning if isinstance(meaning, tuple) else (meaning, "")

    assert Fault.read(text) == Fault(text, cause, subject)


def _cluster(**fields):
    """Three voters that answer. ``fields`` are added to the status of the leader, server 1."""
    members = [{"id": n, "client": f"h{n}:2181", "peer": f"h{n}:2281"} for n in (1, 2, 3)]
    common = {"leader": 1, "members": members, "uptime_ms": 60_000}
    own = {1: {"role": "leader", **fields}, 2: {}, 3: {}}
    return [NodeView.of_status(f"h{n}:2181", {"node": n, **common, **own[n]}) for n in own]


def _link(text, cause):
    fault = {"source": 1, "target": 3, "address": "h3:2281", "error": text}
    return _cluster(link_faults=[fault | {"cause": cause, "subject": "3"}])


def _shortage(text, cause):
    return _cluster(shortage=text, shortage_cause=cause)


def _refusal(text, cause):
    return _cluster(writes_refused=text, writes_refused_cause=cause)


def _no_answer(text, cause):
    return [NodeView("h1:2181", error=text, cause=cause)]


def _one_missing(text, cause):
    first, second, _ = _cluster()
    return [first, second, NodeView("h3:2181", error=text, cause=cause)]


def _one_joining(text, cause):
    *others, missing = _one_missing(text, cause)
    *voters, last = others[0].members
    members = (*voters, replace(last, voter=False, joining=True))
    return [*(replace(it, members=members) for it in others), missing]


def _verdict(views):
    found = diagnose(views, believe_links=True)
    return found.headline, found.advice, found.healthy, found.ready


@pytest.mark.slow
@pytest.mark.parametrize(
    ("views", "cause", "says"),
    [
        (_link, Cause.OTHER, "check that server 3 listens"),
        (_link, Cause.UNRESOLVED, "cannot resolve h3"),
        (_link, Cause.TLS, "certificates or TLS modes"),
        (_link, Cause.PEER_REFUSED, "the reason for the refusal"),
        (_link, Cause.NOT_MEMBER, "the reason for the refusal"),
        (_link, Cause.OTHER_CLUSTER, "the reason for the refusal"),
        (_link, Cause.TOO_OLD, "upgrade server 3"),
        (_shortage, Cause.DISK, "delete znodes"),
        (_refusal, Cause.DISK, "writes resume when"),
        (_refusal, Cause.QUOTA, "raise storage.quota_bytes"),
        (_no_answer, Cause.OTHER, "start the servers"),
        (_no_answer, Cause.TLS, "check the TLS options"),
        (_no_answer, Cause.CLOSED_AFTER_HANDSHAKE, "replace a revoked certificate"),
        (_no_answer, Cause.CLOSED_AT_ONCE, "too many connections"),
        (_no_answer, Cause.REVOKED, "use another certificate"),
        (_no_answer, Cause.UNKNOWN_CA, "trust each other's CA"),
        (_no_answer, Cause.EXPIRED, "renew the expired"),
        (_no_answer, Cause.CERTIFICATE_WITHOUT_USER, "give the certificate a user"),
        (_no_answer, Cause.NO_USERS, "coord user add"),
        (_no_answer, Cause.LOGIN_REQUIRED, "log in with"),
        (_no_answer, Cause.LOGIN_REFUSED, "check the credentials"),
        (_one_missing, Cause.CONNECTION_REFUSED, "start server 3;"),
        (_one_missing, Cause.TIMEOUT, "list addresses that work from here"),
        (_one_joining, Cause.LOGIN_REFUSED, "until it has the data"),
    ],
)
def test_rewording_every_message_leaves_the_advice_unchanged(views, cause, says):
    first, *others = (_verdict(views(text, cause)) for text in WORDINGS)

    assert says in first[1][0]
    assert all(it == first for it in others)


@pytest.mark.slow
@pytest.mark.parametrize("cause", ["invented_later", "", None, 7, ["tls"], {"kind": "tls"}])
@pytest.mark.parametrize("views", [_link, _shortage, _refusal])
@pytest.mark.parametrize("text", ["something new", OLD, "disk: 0 bytes free, 9 needed"])
def test_an_unknown_cause_is_treated_like_a_missing_one(views, text, cause):
    assert _verdict(views(text, cause)) == _verdict(views(text, None))


@pytest.mark.parametrize("views", [_link, _refusal])
def test_a_fault_with_an_unknown_cause_is_still_reported(views):
    found = diagnose(views("something new", "invented_later"))

    assert not found.healthy
    assert any("something new" in reason for reason in found.reasons)
