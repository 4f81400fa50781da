"""The names that the API knows, taken from the routes' schemas, and where each one belongs."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from difflib import get_close_matches
from typing import Any, Final, NamedTuple

from coord.server.http.common.params import BEARER_ADVICE, SEQUENCE, SESSION
from coord.server.http.common.schemas import KEYS_BY_OP, Schema, resolved

NAME_MAX: Final = 64
"""Unknown names are cut to this length before they are normalized or quoted."""
_SAFEGUARDS: Final = ("version", "dryrun", "guard", "token")
"""Options that protect a write. They are recognised even if mistyped."""
_OPTIONS: Final = frozenset({
    *_SAFEGUARDS, "acl", "check", "compare", "encoding", "exclude", "keepacls", "mode",
    "onlymissing", "operand", "password", "path", "permissions", "recursive", "ttlms", "value",
    "waitms",
})  # fmt: skip
"""Option names that ``advice`` objects to even if the route has no such option. Most other names
that a route does not take count as application data."""
_NOT_MISTAKES: Final = frozenset({"taken", "tokens", "versions"})


def _by_word(table: Mapping[str, str]) -> dict[str, str]:
    return {word: meaning for words, meaning in table.items() for word in words.split()}


_SYNONYMS: Final = _by_word({
    "ifmatch ifversion expectedversion prevversion aclversion": "version",
    "dry preview simulate validateonly": "dryrun",
    "fence fencingtoken": "token",
    "recurse": "recursive",
    "ttl": "ttlms",
    "wait": "waitms",
    "timeout": "timeoutms",
    "ephemeral sequential": "mode",
    "acls": "acl",
    "perms": "permissions",
    "base64": "encoding",
})  # fmt: skip
CONDITIONS: Final = frozenset({
    "cas", "prevvalue", "previndex", "modifyindex", "modrevision", "modifiedrevision", "revision",
    "exists", "compare",
})  # fmt: skip
_RELATIONS: Final = frozenset({"result", "operator", "comparison", "cmp", "rel", "not", "negate"})
"""Likely guesses for a comparison's ``relation`` key. Ignoring one would leave the default, =."""
_CONCEPTS: Final = _by_word({
    "prevexist ifnotexists ifnonematch": "POST /v1/nodes/{path} only creates, and PUT only sets",
    "ttlms timeoutms": (
        "for the lifetime of a session and what it holds, use timeout_ms in POST /v1/sessions,"
        " and for that of a znode, ttl_ms in the body of POST /v1/nodes/{path}"
    ),
    "acl": "PUT /v1/acl/{path} replaces an ACL, and POST /v1/nodes/{path} creates a znode with one",
    "mode makeparents": "it is an option of POST /v1/nodes/{path}",
    "token": BEARER_ADVICE,
    "session lease": (
        f"send a session's handle in the {SESSION} header; a znode ends with the session only if"
        ' it is created with "mode": "ephemeral"'
    ),
    "sequence": f"mode makes a znode sequential, and the {SEQUENCE} header numbers a write",
    "acquire release": "POST /v1/locks/{path} acquires a lock, and DELETE releases it",
})  # fmt: skip
"""Advice for names that users are likely to guess. Each text must be true on every route."""


class Route(NamedTuple):
    """What an ``Endpoint`` takes and returns."""

    method: str
    path: str
    query: Mapping[str, Schema]
    body: Schema
    answer: Schema
    is_lenient: bool
    is_numbered: bool


def folded(name: str) -> str:
    return name[:NAME_MAX].lower().replace("_", "").replace("-", "").replace(" ", "")


def accepted_by(route: Route) -> str:
    places = {"query": route.query, "body": route.body.get("properties", ())}
    lists = [f"{', '.join(names)} in the {place}" for place, names in places.items() if names]
    return f"this route takes {', and '.join(lists) or 'no options'}"


def _objects(schema: Schema, at: str = "") -> Iterator[tuple[str, Schema]]:
    """Yield (enclosing key, schema) for objects with ``properties``, recursively.
    ``additionalProperties`` is not searched."""
    schema = resolved(schema)
    if "properties" in schema:
        yield at, schema
        for key, part in schema["properties"].items():
            yield from _objects(part, key)
    for part in [schema["items"]] if "items" in schema else schema.get("anyOf", ()):
        yield from _objects(part, at)


def _places(route: Route) -> Iterator[tuple[str, str]]:
    """Each name that a route takes, with a description of its place."""
    for name in route.query:
        yield name, f"the query parameter {name}"
    for at, schema in _objects(route.body):
        for name in schema["properties"]:
            ops = [op for op, keys in schema.get(KEYS_BY_OP, {}).items() if name in keys]
            where = f"an entry of {at}" if at else "the body (application/json)"
            yield name, f"{name} in " + (f"a {' or '.join(ops)} operation" if ops else where)
        for op in schema.get(KEYS_BY_OP, ()):
            if op in {"guard", "check", "compare"}:
                yield op, f'an operation with "op": "{op}"'


class Vocabulary:
    """Gives advice on a key or parameter that a route does not take."""

    def __init__(self, routes: Collection[Route]) -> None:
        self.names: set[str] = set()
        """The names that non-GET routes accept: keys, parameters and operations like ``check``."""
        self._places: dict[str, list[tuple[Route, str]]] = {}
        for route in routes:
            for name, place in _places(route):
                self._places.setdefault(folded(name), []).append((route, place))
                if route.method != "GET":
                    self.names.add(name)
        self._replies = {
            (frozenset(schema["required"]), frozenset(schema["properties"]))
            for route in routes
            for _, schema in _objects(route.answer)
            if not self.names.issuperset(schema["required"])
        }
        """The (required keys, all keys) of each kind of response object. A kind is left out if all
        its required keys are in ``names``, because an ordinary request could then match it. A kind
        with ``stat`` is also listed as requiring only ``stat``."""
        self._replies |= {(frozenset({"stat"}), it) for _, it in self._replies if "stat" in it}

    def echoed(self, found: Mapping[str, Any]) -> set[str]:
        """The keys to tolerate if ``found`` looks like a response that the client sent back."""
        keys = {it for required, its in self._replies if required <= found.keys() for it in its}
        # Do not tolerate ``acl`` or a safeguard: the client may rely on it to protect the write.
        return keys - {"acl", *_SAFEGUARDS}

    def advice(self, name: str, route: Route, own: Collection[str] = ()) -> str | None:
        """Return what to send instead of ``name``, or None if it counts as application data.
        ``own`` lists the valid keys of the enclosing object."""
        word = self.meant(name)
        if word in _RELATIONS and "relation" in own:
            return "use relation, which is =, !=, < or >"
        if word == "value" and "op" in own and "value" not in own:
            return 'to test a value, use {"op": "compare", "field": "value", "operand": "text"}'
        if place := self._place(word, route, own):
            if word == "token":
                return f"{BEARER_ADVICE}; only for a lock's fencing number, use {place}"
            return f"use {place}"
        if word in CONDITIONS:
            place = self._place("version", route, own)
            if place is None:
                return accepted_by(route)
            # Explain version 0, because in Consul and etcd it means that the key must be missing.
            return (
                "to create a znode only if it is missing, use POST /v1/nodes/{path} or a create"
                f" operation; for a condition on an existing one, use {place} (0 matches a"
                " znode that was never changed) or a transaction's compare"
            )
        if (word, route.path) == ("dryrun", "/v1/revert/{path}"):
            return "GET /v1/revert/{path} is the preview, and changes nothing"
        if word in _CONCEPTS:
            return f"{_CONCEPTS[word]}; {accepted_by(route)}"
        # Do not suggest another route that takes this option, because it may be destructive.
        return accepted_by(route) if word in _OPTIONS else None

    def _place(self, word: str, route: Route, own: Collection[str]) -> str | None:
        for key in own:
            if folded(key) == word:
                return key
        for other, place in self._places.get(word, ()):
            if other == route and (word in _OPTIONS or " an entry " not in place):
                return place
        return None

    def meant(self, name: str) -> str:
        """The normalized name that a spelling, synonym or typing mistake stands for."""
        word = folded(name)
        if word in self._places or word in _SYNONYMS or word in _NOT_MISTAKES:
            return _SYNONYMS.get(word, word)
        similar = [it for it in _SAFEGUARDS if it[0] == word[:1] and abs(len(it) - len(word)) < 2]
        return next(iter(similar and get_close_matches(word, similar, 1, 0.8)), word)
