"""Adapts jepsen-lite's reference model to the simulator's log, accounts and read operations."""

from __future__ import annotations

from typing import Any, Final

import msgpack

from jepsen_lite.replay import log
from jepsen_lite.replay.codes import (
    CHECK,
    CREATE,
    DELETE,
    MAY_CREATE,
    MAY_DELETE,
    MAY_READ,
    MAY_WRITE,
    MULTI,
    NO_AUTH,
    NO_NODE,
    NORMAL_ENTRY,
    OK,
    SET,
)
from jepsen_lite.replay.tree import Tree, _RefusedError
from jepsen_lite.replay.znode import Identities, permits
from tests.system.sim.accounts_model import Accounts
from tests.system.sim.history import Op

EVERYBODY: Final = ((31, "world", "anyone"),)
EDIT_ACCOUNTS: Final = 307
WRITE_PART: Final = 308
JOIN_PARTS: Final = 309
COUNT_SUBTREE: Final = 320
Answer = tuple[int, tuple[Any, ...]]
"""A reply, as (code, body)."""
_ROLE_NEEDS: Final = {CREATE: MAY_CREATE, DELETE: MAY_DELETE, SET: MAY_WRITE, CHECK: MAY_READ}
"""Maps each operation that the simulator's logged-in clients send to the permission that one of the
client's roles must grant."""


class TreeWithRoles(Tree):
    """A model tree that checks the writer's roles before any other condition of an operation."""

    def __init__(self, *, check_acls: bool) -> None:
        super().__init__(check_acls=check_acls)
        self.accounts = Accounts()
        self.writer: Identities = ()

    def stamp(self, wall_ms: int, who: Identities) -> None:
        super().stamp(wall_ms, who)
        self.writer = who

    def _operation(self, kind: int, session: int, args: tuple[Any, ...]) -> tuple[Any, ...]:
        wanted = _ROLE_NEEDS.get(kind)
        if wanted and not self.accounts.allows(self.writer, args[0], wanted):
            raise _RefusedError(NO_AUTH)
        return super()._operation(kind, session, args)


class Model(log.Model):
    """Extends jepsen-lite's reference model with null znode data, large writes that span several
    entries, user accounts, and the command that stands for a future release's feature in simulated
    upgrades (``upgrade.MARK``)."""

    no_ops = (*log.Model.no_ops, EDIT_ACCOUNTS, WRITE_PART, COUNT_SUBTREE, 399)
    tree: TreeWithRoles

    def __init__(self, *, check_acls: bool = True) -> None:
        super().__init__(check_acls=check_acls)
        self.tree = TreeWithRoles(check_acls=check_acls)
        self._parts: dict[tuple[int, int, int], list[bytes]] = {}
        """The parts of each large write, by (session, generation, seq)."""

    def apply(self, index: int, entry_kind: int, payload: bytes) -> log.Answer | None:
        """Apply an entry. A large write is logged as WRITE_PART entries, and takes effect at the
        JOIN_PARTS entry that follows them."""
        if entry_kind != NORMAL_ENTRY:
            return super().apply(index, entry_kind, payload)
        stamp, command = payload[:16], payload[16:]
        kind, session, generation, seq, _, _, *args = msgpack.unpackb(command, strict_map_key=False)
        if kind == EDIT_ACCOUNTS and args[1] == self.tree.accounts.version:
            self.tree.accounts = self.tree.accounts.edited(args[2])
        if kind in (WRITE_PART, JOIN_PARTS):
            row = self.sessions.get(session)
            parts = self._parts.setdefault((session, generation, seq), [])
            is_next = row is not None and (row.generation, row.last_seq + 1) == (generation, seq)
            if kind == WRITE_PART and is_next and args[0] == len(parts):
                parts.append(args[1])
            elif kind == JOIN_PARTS and args[0] == len(parts):
                payload = stamp + b"".join(parts)
            elif kind == JOIN_PARTS:
                payload = stamp + msgpack.packb((WRITE_PART, session, generation, seq, 0, None))
        return super().apply(index, entry_kind, payload)

    def _sequenced(
        self, kind: int, session: int, generation: int, seq: int, acked: int, args: tuple[Any, ...]
    ) -> log.Answer:
        if kind == MULTI:
            args = (tuple((part[0], *_without_null(part[0], part[1:])) for part in args[0]),)
        return super()._sequenced(kind, session, generation, seq, acked, _without_null(kind, args))


def _without_null(kind: int, args: tuple[Any, ...]) -> tuple[Any, ...]:
    return (args[0], args[1] or b"", *args[2:]) if kind in (CREATE, SET) else args


def answer_to(tree: Tree, op: Op) -> Answer:
    """Return the reply that the read ``op`` should get from the tree in its current state."""
    if op.kind == "ephemerals":
        (prefix,) = op.args
        owned = tree.owned.get(op.session, {})
        return OK, (sorted(path for path in owned if path.startswith(prefix)),)
    if op.kind == "multi_read":
        return OK, tuple(_part(tree, kind, path, op) for kind, path in op.args[0])
    if op.kind in ("descendants", "get_acl"):
        return _of_one(tree, op)
    return tree.read(op.kind, *op.args, who=op.who)


def _part(tree: Tree, kind: str, path: str, op: Op) -> tuple[Any, ...]:
    """Return the result of one operation of a multi-read. Unlike a separate ``children`` request,
    such an operation returns the names without a Stat."""
    code, body = tree.read(kind, path, who=op.who)
    return (code, *(body[:1] if kind == "children" else body))


def _of_one(tree: Tree, op: Op) -> Answer:
    (path,) = op.args
    node = tree.nodes.get(path)
    if node is None:
        return NO_NODE, ()
    if not permits(node.acl, MAY_READ, op.who):
        return NO_AUTH, ()
    if op.kind == "get_acl":
        return OK, (node.acl or EVERYBODY, node.stat())
    return OK, (sum(other.startswith(f"{path}/") for other in tree.nodes),)
