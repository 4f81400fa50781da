"""Resolves the ``inherit`` rules that apply cannot resolve while feature level 7 is held.

At that level, apply resolves only a transaction's last operations, against the tree before the
transaction. It also validates the copy, and widens shared entries for a caller without a login. A
rule stays in the write only if levels 7 and 8 agree on it, because the level may rise before the
write is applied. Any other rule is replaced by the ACL that level 8 would compute.

Level 7 has no condition on an ACL. The copy is therefore made after this server has caught up with
the leader, and made again if a parent's ACL has changed here before the write is proposed.
"""

from __future__ import annotations

from functools import lru_cache
from typing import TYPE_CHECKING, Any, Final

from coord.model import requests as rq
from coord.model.acl import CREATE, PERSONAL, Acl, load_in_steps, unpack
from coord.model.acl_validation import resolve_acl_in_steps
from coord.model.authorization import Who, acl_allows, caller_at, require_acl, role_allows
from coord.model.commands import ACL_ENTRIES_AT_ONCE
from coord.model.errors import InvalidAclError, NoNodeError, RequestError, TooLargeError
from coord.model.features import LEVEL_2
from coord.model.inherit_rules import CALLER, INHERITED, INHERITING_MAX, SCHEME
from coord.model.inheritance import (
    SHORT_BYTES_MAX,
    has_rule,
    operations_of,
    packed_copy,
    short_copy,
    source_of,
    too_long,
)
from coord.model.limits import WRITE_BYTES_MAX
from coord.model.steps import Steps, to_end
from coord.model.znode import CreateMode
from coord.node.gateway.writes.limits import SKIPPED
from coord.node.gateway.writes.quota_writes import SINGLE
from coord.store.apply.long_acls import pack_in_steps
from coord.store.tables.znode_record import pack_acl

if TYPE_CHECKING:
    from coord.node.gateway.writes.parent_acls import ParentAcls

_SEQUENTIAL: Final = frozenset(int(it) for it in CreateMode if it.is_sequential) | {rq.LOCK_WAITER}
_DECODED_WEIGHT: Final = 16
"""A decoded ACL takes about this many times the memory of its stored form."""
_EXACT_COPY: Final = (Acl(0, SCHEME, CALLER),)
_CHANGES_PARENT: Final = (rq.Create, rq.Delete, rq.SetAcl)
_OPERATION_ENTRIES: Final = 10
"""Resolving an operation costs as much as this many ACL entries."""


def needs_gateway(request: Any, parents: ParentAcls, who: Who) -> bool:
    """Whether a write has a rule that cannot be left to apply."""
    operations = operations_of(request)
    for at, it in enumerate(operations):
        if has_rule(it) and _for_apply(operations, at, parents, who) is None:
            return True
    return False


def with_rules_for_apply(request: Any, parents: ParentAcls, who: Who) -> Any:
    """Return the write to propose, if ``needs_gateway`` is false."""
    operations = operations_of(request)
    for at in range(len(operations))[-INHERITING_MAX:]:
        it = operations[at]
        if has_rule(it) and (rule := _for_apply(operations, at, parents, who)) != it.acl:
            assert rule is not None, "the write does not need the gateway"
            create = rq.Create(it.path, it.data, rule, it.mode, it.ttl_ms)
            if type(request) is not rq.Multi:
                return create
            operations = (*operations[:at], create, *operations[at + 1 :])
            request = rq.Multi(operations)
    return request


def _for_apply(
    operations: tuple[Any, ...], at: int, parents: ParentAcls, who: Who
) -> tuple[Acl, ...] | None:
    """The rule to log for the create at position ``at``, or None if the gateway must resolve it."""
    if at < len(operations) - INHERITING_MAX:
        return None
    rule: tuple[Acl, ...] = operations[at].acl
    parent = source_of(operations[at].path)
    if at and any(type(it) in _CHANGES_PARENT and it.path == parent for it in operations[:at]):
        return None
    packed = parents.packed(parent) or b""
    is_short = len(packed) <= SHORT_BYTES_MAX
    if packed and is_short and not _is_valid(packed):
        return None
    if rule != INHERITED or not PERSONAL.isdisjoint(dict(who)):
        return rule
    # This server's tree may be outdated, so the logged rule must be one that widens no entry.
    if not packed:
        return _EXACT_COPY
    if not is_short:
        return None
    may_create = acl_allows(parent, unpack(packed), CREATE, who)
    gains = may_create and short_copy(packed, rule[0], caller_at(parent, who)) != packed
    return None if gains else _EXACT_COPY


@lru_cache(maxsize=1_024)
def _is_valid(packed: bytes) -> bool:
    """Whether a short stored ACL passes validation. One that was imported may not."""
    acl = to_end(resolve_acl_in_steps(unpack(packed), (), is_zookeeper=False))
    return not isinstance(acl, str)


class Resolution:
    """The resolution of one write's rules."""

    def __init__(self, parents: ParentAcls, who: Who) -> None:
        self.read: dict[str, bytes | None] = {}
        """The stored ACLs that the result depends on, by path. None means a missing znode."""
        self._parents = parents
        self._who = who
        self._written: dict[str, bytes | tuple[Acl, ...] | None] = {}
        """The ACLs that the operations so far have set, by path. None means a deleted znode."""
        self._decoded: dict[bytes, tuple[Acl, ...]] = {}
        self._room = WRITE_BYTES_MAX

    def of(self, request: Any) -> Steps[Any]:
        """Return the write to propose. The other ACLs of ``request`` must be resolved already."""
        is_multi, operations = type(request) is rq.Multi, operations_of(request)
        done: list[Any] = []
        entries = 0
        for at, operation in enumerate(operations):
            acl = getattr(operation, "acl", ())
            if not has_rule(operation):
                self._note(operation, None if isinstance(acl, str) or not acl else acl)
                done.append(operation)
            else:
                try:
                    acl = yield from self._acl_at(operations, at)
                except RequestError as error:
                    refusal = rq.Refuse(error.code, str(error) if is_multi else f"{SINGLE}{error}")
                    return rq.Multi((*done, refusal, *[SKIPPED] * (len(operations) - at - 1)))
                done.append(operation._replace(acl=acl))
            entries += _OPERATION_ENTRIES + len(acl)
            if entries >= ACL_ENTRIES_AT_ONCE:
                entries = 0
                yield
        return rq.Multi(tuple(done)) if is_multi else done[0]

    def _acl_at(self, operations: tuple[Any, ...], at: int) -> Steps[tuple[Acl, ...] | str]:
        """The ACL field to log for a create with a rule. Raises the error that refuses it."""
        create = operations[at]
        rule = _for_apply(operations, at, self._parents, self._who)
        if rule is not None and (at + 1 == len(operations) or not has_rule(operations[-1])):
            return rule
        path = create.path + "0" if create.mode in _SEQUENTIAL else create.path
        if not role_allows(path, CREATE, self._who):
            # Apply checks roles before the ACL, and its error does not reveal whether the parent
            # exists. This message is seen only if the user gains the role meanwhile.
            return f"no role of this user grants write access to {path}"
        try:
            copy = yield from self._copy(create)
        except RequestError:
            if rule is None:
                raise
            return rule
        self._note(create, copy)
        if rule is not None:
            return rule
        self._spend(len(copy))
        if copy not in self._decoded:
            self._spend(_DECODED_WEIGHT * len(copy))
            self._decoded[copy] = yield from load_in_steps(copy)
        return self._decoded[copy]

    def _copy(self, create: Any) -> Steps[bytes]:
        parent = source_of(create.path)
        packed = yield from self._packed(parent)
        if packed is None:
            raise NoNodeError(f"the parent of {create.path} does not exist")
        if not packed:
            return b""
        require_acl(parent, (yield from load_in_steps(packed)), CREATE, self._who)
        caller = caller_at(parent, self._who)
        if len(packed) <= SHORT_BYTES_MAX:
            copy = short_copy(packed, create.acl[0], caller)
        else:
            copy = yield from packed_copy(packed, create.acl[0], caller)
        if copy is None:
            raise InvalidAclError(too_long(parent))
        return copy

    def _packed(self, path: str) -> Steps[bytes | None]:
        """The stored ACL that a znode has after the operations so far."""
        if path not in self._written:
            if path not in self.read:
                self.read[path] = self._parents.packed(path)
            return self.read[path]
        acl = self._written[path]
        if isinstance(acl, tuple):
            packed = (yield from pack_in_steps(iter(acl), len(acl), LEVEL_2)) or pack_acl(acl)
            self._written[path] = packed
            return packed
        return acl

    def _note(self, operation: Any, acl: bytes | tuple[Acl, ...] | None) -> None:
        is_sequential = type(operation) is rq.Create and operation.mode in _SEQUENTIAL
        if type(operation) in _CHANGES_PARENT and not is_sequential:
            self._written[operation.path] = acl

    def _spend(self, size: int) -> None:
        self._room -= size
        if self._room < 0:
            raise TooLargeError("write is too large with the ACLs that it inherits; split it")
