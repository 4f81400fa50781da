"""Reads a tree's metadata, and verifies that the tree's records match the metadata."""

from __future__ import annotations

from dataclasses import dataclass, fields
from typing import Any, Final, Self

from coord.model.decoding import checked_fields, unpack
from coord.model.errors import CorruptionError
from coord.raft.types import Index, Membership, Term
from coord.store.engine.kv import Environment, ReadTxn
from coord.store.tables.digest import digest_of
from coord.store.tables.schema import (
    CLUSTER,
    FORMAT_VERSION,
    MEMBERSHIP,
    SAMPLES,
    open_tables,
    unseal,
    verify,
)
from coord.store.tables.state import load_state

FIRST_HISTORY: Final = 1
"""The history id of a bootstrapped cluster, and of a joining server's empty tree. A restore or an
import chooses a random one, so that clients can detect that history was replaced."""


@dataclass(frozen=True, slots=True)
class TreeMetadata:
    """Everything that identifies a state of the tree."""

    layout: int
    """The version of the tree's storage layout."""
    cluster_id: bytes
    history_id: int
    index: Index
    term: Term
    membership: Membership
    """The membership as of ``index``."""
    digest: int

    def to_list(self) -> list[Any]:
        return [
            self.layout,
            self.cluster_id,
            self.history_id,
            self.index,
            self.term,
            self.membership.encode(),
            self.digest,
        ]

    @classmethod
    def from_list(cls, parts: list[Any]) -> Self:
        """Inverse of ``to_list``. Raises ValueError."""
        checked_fields(parts, int, bytes, int, int, int, bytes, int)
        layout, cluster_id, history_id, index, term, membership, digest = parts
        members = Membership.decode(membership)
        return cls(layout, cluster_id, history_id, index, term, members, digest)


def read_metadata(env: Environment, txn: ReadTxn) -> TreeMetadata:
    """Read the metadata that ``txn`` sees. Open the tables before beginning ``txn``.

    Raises CorruptionError, NewerFormatError.
    """
    tables = open_tables(env)
    state = load_state(txn, tables)
    if state is None:
        raise CorruptionError(f"{env.name}: table meta, state: missing; not a coord tree")
    cluster = txn.get(CLUSTER, None, tables.facts)
    members = txn.get(MEMBERSHIP, None, tables.facts)
    cluster_id, history_id, membership = b"", 0, Membership()
    try:
        if cluster is not None:
            body = unseal("facts", CLUSTER, cluster)
            cluster_id, history_id = checked_fields(unpack(body), bytes, int)
        if members is not None:
            membership = Membership.decode(unseal("facts", MEMBERSHIP, members))
    except ValueError as error:
        raise CorruptionError(
            f"{env.name}: table facts: cannot decode a record: {error}"
        ) from error
    return TreeMetadata(
        FORMAT_VERSION,
        cluster_id,
        history_id,
        Index(state.applied),
        Term(state.term),
        membership,
        state.digest,
    )


def check_records(env: Environment) -> None:
    """Raise CorruptionError unless all checksums, the digest and the total size are correct.

    Checksums alone would miss a page that has reverted to an older version, because its records are
    valid. A tree without a state record is new, and must be empty.
    """
    tables = open_tables(env)
    try:
        with env.read() as txn:
            state = load_state(txn, tables)
            found = digest_of(env, txn)
            samples = txn.get(SAMPLES, None, tables.meta)
    except env.damage as error:
        raise CorruptionError(f"{env.name}: {error}") from error
    if samples is not None:
        verify("meta", SAMPLES, samples)
    recorded = (state.digest, state.size) if state is not None else (0, 0)
    if found != recorded:
        raise CorruptionError(
            f"{env.name}: the records have digest {found[0]:016x} and {found[1]} bytes, "
            f"expected {recorded[0]:016x} and {recorded[1]}"
        )


def check_metadata(env: Environment, expected: TreeMetadata) -> None:
    """Raise CorruptionError unless the stored metadata and the digest recomputed from every record
    match ``expected``."""
    open_tables(env)
    with env.read() as txn:
        found = read_metadata(env, txn)
        digest, _ = digest_of(env, txn)
    for name in (field.name for field in fields(TreeMetadata)):
        promised, actual = getattr(expected, name), getattr(found, name)
        if promised != actual:
            raise CorruptionError(f"{env.name}: {name} is {actual!r}, described as {promised!r}")
    if digest != expected.digest:
        raise CorruptionError(
            f"{env.name}: the records have digest {digest:016x}, expected {expected.digest:016x}"
        )
