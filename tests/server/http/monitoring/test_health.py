"""The readiness checks, and the reason that each reports when it fails."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from coord.model.errors import StorageError
from coord.node.access import NodeAccess
from coord.node.core.applier import APPLY_RETRY_MS
from coord.raft.types import NO_NODE, MemberRole, Membership
from coord.server.http.monitoring.health import readiness
from tests.support.node.failing_apply import LEAVE_MS, fails_with
from tests.support.node.single import Single, create


def not_ok(single: Single) -> dict[str, str]:
    """The messages of the failed checks, by name."""
    return {
        check.name: check.says for check in readiness(NodeAccess(single.node)) if not check.is_ok
    }


def test_a_leader_that_serves_is_ready() -> None:
    single = Single()

    assert [check.name for check in readiness(NodeAccess(single.node))] == [
        "serving", "quorum", "caught-up", "digest", "disk",
    ]  # fmt: skip
    assert not not_ok(single)


def _drain(single: Single, _: pytest.MonkeyPatch) -> None:
    single.node.drain()


def _alarm(single: Single, _: pytest.MonkeyPatch) -> None:
    single.node.digests.alarm = True


def _cut_off(single: Single, _: pytest.MonkeyPatch) -> None:
    single.node.gateway.liveness.is_cut_off = True


def _leaderless(single: Single, patch: pytest.MonkeyPatch) -> None:
    patch.setattr(type(single.node.raft), "live_leader", NO_NODE)


def _without_evidence(single: Single, _: pytest.MonkeyPatch) -> None:
    single.hands.now_ms += 60_000


def _listed(single: Single, patch: pytest.MonkeyPatch, **changed: Any) -> None:
    me = replace(single.membership.members[0], **changed)
    patch.setattr(type(single.node.raft), "membership", Membership((me,)))


def _joining(single: Single, patch: pytest.MonkeyPatch) -> None:
    _listed(single, patch, role=MemberRole.JOINING)


def _wiped(single: Single, patch: pytest.MonkeyPatch) -> None:
    _listed(single, patch, incarnation=single.store.incarnation - 1)


@pytest.mark.parametrize(
    ("cause", "name", "says"),
    [
        (_drain, "serving", "stopping"),
        (_leaderless, "quorum", "an election is under way"),
        (_cut_off, "quorum", "has not confirmed"),
        (_without_evidence, "caught-up", "was last up to date 60."),
        pytest.param(_joining, "caught-up", "not a full member", marks=pytest.mark.uncompiled),
        pytest.param(_wiped, "caught-up", "not a full member", marks=pytest.mark.uncompiled),
        (_alarm, "digest", "differ"),
    ],
)
def test_each_fault_fails_exactly_one_readiness_check_with_a_reason(
    cause: Callable[[Single, pytest.MonkeyPatch], None],
    name: str,
    says: str,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    single = Single()

    cause(single, monkeypatch)

    failed: dict[str, Any] = not_ok(single)
    assert list(failed) == [name]
    assert says in failed[name]


@pytest.mark.parametrize(("kind", "other"), [("disk", "quota"), ("quota", "disk")])
def test_a_full_disk_or_quota_is_reported_but_the_server_stays_ready(
    monkeypatch: pytest.MonkeyPatch, kind: str, other: str
) -> None:
    """Otherwise an exhausted quota would make all servers unready, and no client could
    delete data.
    """
    single = Single()

    monkeypatch.setattr(type(single.store), "writes_allowed", lambda _: False)
    monkeypatch.setattr(single.store.space, "is_over_quota", lambda: kind == "quota")
    single.store.space.reason, single.store.space.disk_is_short = "figures", kind == "disk"

    assert not not_ok(single)
    says = readiness(NodeAccess(single.node))[-1].says
    assert kind in says
    assert other not in says


def test_a_plain_learner_is_ready(monkeypatch: pytest.MonkeyPatch) -> None:
    """Unlike a joining server, a permanent learner is not waiting to become a voter."""
    single = Single()

    _listed(single, monkeypatch, role=MemberRole.LEARNER)

    assert not not_ok(single)


@pytest.mark.uncompiled
def test_a_node_is_not_ready_while_its_tree_cannot_be_written(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    single = Single()
    client = single.client()
    with monkeypatch.context() as patch:
        patch.setattr(single.store.machine, "apply_steps", fails_with(StorageError("EIO")))
        client.send(create("/a"))
        single.pass_ms(LEAVE_MS + 100)
        assert "writes are stalled" in not_ok(single)["disk"]
    single.pass_ms(APPLY_RETRY_MS)
    assert "disk" not in not_ok(single)
