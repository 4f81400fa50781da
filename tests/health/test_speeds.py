"""Which followers are slow, and when the leader has a rival: a voter that would lead faster."""

from __future__ import annotations

from itertools import permutations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coord.health.meters import LinkMeter
from coord.health.speeds import LinkSpeed, Speeds, Survey

FAST = LinkSpeed(1, 60_000)
TWO_MBIT = 250


def survey(voters=3, usual=FAST, links=None, syncs=None, unheard=()):
    """Server 1 leads. ``links`` overrides the speed that one end measures, and None removes it."""
    ids = range(1, voters + 1)
    views = dict.fromkeys(permutations(ids, 2), usual) | (links or {})
    speeds = {
        node: Speeds(
            (syncs or {}).get(node, 1),
            {to: view for (frm, to), view in views.items() if frm == node and view},
        )
        for node in ids
        if node not in unheard
    }
    return Survey(1, ids, speeds)


def of(node, view, peers=(1, 2, 3)):
    """Both ends' views of the links between ``node`` and ``peers``."""
    return {pair: view for it in peers if it != node for pair in ((node, it), (it, node))}


def clogged(rate, waited_ms=2_000):
    return LinkSpeed(waited_ms, rate, rate * waited_ms)


def rival(found, stuck_ms=0, tolerated_ms=0, unfit=()):
    result = found.rival(stuck_ms, tolerated_ms, unfit)
    return result and result.id


@pytest.mark.parametrize(
    "slow",
    [
        survey(links=of(1, clogged(TWO_MBIT))),
        survey(links={(2, 1): LinkSpeed(80, 500), (3, 1): LinkSpeed(80, 500)}),
        survey(syncs={1: 200}),
        survey(5, links=of(1, clogged(TWO_MBIT), range(1, 6)) | of(5, None, range(1, 6))),
    ],
    ids=["link", "CPU, which only the others notice", "disk", "link, and one of five is down"],
)
def test_a_fit_follower_is_chosen_to_replace_a_slow_leader(slow):
    assert rival(slow) == 2
    assert rival(slow, unfit={2}) == 3


@pytest.mark.parametrize(
    ("voters", "syncs", "unheard", "linked", "can_commit"),
    [
        (3, {}, (), (2, 3), True),
        (3, {2: 1_500}, (), (2, 3), False),
        (5, {2: 1_500}, (), (2, 3, 4, 5), True),
        (5, {2: 1_500, 3: 1_500}, (), (2, 3, 4, 5), False),
        (2, {}, (), (2,), False),
        pytest.param(3, {}, (2, 3), (2, 3), True, id="old releases"),
        pytest.param(3, {}, (2, 3), (), True, id="isolated"),
        pytest.param(3, {}, (3,), (2,), True, id="only the other voter reaches it"),
    ],
)
def test_the_other_voters_can_commit_if_a_majority_is_not_known_to_stall(
    voters, syncs, unheard, linked, can_commit
):
    found = survey(voters, syncs=syncs, unheard=unheard)
    assert found.commits_without_leader(2_000, linked) == can_commit


@pytest.mark.parametrize(
    ("waited_ms", "linked", "can_commit"),
    [(900, (2, 3), True), (1_100, (2, 3), False), (1_100, (2, 3, 4), True)],
    ids=["briefly silent", "both frozen", "one still answers this server"],
)
def test_voters_that_answer_no_pings_for_a_second_cannot_commit(waited_ms, linked, can_commit):
    """In their last reports, servers 4 and 5 still reach each other."""
    silent = {(asker, it): LinkSpeed(waited_ms, 0) for asker in (1, 2, 3) for it in (4, 5)}
    assert survey(5, links=silent).commits_without_leader(2_000, linked) == can_commit


def test_the_evidence_against_a_slow_leader_contains_the_measurements():
    found = survey(links=of(1, clogged(TWO_MBIT)), syncs={1: 7}).rival(1_500, 0, ())

    for fact in ("server 2 takes 2000 ms", "syncs in 7 ms", "nothing for 1500 ms"):
        assert fact in found.evidence


@given(
    voters=st.sampled_from([2, 3, 4, 5]),
    latency_ms=st.integers(0, 300),
    rate=st.integers(1, 100_000),
    queued_ms=st.integers(0, 60_000),
    sync_ms=st.integers(0, 5_000),
    is_shared=st.booleans(),
)
def test_long_queues_are_no_reason_to_change_the_leader_if_all_servers_are_equal(
    voters, latency_ms, rate, queued_ms, sync_ms, is_shared
):
    ids = range(1, voters + 1)
    load = -(-rate * queued_ms // (voters - 1 if is_shared else 1))
    busy = of(1, LinkSpeed(latency_ms + queued_ms, rate, load), ids)
    equal = survey(voters, LinkSpeed(latency_ms, rate), busy, dict.fromkeys(ids, sync_ms))

    assert rival(equal, stuck_ms=queued_ms) is None


@pytest.mark.parametrize(
    "found",
    [
        survey(links=of(3, clogged(TWO_MBIT)) | of(3, LinkSpeed(1, TWO_MBIT), [2])),
        survey(links=of(3, clogged(TWO_MBIT)) | of(3, LinkSpeed(1, 0), [2])),
        survey(links=of(3, None), unheard=[3]),
        survey(syncs={3: 5_000}),
        survey(links=of(2, None, [3])),
    ],
    ids=["slow link", "wrong MTU", "down", "disk", "link between followers"],
)
def test_a_faulty_follower_is_no_reason_to_change_the_leader(found):
    assert rival(found) is None


def test_the_leader_is_kept_if_there_is_no_majority_without_it():
    """Its commits may wait for a follower that is catching up."""
    assert rival(survey(links=of(3, None), unheard=[3]), stuck_ms=60_000) is None


def test_stuck_commits_are_a_reason_to_change_the_leader_even_if_all_speeds_are_normal():
    assert rival(survey(), stuck_ms=2_000) == 2


@pytest.mark.parametrize(("view", "unheard"), [(clogged(TWO_MBIT), []), (None, [3])])
def test_if_the_leaders_link_to_one_follower_is_bad_the_other_follower_is_chosen(view, unheard):
    assert rival(survey(links=of(1, view, [3]), unheard=unheard)) == 2


def test_the_leader_is_replaced_only_if_its_delay_far_exceeds_the_tolerated_delay():
    assert rival(survey(links=of(1, LinkSpeed(90, 1_000))), tolerated_ms=80) is None
    assert rival(survey(links=of(1, LinkSpeed(900, 1_000))), tolerated_ms=80) == 2


def test_a_follower_is_slow_if_its_disk_or_all_of_its_links_are_slow():
    assert survey().slow_followers({}) == {}
    assert survey(links=of(1, clogged(TWO_MBIT), [3])).slow_followers({}) == {}
    assert "850 ms" in survey(syncs={3: 850}).slow_followers({})[3]
    assert list(survey(links=of(2, LinkSpeed(1, TWO_MBIT))).slow_followers({})) == [2]


@pytest.mark.parametrize("voters", [[2], [2, 3]])
def test_no_replacement_is_chosen_for_a_leader_that_is_being_removed(voters):
    """It leads until its removal has committed, and then steps down by itself."""
    speeds = survey(links=of(1, clogged(TWO_MBIT))).speeds

    assert rival(Survey(1, voters, speeds), stuck_ms=2_000) is None


def test_the_leader_is_kept_if_every_candidate_also_has_a_slow_link():
    links = of(1, clogged(TWO_MBIT), [5])
    assert rival(survey(5, links=links)) == 2

    for follower in (2, 3):
        links |= of(follower, LinkSpeed(1, TWO_MBIT), [4])
    assert rival(survey(5, links=links)) is None


def test_the_leaders_slow_link_to_a_voter_is_no_reason_to_choose_that_voter():
    """The link would be as slow in the other direction."""
    assert rival(survey(links=of(1, clogged(TWO_MBIT), [3])), unfit={2}) is None


def test_a_long_queue_on_a_fast_link_is_no_reason_to_change_the_leader():
    """The follower on that link may be catching up."""
    assert rival(survey(links=of(1, clogged(FAST.bytes_per_ms), [3]))) is None


@pytest.mark.parametrize(
    "found",
    [survey(5, syncs={3: 850}), survey(5, links=of(3, LinkSpeed(1, TWO_MBIT), range(1, 6)))],
    ids=["disk", "link"],
)
def test_is_outclassed_is_true_only_for_the_voter_with_a_slow_disk_or_link(found):
    assert [it for it in (2, 3, 4, 5) if found.is_outclassed(it, gone=1)] == [3]


@pytest.mark.parametrize(
    "found",
    [survey(syncs={3: 850}), survey(links=of(2, None, [3])), survey(unheard=[2, 3])],
    ids=["each needs the slow disk", "no majority is left", "nothing is known"],
)
def test_is_outclassed_is_false_if_no_other_voter_would_be_a_faster_leader(found):
    assert not any(found.is_outclassed(it, gone=1) for it in (2, 3))


@pytest.mark.parametrize(
    ("trips_ms", "rate", "is_slow"),
    [
        pytest.param([70, 72, 74], 230, False, id="distant"),
        pytest.param([320], 25, False, id="very-distant"),
        pytest.param([1] + [70] * 60, 230, False, id="rerouted"),
        pytest.param([70], 30, True, id="distant-and-narrow"),
        pytest.param([70, 400, 400], 230, True, id="distant-and-congested"),
        pytest.param([60, 2, 40, 70], 230, True, id="short-of-cpu"),
        pytest.param([700], 230, True, id="beyond-any-distance"),
    ],
)
def test_distance_alone_does_not_make_a_follower_slow(trips_ms, rate, is_slow):
    meter = LinkMeter()
    for at, trip_ms in enumerate(trips_ms):
        meter.answered(meter.send(at * 1_700, 0, 0), at * 1_700 + trip_ms, 0)
    links, distances = of(3, LinkSpeed(trips_ms[-1], rate)), {3: meter.distance_ms()}

    assert bool(survey(links=links).slow_followers(distances)) == is_slow
    assert list(survey(links=links, syncs={3: 200}).slow_followers(distances)) == [3]


def test_a_leader_with_a_blocked_link_to_a_healthy_voter_is_replaced():
    """The leader's fast link to a slow voter must not offset this, or the clients of the healthy
    voter would keep waiting.
    """
    slow_voter = of(5, LinkSpeed(2_300, 125), (2, 3, 4))

    assert rival(survey(5, links=slow_voter)) is None
    assert rival(survey(5, links=slow_voter | of(1, clogged(125), [4]))) in (2, 3)


def test_slow_successors_excludes_the_chosen_rival_even_if_an_unfit_voter_is_faster():
    def link(*ends):
        return LinkSpeed(900 if 1 in ends else 1 if 2 in ends else 40, 100_000)

    voters = [1, 2, 3, 4, 5]
    speeds = {a: Speeds(1, {b: link(a, b) for b in voters if b != a}) for a in voters}
    found = Survey(1, voters, speeds)

    assert found.slow_successors(found.rival(0, 0, {2})) == {4, 5}
    assert found.slow_successors(None) == set()
