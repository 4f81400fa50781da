"""Checks that a client may change a quota, before its write enters the log.

The state machine does not make this check, and adding it there would give existing entries
different results in different releases. The gateway therefore replaces a denied write by a
transaction with a ``Refuse`` operation, which fails in every release. The transaction uses up the
write's sequence number, so the session's later writes are not rejected for a gap.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from coord.model import requests as rq
from coord.model.acl import OPEN
from coord.model.authorization import QUOTA_PREFIX, TreeView, Who, check_quota_write, quota_target
from coord.model.errors import NoAuthError
from coord.model.inherit_rules import INHERITED
from coord.model.steps import Steps

SINGLE: Final = "write denied: "
"""The message prefix that marks a ``Refuse`` as replacing a whole request, rather than one
operation of a transaction. The client then gets a plain error instead of a transaction's result."""
_SINGLE_FAILED: Final = f"operation 1 of 1 failed: {SINGLE}"


def affects_quota(request: Any) -> bool:
    """Whether a write may affect a quota, and so must pass through ``authorize``. This is a hot
    path."""
    kind = type(request)
    if kind is rq.Multi:
        paths = [getattr(it, "path", "") for it in request.operations]
        return QUOTA_PREFIX in "".join(paths) and any(map(_target, request.operations))
    if kind is rq.Close or not request.path.startswith(QUOTA_PREFIX):
        return False
    return _target(request) is not None


def _target(operation: Any) -> str | None:
    """Like ``quota_target``, but the default ACL counts as open, because it locks nobody out of a
    new znode who may use its parent."""
    is_default = type(operation) is rq.Create and operation.acl == INHERITED
    return quota_target(operation._replace(acl=OPEN) if is_default else operation)


def authorize(
    tree: Callable[[], TreeView], request: Any, who: Who
) -> Steps[tuple[Any, tuple[str, str] | None]]:
    """Return ``request`` if ``who`` may make its quota changes. Otherwise return a transaction in
    which a ``Refuse`` replaces the first denied operation. The second result is the (access, path)
    that the user's roles lack, or None."""
    is_multi = type(request) is rq.Multi
    operations = request.operations if is_multi else (request,)
    for at, operation in enumerate(operations):
        if _target(operation) is None:
            continue
        try:
            yield from check_quota_write(tree, operation, who)
        except NoAuthError as error:
            refusal = rq.Refuse(error.code, str(error) if is_multi else f"{SINGLE}{error}")
            return rq.Multi((*operations[:at], refusal, *operations[at + 1 :])), error.missing_grant
    return request, None


def single_denial(message: str) -> str | None:
    """Extract the reason from a failed transaction's error message if the message is marked with
    SINGLE. Otherwise return None."""
    return message.removeprefix(_SINGLE_FAILED) if message.startswith(_SINGLE_FAILED) else None
