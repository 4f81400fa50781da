"""A cluster is bootstrapped once, and only if all initial members are present and empty. A wiped
server joins the existing cluster instead.
"""

from __future__ import annotations

import itertools
from dataclasses import replace

import pytest

from coord.model.features import FEATURE_LEVEL
from coord.node.peers.bootstrap import (
    JOIN_ONLY,
    Answer,
    Bootstrapper,
    InitialMember,
    Join,
    NewCluster,
    Wait,
    cluster_id_of,
    decide,
    digest_of,
    hello_after,
)
from coord.node.peers.hello import Hello
from coord.raft.types import Incarnation, Member, MemberRole, Membership, NodeId

INITIAL = tuple(
    InitialMember(NodeId(n), f"h{n}:2281", f"h{n}:2181", f"h{n}:2381") for n in (1, 2, 3)
)


def hello(node: int, incarnation: int = 0, **changes: object) -> Hello:
    """Return an empty server's hello. The incarnation defaults to 10 × its id."""
    plain = Hello(
        NodeId(node),
        Incarnation(incarnation or node * 10),
        process=bytes(8),
        feature_level=FEATURE_LEVEL,
        empty=True,
        initial=digest_of(INITIAL),
    )
    return replace(plain, **changes)  # type: ignore[arg-type]  # names are the fields' own


def others(*hellos: Hello) -> dict[NodeId, Hello]:
    """Hellos by node, as the bootstrapper keeps them."""
    return {each.node_id: each for each in hellos}


def new_cluster() -> NewCluster:
    """Return the decision of three empty initial members."""
    decision = decide(hello(1), INITIAL, others(hello(2), hello(3)))
    assert isinstance(decision, NewCluster)
    return decision


def test_all_initial_members_independently_compute_the_same_cluster() -> None:
    decisions = [
        decide(hello(n), INITIAL, others(*(hello(m) for m in (1, 2, 3) if m != n)))
        for n in (1, 2, 3)
    ]

    assert decisions == [new_cluster()] * 3


def test_the_first_membership_is_the_configured_one_with_incarnations() -> None:
    assert new_cluster().membership == Membership(
        tuple(
            Member(
                NodeId(n), Incarnation(n * 10), MemberRole.VOTER,
                f"h{n}:2281", f"h{n}:2181", f"h{n}:2381",
            )
            for n in (1, 2, 3)
        )
    )  # fmt: skip


@pytest.mark.parametrize("present", [(), (2,), (3,)])
def test_bootstrap_waits_while_an_initial_member_is_missing(present: tuple[int, ...]) -> None:
    """A majority is not enough, because the missing member might already belong to a cluster."""
    decision = decide(hello(1), INITIAL, others(*map(hello, present)))

    assert isinstance(decision, Wait)
    assert not decision.alarm
    for missing in {2, 3} - set(present):
        assert str(missing) in decision.reason


def test_a_single_initial_member_bootstraps_immediately() -> None:
    initial = INITIAL[:1]
    decision = decide(hello(1, initial=digest_of(initial)), initial, {})

    assert isinstance(decision, NewCluster)
    assert [member.id for member in decision.membership.members] == [1]


def test_an_empty_server_joins_instead_of_bootstrapping_if_a_peer_has_a_cluster() -> None:
    seen = hello(2, cluster_id=b"c" * 16, empty=False)

    assert decide(hello(1), INITIAL, others(seen, hello(3))) == Join(b"c" * 16)


def test_an_initial_member_that_crashed_during_bootstrap_completes_it() -> None:
    """Its incarnation is in the initial membership that a peer reports, so it need not wait for the
    third member.
    """
    done = hello_after(hello(2), new_cluster())

    assert decide(hello(1), INITIAL, others(done)) == new_cluster()


def test_a_wiped_initial_member_joins() -> None:
    """Its new incarnation is not in the cluster's membership."""
    done = hello_after(hello(2), new_cluster())

    assert decide(hello(1, 99), INITIAL, others(done, hello(3))) == Join(new_cluster().cluster_id)


def test_an_initial_member_joins_if_the_membership_has_changed_since_bootstrap() -> None:
    """To bootstrap, it would have to write the same entry at index 1 as the other members."""
    changed = Membership((*new_cluster().membership.members, Member(NodeId(4), Incarnation(40))))
    done = replace(hello_after(hello(2), new_cluster()), membership=changed)

    assert decide(hello(1), INITIAL, others(done)) == Join(new_cluster().cluster_id)


def test_a_peer_with_a_different_cluster_initial_setting_raises_an_alarm() -> None:
    decision = decide(hello(1), INITIAL, others(hello(2), hello(3, initial=b"other")))

    assert isinstance(decision, Wait)
    assert decision.alarm
    assert "server 3" in decision.reason
    assert "cluster.initial" in decision.reason


def test_peers_of_two_clusters_raise_an_alarm() -> None:
    decision = decide(
        hello(1),
        INITIAL,
        others(
            hello(2, cluster_id=b"c" * 16, empty=False), hello(3, cluster_id=b"d" * 16, empty=False)
        ),
    )

    assert isinstance(decision, Wait)
    assert decision.alarm


def test_a_server_that_is_not_an_initial_member_does_not_bootstrap() -> None:
    decision = decide(hello(4), INITIAL, others(hello(1), hello(2), hello(3)))

    assert isinstance(decision, Wait)


def test_the_cluster_id_depends_on_every_members_incarnation() -> None:
    """This keeps the servers of two bootstraps from mixing."""
    ids = set()
    for incarnations in itertools.product((1, 2), repeat=3):
        hellos = [hello(n, incarnations[n - 1]) for n in (1, 2, 3)]
        decision = decide(hellos[0], INITIAL, others(*hellos[1:]))
        assert isinstance(decision, NewCluster)
        assert decision.cluster_id == cluster_id_of(decision.membership)
        ids.add(decision.cluster_id)

    assert len(ids) == 8


def test_the_digest_of_initial_members_ignores_their_order() -> None:
    assert digest_of(INITIAL) == digest_of(INITIAL[::-1])
    assert digest_of(INITIAL) != digest_of(INITIAL[:2])
    assert digest_of(INITIAL) != digest_of((*INITIAL[:2], replace(INITIAL[2], client="x:1")))


class Heard:
    """A Bootstrapper for node 1 that records its decisions and reasons to wait."""

    def __init__(self, initial: tuple[InitialMember, ...] = INITIAL) -> None:
        self.decisions: list[NewCluster | Join] = []
        self.waits: list[Wait] = []
        self.it = Bootstrapper(
            hello(1, initial=digest_of(initial)), initial, self.decisions.append, self.waits.append
        )


def test_the_bootstrapper_decides_once_when_the_last_hello_arrives() -> None:
    """Until then, each new reason to wait is reported once."""
    heard = Heard()
    heard.it.start()
    heard.it.on_link_up(NodeId(2), hello(2).as_dict())
    heard.it.on_link_up(NodeId(2), hello(2).as_dict())
    assert not heard.decisions

    heard.it.on_link_up(NodeId(3), hello(3).as_dict())
    heard.it.on_link_up(NodeId(3), hello(3, 99).as_dict())

    assert heard.decisions == [new_cluster()]
    assert len(heard.waits) == 2


def test_the_hello_of_a_disconnected_peer_is_discarded() -> None:
    """The peer may reconnect after a wipe, and a bootstrap with its old incarnation would exclude
    it.
    """
    heard = Heard()
    heard.it.on_link_up(NodeId(2), hello(2).as_dict())
    heard.it.on_link_lost(NodeId(2))
    heard.it.on_link_up(NodeId(3), hello(3).as_dict())
    assert not heard.decisions

    heard.it.on_link_up(NodeId(2), hello(2, 99).as_dict())

    (decision,) = heard.decisions
    assert isinstance(decision, NewCluster)
    assert decision.membership.members[1].incarnation == 99


def test_the_hello_after_bootstrap_shows_the_cluster_and_is_not_empty() -> None:
    """After a join, the hello has the cluster id but is still marked as empty."""
    after = hello_after(hello(1), new_cluster())
    assert (after.cluster_id, after.empty) == (new_cluster().cluster_id, False)
    assert after.membership == new_cluster().membership

    joined = hello_after(hello(1), Join(b"c" * 16))
    assert (joined.cluster_id, joined.empty) == (b"c" * 16, True)


def _member_of(cluster, node, *members):
    listed = Membership(tuple(Member(NodeId(n), Incarnation(n)) for n in members))
    return hello(node, node, cluster_id=cluster, empty=False, membership=listed)


RESTORED = _member_of(b"new", 4, 4)
SURVIVOR = _member_of(b"old", 5, 1, 2, 3, 4, 5)


def _discovering(*heard, join_only=False):
    decided, shown = [], []
    made = Bootstrapper(
        hello(1), INITIAL, decided.append, lambda _: None,
        join_only=join_only, discovering=True, introduce=shown.append,
    )  # fmt: skip
    made.start()
    for peer in heard:
        made.on_link_up(peer.node_id, peer.as_dict())
    return made, decided, shown


def test_an_empty_server_joins_the_restored_cluster_for_any_order_of_hellos():
    """Earlier hellos from empty initial members or from a survivor of the old cluster cause no
    decision.
    """
    for order in itertools.permutations([hello(2), hello(3), RESTORED, SURVIVOR]):
        made, decided, _ = _discovering(*order)
        made.end_discovery()
        assert decided == [Join(b"new")]


@pytest.mark.parametrize(("heard", "join_only"), [([SURVIVOR], False), ([], True)])
def test_join_only_or_a_survivor_seen_by_one_member_prevents_bootstrap_on_all(heard, join_only):
    """A survivor is a running member of the old cluster. It counts even after it has
    disconnected.
    """
    made, decided, shown = _discovering(hello(2), hello(3), *heard, join_only=join_only)
    made.on_link_lost(SURVIVOR.node_id)
    made.end_discovery()
    assert decided == []
    assert isinstance(decide(hello(2), INITIAL, others(shown[-1], hello(3))), Wait)
    made.on_link_up(RESTORED.node_id, RESTORED.as_dict())
    assert decided == [Join(b"new")]


def test_the_cluster_of_a_configured_peer_is_preferred_to_a_restored_copy():
    """Otherwise a wiped server of the running cluster could join a test restore of a backup."""
    _, decided, _ = _discovering(RESTORED, _member_of(b"old", 2, 1, 2, 3))
    assert decided == [Join(b"old")]


def test_a_wiped_server_rejoins_after_the_other_initial_members_were_removed():
    """Its configuration still names servers 2 and 3; servers 4 and 5 are the majority now."""
    four, five = (_member_of(b"old", node, 1, 4, 5) for node in (4, 5))
    waiting = decide(hello(1), INITIAL, others(four))
    assert isinstance(waiting, Wait)
    assert not waiting.alarm
    assert decide(hello(1), INITIAL, others(four, five)) == Join(b"old")


def test_a_surviving_minority_is_not_joined():
    """Two of five voters can never admit the server."""
    survivors = others(_member_of(b"old", 4, 1, 2, 3, 4, 5), SURVIVOR)
    assert isinstance(decide(hello(1), INITIAL, survivors), Wait)


def test_the_first_membership_honours_publish_client():
    """Unpublished addresses must be hidden even from the first client."""
    found = decide(hello(1, publish_client=False), INITIAL, others(hello(2), hello(3)))

    assert [it.publish_client for it in found.membership.members] == [False, True, True]


def test_an_observer_does_not_bootstrap_even_as_the_only_initial_member():
    decisions, waits = [], []
    Bootstrapper(hello(1, observer=True), INITIAL[:1], decisions.append, waits.append).start()

    assert decisions == []
    assert "cluster.observer" in waits[0].reason


def _production(*nodes, listed=(1, 2, 3), host="p", **changes):
    """Servers of a cluster whose member 1 had the address h1, which the empty server now has."""
    address = {n: f"{'h' if n == 1 else host}{n}:2281" for n in listed}
    members = Membership(tuple(Member(NodeId(n), Incarnation(n), peer=address[n]) for n in listed))
    shared = {"cluster_id": b"prod", "empty": False, "membership": members, "initial": b"other"}
    return [hello(n, n, peer=address[n], **shared | changes) for n in nodes]


def _called(callers, *, initial=INITIAL, linked=(), peer="h1:2281", join_only=False):
    own = hello(1, peer=peer, initial=digest_of(initial))
    return decide(own, initial, others(*linked), callers=callers, join_only=join_only)


SAME_NAMES = _production(2, 3, host="h", initial=digest_of(INITIAL))
SHARING_AN_ENTRY = _production(4, 5, 6, listed=(1, 2, 4, 5, 6), host="h")
RESTORED_ELSEWHERE = _production(2, listed=(2,))
GROWN_FROM_ONE = _production(2, 3, initial=digest_of(INITIAL[:1]))


@pytest.mark.parametrize(
    ("callers", "setup"),
    [
        pytest.param(_production(2, 3), {}, id="own list"),
        pytest.param(_production(2, 3), {"linked": [hello(2), hello(3)]}, id="ready to bootstrap"),
        pytest.param(SHARING_AN_ENTRY, {}, id="two reused addresses"),
        pytest.param(RESTORED_ELSEWHERE, {}, id="restored caller"),
        pytest.param(GROWN_FROM_ONE, {"initial": INITIAL[:1], "peer": "s1:2281"}, id="single"),
        pytest.param(GROWN_FROM_ONE[:1], {"initial": INITIAL[:1]}, id="single, no quorum"),
        pytest.param(SAME_NAMES, {"join_only": True}, id="same names in another namespace"),
        pytest.param(
            _production(2, 3), {"join_only": True, "linked": [hello(2)]}, id="own peer is empty"
        ),
    ],
)
def test_a_server_at_a_reused_address_neither_joins_nor_bootstraps(callers, setup):
    """Otherwise a staging server could become a voter of production, and staging's clients would
    write to production.
    """
    decision = _called(callers, **setup)

    assert isinstance(decision, Wait)
    assert b"prod".hex() in decision.reason


@pytest.mark.parametrize(
    ("callers", "setup"),
    [
        pytest.param(_production(2, 3), {"join_only": True}, id="all others have moved"),
        pytest.param(_production(4, 5, listed=(1, 4, 5)), {"join_only": True}, id="all removed"),
        pytest.param(_production(2, 3), {"join_only": True, "peer": "alias:2281"}, id="other name"),
        pytest.param(GROWN_FROM_ONE, {"initial": INITIAL[:1]}, id="grown from one, without --join"),
        pytest.param(
            _production(2, 3), {"join_only": True, "initial": INITIAL[:1]}, id="grown from one"
        ),
        pytest.param(
            _production(2, 3),
            {"join_only": True, "initial": INITIAL[:1], "peer": "alias:2281"},
            id="grown from one, under another name",
        ),
        pytest.param(RESTORED_ELSEWHERE, {"join_only": True}, id="restored at a new address"),
        pytest.param(SHARING_AN_ENTRY, {"join_only": True}, id="listed member is down"),
    ],
)
def test_a_replacement_with_an_outdated_cluster_initial_joins_with_a_warning(callers, setup):
    decision = _called(callers, **setup)

    assert decision == Join(b"prod")
    assert "cluster.initial" in decision.warning


@pytest.mark.parametrize(
    ("callers", "setup"),
    [
        pytest.param(_production(2, 3), {}, id="all others have moved"),
        pytest.param(RESTORED_ELSEWHERE, {}, id="restored at a new address"),
        pytest.param(GROWN_FROM_ONE, {"initial": INITIAL[:1], "peer": "alias:2281"}, id="single"),
        pytest.param(
            _production(2, initial=digest_of(INITIAL)) + _production(3),
            {},
            id="only a minority has the same list",
        ),
    ],
)
def test_the_reason_to_wait_suggests_the_join_option_if_it_would_help(callers, setup):
    assert "--join" in _called(callers, **setup).reason
    assert _called(callers, **setup, join_only=True) == Join(b"prod")


@pytest.mark.parametrize("join_only", [False, True])
def test_the_reason_to_wait_omits_the_join_option_if_it_would_not_help(join_only):
    assert "--join" not in _called(SAME_NAMES, join_only=join_only).reason


@pytest.mark.parametrize("join_only", [False, True])
def test_a_wiped_sole_initial_member_warns_against_a_restart_without_the_join_option(join_only):
    """It stores nothing while it waits for a quorum, so it would bootstrap a second cluster if it
    later starts before its peers.
    """
    decision = _called(GROWN_FROM_ONE[:1], initial=INITIAL[:1], join_only=join_only)
    assert ("--join" in decision.reason) != join_only


def test_a_configured_peers_cluster_is_joined_even_if_the_peer_advertises_an_alias():
    staging = _member_of(b"staging", 2, 1, 2, 3)
    reached = replace(staging, initial=b"other", peer="alias:2281")

    decision = _called(_production(2, 3), linked=[reached], join_only=True)

    assert decision == Join(b"staging")
    assert not decision.warning


def test_a_replacement_does_not_join_another_cluster_at_an_outdated_peer_address():
    stranger = replace(_member_of(b"staging", 3, 2, 3), initial=b"other")
    made, decided, _ = _discovering(stranger)
    assert decided == []

    made.on_link_up(NodeId(2), _member_of(b"old", 2, 1, 2, 4).as_dict())

    assert decided == [Join(b"old")]


def test_incoming_peers_are_admitted_only_from_the_chosen_cluster():
    made, decided, _ = _discovering()
    (caller,) = _production(3)
    assert made.answer_caller(caller) is Answer.DEFER
    made.end_discovery()
    assert made.answer_caller(caller) is Answer.REFUSE

    made.on_link_up(NodeId(2), _member_of(b"old", 2, 1, 2, 3).as_dict())

    assert decided == [Join(b"old")]
    assert made.answer_caller(_member_of(b"old", 3, 1, 2, 3)) is Answer.ADMIT
    assert made.answer_caller(caller) is Answer.REFUSE


def test_an_incoming_peer_that_bootstrapped_with_this_incarnation_is_admitted_at_once():
    made, decided, _ = _discovering()

    assert made.answer_caller(hello_after(hello(2), new_cluster())) is Answer.ADMIT
    assert decided == [new_cluster()]


def test_the_alarm_about_an_incoming_peer_clears_after_it_stops_connecting():
    """A Kubernetes pod creates its cluster only while its server reports ``JOIN_ONLY`` as the
    reason to wait.
    """
    clock, decided, waits = [0], [], []
    made = Bootstrapper(
        hello(1), INITIAL, decided.append, waits.append, join_only=True, now_ms=lambda: clock[0]
    )
    made.answer_caller(SAME_NAMES[0])
    made.forget_silent_callers()
    assert waits[-1].alarm

    clock[0] += 60_000
    made.forget_silent_callers()

    assert (decided, waits[-1]) == ([], JOIN_ONLY)
