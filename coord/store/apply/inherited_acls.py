"""Replaces the ``inherit`` rules in a write with ACLs at feature level 7, before it is applied.

A rule sees the tree as it was before the whole transaction. At later levels, ``Tree.create``
resolves the rule.
"""

from __future__ import annotations

from typing import Any

from coord.model import requests
from coord.model.acl import UNPACED_BYTES_MAX, Acl, load_in_steps
from coord.model.acl_validation import resolve_acl_in_steps
from coord.model.errors import NoNodeError
from coord.model.inherit_rules import INHERITING_MAX
from coord.model.inheritance import inherited_acl, source_of
from coord.model.steps import Steps
from coord.store.apply.acl_copies import is_rule
from coord.store.apply.tree import Tree
from coord.store.tables.znode_record import packed_acl_of


def resolve_transaction(tree: Tree, operations: list[list[Any]]) -> Steps[None]:
    """Resolve the rules of a transaction, changing ``operations`` in place."""
    for operation in operations[-INHERITING_MAX:]:
        if operation[0] == requests.CREATE and is_rule(operation[3]):
            acl = yield from resolve_rule(tree, operation[1], operation[3][0], in_multi=True)
            if isinstance(acl, requests.Refuse):
                operation[:] = requests.REFUSE, *acl
            else:
                operation[3] = acl


def resolve_rule(tree: Tree, path: str, rule: list[Any], *, in_multi: bool) -> Steps[Any]:
    """Return the ACL field for a create of ``path``: a list of entries, or the error message for an
    invalid ACL. In a transaction, the result can also be a Refuse that replaces the create."""
    packed, parent = b"", None
    try:
        packed = packed_acl_of(tree.find(source_of(path))[1])
    except NoNodeError:
        pass
    else:
        parent = yield from load_in_steps(packed)
    who = tree.identities()
    copy = yield from inherited_acl(path, Acl(*rule), parent, who, in_multi=in_multi)
    if len(packed) > UNPACED_BYTES_MAX:
        yield  # The command is short, so a batch can hold hundreds that copy this ACL.
    if isinstance(copy, requests.Refuse):
        return copy
    acl = yield from resolve_acl_in_steps(copy, who, is_zookeeper=False)
    return acl if isinstance(acl, str) else list(acl)
