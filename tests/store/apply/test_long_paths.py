"""A very long or deep path costs time and space linear in its length."""

from __future__ import annotations

from hashlib import blake2b

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coord.model.acl import OPEN
from coord.model.authorization import visible_error
from coord.model.features import LEVEL_1, LEVEL_2
from coord.model.requests import Create, Delete, Multi
from coord.store.apply.quotas import quota_of
from coord.store.query.reader import TreeReader
from coord.store.tables.schema import PathKeys
from tests.support.store.tree_fixtures import Log, make_memory

DEEP = "/a" * 50_000
PATHS = st.lists(st.sampled_from([b"/a", b"/ab", b"/" + b"a" * 200]), min_size=1).map(b"".join)


@pytest.mark.slow
@given(st.frozensets(PATHS), PATHS, st.integers(0))
def test_the_innermost_quota_applies(roots, path, length):
    roots |= {path[: 2 + length % len(path)].rstrip(b"/")}
    around = [root for root in roots if (path + b"/").startswith(root + b"/")]

    assert quota_of(roots, path) == max(around, key=len, default=None)


@pytest.mark.uncompiled
def test_the_quota_of_a_deep_path_is_found_without_looking_up_each_ancestor():
    """Building the paths of all ancestors would copy 2.5 GB."""

    class Roots(frozenset):
        def __contains__(self, _path):
            raise AssertionError("an ancestor was looked up")

    assert quota_of(Roots([b"/a", b"/a/a", b"/b"]), DEEP.encode()) == b"/a/a"


def test_keys_of_long_paths_are_correct_when_their_hashes_are_cached():
    keys = PathKeys()
    for parent, name in [(DEEP, "x"), (DEEP, "x"), (DEEP, "y"), ("", "n" * 20_000), (DEEP, "x")]:
        head, tail = (blake2b(it.encode(), digest_size=16).digest() for it in (parent, name))
        expected = head + (name.encode() if len(name) == 1 else name[:470].encode() + tail)
        assert keys.key(f"{parent}/{name}".encode()) == expected


@pytest.mark.parametrize("in_multi", [False, True])
def test_the_stored_error_message_of_a_failed_write_is_limited_in_length(tmp_path, in_multi):
    """64 results share a journal record, which every reader of history loads as a whole."""
    log, write = Log(make_memory(tmp_path)), Delete(DEEP + "/end", -1)

    (result,) = log.apply_all(log.command(0, Multi((write,)) if in_multi else write)).results

    message = result.body[0].removeprefix("operation 1 of 1 failed: ")
    assert len(message) == LEVEL_2.message_chars
    assert message.startswith("the parent of /a/a/")
    assert "…" in message


def test_a_shortened_error_message_does_not_reveal_version_numbers(tmp_path):
    """Any client could create a readable znode at the shortened path of a protected znode."""
    log = Log(make_memory(tmp_path))
    message = LEVEL_2.message_of(ValueError(f"/{'x' * 30_000} has version 7, not 3"))
    path = message.removesuffix(" has version 7, not 3")
    (created,) = log.apply_all(log.command(0, Create(path, b"", OPEN, 0, 0))).results

    assert not created.code
    assert visible_error(log.reader.quick_last_acl, message, ()) == f"{path} has another version"


def test_feature_level_1_does_not_shorten_error_messages():
    """Release 0.1.0 stores them in full, so the replicas of a mixed cluster would otherwise
    diverge.
    """
    assert LEVEL_1.message_of(ValueError(DEEP)) == DEEP


@pytest.mark.uncompiled
def test_resuming_a_listing_after_a_deep_missing_path_visits_only_existing_ancestors(
    tmp_path, monkeypatch
):
    """Keeping every ancestor of the cursor would use 14 GB for one URL of 256 KiB."""
    log, opened, children = Log(make_memory(tmp_path)), [], TreeReader._children
    for path in ("/a", "/a/a", "/a/b"):
        log.create(path)
    monkeypatch.setattr(TreeReader, "_children", lambda *it: opened.append(it) or children(*it))

    page, more = log.reader.look("/a", "/a" * 1_000, 10)

    assert ([path for path, _ in page], more) == (["/a/b"], False)
    assert len(opened) == 2
