"""Decides what null and an empty list mean in a request's body.

Typed clients send these values for unset members, so they mean "unset". But a script whose
lookup has failed sends the same values, and ignoring them could erase data or skip a check. A
transaction therefore refuses them in some keys, such as ``version`` and the ``value`` of a set.
"""

from __future__ import annotations

from typing import Any, Final

from coord.server.http.common.schemas import Schema, resolved

_NEVER_EMPTY: Final = {
    "set": ("value", "version"),
    "delete": ("version",),
    "set-acl": ("acl", "version"),
    "check": ("version",),
    "compare": ("relation", "operand"),
}
"""For each transaction operation, the members in which null or [] must not mean "unset"."""


def drop_unset(found: dict[str, Any], schema: Schema, method: str) -> None:
    """Remove an object's optional members that are null, and its optional arrays that are empty.

    A PUT's ``value`` and the members in _NEVER_EMPTY are kept, so that the handler can refuse them.
    A null ``acl`` is kept too.
    """
    op = found.get("op")
    tested = _NEVER_EMPTY.get(op, ()) if isinstance(op, str) else ()
    kept = ("value",) if method == "PUT" else tested
    for key, part in schema.get("properties", {}).items():
        if key not in found or key in kept or key in schema["required"]:
            continue
        if key == "acl" and found[key] is None:
            # A create accepts a null ACL, and ``Inputs`` takes the key as a sign that a create
            # without a value is deliberate.
            continue
        if found[key] is None or (found[key] == [] and "items" in resolved(part)):
            del found[key]
