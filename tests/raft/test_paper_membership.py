"""Membership changes by joint consensus: Raft §6 and dissertation §4, one test per claim."""

from __future__ import annotations

import pytest

from coord.raft import (
    Index,
    Member,
    MemberRole,
    Membership,
    NodeId,
    RaftRefusal,
    Role,
    bootstrap_entries,
)
from coord.raft import messages as m
from tests.raft.lab import Lab, incarnation, log_of, member, say, voters


def grown(lab: Lab, *learners: int) -> None:
    """Node 1 leads and has added learners, which have caught up."""
    lab.elect(1)
    for node in learners:
        lab.start(node, empty=True)
    present = lab[1].membership.members
    added = tuple(member(node, MemberRole.LEARNER) for node in learners)
    lab.change(1, Membership((*present, *added)))
    lab.settle()
    lab.tick(1, count=5)
    lab.settle()


def test_6_a_change_goes_through_a_joint_configuration() -> None:
    """§6: the cluster first switches to the joint configuration, then to the new one."""
    lab = Lab(3)
    grown(lab, 4)

    lab.change(1, voters(1, 2, 4))
    joint = lab[1].membership
    lab.settle()

    assert joint == Membership(voters(1, 2, 4).members, voters(1, 2, 3).members)
    assert lab[1].membership == voters(1, 2, 4)
    assert lab[4].membership == voters(1, 2, 4)


def test_6_a_configuration_is_used_as_soon_as_it_is_appended() -> None:
    """§6: a server uses the latest configuration in its log, committed or not."""
    lab = Lab(3)
    grown(lab, 4)

    lab.change(1, voters(1, 2, 3, 4))
    lab.deliver(lambda message: message.to == 2)

    assert lab[1].commit < lab[1].last_index
    assert lab[1].membership.is_joint
    assert lab[2].membership.is_joint


def test_6_truncating_a_configuration_entry_restores_the_previous_configuration() -> None:
    lab = Lab(3)
    grown(lab, 4)
    before = lab[1].membership
    lab.change(1, voters(1, 2, 3, 4))
    assert lab[1].membership.is_joint

    lab.network.clear()
    lab.elect(2, 1)
    lab.propose(2, b"a")
    lab.tick(2, count=5)
    lab.settle()

    assert lab[1].membership == before
    assert lab.peers[1].storage.membership == before


def test_is_settled_becomes_true_once_a_new_members_entry_is_committed() -> None:
    """Until then, a new leader can truncate the entry that adds the member."""
    lab = Lab(3)
    lab.elect(1)
    lab.start(4, empty=True)
    lab.change(1, Membership((*voters(1, 2, 3).members, member(4, MemberRole.LEARNER))))
    lab.settle(2, 3)
    listed = (lab[4].membership.find(NodeId(4)) is not None, lab[4].is_settled)
    lab.tick(1, count=5)
    lab.settle()
    lab.tick(1, count=5)
    lab.settle()

    assert listed == (True, False)  # in its log, and settled
    assert lab[4].is_settled


def test_6_joint_commits_need_both_majorities() -> None:
    """§6: while joint, an entry takes separate majorities of the old and the new configuration."""
    lab = Lab(3)
    grown(lab, 4, 5)
    lab.change(1, voters(1, 4, 5))
    joint = lab[1].last_index

    lab.settle(2, 3)
    new_only = lab[1].commit
    lab.tick(1, count=5)
    lab.settle(3)

    assert new_only < joint
    assert lab[1].membership == voters(1, 4, 5)


def test_6_a_leader_outside_the_new_configuration_steps_down() -> None:
    """§6: a removed leader leads only until the new configuration is committed."""
    lab = Lab(3)
    lab.elect(1)

    lab.change(1, voters(2, 3))
    lab.settle()

    assert lab[1].role is Role.FOLLOWER
    assert lab[2].membership == voters(2, 3)
    lab.tick(1, count=100)
    assert lab[1].role is Role.FOLLOWER


def test_thesis_4_2_2_a_removed_server_campaigns_until_its_removal_is_committed() -> None:
    """Dissertation §4.2.2: the only server with the newest entries may be outside the newest
    configuration; it must still be able to win, to commit that configuration."""
    lab = Lab(membership=voters(1, 3))
    lab.elect(1)
    lab.change(1, voters(3))
    lab.deliver(lambda message: message.to == 3)
    lab.deliver(lambda message: message.to == 1)
    assert not lab[1].membership.is_joint
    lab.network.clear()
    lab.restart(1)
    lab.restart(3)

    lab.tick(3, count=40)
    lab.settle()
    alone = lab[3].role
    lab[3].woke_after_stall()
    lab.tick(1, count=40)
    lab.settle()

    assert alone is not Role.LEADER
    assert lab[3].role is Role.LEADER
    assert lab[3].membership == voters(3)
    assert lab[1].role is Role.FOLLOWER


def test_a_leader_that_removes_itself_transfers_leadership() -> None:
    """The cluster then does not have to wait for an election timeout."""
    lab = Lab(3)
    lab.elect(1)

    lab.change(1, voters(2, 3))
    lab.settle()

    assert Role.LEADER in (lab[2].role, lab[3].role)


def test_a_leader_outside_the_configuration_does_not_count_itself() -> None:
    """§6: a leader that is not in the new configuration is not part of its majorities."""
    lab = Lab(3)
    lab.elect(1)
    lab.change(1, voters(2, 3))
    lab.deliver(lambda message: message.to in (2, 3))
    lab.deliver(lambda message: message.to == 1)
    final = lab[1].last_index
    assert not lab[1].membership.is_joint

    lab.settle(3)

    assert lab[1].commit < final


def test_6_adding_a_new_server_directly_as_a_voter_is_refused() -> None:
    """§6: a new server first catches up as a non-voting member."""
    lab = Lab(3)
    lab.elect(1)

    with pytest.raises(RaftRefusal, match="not_a_learner"):
        lab.change(1, voters(1, 2, 3, 4))


def test_thesis_4_2_1_a_learner_is_promoted_only_once_caught_up() -> None:
    """Dissertation §4.2.1: a server far behind must not become a voter."""
    lab = Lab(3, promotion_lag=0)
    lab.elect(1)
    lab.start(4, empty=True)
    lab.change(1, voters(1, 2, 3, learners=(4,)))
    lab.settle(4)

    with pytest.raises(RaftRefusal, match="learner_behind"):
        lab.change(1, voters(1, 2, 3, 4))


def test_a_learner_is_promoted_only_after_it_has_stored_the_entry_that_adds_it() -> None:
    """This applies even within ``promotion_lag``. Without the entry, the server attributes its id
    to an earlier incarnation and does not vote, so one more failure would leave no leader.
    """
    lab = Lab(3)
    lab.elect(1)
    lab.start(4, empty=True)
    lab.change(1, voters(1, 2, 3, learners=(4,)))
    lab.settle(4)

    with pytest.raises(RaftRefusal, match="learner_behind"):
        lab.change(1, voters(1, 2, 3, 4))
    lab.tick(1, count=5)
    lab.settle()
    lab.change(1, voters(1, 2, 3, 4))


def test_learners_do_not_count_towards_commit() -> None:
    lab = Lab(3)
    grown(lab, 4, 5)
    before = lab[1].commit

    lab.propose(1, b"a")
    lab.settle(2, 3)

    assert lab[1].commit == before
    assert lab[4].last_index == lab[1].last_index


def test_a_membership_change_is_refused_while_another_is_in_progress() -> None:
    lab = Lab(3)
    grown(lab, 4)
    lab.change(1, voters(1, 2, 3, 4))

    with pytest.raises(RaftRefusal, match="change_in_progress"):
        lab.change(1, voters(1, 2, 3, learners=(4,)))


def test_no_change_before_an_entry_of_the_term_is_committed() -> None:
    """Dissertation, erratum to §4: a new leader first commits an entry of its own term."""
    lab = Lab(3, pre_vote=False)
    lab.tick(1, count=20)
    lab.feed(say(m.VoteResponse, 2, 1, 2, True))
    assert lab[1].role is Role.LEADER

    with pytest.raises(RaftRefusal, match="term_not_committed"):
        lab.change(1, voters(1, 2))


@pytest.mark.parametrize(
    ("wanted", "reason"),
    [
        (Membership(), "no_voters"),
        (Membership((member(1), member(1))), "duplicate_id"),
        (Membership(voters(1, 2).members, voters(1, 2, 3).members), "joint_is_automatic"),
        (Membership((member(1), member(2), member(3, life=1))), "not_a_learner"),
        (Membership((member(1, life=1), member(2), member(3))), "incarnation_leads"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_an_invalid_configuration_is_refused_and_not_appended(
    wanted: Membership, reason: str
) -> None:
    lab = Lab(3)
    lab.elect(1)
    before = lab[1].last_index

    with pytest.raises(RaftRefusal, match=reason):
        lab.change(1, wanted)

    assert lab[1].last_index == before


def wait_out(lab: Lab, *without: int) -> None:
    """Let node 1 lead for longer than the longest election timeout."""
    for _ in range(lab.peers[1].config.election_ticks_max + 1):
        lab.tick(1)
        lab.settle(*without)


@pytest.mark.parametrize("silent_ticks", [0, 30])
def test_a_change_that_could_not_commit_is_refused(silent_ticks: int) -> None:
    """With one of three voters down, removing a live one would leave no majority. It does not
    matter how recently the dead voter responded.
    """
    lab = Lab(3)
    lab.elect(1)
    wait_out(lab)
    for _ in range(silent_ticks):
        lab.tick(1)
        lab.settle(3)

    change = lab.request(1, voters(1, 3))
    wait_out(lab, 3)
    index = lab.propose(1, b"a")
    lab.settle(3)

    assert (change.index, change.refusal) == (None, "too_few_alive")
    assert (lab[1].membership, lab[1].commit) == (voters(1, 2, 3), index)


def test_a_refused_change_is_not_appended_when_the_voter_returns() -> None:
    """The operator has received a refusal, so the change must take effect only if
    requested again.
    """
    lab = Lab(3)
    lab.elect(1)
    lab.request(1, voters(1, 3))
    wait_out(lab, 3)
    wait_out(lab)
    assert lab[1].membership == voters(1, 2, 3)

    lab.change(1, voters(1, 3))
    lab.settle()

    assert lab[1].membership == voters(1, 3)


def test_a_dead_voter_can_be_removed() -> None:
    """Only a majority of the new voters has to answer."""
    lab = Lab(5)
    lab.elect(1)

    lab.request(1, voters(1, 2, 3, 4))
    lab.settle(4, 5)

    assert lab[1].membership == voters(1, 2, 3, 4)


def test_a_response_to_a_heartbeat_sent_before_a_change_request_does_not_confirm_it() -> None:
    """The voter may have died while its response was in flight."""
    lab = Lab(3)
    lab.elect(1)
    lab.tick(1, count=5)
    lab.deliver(lambda message: message.to == 3)

    change = lab.request(1, voters(1, 3))
    assert lab.deliver(lambda message: message.frm == 3)

    assert change.is_pending


def test_a_lost_heartbeat_only_delays_a_change() -> None:
    """A response to a later heartbeat also confirms that the voter is alive."""
    lab = Lab(3)
    lab.elect(1)
    lab.request(1, voters(1, 3))
    lab.drop()

    wait_out(lab)

    assert lab[1].membership == voters(1, 3)


def test_a_new_leader_refuses_a_change_that_needs_a_voter_that_has_never_responded() -> None:
    """A new leader gives silent members a grace period, but that does not prove that they are
    alive.
    """
    lab = Lab(3)
    lab.elect(1, 3)

    change = lab.request(1, voters(1, 3))
    wait_out(lab, 3)

    assert change.refusal == "too_few_alive"


def test_a_change_waits_for_a_new_response_from_a_voter_whose_link_was_lost() -> None:
    """The voter may have lost its disk since its last response."""
    lab = Lab(3)
    lab.elect(1)
    change = lab.request(1, voters(2, 3))
    lab.deliver()
    lab.deliver(lambda message: message.frm == 3)

    lab[1].link_lost(NodeId(3))
    lab.deliver()
    assert change.is_pending

    lab.tick(1, count=5)
    lab.settle()
    assert lab[2].membership == voters(2, 3)


def test_a_joining_learner_that_has_just_died_is_not_promoted() -> None:
    """With one voter, its promotion would stop the cluster."""
    lab = Lab(1)
    lab.elect(1)
    lab.start(2, empty=True)
    joining = Membership((member(1), member(2, MemberRole.JOINING)))
    lab.change(1, joining)
    lab.settle()
    assert lab[1].statistics().progress[0].caught_up

    wait_out(lab, 2)
    assert lab[1].membership == joining

    wait_out(lab)
    assert lab[1].membership == voters(1, 2)


def test_a_pending_change_blocks_other_changes_but_not_writes() -> None:
    """The second change would be based on a membership that is about to be replaced."""
    lab = Lab(3)
    lab.elect(1)
    change = lab.request(1, voters(1, 3))

    with pytest.raises(RaftRefusal, match="change_in_progress"):
        lab.request(1, voters(1, 2))
    index = lab.propose(1, b"a")
    lab.settle(3)

    assert change.is_pending
    assert lab[1].commit == index


def test_a_pending_change_is_refused_when_the_leader_steps_down() -> None:
    """It is not appended even if the same server is re-elected."""
    lab = Lab(3)
    lab.elect(1)
    change = lab.request(1, voters(1, 3))

    lab.drop()
    lab[1].woke_after_stall()
    lab.elect(1)
    wait_out(lab)

    assert change.refusal == "not_leader"
    assert lab[1].membership == voters(1, 2, 3)


def test_a_leadership_transfer_cancels_a_pending_change() -> None:
    """Nothing may be appended while the successor catches up."""
    lab = Lab(3)
    lab.elect(1)
    change = lab.request(1, voters(1, 3))

    lab[1].transfer(NodeId(2))
    lab.settle()

    assert change.refusal == "transferring"
    assert (lab[2].role, lab[2].membership) == (Role.LEADER, voters(1, 2, 3))


def test_a_follower_refuses_a_membership_change() -> None:
    lab = Lab(3)
    lab.elect(1)

    with pytest.raises(RaftRefusal, match="not_leader"):
        lab.change(2, voters(1, 2))


def test_a_new_leader_finishes_a_change() -> None:
    """§6: a new leader that inherits a joint configuration moves on to the new configuration."""
    lab = Lab(3)
    grown(lab, 4)
    lab.change(1, voters(2, 3, 4))
    lab.deliver(lambda message: message.to in (2, 3, 4))
    lab.network.clear()

    lab.elect(2, 1)
    lab.tick(2, count=5)
    lab.settle(1)

    assert lab[2].membership == voters(2, 3, 4)


def test_an_uncommitted_configuration_survives_a_restart() -> None:
    """§6: the latest configuration in the durable log is in force after a crash as well."""
    lab = Lab(3)
    grown(lab, 4)
    lab.change(1, voters(1, 2, 3, 4))
    joint = lab[1].membership

    lab.restart(1)

    assert lab[1].membership == joint
    assert joint.is_joint


@pytest.mark.parametrize("compacted", [False, True])
def test_an_uncommitted_configuration_can_be_rolled_back_after_a_restart(compacted: bool) -> None:
    """The previous configuration is found in the log or, after compaction, in the snapshot's
    metadata.
    """
    lab = Lab(3)
    grown(lab, 4)
    before = lab[1].membership
    if compacted:
        lab.compact(1, lab[1].commit)
    lab.change(1, voters(1, 2, 3, 4))
    lab.network.clear()
    lab.restart(1)

    lab.elect(2, 1)
    lab.propose(2, b"a")
    lab.tick(2, count=5)
    lab.settle()

    assert lab[1].membership == before


def test_a_wiped_member_is_replaced_by_one_change() -> None:
    """The new incarnation joins as a learner under the old id, and the leader promotes it once it
    has caught up.
    """
    lab = Lab(3)
    lab.elect(1)
    lab.propose(1, b"a")
    lab.settle()
    lab.start(3, empty=True, life=1)

    joining = Member(NodeId(3), incarnation(3 + 100), MemberRole.JOINING)
    lab.change(1, Membership((member(1), member(2), joining)))
    lab.settle()
    lab.tick(1, count=5)
    lab.settle()

    assert lab[1].membership == Membership((member(1), member(2), member(3, life=1)))
    assert lab[3].membership == lab[1].membership
    assert lab.peers[3].applied == [b"a"]


def test_a_wiped_members_replacement_does_not_count_towards_the_old_majority() -> None:
    """In the joint configuration, the old voters still include the lost incarnation of that id."""
    lab = Lab(3)
    lab.elect(1)
    lab.start(3, empty=True, life=1)
    joining = Member(NodeId(3), incarnation(3 + 100), MemberRole.JOINING)
    lab.change(1, Membership((member(1), member(2), joining)))
    joint = lab[1].last_index

    for _ in range(3):
        lab.settle(2)
        lab.tick(1, count=5)

    assert lab[3].last_index == joint
    assert lab[1].commit < joint


def test_an_acknowledgement_from_an_unlisted_incarnation_does_not_count() -> None:
    lab = Lab(3)
    lab.elect(1)
    lab.start(3, empty=True, life=1)
    lab.propose(1, b"a")

    forged = m.AppendAccepted(NodeId(1), NodeId(3), incarnation(3 + 100), lab[1].term, Index(3))
    lab.feed(forged)

    assert lab[1].commit == 2


def test_removed_servers_do_not_disturb_the_cluster() -> None:
    """§6: a server that does not know it was removed cannot depose the leader."""
    lab = Lab(3)
    lab.elect(1)
    lab.change(1, voters(1, 2))
    lab.settle(3)
    term = lab[1].term

    for _ in range(12):
        lab.tick(count=5)
        lab.settle()

    assert (lab[1].role, lab[1].term) == (Role.LEADER, term)
    assert (lab[3].role is Role.LEADER, lab[3].term) == (False, term)


def test_a_demoted_voter_keeps_receiving_the_log() -> None:
    lab = Lab(3)
    lab.elect(1)

    lab.change(1, voters(1, 2, learners=(3,)))
    lab.settle()
    lab.propose(1, b"a")
    lab.settle()

    assert lab[1].membership == voters(1, 2, learners=(3,))
    assert lab.peers[3].applied == [b"a"]


def test_addresses_change_without_a_joint_configuration() -> None:
    """If the voters stay the same, one entry is enough."""
    lab = Lab(3)
    lab.elect(1)
    moved = Member(NodeId(2), incarnation(2), peer="elsewhere:2281")

    lab.change(1, Membership((member(1), moved, member(3))))

    assert not lab[1].membership.is_joint
    lab.settle()
    assert lab[3].membership.find(NodeId(2)) == moved


def test_bootstrap_yields_one_membership_entry_at_index_1_in_term_1() -> None:
    """Every initial member starts with this same entry, so it counts as committed."""
    hard_state, entries = bootstrap_entries(voters(1, 2, 3))

    assert (hard_state.term, hard_state.vote) == (1, 0)
    assert (entries.first, entries.last, entries.term) == (1, 1, 1)
    assert Membership.decode(entries.payloads[0]) == voters(1, 2, 3)


def test_a_server_that_lacks_its_promotion_entry_still_votes() -> None:
    """§6: a server votes regardless of its configuration, because the candidate's may be newer."""
    lab = Lab(3)
    grown(lab, 4)
    lab.change(1, voters(1, 2, 3, 4))
    lab.settle()
    lab.start(4, term=2, log=log_of(2))

    lab.elect(2, 1)

    assert lab[2].role is Role.LEADER


def test_a_learner_clears_live_leader_after_an_election_timeout_without_messages():
    """A learner never campaigns, so its has_leader metric would otherwise stay 1 without
    a quorum.
    """
    lab = Lab(3)
    grown(lab, 4)
    assert lab[4].live_leader == 1

    lab.tick(4, count=41)

    assert lab[4].live_leader == 0
