"""A MembershipManager on a fake leader that accepts every change."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from coord.node.core.replacement import MembershipManager
from coord.raft import MembershipChange
from coord.raft.types import Incarnation, Index, Member, Membership, NodeId

MEMBERS = tuple(Member(NodeId(node), Incarnation(10 + node)) for node in (1, 2, 3))


class FakeRaft:
    """A Raft leader that accepts every membership change."""

    def __init__(self) -> None:
        self.membership = Membership(MEMBERS)
        self.proposed: list[Membership] = []
        self.caught_up: list[int] = []

    def statistics(self) -> SimpleNamespace:
        return SimpleNamespace(
            progress=[SimpleNamespace(id=node, caught_up=True) for node in self.caught_up]
        )

    def propose_membership(self, wanted: Membership) -> MembershipChange:
        self.proposed.append(wanted)
        return MembershipChange(wanted, 1, 1, Index(0), Index(1))


class FakeDriver:
    """The driver of a leader that accepts proposals."""

    def __init__(self) -> None:
        self.raft = FakeRaft()
        self.accepts_proposals = True

    def wake(self) -> None:
        """Do nothing. The real driver would schedule a flush."""


def make_manager() -> tuple[FakeRaft, MembershipManager]:
    """A manager on the leader, node 1."""
    driver: Any = FakeDriver()
    return driver.raft, MembershipManager(driver, NodeId(1))


def propose(manager: MembershipManager, change: Membership) -> list[int]:
    """Propose a change that must succeed, and return the ids of its members."""
    outcomes: list[Any] = []
    manager.propose(change, outcomes.append)
    assert outcomes == [None]
    return [member.id for member in change.members]


def hello(incarnation: int, peer: str = "new:1") -> dict[str, Any]:
    """The peer handshake of a server with an empty data directory that has chosen this cluster."""
    addresses = {"peer": peer, "client": "c:1", "http": ""}
    return {"incarnation": incarnation, "empty": True, "cluster_id": b"c", **addresses}
