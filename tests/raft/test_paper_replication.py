"""Log replication and commitment: the claims of Raft §5.3 to §5.5 and §8, one test each."""

from __future__ import annotations

import pytest

from coord.raft import EntryKind, Index, NodeId, Role, Term
from coord.raft import messages as m
from coord.raft.violation import ForgottenEntryError
from tests.raft.lab import Lab, incarnation, log_of, make_slice, say


def append(
    frm: int, to: int, term: int, previous: int, previous_term: int, commit: int, *terms: int
) -> m.AppendEntries:
    """AppendEntries with entries of one term, or none."""
    assert len(set(terms)) <= 1
    payloads = [b"%d@%d" % (i, t) for i, t in enumerate(terms, start=previous + 1)]
    entries = make_slice(previous + 1, terms[0], *payloads) if terms else None
    return say(m.AppendEntries, frm, to, term, previous, previous_term, commit, entries)


def test_8_a_new_leader_opens_its_term_with_an_empty_entry() -> None:
    """§8: a leader commits a no-op at the start of its term to learn what is committed."""
    lab = Lab(3)

    lab.elect(1)

    slices = lab.peers[1].storage.stored_slices
    assert [(r.first, r.term, r.kind) for r in slices][-1] == (2, 2, EntryKind.NOOP)
    assert lab[1].commit == 2


def test_5_3_a_batch_of_proposals_is_sent_to_each_follower_in_one_message() -> None:
    lab = Lab(3)
    lab.elect(1)

    lab.propose(1, b"a", b"b", b"c")

    sent = lab.sent(m.AppendEntries)
    assert [message.to for message in sent] == [2, 3]
    assert [message.entries and message.entries.payloads for message in sent] == [
        [b"a", b"b", b"c"]
    ] * 2
    assert {(message.prev_index, message.prev_term) for message in sent} == {(2, 2)}


def test_thesis_10_2_1_the_leader_writes_in_parallel() -> None:
    """Dissertation §10.2.1: the leader sends entries to its followers while it writes
    them to disk.
    """
    lab = Lab(3)
    lab.elect(1)
    lab.hold(1)

    lab.propose(1, b"a")

    assert len(lab.sent(m.AppendEntries)) == 2
    assert lab[1].durable_index == 2


def test_5_3_committed_once_a_majority_has_it() -> None:
    """§5.3: an entry is committed once it is on a majority; then it is applied everywhere."""
    lab = Lab(5)
    lab.elect(1)
    lab.propose(1, b"a")

    lab.settle(3, 4, 5)
    one_of_four = lab[1].commit
    lab.propose(1, b"b")
    lab.tick(1, count=5)
    lab.settle(4, 5)
    lab.tick(1, count=5)
    lab.settle()

    assert one_of_four == 2
    assert all(peer.applied == [b"a", b"b"] for peer in lab.peers.values())


def test_the_leader_counts_itself_only_once_durable() -> None:
    """Dissertation §10.2.1: the leader's copy counts towards a majority only once it is on disk."""
    lab = Lab(3)
    lab.elect(1)
    lab.hold(1)
    lab.propose(1, b"a")
    lab.settle(3)
    before = lab[1].commit

    lab.release(1)

    assert (before, lab[1].commit) == (2, 3)


def test_thesis_10_2_1_a_majority_of_followers_commits_without_the_leaders_disk() -> None:
    """Dissertation §10.2.1: followers alone may commit; the leader applies once it is durable."""
    lab = Lab(3)
    lab.elect(1)
    lab.hold(1)
    lab.propose(1, b"a")
    lab.settle()

    assert lab[1].commit == 3
    assert lab.peers[1].applied == []
    lab.release(1)
    assert lab.peers[1].applied == [b"a"]


def test_fig_2_entries_are_acknowledged_only_after_they_are_durable() -> None:
    """Fig. 2: the log is updated on stable storage before responding."""
    lab = Lab(3)
    lab.hold(2)

    lab.feed(append(1, 2, 1, 1, 1, 1, 1))
    before = lab.sent(m.AppendAccepted)
    lab.persist(2)

    assert before == []
    assert [message.match for message in lab.sent(m.AppendAccepted)] == [2]


def test_a_repeated_append_is_acknowledged_only_after_the_first_is_durable() -> None:
    lab = Lab(3)
    lab.hold(2)
    lab.feed(append(1, 2, 1, 1, 1, 1, 1))

    lab.feed(append(1, 2, 1, 1, 1, 1, 1))

    assert lab.sent(m.AppendAccepted) == []
    lab.persist(2)
    assert {message.match for message in lab.sent(m.AppendAccepted)} == {2}


@pytest.mark.parametrize(
    ("previous", "previous_term", "accepted"),
    [(3, 2, True), (2, 1, True), (3, 1, False), (3, 3, False), (4, 2, False)],
)
def test_5_3_entries_need_their_predecessor(
    previous: int, previous_term: int, *, accepted: bool
) -> None:
    """§5.3: a follower without the entry before the new ones refuses them."""
    lab = Lab(3)
    lab.start(2, term=3, log=log_of(1, 2))

    lab.feed(append(1, 2, 3, previous, previous_term, 1, 3))

    assert bool(lab.sent(m.AppendAccepted)) is accepted
    assert bool(lab.sent(m.AppendRejected)) is not accepted


@pytest.mark.parametrize(
    ("name", "terms"),
    [
        ("a: one entry missing", (1, 1, 4, 4, 5, 5, 6, 6)),
        ("b: several missing", (1, 1, 4)),
        ("c: one too many", (1, 1, 4, 4, 5, 5, 6, 6, 6, 6)),
        ("d: two of a later term", (1, 1, 4, 4, 5, 5, 6, 6, 6, 7, 7)),
        ("e: missing and extra", (1, 1, 4, 4, 4, 4)),
        ("f: other terms throughout", (1, 1, 2, 2, 2, 3, 3, 3, 3, 3)),
    ],
)
def test_fig_7_a_leader_makes_any_log_equal_to_its_own(name: str, terms: tuple[int, ...]) -> None:
    """§5.3, fig. 7: missing entries are filled in and conflicting ones are replaced."""
    lab = Lab(3)
    lab.start(1, term=7, log=log_of(1, 1, 4, 4, 5, 5, 6, 6, 6))
    lab.start(2, term=7, log=log_of(*terms))

    lab.elect(1, 2)
    lab.tick(1, count=5)
    lab.settle(3)

    assert lab.peers[2].terms == lab.peers[1].terms, name
    assert lab.peers[2].terms[-1] == 8


def test_5_3_back_off_skips_whole_terms() -> None:
    """§5.3: with the conflicting term in the answer, one round per conflicting term is enough."""
    lab = Lab(3)
    lab.start(1, term=9, log=log_of(*[1] * 50, *[9] * 50))
    lab.start(2, term=9, log=log_of(*[1] * 50, *[5] * 40, *[7] * 60))

    lab.elect(1, 2)
    lab.tick(1, count=5)
    lab.settle(3)

    said = [message for ready in lab.peers[2].readies for message in ready.messages]
    rounds = [message for message in said if isinstance(message, m.AppendRejected)]
    assert lab.peers[2].terms == lab.peers[1].terms
    assert len(rounds) <= 3


def test_5_3_a_delayed_message_does_not_truncate() -> None:
    """§5.3: only conflicting entries are removed, so an old, shorter AppendEntries removes none."""
    lab = Lab(3)
    lab.feed(append(1, 2, 1, 1, 1, 1, 1, 1, 1))

    lab.feed(append(1, 2, 1, 1, 1, 1, 1))

    assert lab.peers[2].terms == [1, 1, 1, 1]


def test_5_3_a_conflict_removes_everything_after_it() -> None:
    """§5.3: a conflicting entry is removed with all that follow it."""
    lab = Lab(3)
    lab.start(2, term=3, log=log_of(2, 2, 2, 2))

    lab.feed(append(1, 2, 3, 2, 2, 1, 3))

    assert lab.peers[2].terms == [1, 2, 3]


def test_5_3_an_overlapping_append_writes_only_the_new_entries() -> None:
    lab = Lab(3)
    lab.start(2, term=3, log=log_of(2, 2, 1 + 1, 2))
    lab.peers[2].readies.clear()

    lab.feed(append(1, 2, 3, 1, 1, 1, 2, 2, 2, 2, 2, 2))

    written = [r for ready in lab.peers[2].readies for r in ready.entries]
    assert [(r.first, r.last) for r in written] == [(6, 7)]


@pytest.mark.parametrize(
    ("commit", "entries", "expected"), [(3, 2, 3), (9, 2, 3), (2, 2, 2), (9, 0, 1), (1, 0, 1)]
)
def test_5_3_a_follower_commits_only_up_to_the_last_entry_of_the_message(
    commit: int, entries: int, expected: int
) -> None:
    """Fig. 2: min(leaderCommit, index of the last *new* entry), though the log is longer."""
    lab = Lab(3)
    lab.start(2, term=2, log=log_of(2, 2, 2, 2, 2))

    lab.feed(append(1, 2, 2, 1, 1, commit, *[2] * entries))

    assert lab[2].commit == expected


@pytest.mark.parametrize(
    ("previous", "previous_term", "entries"),
    [(4, 2, ()), (4, 2, (3,)), (3, 2, ()), (2, 1, (3,) * 4)],
)
def test_5_4_a_leader_that_lacks_a_committed_entry_causes_forgotten_entry_error(
    previous: int, previous_term: int, entries: tuple[int, ...]
) -> None:
    """§5.4: a leader has every committed entry, unless servers have lost durable data. The follower
    must detect this wherever the leader starts to look for a matching entry.
    """
    lab = Lab(3)
    lab.feed(append(1, 2, 1, 1, 1, 4, 1, 1, 1))
    assert lab[2].commit == 4

    with pytest.raises(
        ForgottenEntryError, match=r"entry [34] .* in term 1, .* server 3, has an entry"
    ):
        lab.feed(append(3, 2, 3, previous, previous_term, 4, *entries))


def test_a_heartbeat_commits_only_if_the_follower_has_that_index_and_term() -> None:
    lab = Lab(3)
    lab.start(2, term=3, log=log_of(2, 2))

    lab.feed(say(m.Heartbeat, 1, 2, 3, 3, 3, 1))
    other_term = lab[2].commit
    lab.feed(say(m.Heartbeat, 1, 2, 3, 9, 3, 1))
    beyond = lab[2].commit
    lab.feed(say(m.Heartbeat, 1, 2, 3, 3, 2, 1))

    assert (other_term, beyond, lab[2].commit) == (0, 0, 3)


def test_fig_8_older_entries_are_not_committed_by_counting() -> None:
    """§5.4.2, fig. 8: an entry of an earlier term on a majority is committed only with one of the
    leader's own term."""
    lab = Lab(5, pre_vote=False)
    lab.start(1, term=3, log=log_of(2))
    lab.tick(1, count=20)
    for node in (2, 3):
        lab.feed(say(m.VoteResponse, node, 1, 4, True))
    assert (lab[1].role, lab[1].last_index) == (Role.LEADER, 3)
    lab.feed(say(m.AppendAccepted, 2, 1, 4, 2))
    lab.feed(say(m.AppendAccepted, 3, 1, 4, 2))
    counted = lab[1].commit

    lab.feed(say(m.AppendAccepted, 2, 1, 4, 3))
    lab.feed(say(m.AppendAccepted, 3, 1, 4, 3))

    assert (counted, lab[1].commit) == (0, 3)


def test_5_5_requests_are_idempotent() -> None:
    """§5.5: a repeated AppendEntries changes nothing, and is acknowledged up to at least the commit
    index.
    """
    lab = Lab(3)
    message = append(1, 2, 1, 1, 1, 2, 1, 1)

    lab.feed(message)
    state = lab[2].statistics()
    lab.feed(message)

    assert lab[2].statistics() == state
    assert [a.match for a in lab.sent(m.AppendAccepted)] == [3, 2]


def test_5_3_lost_messages_are_retried_for_ever() -> None:
    """§5.3: the leader retries until all followers store all entries."""
    lab = Lab(3)
    lab.elect(1)
    for payload in (b"a", b"b", b"c"):
        lab.propose(1, payload)
        lab.drop()

    for _ in range(4):
        lab.tick(1, count=5)
        lab.settle()

    assert all(peer.applied == [b"a", b"b", b"c"] for peer in lab.peers.values())


def test_thesis_10_2_1_replication_is_pipelined() -> None:
    """Dissertation §10.2.1: the next AppendEntries does not wait for the last one's answer."""
    lab = Lab(3)
    lab.elect(1)

    for payload in (b"a", b"b", b"c"):
        lab.propose(1, payload)

    to_2 = lab.sent(m.AppendEntries, to=2)
    assert [message.prev_index for message in to_2] == [2, 3, 4]


def test_max_inflight_limits_the_unacknowledged_appends_per_follower() -> None:
    lab = Lab(3, max_inflight=2)
    lab.elect(1)

    for payload in (b"a", b"b", b"c", b"d"):
        lab.propose(1, payload)
    blocked = len(lab.sent(m.AppendEntries, to=2))
    lab.settle()

    assert blocked == 2
    assert lab.peers[2].applied == [b"a", b"b", b"c", b"d"]


def test_max_inflight_bytes_limits_the_unacknowledged_bytes_per_follower() -> None:
    """The limit can be exceeded by one message."""
    lab = Lab(3, max_inflight_bytes=1_000)
    lab.elect(1)

    for _ in range(5):
        lab.propose(1, b"x" * 600)

    assert len(lab.sent(m.AppendEntries, to=2)) == 2


def test_replication_resumes_after_all_in_flight_appends_are_lost() -> None:
    """A heartbeat response makes the leader probe the follower's log position."""
    lab = Lab(3, max_inflight=1)
    lab.elect(1)
    lab.propose(1, b"a")
    lab.drop()
    lab.propose(1, b"b")

    lab.tick(1, count=5)
    lab.settle()

    assert lab.peers[2].applied == [b"a", b"b"]


def test_large_batches_are_limited_in_size() -> None:
    """An AppendEntries carries at most ``max_slice_bytes``, but always at least one entry."""
    lab = Lab(3, max_slice_bytes=100)
    lab.elect(1)

    lab.propose(1, b"x" * 60, b"y" * 60, b"z" * 500)

    sizes = [
        [len(p) for p in e.entries.payloads] for e in lab.sent(m.AppendEntries, to=2) if e.entries
    ]
    assert sizes == [[60], [60], [500]]


def test_entries_queued_while_the_window_is_full_are_sent_in_one_message() -> None:
    lab = Lab(3, max_inflight=1)
    lab.elect(1)
    for payload in (b"a", b"b", b"c", b"d"):
        lab.propose(1, payload)

    lab.deliver()
    lab.deliver()

    slices = [e.entries.payloads for e in lab.sent(m.AppendEntries, to=2) if e.entries]
    assert slices == [[b"b", b"c", b"d"]]


def test_proposals_are_refused_while_max_uncommitted_bytes_is_exceeded() -> None:
    lab = Lab(3, max_uncommitted_bytes=1_000)
    lab.elect(1)
    lab.propose(1, b"x" * 2_000)

    refused = lab[1].propose([b"y"])
    lab.settle()

    assert refused is None
    assert lab[1].propose([b"y"]) is not None


def test_followers_refuse_proposals() -> None:
    """§5.1: only the leader takes commands."""
    lab = Lab(3)
    lab.elect(1)

    assert lab[2].propose([b"a"]) is None


def test_a_truncated_and_reappended_entry_is_durable_only_after_its_latest_write() -> None:
    """The earlier write of the same entry must not count (the ABA problem)."""
    lab = Lab(3)
    lab.hold(3)
    lab.feed(append(1, 3, 2, 1, 1, 1, 2, 2))
    lab.feed(append(2, 3, 3, 2, 2, 1, 3))
    lab.feed(append(1, 3, 4, 2, 2, 1, 2))

    durable = []
    for _ in range(3):
        lab.persist(3, 1)
        durable.append(lab[3].durable_index)

    assert durable == [2, 2, 3]
    assert lab.peers[3].terms == [1, 2, 2]


def test_entries_truncated_before_being_written_are_not_acknowledged() -> None:
    lab = Lab(3)
    lab[3].step(append(1, 3, 2, 1, 1, 1, 2, 2, 2))
    lab[3].step(append(2, 3, 3, 1, 1, 1, 3))

    lab.collect(3)

    assert [(a.to, a.match) for a in lab.sent(m.AppendAccepted)] == [(2, 2)]


def test_an_append_below_the_commit_index_is_acknowledged_with_the_commit_index() -> None:
    """The follower may have compacted those entries, which must not count as a conflict."""
    lab = Lab(3)
    lab.feed(append(1, 2, 1, 1, 1, 4, 1, 1, 1))
    lab.compact(2, 3)
    lab.network.clear()

    lab.feed(append(1, 2, 1, 1, 1, 4, 1))

    assert lab.sent(m.AppendRejected) == []
    assert [a.match for a in lab.sent(m.AppendAccepted)] == [4]


def test_delayed_rejections_are_ignored() -> None:
    """The rejection of an earlier probe must not move the follower's progress below its match
    index.
    """
    lab = Lab(3)
    lab.elect(1)
    lab.propose(1, b"a")
    lab.settle()

    lab.feed(say(m.AppendRejected, 2, 1, 2, 2, 1, 1))

    progress = lab[1].statistics().progress[0]
    assert (progress.match, progress.state) == (3, "replicate")


def test_out_of_order_acknowledgements_do_not_lower_the_match_index() -> None:
    lab = Lab(3)
    lab.elect(1)
    lab.propose(1, b"a")
    lab.feed(say(m.AppendAccepted, 2, 1, 2, 3))

    lab.feed(say(m.AppendAccepted, 2, 1, 2, 2))

    assert lab[1].statistics().progress[0].match == 3


def test_an_unreachable_follower_is_probed() -> None:
    """When messages were dropped the leader falls back to one message at a time."""
    lab = Lab(3)
    lab.elect(1)
    lab.propose(1, b"a")
    lab.drop()
    lab[1].unreachable(NodeId(2))
    lab.propose(1, b"b")
    assert lab.sent(m.AppendEntries, to=2) == []

    lab.tick(1, count=5)
    lab.settle()

    assert lab.peers[2].applied == [b"a", b"b"]


def test_a_leader_with_a_stuck_disk_steps_down() -> None:
    """The leader's disk hangs for 2 seconds, while the followers can still commit."""
    lab = Lab(3)
    lab.elect(1)
    lab.hold(1)
    lab.propose(1, b"a")

    for _ in range(101):
        lab.tick(1)
        lab.settle()

    assert lab[1].role is not Role.LEADER
    assert any(lab[n].role is Role.LEADER for n in (2, 3))


@pytest.mark.parametrize(
    ("stuck", "is_indispensable", "stays"), [(3, False, False), (3, True, True), (1, True, False)]
)
def test_a_leader_that_cannot_commit_stays_only_if_indispensable_with_a_working_disk(
    stuck: int, is_indispensable: bool, stays: bool
) -> None:
    """The leader reaches only servers 2 and 3, and one of the three disks hangs. Continuing traffic
    from server 3, such as forwarded large writes, must not prevent it from stepping down.
    """
    lab = Lab(5)
    lab.elect(1)
    lab[1].set_indispensable(is_indispensable=is_indispensable)
    lab.hold(stuck)
    lab.propose(1, b"a")

    for _ in range(110):
        lab[1].receiving(NodeId(3), incarnation(3))
        lab.tick(1)
        lab.settle(4, 5)

    assert lab[1].is_leader is stays


def test_a_node_with_a_stuck_disk_does_not_campaign() -> None:
    """It could not make its vote durable."""
    lab = Lab(3)
    lab.hold(2)
    lab.feed(append(1, 2, 1, 1, 1, 1, 1))
    lab.tick(2, count=19)
    lab.feed(append(1, 2, 1, 2, 1, 1, 1))
    for _ in range(5):
        lab.tick(2, count=19)
        lab.feed(say(m.Heartbeat, 1, 2, 1, 1, 1, 1))

    lab.tick(2, count=60)

    assert lab[2].role is Role.FOLLOWER


def test_a_follower_applies_a_committed_entry_only_after_it_is_durable_locally() -> None:
    lab = Lab(3)
    lab.hold(2)
    lab.feed(append(1, 2, 1, 1, 1, 2, 1))

    before = list(lab.peers[2].applied)
    lab.release(2)

    assert (before, lab.peers[2].applied) == ([], [b"2@1"])


def test_replicated_entries_keep_their_original_terms() -> None:
    """§5.3: an entry keeps the term in which it was created, whichever leader replicates it."""
    lab = Lab(3)
    lab.start(1, term=3, log=log_of(2, 3))

    lab.elect(1)

    assert lab.peers[3].terms == [1, 2, 3, 4]
    assert lab.peers[3].storage.term(Index(2)) == Term(2)
