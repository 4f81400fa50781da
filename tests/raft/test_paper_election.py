"""Leader election: the claims of Raft §5.1, §5.2, §5.4.1 and of the dissertation, one test each."""

from __future__ import annotations

import pytest

from coord.raft import NO_NODE, Incarnation, MemberRole, Membership, NodeId, Role
from coord.raft import messages as m
from tests.raft.lab import Lab, incarnation, log_of, member, say, voters

TIMEOUT = 20
"""Ticks until an election with a jitter of 0."""


def test_5_1_a_higher_term_makes_anyone_a_follower() -> None:
    """§5.1: a server that sees a higher term updates its own and becomes a follower."""
    lab = Lab(3)
    lab.elect(1)
    lab.tick(2, count=TIMEOUT)
    assert (lab[1].role, lab[2].role) == (Role.LEADER, Role.PRE_CANDIDATE)

    for node in (1, 2, 3):
        lab.feed(say(m.AppendEntries, 3 if node != 3 else 2, node, 9, 1, 1, 1, None))

    for node in (1, 2, 3):
        assert (lab[node].role, lab[node].term) == (Role.FOLLOWER, 9)


@pytest.mark.parametrize(
    "stale",
    [
        say(m.AppendEntries, 2, 1, 4, 1, 1, 1, log_of(4)[0]),
        say(m.VoteRequest, 2, 1, 4, 99, 4, True),
        say(m.Heartbeat, 2, 1, 4, 1, 1, 1),
        say(m.TimeoutNow, 2, 1, 4),
    ],
    ids=lambda message: type(message).__name__,
)
def test_5_1_a_stale_term_is_rejected(stale: m.Message) -> None:
    """§5.1: a request with a stale term changes nothing."""
    lab = Lab(3)
    lab.start(1, term=5)
    before = lab[1].statistics()

    lab.feed(stale)

    assert lab[1].statistics() == before
    assert not lab.sent(m.VoteResponse)


def test_5_1_a_stale_leader_steps_down_when_a_response_has_a_higher_term() -> None:
    lab = Lab(3)
    lab.elect(1)
    lab.start(2, term=7)

    lab.tick(1, count=5)
    lab.settle(3)

    assert (lab[1].role, lab[1].term) == (Role.FOLLOWER, 7)


def test_5_2_servers_start_as_followers() -> None:
    """§5.2: when servers start up they are followers, whatever they were before."""
    lab = Lab(3)
    lab.elect(1)

    lab.restart(1)

    assert lab[1].role is Role.FOLLOWER
    assert lab[1].leader == NO_NODE


def test_5_2_a_leader_sends_heartbeats_to_all() -> None:
    """§5.2: leaders send periodic heartbeats to maintain their authority."""
    lab = Lab(3)
    lab.elect(1)

    lab.tick(1, count=5)

    assert sorted(beat.to for beat in lab.sent(m.Heartbeat)) == [2, 3]


def test_5_2_a_follower_starts_an_election_after_the_election_timeout() -> None:
    """§5.2: without a leader a follower enters a new term, votes for itself and asks the others."""
    lab = Lab(3, pre_vote=False)

    lab.tick(1, count=TIMEOUT)

    assert (lab[1].role, lab[1].term) == (Role.CANDIDATE, 2)
    assert lab.peers[1].storage.hard_state.vote == 1
    requests = lab.sent(m.VoteRequest)
    assert [(r.to, r.term, r.last_index, r.last_term) for r in requests] == [
        (2, 2, 1, 1),
        (3, 2, 1, 1),
    ]


def test_5_2_a_candidate_tries_again_after_a_split_vote() -> None:
    """§5.2: if nobody wins, each candidate times out and starts over in a higher term."""
    lab = Lab(3, pre_vote=False)
    lab.tick(1, count=TIMEOUT)
    lab.drop()

    lab.tick(1, count=TIMEOUT)

    assert (lab[1].role, lab[1].term) == (Role.CANDIDATE, 3)


@pytest.mark.parametrize(
    ("size", "granted", "refused", "outcome"),
    [
        (1, 0, 0, Role.LEADER),
        (3, 1, 0, Role.LEADER),
        (3, 0, 0, Role.CANDIDATE),
        (3, 0, 1, Role.CANDIDATE),
        (3, 0, 2, Role.FOLLOWER),
        (3, 1, 1, Role.LEADER),
        (5, 2, 0, Role.LEADER),
        (5, 1, 2, Role.CANDIDATE),
        (5, 1, 3, Role.FOLLOWER),
        (5, 1, 0, Role.CANDIDATE),
    ],
)
def test_5_2_a_majority_wins(size: int, granted: int, refused: int, outcome: Role) -> None:
    """§5.2: a candidate wins with votes from a majority of the full cluster, itself included."""
    lab = Lab(size, pre_vote=False)
    lab.tick(1, count=TIMEOUT)

    for node in range(2, 2 + granted):
        lab.feed(say(m.VoteResponse, node, 1, 2, True))
    for node in range(2 + granted, 2 + granted + refused):
        lab.feed(say(m.VoteResponse, node, 1, 2, False))

    assert lab[1].role is outcome


def test_5_2_a_duplicated_vote_counts_once() -> None:
    lab = Lab(5, pre_vote=False)
    lab.tick(1, count=TIMEOUT)

    for _ in range(3):
        lab.feed(say(m.VoteResponse, 2, 1, 2, True))

    assert lab[1].role is Role.CANDIDATE


def test_5_2_pre_votes_and_votes_of_an_older_term_do_not_count() -> None:
    lab = Lab(3, pre_vote=False)
    lab.tick(1, count=2 * TIMEOUT)
    assert lab[1].term == 3

    lab.feed(say(m.VoteResponse, 2, 1, 2, True))
    lab.feed(say(m.PreVoteResponse, 3, 1, 4, True, 0))

    assert lab[1].role is Role.CANDIDATE


def test_thesis_9_6_an_answer_to_an_earlier_pre_vote_does_not_count() -> None:
    """A partition may have delayed it, and its sender may have heard from the leader since."""
    lab = Lab(3)
    lab.elect(1)
    rounds = []
    for _ in range(2):
        lab.tick(3, count=2 * TIMEOUT)
        rounds.append(lab.sent(m.PreVoteRequest)[-1])
        lab.drop()
        if len(rounds) == 1:
            lab.tick(1, count=5)
            lab.settle()
    early, late = (say(m.PreVoteResponse, 2, 3, it.term, True, it.asked_at) for it in rounds)

    roles = []
    for answer in (early, late):
        lab.feed(answer)
        roles.append(lab[3].role)

    assert roles == [Role.PRE_CANDIDATE, Role.CANDIDATE]


def test_5_2_a_server_votes_once_per_term() -> None:
    """§5.2: at most one candidate gets a server's vote in a term, first come, first served."""
    lab = Lab(3)

    lab.feed(say(m.VoteRequest, 2, 1, 5, 9, 4, False))
    lab.feed(say(m.VoteRequest, 3, 1, 5, 9, 4, False))
    lab.feed(say(m.VoteRequest, 2, 1, 5, 9, 4, False))

    votes = [(v.to, v.granted) for v in lab.sent(m.VoteResponse)]
    assert votes == [(2, True), (3, False), (2, True)]


def test_5_2_a_vote_survives_a_restart() -> None:
    """§5.2, fig. 2: the vote is persistent, so that no second one is cast after a crash."""
    lab = Lab(3)
    lab.feed(say(m.VoteRequest, 2, 1, 5, 9, 4, False))

    lab.restart(1)
    lab.feed(say(m.VoteRequest, 3, 1, 5, 9, 4, False))

    assert [(v.to, v.granted) for v in lab.sent(m.VoteResponse)] == [(2, True), (3, False)]


def test_fig_2_a_vote_is_sent_only_after_it_is_durable() -> None:
    """Fig. 2: term and vote are updated on stable storage before responding."""
    lab = Lab(3)
    lab.hold(1)

    lab.feed(say(m.VoteRequest, 2, 1, 5, 9, 4, False))
    before = lab.sent(m.VoteResponse)
    lab.persist(1)

    assert before == []
    assert [v.granted for v in lab.sent(m.VoteResponse)] == [True]


def test_fig_2_a_candidate_counts_its_own_vote_only_after_it_is_durable() -> None:
    lab = Lab(1, pre_vote=False)
    lab.hold(1)

    lab.tick(1, count=TIMEOUT)
    before = lab[1].role
    lab.persist(1)

    assert before is Role.CANDIDATE
    assert lab[1].role is Role.LEADER


def test_5_2_a_candidate_becomes_a_follower_of_a_leader_in_the_same_term() -> None:
    lab = Lab(3, pre_vote=False)
    lab.tick(1, count=TIMEOUT)

    lab.feed(say(m.AppendEntries, 2, 1, 2, 1, 1, 1, None))

    assert (lab[1].role, lab[1].leader, lab[1].term) == (Role.FOLLOWER, 2, 2)


@pytest.mark.parametrize("jitter", [0, 7, 20])
def test_5_2_election_timeouts_are_randomized(jitter: int) -> None:
    """§5.2: timeouts are drawn from a fixed interval, to make split votes rare."""
    lab = Lab(3, jitter=lambda _node, bound: min(jitter, bound - 1))

    lab.tick(1, count=TIMEOUT + jitter - 1)
    early = lab[1].role
    lab.tick(1)

    assert (early, lab[1].role) == (Role.FOLLOWER, Role.PRE_CANDIDATE)


@pytest.mark.parametrize(
    ("mine", "last_index", "last_term", "granted"),
    [
        ((2, 2), 3, 2, True),
        ((2, 2), 4, 2, True),
        ((2, 2), 2, 2, False),
        ((2, 2), 2, 3, True),
        ((2, 3), 9, 2, False),
        ((2,), 2, 1, False),
        ((), 1, 1, True),
    ],
)
def test_5_4_1_only_an_up_to_date_log_gets_the_vote(
    mine: tuple[int, ...], last_index: int, last_term: int, granted: bool
) -> None:
    """§5.4.1: later last term wins; with equal terms the longer log is more up to date."""
    lab = Lab(3)
    lab.start(1, term=3, log=log_of(*mine))

    lab.feed(say(m.VoteRequest, 2, 1, 4, last_index, last_term, False))
    lab.feed(say(m.PreVoteRequest, 2, 1, 5, last_index, last_term, 0))

    assert [v.granted for v in lab.sent(m.VoteResponse)] == [granted]
    assert [v.granted for v in lab.sent(m.PreVoteResponse)] == [granted]


def test_thesis_9_6_pre_votes_change_neither_terms_nor_votes() -> None:
    lab = Lab(3)
    lab.tick(1, count=TIMEOUT)

    lab.deliver()

    assert lab.sent(m.PreVoteResponse) != []
    for peer in lab.peers.values():
        assert (peer.node.term, peer.storage.hard_state.vote) == (1, 0)


def test_thesis_9_6_a_partitioned_server_rejoins_without_raising_the_term() -> None:
    lab = Lab(3)
    lab.elect(1)
    for _ in range(10):
        lab.tick(count=5)
        lab.settle(3)
    assert lab[3].role is Role.PRE_CANDIDATE

    lab.settle()
    lab.tick(count=5)
    lab.settle()

    assert [lab[n].term for n in (1, 2, 3)] == [2, 2, 2]
    assert (lab[1].role, lab[3].leader) == (Role.LEADER, 1)


def test_thesis_4_2_3_a_server_with_a_live_leader_ignores_candidates() -> None:
    """Dissertation §4.2.3: within the minimum election timeout after a leader's message, a server
    neither votes nor adopts the candidate's term.
    """
    lab = Lab(3)
    lab.elect(1)

    lab.feed(say(m.VoteRequest, 3, 2, 9, 99, 8, False))
    lab.feed(say(m.PreVoteRequest, 3, 2, 9, 99, 8, 0))

    assert lab[2].term == 2
    assert lab.network == []


def test_thesis_4_2_3_a_vote_for_a_leadership_transfer_is_granted_despite_a_leader() -> None:
    """Dissertation §4.2.3: the request's transfer flag overrides leader stickiness."""
    lab = Lab(3)
    lab.elect(1)

    lab.feed(say(m.VoteRequest, 3, 2, 9, 99, 8, True))

    assert [v.granted for v in lab.sent(m.VoteResponse)] == [True]


def test_thesis_6_2_a_leader_without_a_majority_steps_down() -> None:
    """Dissertation §6.2: it steps down after an election timeout without responses from a
    majority.
    """
    lab = Lab(5)
    lab.elect(1)
    lab.tick(1, count=TIMEOUT)
    lab.settle(3, 4, 5)
    before = lab[1].role

    lab.tick(1, count=2 * TIMEOUT)

    assert before is Role.LEADER
    assert lab[1].leader != 1
    assert lab[1].term == 2


def test_mark_active_prevents_a_step_down_only_for_the_followers_listed_incarnation() -> None:
    """Any traffic from a follower counts, because on a slow link its Raft responses queue behind
    its clients' writes.
    """
    lab = Lab(3)
    leader = lab.elect(1)
    for _ in range(3 * TIMEOUT):
        lab.tick(1)
        leader.mark_active(NodeId(2), incarnation(2))
    assert leader.role is Role.LEADER

    for _ in range(3 * TIMEOUT):
        lab.tick(1)
        leader.mark_active(NodeId(2), Incarnation(incarnation(2) + 1))
    assert leader.role is not Role.LEADER


def test_an_isolated_leader_reports_at_once_that_it_has_stepped_down() -> None:
    """Its term stays the same and it has nothing to send, so nothing else produces a Ready."""
    lab = Lab(3)
    leader = lab.elect(1)

    for _ in range(10 * TIMEOUT):
        if leader.is_leader:
            lab.tick(1)

    assert lab.peers[1].readies[-1].leadership == (leader.term, 0)


def test_losing_the_link_to_the_leader_allows_granting_pre_votes_once_per_term() -> None:
    """A follower otherwise ignores pre-votes while it has a leader (leader stickiness)."""
    lab = Lab(3)
    lab.elect(1)
    lab[3].link_lost(NodeId(1))
    lab.feed(say(m.PreVoteRequest, 2, 3, 3, 99, 2, 0))
    assert [v.granted for v in lab.sent(m.PreVoteResponse)] == [True]
    lab.network.clear()

    lab.feed(say(m.Heartbeat, 1, 3, 2, 2, 2, 9))
    lab[3].link_lost(NodeId(1))
    lab.network.clear()
    lab.feed(say(m.PreVoteRequest, 2, 3, 3, 99, 2, 0))

    assert lab.sent(m.PreVoteResponse) == []


def test_after_losing_the_leaders_link_voters_campaign_one_tick_apart_in_id_order() -> None:
    lab = Lab(5)
    lab.elect(2)
    for node in (1, 3, 4, 5):
        lab[node].link_lost(NodeId(2))

    order = []
    for _ in range(5):
        lab.tick(1, 3, 4, 5)
        order.append([n for n in (1, 3, 4, 5) if lab[n].role is Role.PRE_CANDIDATE])

    assert order == [[1], [1, 3], [1, 3, 4], [1, 3, 4, 5], [1, 3, 4, 5]]


def test_a_heartbeat_cancels_the_early_campaign_after_a_lost_link() -> None:
    lab = Lab(3)
    lab.elect(1)
    lab[3].link_lost(NodeId(1))

    lab.feed(say(m.Heartbeat, 1, 3, 2, 2, 2, 9))
    lab.tick(3, count=TIMEOUT - 1)

    assert (lab[3].role, lab[3].leader) == (Role.FOLLOWER, 1)
    assert lab.sent(m.PreVoteRequest) == []


def test_fast_failover_elects_within_a_few_ticks() -> None:
    """The leader's closed connections trigger the election, long before any timeout."""
    lab = Lab(3)
    lab.elect(1)
    del lab.peers[1]
    for node in (2, 3):
        lab[node].link_lost(NodeId(1))

    for _ in range(2):
        lab.tick()
        lab.settle()

    assert (lab[2].role, lab[3].leader) == (Role.LEADER, 2)


def test_granting_a_pre_vote_defers_the_early_campaign_after_a_lost_link() -> None:
    """Otherwise two followers that both lost the link to the leader could split the vote."""
    lab = Lab(3)
    lab.elect(1)
    for node in (2, 3):
        lab[node].link_lost(NodeId(1))
    lab.tick(2)
    lab.deliver()

    lab.tick(3, count=3)

    assert lab[3].role is Role.FOLLOWER


def test_of_two_simultaneous_pre_candidates_the_one_with_the_higher_id_wins() -> None:
    """Otherwise both would win the pre-vote, and then split the vote."""
    lab = Lab(3)
    lab.tick(2, count=TIMEOUT)
    lab.tick(3, count=TIMEOUT)

    lab.settle()

    assert (lab[3].role, lab[3].term, lab[2].leader) == (Role.LEADER, 2, 3)


def test_a_pre_candidate_with_a_higher_id_has_no_priority_if_it_is_a_term_behind() -> None:
    """Server 2 has already reached the term that server 3 asks for, and must refuse its
    pre-vote.
    """
    lab = Lab(3)
    lab.start(2, term=3)
    lab.start(3, term=2)
    del lab.peers[1]
    lab.tick(2, count=TIMEOUT)
    lab.tick(3, count=TIMEOUT)

    lab.settle()

    assert (lab[2].role, lab[3].leader) == (Role.LEADER, 2)


def test_a_pre_candidate_with_priority_repeats_its_request_to_a_later_pre_candidate() -> None:
    """Server 2 still had a leader when server 3 first asked. Without the repeated request, each
    would wait for the other.
    """
    lab = Lab(3)
    lab.elect(1)
    lab.tick(3, count=TIMEOUT)
    lab.tick(2, count=TIMEOUT - 1)
    lab.settle(1)
    unanswered = lab[3].role

    lab.tick(2)
    lab.settle(1)

    assert (unanswered, lab[3].role, lab[2].leader) == (Role.PRE_CANDIDATE, Role.LEADER, 3)


def test_a_pre_candidate_without_responses_grants_a_later_pre_vote_to_a_lower_id() -> None:
    """It may be partitioned from the other voters, so a later candidate must not have to wait for
    it.
    """
    lab = Lab(3)
    lab.tick(3, count=TIMEOUT)
    lab.drop()
    lab.tick(3, count=3)
    lab.tick(2, count=TIMEOUT)

    lab.settle()

    assert (lab[2].role, lab[3].leader) == (Role.LEADER, 2)


def test_granting_a_pre_vote_delays_the_voters_election_timeout() -> None:
    """If the voter campaigned a moment later, it would take votes from the first candidate."""
    lab = Lab(3)
    lab.tick(3, count=TIMEOUT - 1)
    lab.tick(2, count=TIMEOUT)
    lab.deliver()

    lab.tick(3, count=2)
    before = lab[3].role
    lab.tick(3)

    assert (before, lab[3].role) == (Role.FOLLOWER, Role.PRE_CANDIDATE)


def test_thesis_4_2_1_learners_do_not_campaign() -> None:
    """Dissertation §4.2.1: a non-voting member never starts an election."""
    lab = Lab(membership=voters(1, 2, learners=(3,)))

    lab.tick(3, count=5 * TIMEOUT)

    assert lab[3].role is Role.FOLLOWER
    assert lab.network == []


def test_votes_of_learners_do_not_count() -> None:
    """Dissertation §4.2.1: a non-voting member is not counted towards a majority."""
    lab = Lab(membership=voters(1, 2, 3, learners=(4, 5)), pre_vote=False)
    lab.tick(1, count=TIMEOUT)

    lab.feed(say(m.VoteResponse, 4, 1, 2, True))
    lab.feed(say(m.VoteResponse, 5, 1, 2, True))

    assert lab[1].role is Role.CANDIDATE


def test_a_wiped_server_refuses_to_vote_and_its_vote_is_not_counted() -> None:
    """Its incarnation differs from the one in the membership."""
    lab = Lab(3, pre_vote=False)
    lab.start(3, life=1)
    lab.tick(1, count=TIMEOUT)

    lab.deliver(lambda message: message.to == 3)
    lab.feed(m.VoteResponse(NodeId(1), NodeId(3), member(3, life=1).incarnation, lab[1].term, True))

    assert [v.granted for v in lab.sent(m.VoteResponse)] == [False]
    assert lab[1].role is Role.CANDIDATE


def test_a_wiped_server_does_not_campaign() -> None:
    """Its incarnation differs from the one in the membership."""
    lab = Lab(3)
    lab.start(3, life=1)

    lab.tick(3, count=5 * TIMEOUT)

    assert lab[3].role is Role.FOLLOWER


def test_6_joint_elections_need_both_majorities() -> None:
    """§6: while joint, an election takes separate majorities of both configurations."""
    joint = Membership(tuple(member(n) for n in (1, 4, 5)), tuple(member(n) for n in (1, 2, 3)))
    lab = Lab(membership=joint, pre_vote=False)
    lab.tick(1, count=TIMEOUT)

    lab.feed(say(m.VoteResponse, 4, 1, 2, True))
    lab.feed(say(m.VoteResponse, 5, 1, 2, True))
    one_sided = lab[1].role
    lab.feed(say(m.VoteResponse, 2, 1, 2, True))

    assert (one_sided, lab[1].role) == (Role.CANDIDATE, Role.LEADER)


def test_a_leader_steps_down_and_drops_pending_reads_after_a_stall() -> None:
    """After a pause longer than the election timeout, another leader may have been elected."""
    lab = Lab(3)
    lab.elect(1)
    lab[1].read_index(7)

    lab[1].woke_after_stall()
    lab.collect(1)

    assert (lab[1].role, lab[1].leader) == (Role.FOLLOWER, NO_NODE)
    assert lab.peers[1].dropped == [7]


def test_learners_may_vote_if_asked() -> None:
    """Dissertation §4.2.1: the learner may not yet have received its promotion, and the new voters
    could need its vote for a majority.
    """
    lab = Lab(membership=voters(1, 2, learners=(3,)))
    assert lab.membership.find(NodeId(3)) == member(3, MemberRole.LEARNER)

    lab.feed(say(m.VoteRequest, 1, 3, 5, 9, 4, False))

    assert [v.granted for v in lab.sent(m.VoteResponse)] == [True]


@pytest.mark.parametrize("sync_ticks", [45, 90])
def test_an_election_succeeds_although_a_needed_vote_takes_longer_than_the_timeout(sync_ticks):
    """With a fixed timeout, each election would be abandoned before the vote is durable. After the
    election, a leader failure is again detected within the normal timeout.
    """
    lab = Lab(3)
    lab.elect(1)
    lab.hold(3)

    for tick in range(1_500):
        lab.tick(2, 3)
        if tick % sync_ticks == 0:
            lab.persist(3)
        lab.settle(1)
        if lab[2].leader == lab[3].leader != NO_NODE and lab[2].leader != 1:
            break
    leader = lab[2].leader
    assert leader in {2, 3}
    assert lab[leader].is_leader

    follower = 5 - leader
    lab.tick(follower, count=lab.peers[follower].config.election_ticks_max)
    assert lab[follower].role is Role.PRE_CANDIDATE


def test_a_leader_that_resigns_lets_the_others_campaign_first():
    lab = Lab(3)
    lab.elect(1).resign()

    lab.tick(1, count=lab.peers[1].config.election_ticks_max)

    assert lab[1].role is Role.FOLLOWER


def test_a_leader_that_resigns_does_not_choose_a_slow_successor():
    lab = Lab(5)
    lab.elect(1).set_slow_voters(frozenset({2}))

    lab[1].resign()
    lab.settle()

    assert lab[3].is_leader


def test_a_leader_that_resigned_is_soon_re_elected_if_the_others_cannot_win():
    """Its successor has died, and the remaining voter lacks entries."""
    lab = Lab(3)
    lab.elect(1)
    lab.propose(1, b"a")
    lab.settle(3)
    lab[1].resign()

    for _ in range(2 * lab.peers[1].config.election_ticks_max + 1):
        lab.tick(1, 3)
        lab.settle(2)

    assert lab[1].is_leader
