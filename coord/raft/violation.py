"""Errors for broken Raft invariants, and the check that raises them in production too."""

from __future__ import annotations


class InvariantViolation(AssertionError):  # noqa: N818 (names the finding, not the error)
    """A property of the protocol does not hold. ``name`` is stable."""

    def __init__(self, name: str, detail: str) -> None:
        super().__init__(f"{name}: {detail}")
        self.name = name


class ForgottenEntryError(InvariantViolation):
    """The leader lacks an entry that is committed here. It follows from no fault of this node: too
    many others have lost what they had acknowledged."""

    def __init__(self, index: int, term: int, leader: int, other_term: int) -> None:
        super().__init__(
            "committed-for-ever",
            f"entry {index} of term {term} was committed here, and the leader, node {leader}, has"
            f" another one, of term {other_term}. Other members have forgotten what they had"
            " acknowledged, as one does whose directory was put back from a copy. This node keeps"
            " what it has and does not follow them: see docs/operations/recovery.md",
        )


def require(condition: bool, name: str, detail: str) -> None:
    """Raise InvariantViolation unless ``condition`` holds."""
    if not condition:
        raise InvariantViolation(name, detail)
