"""Invariants of a plan that makes a subtree equal to a saved one."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coord.model import requests as rq
from coord.model.acl import OPEN, READ_ONLY
from coord.model.paths import SCRATCH, parent_of
from coord.model.recipes import MARKS
from coord.model.steps import to_end
from coord.model.znode import CreateMode, cversion_of
from coord.revert.past import EMPTY
from coord.revert.plan import plan_revert
from coord.revert.revisions import format_spans, parse_spans, spans_of
from coord.revert.saved import Saved, compare
from coord.revert.writes import writes_of

MODES = (CreateMode.PERSISTENT, CreateMode.CONTAINER, CreateMode.EPHEMERAL)
NAMES = st.sets(st.sampled_from(["a", "holder", "c-0000000002"]))


@st.composite
def trees(draw, path="/app"):
    """Few names and revisions, so that two trees overlap."""
    mode = draw(st.sampled_from(MODES))
    names = () if mode.is_ephemeral or path.count("/") > 2 else sorted(draw(NAMES))
    stat = EMPTY.stat._replace(
        mzxid=draw(st.integers(1, 2)),
        num_children=len(names),
        cversion=cversion_of(3 if names else 0, len(names)),
    )
    data = draw(st.sampled_from([b"", b"1", MARKS["lock"]]))
    acl = draw(st.sampled_from([OPEN, READ_ONLY]))
    tree = {path: EMPTY._replace(data=data, stat=stat, acl=acl, mode=mode)}
    for name in names:
        tree |= draw(trees(f"{path}/{name}"))
    return tree


def operations(saved, now, *, is_export=False, only_missing=False):
    """What is written, except for the steps of sequence counters."""
    past = to_end(compare(Saved("/app", saved, is_export), "/app", {"/": EMPTY, **now}))
    steps = plan_revert(
        past, "/app", recursive=True, counters=True, only_missing=only_missing, allow_open=True
    )
    writes = writes_of(to_end(steps))
    return [it for write in writes for it in write.operations if not it.path.endswith(SCRATCH)]


@pytest.mark.slow
@given(trees(), trees(), st.booleans())
def test_only_missing_creates_only_missing_znodes_and_parents_first(saved, now, is_export):
    existing = set(now)
    for operation in operations(saved, now, is_export=is_export, only_missing=True):
        assert isinstance(operation, rq.Create)
        assert operation.path not in existing
        assert parent_of(operation.path) in existing
        existing.add(operation.path)


@pytest.mark.slow
@given(trees(), trees(), st.booleans(), st.booleans())
def test_a_plan_never_writes_live_or_saved_locks_and_ephemerals(
    saved, now, is_export, only_missing
):
    """The plan also adds no persistent znode to the queue of a live lock."""
    for operation in operations(saved, now, is_export=is_export, only_missing=only_missing):
        for state in filter(None, (saved.get(operation.path), now.get(operation.path))):
            assert not state.mode.is_ephemeral
            assert state.data != MARKS["lock"]
        if operation.path not in now and not operation.path.endswith("/a"):
            assert now.get(parent_of(operation.path), EMPTY).data != MARKS["lock"]


@pytest.mark.slow
@given(trees(), trees())
def test_loading_an_export_never_deletes_znodes(saved, now):
    """The export may have been taken with --exclude, or of a smaller subtree."""
    assert not any(isinstance(it, rq.Delete) for it in operations(saved, now, is_export=True))


@pytest.mark.slow
@given(trees(), trees(), st.integers(0, 3))
def test_the_plan_does_not_depend_on_saved_revisions_and_versions(saved, now, number):
    """They may come from another cluster."""
    fields = dict.fromkeys(("czxid", "mzxid", "pzxid", "version", "aversion"), number)
    other = {path: it._replace(stat=it.stat._replace(**fields)) for path, it in saved.items()}
    assert operations(other, now) == operations(saved, now)


@given(st.sets(st.integers(2, 30), min_size=1).map(sorted))
def test_revision_ranges_round_trip_without_filling_gaps(revisions):
    """The gaps are other clients' writes, which an undo must not include."""
    spans = parse_spans(format_spans(spans_of(revisions)))
    assert [it for first, last in spans for it in range(first, last + 1)] == revisions
