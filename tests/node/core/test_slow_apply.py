"""A long command whose steps are slow leaves the event loop to others between them."""

from __future__ import annotations

import pytest

from coord.model import commands
from coord.model import requests as rq
from coord.model.accounts import EDITS_PER_STEP, KEY_PREFIX
from coord.model.features import LIMITS_LEVEL
from coord.node.core.applier import REST_MS_MAX, SLOW_STEP_MS
from tests.node.single import Peer, Single, create

CREATES = [create(f"/{number}") for number in range(1_000)]
LONG = [[rq.Multi(tuple(CREATES))]]
SHORT = [CREATES[at : at + 8] for at in range(0, len(CREATES), 8)]


@pytest.mark.uncompiled
@pytest.mark.parametrize(
    ("writes", "step_ms", "rest_ms"),
    [
        (LONG, SLOW_STEP_MS - 1, 0),
        (LONG, SLOW_STEP_MS, SLOW_STEP_MS),
        (LONG, 4 * REST_MS_MAX, REST_MS_MAX),
        (SHORT, REST_MS_MAX, 0),
    ],
)
def test_apply_rests_only_within_a_slow_command(writes, step_ms, rest_ms):
    """A small write waited for one such step at each of its hops."""
    single = Single()
    peers, applier, rests = [Peer(single) for _ in writes], single.node.driver.applier, set()
    assert [peer.connect().code for peer in peers] == [0] * len(peers)
    step, pause = applier._apply_step, applier._pause_apply

    def slow_step():
        single.hands.now_ms += step_ms
        return step()

    applier._apply_step = slow_step
    applier._pause_apply = lambda delay_ms: (rests.add(delay_ms), pause(delay_ms))
    xids = [peer.send(*own) for peer, own in zip(peers, writes, strict=True)]
    single.pass_ms(2_000)

    assert peers[-1].reply(xids[-1][-1]).code == 0
    assert max(rests) == rest_ms


@pytest.mark.uncompiled
def test_apply_does_not_rest_in_a_command_that_no_write_can_pass():
    """The lookahead stops at a feature level, so a rest would only make the write wait longer."""
    single = Single()
    single.node.driver.propose([commands.raise_feature_level(LIMITS_LEVEL)])
    peer, applier, rests = single.client(), single.node.driver.applier, []
    step, pause = applier._apply_step, applier._pause_apply

    def slow_step():
        single.hands.now_ms += REST_MS_MAX
        return step()

    applier._apply_step = slow_step
    applier._pause_apply = lambda delay_ms: (rests.append(delay_ms), pause(delay_ms))
    edits = [(KEY_PREFIX + b"token/%d" % it, None) for it in range(10 * EDITS_PER_STEP)]
    single.node.driver.propose([commands.edit_accounts(b"nonce", 0, edits)])
    single.node.driver.propose([commands.raise_feature_level(LIMITS_LEVEL)])
    (xid,) = peer.send(create("/a"))
    single.pass_ms(2_000)

    assert peer.reply(xid).code == 0
    assert len(rests) > 15
    assert not any(rests[3:])
    assert not applier.blocks_replies
