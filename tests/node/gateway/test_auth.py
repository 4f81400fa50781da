"""visible_paths filters out the paths that a client may not see."""

from __future__ import annotations

import pytest

from coord.model import requests as rq
from coord.model.acl import SUPER, Acl
from coord.model.authorization import DELETED_LOOKUPS_MAX, visible_paths
from coord.store.query.reader import TreeReader
from tests.support.node.single import Single, create


def test_visible_paths_limits_acl_lookups_of_deleted_directories(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Each lookup may take milliseconds, and a session may have had znodes in thousands of deleted
    directories.
    """
    single = Single()
    client = single.client()
    for number in range(DELETED_LOOKUPS_MAX + 10):
        client.call(create(f"/{number}"))
        client.call(rq.Delete(f"/{number}", -1))
    paths = [f"/{number}/worker" for number in range(DELETED_LOOKUPS_MAX + 10)]
    asked: list[str] = []
    last_acl = TreeReader.last_acl

    def ask(reader: TreeReader, path: str) -> tuple[Acl, ...] | None:
        if reader.stat(path) is None:
            asked.append(path)
        return last_acl(reader, path)

    monkeypatch.setattr(TreeReader, "last_acl", ask)

    assert visible_paths(single.node.reader, paths, ()) == paths[:DELETED_LOOKUPS_MAX]
    assert len(asked) == DELETED_LOOKUPS_MAX
    assert visible_paths(single.node.reader, paths, (SUPER,)) == paths
    assert len(asked) == DELETED_LOOKUPS_MAX
