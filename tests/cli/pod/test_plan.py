"""The rules by which pods resize a cluster, stop, and create a cluster."""

from __future__ import annotations

from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from coord.cli.pod import founding, plan
from coord.cli.pod.founding import Declared, Found
from coord.cli.pod.plan import Blocked, Step, Verdict, exclusions, next_step, verdict
from coord.health.status_views import LinkFault, MemberView, NodeView
from coord.health.stopping import Probe
from coord.model.causes import Cause
from coord.node.peers.bootstrap import JOIN_ONLY

ALL = {1, 2, 3, 4, 5}
REMOTE = 9
SERVERS = st.integers(1, 5)
SIZES = st.integers(0, 5)
FEW = st.sets(SERVERS, max_size=2)
ROLES = st.dictionaries(SERVERS, st.sampled_from(["voter"] * 4 + ["joining", "observer"]))


class Model:
    """A cluster that accepts every step. It has an observer outside the StatefulSet."""

    def __init__(self, roles, leader):
        self.roles, self.leader = roles | {leader: "voter", REMOTE: "observer"}, leader
        self.down = self.cut = self.silent = frozenset()

    def having(self, role):
        return {it for it in self.roles if self.roles[it] == role}

    def view(self, server):
        members = tuple(
            MemberView(it, role == "voter", "", "", it not in self.down, role == "joining")
            for it, role in self.roles.items()
        )
        waiting = tuple(ALL - self.down - self.roles.keys())
        return NodeView("", server, leader=self.leader, members=members, candidates=waiting)

    def readyz(self, server):
        return {
            "node": server,
            "ready": server not in self.down | self.having("joining"),
            "members": list(self.roles),
            "reaches": [it for it in self.having("voter") if {it, server} != self.cut],
            "silent": self.silent if server == self.leader else (),
        }

    def has_working_majority(self):
        """Whether most voters are up, answer the leader and reach each other."""
        voters = self.having("voter")
        working = voters - self.down - (self.silent if self.leader in voters else set())
        return len(working) - (len(self.cut & working) == 2) > len(voters) // 2

    def step(self, server, replicas):
        pods = ALL & self.roles.keys()
        probes = {it: Probe.of(self.readyz(it)) for it in pods}
        return next_step(self.view(server), replicas, pods, probes)

    def advance(self, replicas):
        step = self.step(self.leader, replicas)
        match step:
            case Step("remove", servers):
                assert min(servers) > replicas > 0
                assert self.leader not in servers
                if "voter" in [self.roles.pop(it) for it in servers]:
                    assert self.has_working_majority()
                    assert max(self.having("voter")) <= replicas
            case Step("transfer", (server,)):
                assert server in self.having("voter") - self.down
                self.leader = server
            case Step("add", (server,)):
                assert server <= replicas
                assert all(it > replicas for it in self.having("joining") - self.down)
                self.roles[server] = "observer"
            case Step("promote", servers):
                assert not set(servers) & (self.down | self.silent)
                self.roles |= dict.fromkeys(servers, "voter")
                assert sum(it <= replicas for it in self.having("voter")) % 2 == 1
            case _:
                self.roles |= dict.fromkeys(self.having("joining") - self.down, "voter")
        return step


@pytest.mark.slow
@settings(max_examples=300)
@given(
    ROLES | st.just(dict.fromkeys(ALL, "voter")),
    SERVERS,
    st.lists(st.tuples(SIZES, SIZES, SERVERS, FEW, FEW, FEW), max_size=12),
    st.sampled_from([1, 3, 5]),
)
def test_scaling_is_safe_under_faults_and_converges_after_them(roles, leader, rounds, wanted):
    """Each removal leaves a working majority, and stale pods do nothing."""
    model = Model(roles, leader)
    for replicas, stale, elected, down, cut, silent in rounds:
        if elected in model.having("voter"):
            model.leader = elected
        model.down, model.cut, model.silent = down - {model.leader}, cut, silent - {model.leader}
        assert all(model.step(it, stale) is None for it in ALL - {model.leader})
        assert model.step(model.leader, 0) is None
        model.advance(replicas)

    model.down = model.cut = model.silent = frozenset()
    assert any(model.advance(wanted) is None for _ in range(20))
    assert model.roles == dict.fromkeys(range(1, wanted + 1), "voter") | {REMOTE: "observer"}


def test_voters_without_pods_are_removed_only_if_a_quorum_remains():
    """Scaling from 5 through 0 to 3 leaves a quorum. Scaling to 1 does not, so the advice is to
    scale back to 5.
    """
    model = Model(dict.fromkeys(ALL, "voter"), 1)
    model.down = {2, 3, 4, 5}
    assert "back to 5" in next_step(replace(model.view(1), leader=0), 1, ALL, {}).reason
    assert next_step(replace(model.view(2), leader=0), 3, ALL, {}) is not None
    assert next_step(replace(model.view(2), leader=0), 3, ALL, {1: Probe(ready=True)}) is None
    model.down = {4, 5}
    assert [model.advance(3) for _ in range(2)] == [("remove", (4, 5)), None]


@pytest.mark.parametrize(
    ("before", "replicas", "pending", "voters", "says"),
    [
        (1, 3, {3}, {1}, "server 3 to connect; server 2 stays an observer"),
        (1, 3, {2}, {1}, "server 2 to connect; server 3 stays an observer"),
        (3, 5, {5}, {1, 2, 3}, "server 5 to connect; server 4 stays an observer"),
        (1, 5, {2}, {1, 3, 4}, "server 2 to connect; server 5 stays an observer"),
        (1, 5, {4, 5}, {1, 2, 3}, "servers 4 and 5 to connect"),
        (2, 5, {4, 5}, {1, 2, 3}, "servers 4 and 5 to connect"),
        (1, 2, set(), {1}, "server 2 stays an observer"),
        (3, 4, set(), {1, 2, 3}, "server 4 stays an observer"),
    ],
)
def test_scaling_up_never_stops_at_an_even_number_of_voters(
    before, replicas, pending, voters, says
):
    """With two voters, the loss of either pod would stop all writes."""
    model = Model(dict.fromkeys(range(1, before + 1), "voter"), 1)
    model.down = pending
    *_, last = (model.advance(replicas) for _ in range(10))
    assert model.having("voter") == voters
    assert says in last.reason

    model.down = frozenset()
    for size in (5, 1):
        assert any(model.advance(size) is None for _ in range(10))
        assert model.having("voter") == set(range(1, size + 1))


def test_an_observer_is_not_promoted_in_place_of_a_voter_that_lost_its_volume():
    """Otherwise the rejoining server would become a fourth voter."""
    model = Model({1: "voter", 2: "voter", 3: "joining", 4: "observer"}, 1)
    model.down = {5}
    for _ in range(5):
        model.advance(5)
    assert model.having("voter") == {1, 2, 3}


@pytest.mark.parametrize(
    ("size", "down", "is_needed"),
    [(1, set(), False), (3, set(), False), (3, {2}, True), (5, {2}, False), (5, {1, 2}, False)],
)
def test_only_a_ready_voter_that_the_majority_depends_on_is_needed(size, down, is_needed):
    model = Model(dict.fromkeys(range(1, size + 1), "voter"), 1)
    model.down = down
    probes = {it: Probe.of(model.readyz(it)) for it in ALL}
    assert plan.is_needed(model.view(1), probes) == is_needed


@given(SERVERS, SIZES, st.sets(SERVERS), st.sampled_from(["led", "leaderless", "silent"]))
def test_a_surplus_pod_may_stop_only_after_its_server_is_removed(server, replicas, down, state):
    """This also holds without a quorum, and while the pod's server does not reply."""
    model = Model(dict.fromkeys(ALL, "voter"), 1)
    model.down, staying = down, set(range(1, replicas + 1))
    own = replace(model.view(server), leader=int(state == "led"))
    own = NodeView("", error="timeout") if state == "silent" else own

    def told(own):
        return verdict(server, own, replicas, [Probe.of(model.readyz(it)) for it in staying])

    held = Verdict.RESTART if server in staying else Verdict.STAY
    assert told(own) == (held if replicas else Verdict.STOP)
    del model.roles[server]
    assert not staying - down or told(replace(own, leader=0)) == Verdict.STOP


@given(st.sets(st.sampled_from([1, 2, 3])))
def test_a_restarting_pod_does_not_count_departing_servers_towards_the_quorum(down):
    """Going from five to three with a new pod template deletes three pods at once."""
    model = Model(dict.fromkeys(ALL, "voter"), 4)
    model.down = down

    def is_held(server, replicas):
        probes = {it: Probe.of(model.readyz(it)) for it in range(1, replicas + 1)}
        return plan.is_needed_after_shrinking(model.view(server), replicas, ALL, probes)

    assert is_held(3, 3) == bool(down and 3 not in down)
    assert not any([is_held(3, 5), is_held(1, 1), is_held(1, 0)])


IDS = st.sampled_from(["", "aa", "bb"])
DECLARED = st.builds(Declared, replaces=IDS, backup=IDS, zookeeper=IDS, exists=st.booleans())


@given(SIZES, IDS, DECLARED, FEW)
def test_a_cluster_is_created_only_as_declared(replicas, recorded, declared, unknown):
    """A recorded cluster is replaced only on request. If a backup or ZooKeeper source is declared,
    only server 1 loads it, and no server starts empty.
    """
    probes = {it: Probe(problem=JOIN_ONLY.reason) for it in ALL - unknown}
    decided = {it: founding.decide(it, replicas, recorded, declared, probes) for it in ALL}
    acting = {server: it for server, it in decided.items() if not isinstance(it, Blocked)}

    if not replicas or recorded not in ("", declared.replaces):
        assert not acting
    elif declared.exists and not recorded:
        assert not acting
        assert "bootstrap.exists=false" in decided[1].reason
    elif declared.backup or declared.zookeeper:
        assert acting == ({} if any(1 < it <= replicas for it in unknown) else {1: declared})
    else:
        assert acting == dict.fromkeys(range(1, replicas + 1), Found(replicas))


@pytest.mark.parametrize(("leader", "excluding"), [(0, {2, 3}), (1, {2})])
def test_only_a_permanent_refusal_by_a_peer_excludes_a_data_directory(leader, excluding):
    """A server that has a leader is a member, even if a lagging peer refuses it as a non-member."""
    faults = (
        LinkFault(1, 2, "", "reworded", Cause.OTHER_CLUSTER, "0a1b"),
        LinkFault(1, 3, "", "reworded", Cause.NOT_MEMBER),
        LinkFault(1, 4, "", "server 1 is not a member of this cluster", Cause.PEER_REFUSED),
    )

    assert exclusions(NodeView("", leader=leader, link_faults=faults)).keys() == excluding
