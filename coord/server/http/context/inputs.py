"""Checks a request against its route's schemas, so that the client notices its mistakes.

An unknown query parameter is refused. An unknown body key is refused if it looks like a
value, a condition or an option, unless a refusal could do harm. Tolerated keys are reported in
the response's ``ignored`` member. The handlers check the values of known parameters and keys.
"""

from __future__ import annotations

import json
import re
from typing import Any, Final

from aiohttp import web

from coord.model.acl_syntax import digest_complaint
from coord.model.errors import BadArgumentsError
from coord.model.steps import Steps
from coord.server.http.common.empty_members import drop_unset
from coord.server.http.common.logins import CSRF, USER
from coord.server.http.common.params import BEARER_ADVICE, FLAGS, SEQUENCE, SESSION, media_type_of
from coord.server.http.common.schemas import KEYS_BY_OP, MODE, STORED, Schema, resolved
from coord.server.http.common.session_ids import SESSION_IDS
from coord.server.http.context.vocabulary import (
    CONDITIONS,
    NAME_MAX,
    Route,
    Vocabulary,
    accepted_by,
    folded,
)

LISTED_MAX: Final = 20
_ITEMS_AT_ONCE: Final = 200
_TO_STORE_JSON: Final = (
    'send {"value": "text"}; to store a JSON document as it is, PUT it with'
    " Content-Type: application/octet-stream"
)
_TO_HASH: Final = 'use `coord acl digest`, or "id": "USER" with "password" in PUT /v1/acl/{path}'
_DEFAULTS: Final = {"version": -1, "mode": "persistent", "encoding": "utf-8", "relation": "="}
_WRAPPERS: Final = frozenset(
    {"options", "opts", "params", "query", "if", "condition", "conditions", "preconditions"}
)
"""Unknown keys under which a client may have nested its options. Their contents are checked."""
_AMBIGUOUS: Final = frozenset({"version", "revision", "release", "token"})
"""Keys that may name either a condition or unrelated data, such as a build name or a proxy's token.
As unknown keys, they are ignored if they hold text that is not an integer."""
_WRITE_CONDITIONS: Final = frozenset({"version", "guard", "token", "prevexist", *CONDITIONS})
_ZERO_IS_UNSET: Final = frozenset({"revision", "compare"})
_INTEGER: Final = re.compile(r"\s*-?\d+\s*")

_OWN_HEADERS: Final = frozenset(it.lower() for it in (SESSION, SESSION_IDS, SEQUENCE, CSRF, USER))
_CONDITION: Final = "to write conditionally, use the query parameter version or a transaction"
_REFUSED_HEADERS: Final = {
    "if-match": _CONDITION,
    "if-unmodified-since": _CONDITION,
    "if-none-match": "POST /v1/nodes/{path} creates a znode only if it is missing",
    "content-range": "a value is always replaced as a whole",
    "x-http-method-override": "send the request with that method",
}
_IGNORED_HEADERS: Final = {
    "idempotency-key": f"to retry safely, use {SEQUENCE}",
    "x-consul-token": BEARER_ADVICE,
}
_GUESSED_HEADER: Final = re.compile(r"(?:x-)?(?:coord[-_](.+)|(dry[-_]?run))")
_FORM: Final = "application/x-www-form-urlencoded"
_ETCD_CONDITIONS: Final = frozenset({b"prevExist", b"prevIndex", b"prevValue"})
_ETCD_FIELDS: Final = _ETCD_CONDITIONS | {b"value", b"ttl", b"dir", b"refresh"}
_WRAPPED: Final = re.compile(
    rb'(?:^|&)(?:%b)=|^\s*\{[^{]*"value"\s*:' % b"|".join(sorted(_ETCD_FIELDS))
)
_SNIFFED_BYTES: Final = 4_096


class Inputs:
    """Checks one request's input. A refusal raises BadArgumentsError."""

    def __init__(self, vocabulary: Vocabulary, route: Route, request: web.Request) -> None:
        self._vocabulary = vocabulary
        self._route = route
        self._request = request
        self.remarks: dict[str, list[str]] = {}
        """The ``warnings`` and ``ignored`` lists to add to a successful JSON response."""

    def warn(self, text: str) -> None:
        self._remark("warnings", text)

    def _remark(self, kind: str, text: str) -> None:
        found = self.remarks.setdefault(kind, [])
        if len(found) < LISTED_MAX and text not in found:
            found.append(text)

    def check_query(self) -> None:
        first: dict[str, str | bool] = {}
        for name, text in self._request.query.items():
            if name not in self._route.query:
                advice = self._vocabulary.advice(name, self._route) or accepted_by(self._route)
                raise BadArgumentsError(f"unknown query parameter {name[:NAME_MAX]!r}; {advice}")
            kind = self._route.query[name].get("type")
            meaning = FLAGS.get(text.lower(), text) if kind == "boolean" else text
            if first.setdefault(name, meaning) != meaning and kind != "array":
                raise BadArgumentsError(f"the query parameter {name} has two different values")
        for name, meaning in first.items():
            # Warn of "name=" in a write, because it may come from an unset shell variable. It is
            # not refused, because some libraries encode a parameter without a value that way.
            is_empty = f"&{name}=&" in f"&{self._request.rel_url.raw_query_string}&"
            if is_empty and self._route.method != "GET":
                taken = "true" if meaning is True else "unset"
                self.warn(f"the empty query parameter {name} was taken as {taken}")

    def check_headers(self) -> None:
        """Refuse conflicting Coord headers, and unsupported headers that would change a write."""
        headers = self._request.headers
        for name, text in headers.items():
            key, advice = name.lower(), None
            if key in _OWN_HEADERS:
                if headers.getone(name) != text:
                    raise BadArgumentsError(f"the header {name} has two different values")
            elif key in _IGNORED_HEADERS:
                self.warn(f"the header {name} was ignored; {_IGNORED_HEADERS[key]}")
            elif key in _REFUSED_HEADERS and not self._is_implied(key, text):
                advice = _REFUSED_HEADERS[key] if text else None
                self._remark("ignored", name)
            elif guess := _GUESSED_HEADER.fullmatch(key):
                value = FLAGS.get(text.lower(), text) if guess[2] else text
                advice = self._objection(guess[1] or guess[2], value, {}, {})
                self._remark("ignored", name[:NAME_MAX])
            if advice:
                raise BadArgumentsError(f"the header {name[:NAME_MAX]} is not supported; {advice}")
        if SEQUENCE in headers and not self._route.is_numbered:
            self.warn(f"the header {SEQUENCE} was ignored, because this route is not numbered")

    def _is_implied(self, header: str, text: str) -> bool:
        """Whether the route is known to do what the header asks for anyway."""
        method = self._route.method
        if header == "x-http-method-override":
            return text.upper() == method
        if text != "*" or self._route.path != "/v1/nodes/{path}":
            return False
        if method == "POST":
            return header == "if-none-match"
        return header == "if-match" and "create" not in self._request.query

    def check_bytes(self, data: bytes) -> None:
        """Check a body that is stored as a raw value. Warn if it seems to be empty by accident or
        to contain request fields. Refuse a form that looks like a conditional etcd write."""
        kind, start = media_type_of(self._request), data[:_SNIFFED_BYTES]
        fields = {it.partition(b"=")[0] for it in start.split(b"&")} if kind == _FORM else set()
        if len(fields) > 1 and fields <= _ETCD_FIELDS and fields & _ETCD_CONDITIONS:
            raise BadArgumentsError(f"form fields are not supported; {_CONDITION}")
        if not data and kind in {"", _FORM}:
            self.warn("the request has no body, so the value is now empty")
        elif kind != "application/octet-stream" and (
            kind == "multipart/form-data" or _WRAPPED.search(start)
        ):
            self.warn(
                "the whole body was stored as the value; fields are read only with"
                " Content-Type: application/json"
            )

    def check_body(self, body: dict[str, Any]) -> Steps[None]:
        return self._check_object(body, self._route.body, "")

    def _check_object(self, found: dict[str, Any], schema: Schema, at: str) -> Steps[None]:
        own = properties = schema.get("properties", {})
        if KEYS_BY_OP in schema:
            op, keys = found.get("op"), schema[KEYS_BY_OP]
            if not isinstance(op, str) or op not in keys:
                raise BadArgumentsError(f"{at}op must be one of {', '.join(keys)}")
            own = {it: properties[it] for it in keys[op]}
        self._warn_of_empty(found, own, at)
        drop_unset(found, schema, self._route.method)
        if "scheme" in own and found.get("scheme") == "digest" and _is_unhashed(found.get("id")):
            # Only warn: ZooKeeper stores unhashed ids, so a program that copies ACLs may send one.
            self.warn(f"{at}id has no valid password hash, so the entry matches nobody; {_TO_HASH}")
        # A create with only a ``path`` is meant to be empty, so skip the missing-value check.
        is_bare_create = self._route.method == "POST" and found.keys() == {"path"}
        if own.get("value") is STORED and not is_bare_create:
            replaces = self._route.method == "PUT" or found.get("op") == "set"
            _require_value(found, schema, own, at, set() if replaces else self._vocabulary.names)
            if "value" not in found and replaces:
                self.warn(f"{at}value is missing, so the value is now empty")
        if not found.keys() <= own.keys():
            yield from self._check_extras(found, properties, own, at)
        for key, part in own.items():
            if type(found.get(key)) is dict and "properties" in resolved(part):
                yield from self._check_object(found[key], resolved(part), f"{at}{key}.")
            elif type(found.get(key)) is list:
                each = resolved(resolved(part).get("items", {}))
                for index, item in enumerate(found[key] if "properties" in each else ()):
                    if type(item) is dict:
                        yield from self._check_object(item, each, f"{at}{key}[{index}].")
                    if not index % _ITEMS_AT_ONCE:
                        yield

    def _warn_of_empty(self, found: dict[str, Any], own: Schema, at: str) -> None:
        """Warn of empty members that make a write less safe.

        This check cannot refuse them, because working programs send them. The generated Java client
        sends ``"acl": []`` with every create that has no ACL, and the C# client for RestSharp sends
        ``"dry_run": null``.
        """
        is_upsert = "value" in own and FLAGS.get(self._request.query.get("create", "false").lower())
        if ("acl" in own or is_upsert) and found.get("acl", True) in (None, []):
            # Omit the ``at`` prefix, so that a long transaction warns only once.
            self.warn("acl is empty, so what the request creates is given an inherited ACL")
        if "dry_run" in own and found.get("dry_run", True) is None:
            self.warn("dry_run is null, so the change was made")
        if "permissions" in own and found.get("password") == "" and self._route.method == "PUT":
            self.warn(f"{at}password is empty, so the entry matches anyone who knows the name")
        if "operand" in own and found.get("field") == "value" and "operand" not in found:
            self.warn(f"{at}operand is missing, so the value was compared with an empty one")

    def _check_extras(
        self, found: dict[str, Any], properties: Schema, own: Schema, at: str
    ) -> Steps[None]:
        reused = self._vocabulary.echoed(found) | self._left_from_create(found)
        if any(it in own and it in found for it in ("value", "acl")):
            reused.add("path")  # This key only says where the value or ACL was copied from.
        for key, value in found.items():
            if key in own:
                continue
            if "permissions" in own and found.get("permissions") and _denies(key, value):
                raise BadArgumentsError(
                    f"the key {at + key[:NAME_MAX]!r} is not accepted here; an ACL entry can only"
                    " grant, so leave out the permissions to deny"
                )
            if key not in reused:
                self._check_extra(key, value, properties, own, at)
            if type(value) is dict and folded(key) in _WRAPPERS:
                for option, its in value.items():
                    self._check_extra(option, its, {}, {}, f"{at}{key[:NAME_MAX]}.")
                    yield
            self._remark("ignored", at + key[:NAME_MAX])
            yield

    def _check_extra(self, key: str, value: Any, properties: Schema, own: Schema, at: str) -> None:
        route, vocabulary = self._route, self._vocabulary
        if route.is_lenient and (route.method != "DELETE" or vocabulary.meant(key) != "dryrun"):
            return
        if advice := self._objection(key, value, properties, own):
            name = at + key[:NAME_MAX]
            raise BadArgumentsError(f"the key {name!r} is not accepted here; {advice}")
        # An empty condition may come from a script's failed lookup. Only warn, because earlier
        # releases accept an empty condition under an unknown key.
        if value in (None, [], "") and key not in properties:
            word = vocabulary.meant(key)
            if word in _WRITE_CONDITIONS and word not in self._request.query:
                self.warn(f"{key[:NAME_MAX]} is empty, so the write was not conditional on it")

    def _left_from_create(self, found: dict[str, Any]) -> set[str]:
        """The create options that a PUT may ignore.

        A client may resend a create's body as a PUT after a 409. ``acl`` must not be ignored,
        because the value may be a secret and the existing znode may be public.
        """
        if (self._route.method, self._route.path) != ("PUT", "/v1/nodes/{path}"):
            return set()
        if found.get("mode") in MODE["enum"] and "create" not in self._request.query:
            return {"make_parents", "mode", "ttl_ms"}
        return {"make_parents"}

    def _objection(self, key: str, value: Any, properties: Schema, own: Schema) -> str | None:
        """Return advice on what to send instead of an extra key or header, or None if it is
        harmless."""
        # "Index" is Consul's compare-and-set condition, whereas "index" is application data.
        word = "cas" if key == "Index" and "version" in own else self._vocabulary.meant(key)
        # Ignore default values, because typed clients send even unused fields.
        if value in (None, [], _DEFAULTS.get(word)) or self._is_also_in_place(key, value):
            return None
        tests_zero = word in {"version", "prevexist", *CONDITIONS} and key not in _ZERO_IS_UNSET
        if value in (0, "") and (key in properties or not tests_zero):
            return None
        if folded(key) in _AMBIGUOUS and isinstance(value, str) and not _INTEGER.fullmatch(value):
            return None
        return self._vocabulary.advice(word, self._route, own)

    def _is_also_in_place(self, key: str, value: Any) -> bool:
        request = self._request
        if not isinstance(value, str | int):
            return False
        text = value if isinstance(value, str) else json.dumps(value)
        if key == "path":
            return text.removeprefix("/") == request.match_info.get("path")
        if key == "session" and SESSION in request.headers:
            return text in {request.headers[SESSION], request.headers[SESSION].partition(".")[0]}
        return text == request.query.get(key)


def _is_unhashed(who: Any) -> bool:
    """Whether a digest id has a colon but is not a valid ``user:hash``. A bare name does not count:
    it either comes with a password or is refused by the gateway."""
    return isinstance(who, str) and ":" in who and bool(digest_complaint(who))


def _denies(key: str, value: Any) -> bool:
    """Whether an extra key of an ACL entry is a deny rule, such as ``"policy": "deny"``."""
    return folded(value if isinstance(value, str) else key) == "deny" and bool(value)


def _require_value(
    found: dict[str, Any], schema: Schema, own: Schema, at: str, names: set[str]
) -> None:
    """Check the ``value`` member of a request object. Refuse it if it is an object or a list. If it
    is missing, refuse the request when an unknown key seems to hold the znode's data instead."""
    if "value" in found:
        if isinstance(found["value"], dict | list):
            raise BadArgumentsError(f"{at}value must be a string: {_TO_STORE_JSON}")
        return
    # A null or [] under a key in ``names`` is just an unset option. Under another key, as in
    # {"hosts": []}, it may be the client's data.
    given = (key for key in found if key not in names or found[key] not in (None, []))
    stray = next((key for key in given if key not in schema["properties"]), None)
    if stray is None:
        return
    # A create with options is often meant to be empty. Allow it, unless ``stray`` suggests a value.
    has_options = any(key in found and key in own for key in ("mode", "acl", "make_parents"))
    if not has_options or folded(stray) in {"data", "content"}:
        raise BadArgumentsError(
            f"{at}value is missing, and {stray[:NAME_MAX]!r} would not be stored: {_TO_STORE_JSON}"
        )
