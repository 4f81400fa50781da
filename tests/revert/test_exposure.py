"""A revert plan reports ACLs that become more open, and exposes nothing while it is applied."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from coord.model import requests as rq
from coord.model.acl import ADMIN, ALL, CREATE, DELETE, OPEN, READ, READ_ONLY, WRITE, Acl
from coord.model.exposure import newly_granted
from coord.model.paths import parent_of
from coord.model.steps import to_end
from coord.revert.past import EMPTY
from coord.revert.plan import plan_revert
from coord.revert.saved import Saved, compare
from coord.revert.writes import operation_count, writes_of

pytestmark = pytest.mark.slow

ANN, BOB, EVE = (Acl(ALL, "sasl", it) for it in ("ann", "bob", "eve"))
"""The caller is ann."""
WRITABLE = [OPEN, (ANN,), (ANN, BOB), (ANN, EVE), (ANN, *READ_ONLY)]
FLAGS = [{}, {"keep_acls": True}, {"only_missing": True, "restore_acls": True}]


@st.composite
def trees(draw, label, path="/app"):
    names = sorted(draw(st.sets(st.sampled_from("ab")))) if path.count("/") < 3 else ()
    # Without children to create, an ACL can also shut the caller out.
    acl = draw(st.sampled_from(WRITABLE + [(BOB,)] * (label == b"new" and not names)))
    data = draw(st.sampled_from([b"", label]))
    stat = EMPTY.stat._replace(num_children=len(names))
    tree = {path: EMPTY._replace(data=data, acl=acl, stat=stat)}
    for name in names:
        tree |= draw(trees(label, f"{path}/{name}"))
    return tree


def planned(saved, now, **flags):
    past = to_end(compare(Saved("/app", saved), "/app", {"/": EMPTY, **now}))
    past.caller = (ANN,)
    return to_end(plan_revert(past, "/app", recursive=True, counters=False, **flags))


def states(now, plan):
    """(value, ACL) by path, at first and after each operation, which ann must be allowed."""
    tree = {path: (it.data, it.acl) for path, it in now.items()}
    versions = dict.fromkeys(tree, 0)
    yield dict(tree)
    for it in (it for write in writes_of(plan) for it in write.operations):
        needed = {rq.Set: WRITE, rq.SetAcl: ADMIN, rq.Create: CREATE, rq.Delete: DELETE}
        guard = parent_of(it.path) if isinstance(it, rq.Create | rq.Delete) else it.path
        assert not newly_granted([ANN._replace(perms=needed.get(type(it), READ))], tree[guard][1])
        if isinstance(it, rq.Create):
            tree[it.path] = it.data, it.acl
        elif isinstance(it, rq.Delete):
            del tree[it.path]
        elif isinstance(it, rq.Set):
            tree[it.path] = it.data, tree[it.path][1]
        elif isinstance(it, rq.SetAcl):
            assert it.version == versions[it.path]
            versions[it.path] += 1
            tree[it.path] = tree[it.path][0], it.acl
        yield dict(tree)


def guards(tree):
    """The ACL that protects each value, and the one that protects each name."""
    values = {(path, data): acl for path, (data, acl) in tree.items()}
    return values | {path: tree[parent_of(path)][1] for path in tree if path != "/app"}


@settings(max_examples=300)
@given(trees(b"new"), trees(b"old"), st.sampled_from(FLAGS))
def test_no_intermediate_state_grants_more_access_than_the_first_and_last(saved, now, flags):
    """The caller, who holds ADMIN, is exempt."""
    plan = planned(saved, now, **flags)
    first, *others = map(guards, states(now, plan))
    assert len(others) == to_end(operation_count(plan))
    for between in others:
        for secret, acl in between.items():
            allowed = (ANN, *first.get(secret, ()), *others[-1].get(secret, ()))
            assert not newly_granted(acl, allowed)


@given(trees(b"new"), trees(b"old"))
def test_a_plan_restores_the_saved_tree_and_reports_every_acl_that_becomes_more_open(saved, now):
    plan = planned(saved, now)
    *_, last = states(now, plan)
    assert last == {path: (it.data, it.acl) for path, it in saved.items()}
    counts = {it.kind: it.count for it in plan.exposures}
    opened = [it for it in saved if it in now and newly_granted(saved[it].acl, now[it].acl)]
    new = [it for it in saved if it not in now]
    below = [it for it in new if newly_granted(saved[it].acl, saved[parent_of(it)].acl)]
    assert counts.get("opened", 0) == len(opened)
    assert counts.get("below_protected", 0) + counts.get("as_before", 0) >= len(below)
    assert bool(counts) == bool(opened or below)


def test_a_new_child_is_reported_if_it_admits_a_user_that_its_parent_drops():
    """The child is no more open than its parent's current ACL, but exceeds the restored one."""
    parent = EMPTY._replace(acl=(ANN, EVE), stat=EMPTY.stat._replace(num_children=1))
    shared = EMPTY._replace(acl=(ANN, BOB))

    plan = planned({"/app": parent, "/app/b": shared}, {"/app": shared})

    found = [(it.kind, it.paths, it.granted) for it in plan.exposures]
    assert found == [("opened", ["/app"], [EVE]), ("as_before", ["/app/b"], [BOB])]


def test_a_restored_ancestor_is_reported_without_its_child_that_exposes_nothing():
    """The child exceeds the ancestor's ACL, but not that of the protected znode above both."""
    ancestor = EMPTY._replace(acl=(BOB, ANN._replace(perms=CREATE)))
    saved = Saved("/a/b/app", {"/a/b": ancestor, "/a/b/app": EMPTY._replace(acl=(ANN,))})
    past = to_end(compare(saved, "/a/b/app", {"/": EMPTY, "/a": EMPTY._replace(acl=(ANN,))}))
    past.caller = (ANN,)

    plan = to_end(plan_revert(past, "/a/b/app", recursive=True, counters=False))

    assert [(it.kind, it.paths) for it in plan.exposures] == [("below_protected", ["/a/b"])]


@given(trees(b"new"), trees(b"old"))
def test_keeping_acls_copies_only_the_values(saved, now):
    *_, last = states(now, planned(saved, now, keep_acls=True))
    assert {it: data for it, (data, _) in last.items()} == {k: it.data for k, it in saved.items()}
    for path, (_, acl) in last.items():
        assert acl == (now[path].acl if path in now else last[parent_of(path)][1])


@given(trees(b"new"), trees(b"old"))
def test_keeping_acls_is_offered_only_if_it_exposes_nothing(saved, now):
    if any(it.protect == {"keep_acls": True} for it in planned(saved, now).exposures):
        assert not planned(saved, now, keep_acls=True).exposures
