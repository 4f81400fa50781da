"""Roster: which peers are dialled, and which are admitted as members or candidates."""

from __future__ import annotations

from dataclasses import replace

import msgpack
import pytest

from coord.model.causes import Cause, Fault
from coord.model.errors import ProtocolError
from coord.model.features import FEATURE_LEVEL, SERVING_LEVEL
from coord.node.peers import hello as peer_hello
from coord.node.peers.hello import Hello
from coord.node.peers.roster import Roster, Standing
from coord.raft.types import Incarnation, Member, MemberRole, Membership, NodeId

CLUSTER = b"c" * 16


def member(node: int, incarnation: int = 0, role: MemberRole = MemberRole.VOTER) -> Member:
    """Return a member. The incarnation defaults to 10 × its id."""
    return Member(NodeId(node), Incarnation(incarnation or node * 10), role, f"h{node}:2281")


def membership(*nodes: int) -> Membership:
    """Voters with those ids."""
    return Membership(tuple(member(node) for node in nodes))


def hello(node: int, incarnation: int = 0, **changes: object) -> Hello:
    """Return the hello of a server of the cluster."""
    plain = Hello(
        NodeId(node),
        Incarnation(incarnation or node * 10),
        bytes(8),
        cluster_id=CLUSTER,
        feature_level=FEATURE_LEVEL,
    )
    return replace(plain, **changes)  # type: ignore[arg-type]  # names are the fields' own


def roster(*nodes: int, own: int = 1) -> Roster:
    """Node ``own``'s view of those members at index 10."""
    made = Roster(NodeId(own), {NodeId(2): "c2:1", NodeId(3): "c3:1"}, {})
    made.set_members(membership(*nodes), 10)
    return made


def test_all_other_members_are_dialled_including_old_voters_of_a_joint_change() -> None:
    made = roster(1, 2, 3)
    made.set_members(Membership(membership(1, 2).members, membership(1, 4).members), 11)

    assert made.targets() == {2: "h2:2281", 4: "h4:2281"}


def test_a_node_without_membership_dials_its_configured_peers() -> None:
    assert roster().targets() == {2: "c2:1", 3: "c3:1"}


def test_a_configured_dial_address_overrides_the_membership() -> None:
    """This supports NAT and fault-injection proxies."""
    made = Roster(NodeId(1), {NodeId(2): "c2:1"}, {NodeId(2): "proxy:9"})
    made.set_members(membership(1, 2), 1)

    assert made.targets() == {2: "proxy:9"}
    assert made.addresses(NodeId(2)) == ("proxy:9",)


def test_addresses_returns_the_listed_then_the_announced_then_the_configured_one() -> None:
    made = roster(1, 2, 3)
    made.note_address(NodeId(2), "moved:1")

    assert made.addresses(NodeId(2)) == ("h2:2281", "moved:1", "c2:1")
    assert made.addresses(NodeId(3)) == ("h3:2281", "c3:1")
    assert made.addresses(NodeId(4)) == ()


def test_a_voter_or_learner_with_the_listed_incarnation_is_admitted_as_a_member() -> None:
    made = roster(1, 2, 3)
    made.set_members(Membership((*membership(1, 2).members, member(3, 30, MemberRole.LEARNER))), 11)

    assert made.judge(hello(1), hello(2)).standing is Standing.MEMBER
    assert made.judge(hello(1), hello(3)).standing is Standing.MEMBER


def test_an_old_voter_is_a_member_while_the_change_is_joint() -> None:
    """Its vote is still needed."""
    made = roster(1, 2, 3)
    made.set_members(Membership(membership(1, 2).members, membership(1, 3).members), 11)

    assert made.judge(hello(1), hello(3)).standing is Standing.MEMBER


@pytest.mark.parametrize(
    ("peer", "complaint"),
    [
        (hello(4), "not a member"),
        (hello(2, 99), "replaced"),
        (hello(2, cluster_id=b"d" * 16), "belongs to cluster"),
        (hello(2, protocol=9, protocol_min=8), "protocol"),
        (hello(2, to=NodeId(3)), "server 3 was dialled"),
        (hello(1, 99), "taken"),
    ],
    ids=["stranger", "old-disk", "other-cluster", "version", "address", "own-id"],
)
def test_an_invalid_peer_is_refused_with_a_reason(peer: Hello, complaint: str) -> None:
    """The refused peer logs the reason, so it must name the fault."""
    verdict = roster(1, 2, 3).judge(hello(1), peer)

    assert verdict.standing is Standing.REFUSED
    assert complaint in verdict.refusal.text


@pytest.mark.parametrize(
    "peer", [hello(2, 99, empty=True), hello(4, empty=True)], ids=["wiped", "new"]
)
def test_a_wiped_or_new_server_is_a_candidate(peer: Hello) -> None:
    """A candidate may send only its hello."""
    assert roster(1, 2, 3).judge(hello(1), peer).standing is Standing.CANDIDATE


def test_a_candidate_becomes_a_member_when_the_membership_lists_it() -> None:
    made = roster(1, 2, 3)
    newcomer = hello(2, 99, empty=True)
    made.set_members(Membership((member(1), member(2, 99, MemberRole.LEARNER), member(3))), 12)

    assert made.judge(hello(1), newcomer).standing is Standing.MEMBER


def test_before_bootstrap_configured_peers_are_candidates_and_others_are_refused() -> None:
    own = hello(1, cluster_id=b"", empty=True)
    made = roster()

    assert made.judge(own, replace(own, node_id=NodeId(2))).standing is Standing.CANDIDATE
    assert made.judge(own, hello(2)).standing is Standing.CANDIDATE
    assert made.judge(own, replace(own, node_id=NodeId(7))).standing is Standing.REFUSED


def test_a_listed_member_without_a_cluster_id_is_only_a_candidate() -> None:
    """It has no log yet, so messages sent to it would be lost."""
    late = hello(2, cluster_id=b"", empty=True)

    assert roster(1, 2, 3).judge(hello(1), late).standing is Standing.CANDIDATE


def test_a_joining_node_admits_only_its_configured_peers_as_members() -> None:
    """It has the cluster id but no membership yet."""
    own = hello(1, 99, empty=True)

    assert roster().judge(own, hello(2)).standing is Standing.MEMBER
    assert roster().judge(own, hello(5)).standing is Standing.REFUSED


def test_a_lagging_node_adopts_a_newer_membership_that_lists_it_and_the_sender() -> None:
    """The other members in its log have since been removed, so it could otherwise never
    catch up.
    """
    made = roster(1, 2, 3)
    own = hello(1, index=10)
    new = hello(5, index=50, membership=membership(1, 5, 6))

    assert made.adopt_membership(own, new)
    assert made.judge(own, new).standing is Standing.MEMBER
    assert {5, 6} <= made.targets().keys()


@pytest.mark.parametrize(
    "peer",
    [
        hello(5, index=10, membership=membership(1, 5, 6)),
        hello(5, index=50, membership=membership(5, 6)),
        hello(5, index=50, membership=membership(1, 6)),
        hello(5, index=50, membership=membership(1, 5), cluster_id=b"d" * 16),
        hello(5, index=50, membership=membership(1, 5), empty=True),
    ],
    ids=["not-newer", "without-us", "without-it", "other-cluster", "empty"],
)
def test_a_stale_or_untrustworthy_membership_in_a_hello_is_not_adopted(peer: Hello) -> None:
    """A removed server must not be able to readmit itself."""
    made = roster(1, 2, 3)

    assert not made.adopt_membership(hello(1, index=10), peer)
    assert made.judge(hello(1, index=10), peer).standing is not Standing.MEMBER


def test_a_joining_node_adopts_the_newest_membership_from_a_members_hello() -> None:
    """The leader may not be one of its configured peers. Only the leader can add the node, so the
    node must not refuse it.
    """
    own = hello(1, 99, empty=True)
    made = roster()

    assert made.adopt_membership(own, hello(2, index=50, membership=membership(1, 2, 5)))
    assert 5 in made.targets()
    assert made.judge(own, hello(5, index=50)).standing is Standing.MEMBER
    assert made.adopt_membership(own, hello(5, index=60, membership=membership(1, 5, 6)))
    assert made.judge(own, hello(6, index=60)).standing is Standing.MEMBER


def test_a_joining_node_ignores_a_membership_that_does_not_list_its_sender() -> None:
    """A removed server keeps announcing its last membership forever."""
    own = hello(1, 99, empty=True)

    assert not roster().adopt_membership(own, hello(2, index=50, membership=membership(1, 5)))


def test_a_node_that_has_joined_announces_a_usable_membership_without_a_restart() -> None:
    """If all other members were wiped and have rejoined, only such nodes can give a wiped server
    the membership.
    """
    joined = Roster(NodeId(2), {}, {})
    empty = hello(2, empty=True)
    assert joined.introduction(empty, 0) == empty
    joined.set_members(membership(1, 2), 7)
    shown = joined.introduction(replace(empty, empty=False), 7)
    assert shown == hello(2, index=7, membership=membership(1, 2))

    wiped = roster()
    assert wiped.adopt_membership(hello(1, empty=True), shown)
    assert wiped.judge(hello(1, empty=True), shown).standing is Standing.MEMBER


def test_a_joining_node_whose_addition_was_lost_is_a_candidate_again() -> None:
    """A failed leader sent it entries, perhaps including the one that lists it. It was never
    replaced or removed, so it need not be wiped.
    """
    listed = Membership((member(1), member(2, 99, MemberRole.JOINING), member(3)))
    guest = hello(2, 99, index=28, membership=listed, empty=True)

    assert roster(1, 2, 3).judge(hello(1), guest).standing is Standing.CANDIDATE


def test_a_joining_node_whose_addition_was_lost_admits_an_unknown_leader() -> None:
    """Only the current leader can add the node again, and that leader may have joined while the
    node was down.
    """
    own = hello(2, 99, empty=True)
    guest = roster(1, 3)
    guest.set_members(Membership((member(1), member(2, 99, MemberRole.JOINING), member(3))), 28)
    leader = hello(4, index=900, membership=membership(2, 3, 4))

    assert guest.adopt_membership(guest.introduction(own, 28), leader)
    assert guest.judge(own, leader).standing is Standing.MEMBER
    assert 4 in guest.targets()


def test_an_adopted_membership_is_discarded_once_the_log_has_caught_up() -> None:
    made = roster(1, 2, 3)
    made.adopt_membership(hello(1, index=10), hello(5, index=50, membership=membership(1, 5)))
    made.set_members(membership(1, 2), 50)

    assert made.targets() == {2: "h2:2281"}


def test_a_hello_round_trips() -> None:
    sent = hello(
        2,
        2**64 - 1,
        to=NodeId(1),
        membership=membership(1, 2),
        empty=True,
        index=7,
        version="0.1",
        peer="h2:1",
    )
    plain = msgpack.unpackb(msgpack.packb(sent.to_wire()))

    assert peer_hello.from_wire(plain) == sent


def test_unknown_keys_of_a_hello_are_ignored() -> None:
    """A later release may add keys."""
    assert peer_hello.from_wire({**hello(2).to_wire(), "weather": "fine"}) == hello(2)


@pytest.mark.parametrize(
    "changes",
    [
        {"magic": "other"},
        {"node_id": "2"},
        {"node_id": 0},
        {"process": b"short"},
        {"membership": b"\xc1"},
        {"membership": None},
        {"cluster_id": b"", "empty": False},
        {"empty": 1},
    ],
)
def test_a_malformed_hello_is_a_protocol_error(changes: dict[str, object]) -> None:
    with pytest.raises(ProtocolError):
        peer_hello.from_wire({**hello(2).to_wire(), **changes})


@pytest.mark.parametrize(
    ("level", "needed"),
    [(0, SERVING_LEVEL), (3, SERVING_LEVEL), (SERVING_LEVEL + 1, SERVING_LEVEL + 1)],
)
def test_a_server_below_the_feature_level_or_the_serving_level_is_refused(level, needed):
    made = roster(1, 2, 3)
    made.set_feature_level(level)

    old = made.judge(hello(1), hello(2, feature_level=needed - 1))

    assert old.standing is Standing.REFUSED
    assert f"needs level {needed}: upgrade that server" in old.refusal.text
    assert old.refusal == Fault(old.refusal.text, Cause.TOO_OLD, "2")
    assert made.judge(hello(1), hello(2, feature_level=needed)).standing is Standing.MEMBER


def test_an_old_hello_that_lacks_later_fields_is_refused_for_its_level():
    plain = hello(2, feature_level=1).to_wire()
    for name in ("observer", "publish_client", "upgrade_hold"):
        del plain[name]

    verdict = roster(1, 2, 3).judge(hello(1), peer_hello.from_wire(plain))

    assert verdict.refusal.cause is Cause.TOO_OLD


@pytest.mark.parametrize("name", ["node_id", "incarnation", "process", "membership"])
def test_a_hello_without_a_required_field_is_a_protocol_error(name):
    plain = hello(2).to_wire()
    del plain[name]
    with pytest.raises(ProtocolError, match=name):
        peer_hello.from_wire(plain)
