"""A small subtree at /app, which tests change through the native protocol."""

from __future__ import annotations

from coord.model.acl import ALL, Acl
from coord.node.gateway.auth.identity import digest_of
from tests.support.node.accounts import logged_in
from tests.support.node.single import create

PRIVATE = (Acl(ALL, "digest", digest_of("ann:secret")),)
PATHS = ("/app", "/app/a", "/app/b", "/app/b/c")


def write(api, *requests, credential=b"ann:secret"):
    """One revision for each request, all in one new session. Returns the last revision."""
    client = logged_in(api.single, credential)
    for request in requests:
        assert client.call(request).code == 0, request
    return api.single.node.reader.revision


def made(api, **more):
    """Create PATHS, each with its path as its value."""
    return write(api, *(create(it, it.encode()) for it in PATHS), **more)


def values(api):
    """The values of /app and its descendants, by path."""
    reader = api.single.node.reader
    return {path: reader.get(path)[0] for path, _ in reader.look("/app", "", 1_000)[0]}
