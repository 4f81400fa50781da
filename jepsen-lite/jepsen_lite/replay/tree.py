"""The znode tree of the reference model: writes, transactions and reads."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import replace
from typing import Any

from jepsen_lite.replay.codes import (
    BAD_VERSION,
    CHECK,
    COMPARE,
    COMPARE_FAILED,
    CREATE,
    CREATED,
    DATA,
    DELETE,
    DELETED,
    EPHEMERAL_MODES,
    GUARD,
    GUARD_FAILED,
    MAY_ADMIN,
    MAY_CREATE,
    MAY_DELETE,
    MAY_READ,
    MAY_WRITE,
    MULTI,
    NO_AUTH,
    NO_CHILDREN_FOR_EPHEMERALS,
    NO_NODE,
    NODE_EXISTS,
    NOT_EMPTY,
    NOT_TRIED,
    NOTHING,
    OK,
    QUOTA_EXCEEDED,
    REFUSE,
    SEQUENTIAL_MODES,
    SET,
    SET_ACL,
    TRANSACTION,
    WAITER_MODE,
)
from jepsen_lite.replay.foreign_contenders import REFUSING_LEVEL, intrudes
from jepsen_lite.replay.inheritance import IN_ORDER_LEVEL, inherited, is_rule
from jepsen_lite.replay.reserved import (
    CONFIG,
    QUOTA,
    READABLE,
    SYSTEM,
    charge,
    is_refused,
    published,
)
from jepsen_lite.replay.znode import (
    Identities,
    ModelChange,
    ModelNode,
    name_of,
    parent_path,
    permits,
    reserved,
)

_CONTENDER = re.compile(r"c-[0-9]{10}")


class _RefusedError(Exception):
    def __init__(self, code: int) -> None:
        super().__init__(code)
        self.code = code


class Tree:
    """The znodes after the entries applied so far."""

    def __init__(self, *, check_acls: bool = True) -> None:
        self._permits = permits if check_acls else lambda _acl, _wanted, _who: True
        self.nodes: dict[str, ModelNode] = {
            "/": reserved("zookeeper"),
            SYSTEM: reserved("config", "quota"),
            CONFIG: reserved(acl=READABLE),
            QUOTA: reserved(),
        }
        self.owned: dict[int, dict[str, None]] = {}
        """Open session → paths of its ephemerals, in the order of their creation."""
        self.changes: list[ModelChange] = []
        """The latest entry's changes. This class omits ACL changes and quota accounting."""
        self.hidden_at: dict[str, int] = {}
        """Path → the latest log index at which the znode changed and its ACL denied anonymous
        reads. Empty without ``check_acls``."""
        self.level = 1
        """The cluster's feature level."""
        self._zookeeper_sessions: set[int] = set()
        self._index = 0
        self._wall_ms = 0
        self._who: Identities = ()
        self._undo: _Undo | None = None

    def begin(self, index: int) -> None:
        self._index = index
        self.changes = []

    def stamp(self, wall_ms: int, who: Identities) -> None:
        self._wall_ms, self._who = wall_ms, who

    # --- sessions -------------------------------------------------------------------------------

    def open_session(self, session: int, client: str = "") -> None:
        self.owned[session] = {}
        if client == "zookeeper":
            self._zookeeper_sessions.add(session)

    def end_session(self, session: int) -> None:
        for path in list(self.owned[session]):
            self._remove(path)
        del self.owned[session]
        self._zookeeper_sessions.discard(session)

    # --- reserved znodes ------------------------------------------------------------------------

    def publish(self, membership: bytes) -> None:
        """Write a new membership to /zookeeper/config, if its server lines differ."""
        lines, node = published(membership), self.nodes[CONFIG]
        if node.data.rpartition(b"version=")[0] != lines:
            data = lines + b"version=%x" % self._index if lines else b""
            self._wall_ms = 0
            self._write(CONFIG, node, data)

    def amend(self, path: str, data: bytes) -> None:
        if self._undo is not None:
            self._undo.keep(path)
        self.nodes[path].data = data

    # --- writes ---------------------------------------------------------------------------------

    def attempt(
        self, kind: int, session: int, args: tuple[Any, ...]
    ) -> tuple[int, tuple[Any, ...]]:
        """Apply one write and return (code, body). A refused write changes nothing."""
        try:
            if kind == MULTI:
                return self._multi(session, tuple(map(self._without_rule, args[0])))
            return OK, self._operation(kind, session, args)
        except _RefusedError as refusal:
            return refusal.code, ()

    def _without_rule(self, operation: tuple[Any, ...]) -> tuple[Any, ...]:
        """Resolve an operation's ``inherit`` rule before its transaction begins, as at level 7. A
        parent that the same transaction creates therefore counts as missing."""
        if self.level >= IN_ORDER_LEVEL or operation[0] != CREATE or not is_rule(operation[3]):
            return operation
        _, path, data, (rule,), *rest = operation
        try:
            parent = self._existing(parent_path(path), MAY_CREATE)
        except _RefusedError as refusal:
            return REFUSE, refusal.code
        return CREATE, path, data, self._inherited(parent, rule), *rest

    def _inherited(self, parent: ModelNode, rule: Any) -> Any:
        return inherited(parent.acl, rule, self._who, self._permits, self.level)

    def _operation(self, kind: int, session: int, args: tuple[Any, ...]) -> tuple[Any, ...]:
        if kind == REFUSE:
            raise _RefusedError(args[0])
        handlers: dict[int, Callable[..., tuple[Any, ...]]] = {
            CREATE: self._create,
            DELETE: self._delete,
            SET: self._set,
            SET_ACL: self._set_acl,
            CHECK: self._check,
            COMPARE: self._compare,
            GUARD: self._guard,
        }
        return handlers[kind](session, *args)

    def _multi(
        self, session: int, operations: tuple[tuple[Any, ...], ...]
    ) -> tuple[int, tuple[Any, ...]]:
        undo = self._undo = _Undo(self)
        results: list[tuple[Any, ...]] = []
        for at, (kind, *args) in enumerate(operations):
            if kind != REFUSE:
                undo.remember(args[0])
            try:
                body = self._operation(kind, session, tuple(args))
            except _RefusedError as refusal:
                undo.restore()
                self.changes = []
                self._undo = None
                codes = [OK] * at + [refusal.code] + [NOT_TRIED] * (len(operations) - at - 1)
                return TRANSACTION, tuple((code,) for code in codes)
            if kind == CREATE:
                undo.created(body[0])
            results.append((OK, *body))
        self._undo = None
        self.pass_locks_on()
        return OK, tuple(results)

    def pass_locks_on(self) -> None:
        """Grant each lock that this entry released to the next waiter, if eligible, by creating the
        lock's ``holder`` znode. This models coord's ``lock_grants``, without its size limits."""
        deleted = sorted(change.path for change in self.changes if change.kind == DELETED)
        for path in deleted:
            lock, holder = self.nodes.get(parent_path(path)), f"{parent_path(path)}/holder"
            if lock is None or not _CONTENDER.fullmatch(name_of(path)) or holder not in deleted:
                continue
            queue = sorted(lock.names)
            if not queue or queue[0] <= name_of(path) or not all(map(_CONTENDER.fullmatch, queue)):
                continue
            first = self.nodes[f"{parent_path(path)}/{queue[0]}"]
            fits = not is_refused(self, holder, 1, len(first.data))
            if first.is_waiter and first.acl == lock.acl and fits:
                index, now = self._index, self._wall_ms
                node = ModelNode(first.data, first.acl, index, index, now, now)
                self._insert(holder, replace(node, owner=first.owner, pzxid=first.czxid), lock)

    def _existing(self, path: str, wanted: int, version: int = -1) -> ModelNode:
        node = self.nodes.get(path)
        if node is None:
            raise _RefusedError(NO_NODE)
        if not self._permits(node.acl, wanted, self._who):
            raise _RefusedError(NO_AUTH)
        if version not in (-1, node.version):
            raise _RefusedError(BAD_VERSION)
        return node

    def _create(
        self, session: int, path: str, data: bytes, acl: Any, mode: int, _ttl_ms: int
    ) -> tuple[Any, ...]:
        parent = self._existing(parent_path(path), MAY_CREATE)
        if is_rule(acl):
            acl = self._inherited(parent, acl[0])
        if mode in SEQUENTIAL_MODES:
            path = f"{path}{parent.created:010d}"
        if path in self.nodes:
            raise _RefusedError(NODE_EXISTS)
        if parent.owner:
            raise _RefusedError(NO_CHILDREN_FOR_EPHEMERALS)
        owner = session if mode in EPHEMERAL_MODES else 0
        is_checked = self.level >= REFUSING_LEVEL and owner in self._zookeeper_sessions
        if is_checked and intrudes(self.nodes, path):
            raise _RefusedError(NO_AUTH)
        if is_refused(self, path, 1, len(data)):
            raise _RefusedError(QUOTA_EXCEEDED)
        index, now = self._index, self._wall_ms
        node = ModelNode(data, acl, index, index, now, now, owner=owner, pzxid=index)
        if mode == WAITER_MODE:
            node.is_waiter, node.acl = True, parent.acl
        return path, self._insert(path, node, parent)

    def _insert(self, path: str, node: ModelNode, parent: ModelNode) -> bytes:
        self.nodes[path] = node
        parent.created += 1
        parent.names.add(name_of(path))
        parent.pzxid = self._index
        if node.owner:
            self.owned[node.owner][path] = None
        self._changed(CREATED, path, node, None, None)
        stat = node.stat()
        charge(self, path, 1, len(node.data))
        return stat

    def _delete(self, _session: int, path: str, version: int) -> tuple[Any, ...]:
        self._existing(parent_path(path), MAY_DELETE)
        node = self._existing(path, NOTHING, version)
        if node.children:
            raise _RefusedError(NOT_EMPTY)
        self._remove(path)
        return ()

    def _remove(self, path: str) -> None:
        node = self.nodes.pop(path)
        self._changed(DELETED, path, node, node.stat(), node.data)
        parent = self.nodes[parent_path(path)]
        parent.names.remove(name_of(path))
        parent.pzxid = self._index
        self.owned.get(node.owner, {}).pop(path, None)
        charge(self, path, -1, -len(node.data))

    def _set(self, _session: int, path: str, data: bytes, version: int) -> tuple[Any, ...]:
        node = self._existing(path, MAY_WRITE)
        more = len(data) - len(node.data)
        if is_refused(self, path, 0, more):
            raise _RefusedError(QUOTA_EXCEEDED)
        if version not in (-1, node.version):
            raise _RefusedError(BAD_VERSION)
        self._write(path, node, data)
        charge(self, path, 0, more)
        return (node.stat(),)

    def _write(self, path: str, node: ModelNode, data: bytes) -> None:
        prev_stat, prev_data = node.stat(), node.data
        node.data = data
        node.version += 1
        node.mzxid, node.mtime = self._index, self._wall_ms
        self._changed(DATA, path, node, prev_stat, prev_data)

    def _changed(
        self,
        kind: int,
        path: str,
        node: ModelNode,
        prev_stat: bytes | None,
        prev_data: bytes | None,
    ) -> None:
        stat, data = (None, None) if kind == DELETED else (node.stat(), node.data)
        hidden = not self._permits(node.acl, MAY_READ, ())
        if hidden:
            self.hidden_at[path] = self._index
        self.changes.append(ModelChange(kind, path, stat, data, prev_stat, prev_data, hidden))

    def _set_acl(self, _session: int, path: str, acl: Any, version: int) -> tuple[Any, ...]:
        node = self._existing(path, MAY_ADMIN)
        if version not in (-1, node.aversion):
            raise _RefusedError(BAD_VERSION)
        node.acl = acl
        node.aversion += 1
        if not self._permits(acl, MAY_READ, ()):
            self.hidden_at[path] = self._index
        return (node.stat(),)

    def _check(self, _session: int, path: str, version: int) -> tuple[Any, ...]:
        self._existing(path, MAY_READ, version)
        return ()

    def _compare(
        self, _session: int, path: str, what: str, relation: str, operand: Any
    ) -> tuple[Any, ...]:
        node = self.nodes.get(path)
        if what == "exists" and (node is None or self._permits(node.acl, MAY_READ, self._who)):
            value: Any = node is not None
        elif node is None:
            raise _RefusedError(COMPARE_FAILED)
        elif not self._permits(node.acl, MAY_READ, self._who):
            raise _RefusedError(NO_AUTH)
        else:
            value = {
                "value": node.data,
                "version": node.version,
                "mzxid": node.mzxid,
                "czxid": node.czxid,
                "children": node.children,
            }[what]
        holds = {
            "=": value == operand,
            "!=": value != operand,
            "<": value < operand,
            ">": value > operand,
        }[relation]
        if not holds:
            raise _RefusedError(COMPARE_FAILED)
        return ()

    def _guard(self, _session: int, path: str, token: int) -> tuple[Any, ...]:
        node = self.nodes.get(path)
        if node is None or node.mzxid != token or node.owner not in self.owned:
            raise _RefusedError(GUARD_FAILED)
        return ()

    def reap(self, path: str, mzxid: int, pzxid: int) -> bool:
        node = self.nodes.get(path)
        if node is None or node.children or (node.mzxid, node.pzxid) != (mzxid, pzxid):
            return False
        self._remove(path)
        return True

    # --- reads ----------------------------------------------------------------------------------

    def read(
        self, kind: str, path: str, *page: Any, who: Identities = ()
    ) -> tuple[int, tuple[Any, ...]]:
        """Read the current state and return (code, body). For a paged list of children, ``page``
        holds the name to start after and the limit."""
        node = self.nodes.get(path)
        if kind == "sync":
            return OK, (path,)
        if node is None:
            return NO_NODE, ()
        if not self._permits(node.acl, MAY_READ, who):
            return NO_AUTH, ()
        if kind == "get":
            return OK, (node.data, node.stat())
        if kind == "exists":
            return OK, (node.stat(),)
        assert kind == "children", kind
        names = sorted(node.names)
        if not page:
            return OK, (names, node.stat())
        after, limit = page
        behind = [name for name in names if name > after]
        return OK, (behind[:limit], node.stat(), len(behind) > limit)


class _Undo:
    """The state needed to roll back a transaction."""

    def __init__(self, tree: Tree) -> None:
        self._tree = tree
        self._nodes: dict[str, ModelNode | None] = {}
        self._owned = {session: dict(paths) for session, paths in tree.owned.items()}
        self._hidden_at = dict(tree.hidden_at)

    def remember(self, path: str) -> None:
        """Save a znode and its parent before an operation changes them."""
        for changed in (path, parent_path(path)):
            if changed not in self._nodes:
                node = self._tree.nodes.get(changed)
                self._nodes[changed] = None if node is None else replace(node)

    def keep(self, path: str) -> None:
        """Save a znode before quota accounting changes it."""
        if path not in self._nodes:
            self._nodes[path] = replace(self._tree.nodes[path])

    def created(self, path: str) -> None:
        """Record a created znode under its final path, which may have a sequence number."""
        self._nodes.setdefault(path, None)

    def restore(self) -> None:
        for path, node in self._nodes.items():
            if node is None:
                self._tree.nodes.pop(path, None)
            else:
                self._tree.nodes[path] = node
        # Repair the sets of child names. To save copying, a saved znode shares its set with the
        # live znode, so the transaction has changed both.
        for path, node in self._nodes.items():
            parent = self._tree.nodes.get(parent_path(path))
            if parent is not None and node is None:
                parent.names.discard(name_of(path))
            elif parent is not None and path != "/":
                parent.names.add(name_of(path))
        self._tree.owned = self._owned
        self._tree.hidden_at = self._hidden_at
