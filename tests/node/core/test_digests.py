"""DigestSamples compares the servers' state digests to find a replica that has diverged."""

from __future__ import annotations

from coord.model.errors import CorruptionError
from coord.node.core.digests import DigestSamples, Verdict
from coord.node.peers.messages import DigestSample
from coord.raft.types import Incarnation, Member, NodeId
from tests.support.node.single import Moved, NoPeers

OWN, B, C = NodeId(1), NodeId(2), NodeId(3)
VOTERS = [OWN, B, C]


def test_equal_digests_agree() -> None:
    samples = DigestSamples(OWN)

    verdicts = [samples.note(node, 4096, 7, VOTERS) for node in VOTERS]

    assert verdicts == [Verdict.AGREED] * 3


def test_a_server_that_differs_from_the_majority_gets_the_minority_verdict() -> None:
    for order in ([OWN, B, C], [B, C, OWN], [B, OWN, C]):
        samples = DigestSamples(OWN)
        said = {OWN: 1, B: 2, C: 2}

        verdicts = [samples.note(node, 4096, said[node], VOTERS) for node in order]

        assert verdicts[-1] is Verdict.MINORITY


def test_a_server_in_the_majority_ignores_a_differing_peer() -> None:
    """The differing peer detects the mismatch itself."""
    samples = DigestSamples(OWN)
    samples.note(B, 4096, 1, VOTERS)
    samples.note(OWN, 4096, 1, VOTERS)

    assert samples.note(C, 4096, 9, VOTERS) is Verdict.AGREED


def test_two_differing_digests_raise_no_alarm_while_the_third_is_missing() -> None:
    samples = DigestSamples(OWN)
    samples.note(OWN, 4096, 1, VOTERS)

    assert samples.note(B, 4096, 2, VOTERS) is Verdict.AGREED


def test_three_different_digests_give_the_split_verdict() -> None:
    """Without a majority, it is unknown which server is right."""
    samples = DigestSamples(OWN)
    samples.note(OWN, 4096, 1, VOTERS)
    samples.note(B, 4096, 2, VOTERS)

    assert samples.note(C, 4096, 3, VOTERS) is Verdict.SPLIT


def test_a_learner_does_not_count_towards_the_majority() -> None:
    samples = DigestSamples(OWN)
    learner = NodeId(9)
    samples.note(OWN, 4096, 1, VOTERS)
    samples.note(B, 4096, 2, VOTERS)

    assert samples.note(learner, 4096, 2, VOTERS) is Verdict.AGREED


def test_the_alarm_clears_once_all_voters_agree_at_a_later_index() -> None:
    """The diverged server has been repaired by then, so late samples of an earlier index are
    ignored.
    """
    moved = Moved(NoPeers(), tuple(Member(node, Incarnation(node)) for node in (B, C)))
    moved.run()
    node = moved.node
    alarms = []
    for index, said in ((4096, (1, 2, 3)), (8192, (7, 7, 7)), (4096, (1, 2, 9))):
        node.digests.share([(index, said[0])])
        for peer, digest in zip((B, C), said[1:], strict=True):
            node.peers.on_messages(peer, peer, [DigestSample(index, digest)])
            alarms.append(node.digest_alarm)

    assert alarms == [False, True, True, False, False, False]
    assert moved.fatal is None


def test_a_server_stops_if_its_newest_sample_differs_from_the_majority() -> None:
    """It would otherwise serve a wrong tree, and could send it to others as a snapshot."""
    moved = Moved(NoPeers(), tuple(Member(node, Incarnation(node)) for node in (B, C)))
    moved.run()
    node = moved.node
    for index, digest in ((4096, 1), (8192, 2)):
        assert moved.fatal is None
        moved.store.machine.digests.append((index, digest))
        node.digests.on_applied()
        for peer in (B, C):
            node.peers.on_messages(peer, peer, [DigestSample(index, 1)])

    assert isinstance(moved.fatal, CorruptionError)
