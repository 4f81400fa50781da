"""Errors for broken Raft invariants, and a check that, unlike ``assert``, is always on."""

from __future__ import annotations


class InvariantViolation(AssertionError):  # noqa: N818 (names the finding, not the error)
    """An invariant is broken. docs/internals/raft.md lists Raft's invariants by ``name``."""

    def __init__(self, name: str, detail: str) -> None:
        super().__init__(f"{name}: {detail}")
        self.name = name


class ForgottenEntryError(InvariantViolation):
    """The leader lacks an entry that this server knows to be committed. This can happen only if
    other servers have lost durable data: acknowledged entries, a term or a vote."""

    def __init__(self, index: int, term: int, leader: int, other_term: int) -> None:
        super().__init__(
            "committed-for-ever",
            f"entry {index} was committed on this server in term {term}, but the leader, server"
            f" {leader}, has an entry from term {other_term} at that index."
            " Other servers have lost log entries that they acknowledged,"
            " for example because a data directory was replaced with an older copy. This server"
            " keeps its data and does not follow the leader: see docs/operations/recovery.md",
        )


def require(condition: bool, name: str, detail: str) -> None:
    if not condition:
        raise InvariantViolation(name, detail)
