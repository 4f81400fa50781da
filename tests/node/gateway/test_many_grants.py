"""Checks for callers with many grants, or on many paths, stay within the time slices."""

from __future__ import annotations

import pytest

from coord.model import authorization
from coord.model import requests as rq
from coord.model.acl import READ
from coord.store.query.reader import TreeReader
from tests.support.node.accounts import change, logged_in
from tests.support.node.single import Single, create
from tests.support.node.stepping import ONE_STEP, growth, iterate, write

pytestmark = pytest.mark.uncompiled


def calls_of(monkeypatch, name):
    """A list that grows with each call of a reader's method."""
    calls, method = [], getattr(TreeReader, name)
    monkeypatch.setattr(TreeReader, name, lambda *it: calls.append(it) or method(*it))
    return calls


def test_grants_below_a_path_exclude_those_of_its_siblings():
    """The siblings' names sort just before and after the path's children."""
    paths = ("/a.b", "/a/x", "/a/x-1/y", "/a/x/z", "/a0", "/b")
    who = (authorization.scope_identity(dict.fromkeys(paths, READ)),)

    assert authorization.grants_below("/a", who) == ["/a/x", "/a/x-1/y"]
    assert authorization.names_toward_grants("/a", who) == ["x", "x-1"]
    assert authorization.names_toward_grants("/", who) == ["a", "a.b", "a0", "b"]
    asked = ("/", "/a", "/a.", "/a/x", "/a/x-1", "/c")
    assert [it for it in asked if authorization.leads_to_grant(it, who)] == ["/", "/a", "/a/x-1"]


def test_pipelined_reads_of_an_ancestor_are_served_in_slices(world, monkeypatch):
    """A listing looks up each granted child, and ``exists`` looks up none."""
    for number in range(200):
        change(world.root, "grant", role="app", access="read", path=f"/t/{number}")
    ann, stats = logged_in(world.single, world.token), calls_of(monkeypatch, "stat")
    assert (ann.call(rq.Exists("/t", False, 1)).code, stats) == (0, [])

    world.single.hands.step_ms = ONE_STEP
    xids = ann.send(*[rq.Children("/t", False, 1, "", 0, 0)] * 100)
    steps = [len(stats), *growth(world.single, lambda: len(stats))]

    assert max(steps) < sum(steps) // 10
    assert [list(ann.reply(xid).body[0]) for xid in xids] == [["app"]] * 100


def test_the_parents_of_many_paths_are_checked_in_steps(monkeypatch):
    """A session that holds many locks has an ephemeral znode under each."""
    single, parents = Single(), [f"/{number}" for number in range(900)]
    write(single.client(), *map(create, parents))
    paths, lookups = [f"{it}/holder" for it in parents], calls_of(monkeypatch, "packed_acl")

    for _ in authorization.visible_paths_in_steps(lambda: single.node.reader, paths, ()):
        assert len(lookups) <= authorization.ANCESTORS_AT_ONCE
        lookups.clear()

    assert len(lookups) <= authorization.ANCESTORS_AT_ONCE
    assert authorization.visible_paths(single.node.reader, paths, ()) == paths


def test_a_listing_with_many_grants_runs_in_steps_and_includes_concurrent_changes(
    world, monkeypatch
):
    """This includes changes to names that earlier steps have read. Names without a grant stay
    hidden.
    """
    monkeypatch.setattr("coord.node.gateway.reads.confined_reads.NAMES_AT_ONCE", 2)
    for number in range(10, 90):
        change(world.root, "grant", role="app", access="read", path=f"/t/{number}")
    write(world.root, create("/t/10"), create("/t/50"))
    ann, stats = logged_in(world.single, world.token), calls_of(monkeypatch, "stat")
    world.single.hands.step_ms = ONE_STEP
    (xid,) = ann.send(rq.Children("/t", False, 1, "", 0, 0))
    while not stats:
        assert iterate(world.single)

    world.root.send(rq.Multi((rq.Delete("/t/10", -1), create("/t/11"), create("/t/hidden"))))

    assert max(growth(world.single, lambda: len(stats))) == 2
    assert list(ann.reply(xid).body[0]) == ["11", "50", "app"]
