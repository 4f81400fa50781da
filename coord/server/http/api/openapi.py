"""Generates the OpenAPI 3.1 document from the endpoint table."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any, Final

from coord.server.http.common.errors import CONTENT_TYPE
from coord.server.http.common.logins import COOKIE, CSRF
from coord.server.http.common.params import SEQUENCE, SESSION
from coord.server.http.common.schemas import (
    COMPONENTS,
    REMARKS,
    REVISION,
    SESSION_ID,
    TEXT,
    Schema,
    resolved,
)
from coord.server.http.common.session_ids import SESSION_IDS
from coord.server.http.context.answers import JSON
from coord.server.http.context.calls import Endpoint

OPENAPI: Final = "3.1.0"
BYTES: Final = "application/octet-stream"
_SAFE: Final = frozenset({"GET", "HEAD"})
_PATH_PARAMETERS: Final[dict[str, Schema]] = {
    "path": {
        "type": "string",
        "description": "Znode path without the leading slash; percent-encode each name",
    },
    # Declare one type, because generated clients cannot put a union into a URL.
    "session": {
        **SESSION_ID,
        "description": "Session id; the server also accepts 0x followed by hexadecimal digits",
    },
}


def document(endpoints: Iterable[Endpoint], version: str) -> dict[str, Any]:
    paths: dict[str, dict[str, Any]] = {}
    for endpoint in endpoints:
        paths.setdefault(endpoint.path, {})[endpoint.method.lower()] = _operation(endpoint)
    return {
        "openapi": OPENAPI,
        "info": {
            "title": "coord",
            "version": version,
            "description": "Znodes, watches, history, sessions, recipes and cluster management."
            " The id of a session imported from ZooKeeper can exceed int64, unless you send the"
            f" header `{SESSION_IDS}: signed`.",
        },
        "paths": paths,
        "components": {
            "schemas": {name: _published(it) for name, it in COMPONENTS.items()},
            "securitySchemes": {
                "basic": {"type": "http", "scheme": "basic", "description": "A name and password"},
                "bearer": {"type": "http", "scheme": "bearer", "description": "An access token"},
                "login": {"type": "apiKey", "in": "cookie", "name": COOKIE},
            },
        },
        "security": [{}, {"basic": []}, {"bearer": []}, {"login": []}],
    }


def _published(schema: Schema) -> Schema:
    """Adapt a schema and its nested schemas for generators of typed clients."""
    found = dict(schema)
    if schema.get("type") == "integer":
        found["format"] = "int64"  # Generators default to 32 bits, too few for times or revisions.
    for key in ("items", "additionalProperties"):
        if key in schema:
            found[key] = _published(schema[key])
    if "anyOf" in schema:
        found["anyOf"] = [_published(it) for it in schema["anyOf"]]
    if members := schema.get("properties"):
        found["properties"] = {name: _published(it) for name, it in members.items()}
        # Make nullable objects and enums optional. openapi-generator's Java client throws if a
        # required one is null.
        found["required"] = [it for it in schema["required"] if not _is_nullable_class(members[it])]
    return found


def _is_nullable_class(schema: Schema) -> bool:
    choices = [resolved(it) for it in schema.get("anyOf", ())]
    return {"type": "null"} in choices and any("properties" in it or "enum" in it for it in choices)


def _operation(endpoint: Endpoint) -> dict[str, Any]:
    described: dict[str, Any] = {
        "operationId": _operation_id(endpoint),
        "summary": endpoint.says,
        "parameters": _parameters(endpoint),
        "responses": _responses(endpoint),
    }
    if endpoint.notes:
        described["description"] = endpoint.notes
    if endpoint.body is not None:
        content: dict[str, Any] = {JSON: {"schema": _published(endpoint.body)}}
        if endpoint.takes_bytes:
            content[BYTES] = {"schema": {"type": "string", "format": "binary"}}
        described["requestBody"] = {"required": True, "content": content}
    return described


def _operation_id(endpoint: Endpoint) -> str:
    words = re.findall(r"[a-z]+", endpoint.path.removeprefix("/v1"))
    return "-".join([endpoint.method.lower(), *words])


def _parameters(endpoint: Endpoint) -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = [
        {"name": name, "in": "path", "required": True, "schema": _PATH_PARAMETERS[name]}
        for name in re.findall(r"{(\w+)}", endpoint.path)
    ]
    found += [
        {"name": name, "in": "query", "schema": schema} for name, schema in endpoint.query.items()
    ]
    is_numbered = endpoint.route().is_numbered
    if "{path}" in endpoint.path or endpoint.in_session or is_numbered:
        handle = {"type": "string", "pattern": r"^[1-9][0-9]{0,15}\.[0-9a-f]{32}$"}
        found.append(_header(SESSION, handle, required=endpoint.in_session))
    if endpoint.method not in _SAFE:
        found.append(_header(CSRF, TEXT))
        if is_numbered:
            found.append(_header(SEQUENCE, REVISION | {"minimum": 1}))
    for parameter in found:
        # Copy the description, because generators ignore the one in a parameter's schema.
        if text := parameter["schema"].get("description"):
            parameter["description"] = text
    return [it | {"schema": _published(it["schema"])} for it in found]


def _header(name: str, schema: Schema, *, required: bool = False) -> dict[str, Any]:
    return {"name": name, "in": "header", "required": required, "schema": schema}


def _with_remarks(schema: Schema) -> Schema:
    if "anyOf" in schema:
        return {"anyOf": [_with_remarks(it) for it in schema["anyOf"]]}
    return schema | {"properties": schema["properties"] | REMARKS}


def _responses(endpoint: Endpoint) -> dict[str, Any]:
    schema = endpoint.answer if endpoint.method in _SAFE else _with_remarks(endpoint.answer)
    answer = {
        "description": "Success",
        "content": {endpoint.answer_type: {"schema": _published(schema)}},
    }
    problem = {"schema": {"$ref": "#/components/schemas/Problem"}}
    responses = {str(status): answer for status in endpoint.statuses}
    return {
        **responses,
        "default": {"description": "Error (RFC 9457)", "content": {CONTENT_TYPE: problem}},
    }
