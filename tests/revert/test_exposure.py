"""A revert plan opens nothing unless it is asked to, even while it is applied."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from coord.model import requests as rq
from coord.model.acl import ADMIN, ALL, CREATE, DELETE, OPEN, READ, READ_ONLY, WRITE, Acl
from coord.model.authorization import acl_allows
from coord.model.errors import BadArgumentsError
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
FLAGS = [
    {"allow_open": True},
    {"keep_acls": True},
    {"only_missing": True, "restore_acls": True, "allow_open": True},
]
IDENTITIES = [(), *((("sasl", it),) for it in ("bob", "eve"))]
"""Everyone but the caller, who holds ADMIN."""
NESTED = [(ANN,), (ANN, *READ_ONLY), OPEN]
"""Each of these is stricter than the next."""
PATHS = ["/app", *(f"/app/{one}{two}" for one in "ab" for two in ("", "/a", "/b"))]


@st.composite
def trees(draw, label, path="/app", acls=None):
    names = sorted(draw(st.sets(st.sampled_from("ab")))) if path.count("/") < 3 else ()
    # Without children to create, an ACL can also shut the caller out.
    acl = draw(st.sampled_from(acls or WRITABLE + [(BOB,)] * (label == b"new" and not names)))
    data = draw(st.sampled_from([b"", label]))
    stat = EMPTY.stat._replace(num_children=len(names))
    tree = {path: EMPTY._replace(data=data, acl=acl, stat=stat)}
    for name in names:
        tree |= draw(trees(label, f"{path}/{name}", acls))
    return tree


def planned(saved, now, last=(), revision=0, **flags):
    past = to_end(compare(Saved("/app", saved), "/app", {"/": EMPTY, **now}, revision=revision))
    past.caller = (ANN,)
    past.last_acls = {path: acl for path, acl in dict(last).items() if path not in now}
    return to_end(plan_revert(past, "/app", recursive=True, counters=False, **flags))


def last_acls(acls):
    return st.dictionaries(st.sampled_from(PATHS), st.sampled_from(acls))


def rights(acl):
    permissions = (READ, WRITE, CREATE, DELETE, ADMIN)
    return {(who, it) for who in IDENTITIES for it in permissions if acl_allows("/", acl, it, who)}


def guard_of(path, now, last):
    return now[path].acl if path in now else last.get(path) or guard_of(parent_of(path), now, last)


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


@settings(max_examples=500)
@given(st.data(), st.sampled_from([WRITABLE, NESTED]), st.booleans(), st.booleans())
def test_no_default_plan_gives_anyone_a_permission_on_a_value_that_they_lacked(
    data, acls, only_missing, is_backup
):
    """This holds after every operation. A backup can bring back a znode that was more open than
    its parent, so its deletes are all in the history here."""
    saved, now = data.draw(trees(b"new", acls=acls)), data.draw(trees(b"old", acls=acls))
    last = data.draw(last_acls(acls))
    if is_backup:
        last = {it: data.draw(st.sampled_from(acls)) for it in saved}
    try:
        plan = planned(saved, now, last, revision=int(is_backup), only_missing=only_missing)
    except BadArgumentsError as refusal:
        assert "allow_open" in str(refusal)  # noqa: PT017
        return
    for tree in states(now, plan):
        for path, (value, acl) in tree.items():
            assert rights(acl) <= rights(guard_of(path, now, last))
            if path not in now or value != now[path].data:
                assert rights(acl) <= rights(saved[path].acl)


@given(trees(b"new", acls=NESTED), trees(b"old", acls=NESTED), last_acls(NESTED))
def test_a_default_plan_restores_every_value_with_the_stricter_acl(saved, now, last):
    saved["/app"] = saved["/app"]._replace(data=b"changed")
    plan = planned(saved, now, last)
    *_, result = states(now, plan)
    assert result == {
        path: (it.data, min(it.acl, guard_of(path, now, last), key=NESTED.index))
        for path, it in saved.items()
    }
    assert plan.kept_acls == sorted(it for it in saved if result[it][1] != saved[it].acl)
    assert not plan.exposures


@pytest.mark.parametrize(
    ("revision", "parent_then", "expected"),
    [(1, (ANN,), OPEN), (1, OPEN, (ANN,)), (0, (ANN,), (ANN,))],
)
def test_a_forgotten_public_znode_stays_public_only_from_a_backup_with_its_parents_acl(
    revision, parent_then, expected
):
    now = {"/app": EMPTY._replace(acl=(ANN,))}
    saved = {"/app": EMPTY._replace(acl=parent_then), "/app/a": EMPTY}
    *_, result = states(now, planned(saved, now, revision=revision))
    assert result["/app/a"] == (b"", expected)


@pytest.mark.parametrize(
    ("source", "last", "reason"),
    [
        ((ANN, BOB), (ANN, EVE), "each grant what the other denies"),
        (OPEN, (), "may not read the ACL"),
        (OPEN, (Acl(ALL, "digest", "bob:x"),), "cannot write the ACL"),
        ((Acl(ALL, "digest", "bob:former"),), (Acl(ALL, "digest", "bob:x"),), "masked"),
    ],
)
def test_a_doubtful_last_acl_is_refused_without_offering_the_open_parents(source, last, reason):
    saved = {"/app": EMPTY, "/app/a": EMPTY._replace(acl=source)}
    with pytest.raises(BadArgumentsError, match=reason) as refusal:
        planned(saved, {"/app": EMPTY}, {"/app/a": last})
    assert "keep_acls" not in str(refusal.value)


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
def test_allow_open_restores_the_saved_tree_and_reports_every_acl_that_opens(saved, now):
    plan = planned(saved, now, allow_open=True)
    *_, last = states(now, plan)
    assert last == {path: (it.data, it.acl) for path, it in saved.items()}
    counts = {it.kind: it.count for it in plan.exposures}
    opened = [it for it in saved if newly_granted(saved[it].acl, guard_of(it, now, {}))]
    assert counts.get("opened", 0) == len([it for it in opened if it in now])
    assert bool(counts) == bool(opened)


def test_a_restored_ancestor_is_reported_without_its_child_that_exposes_nothing():
    """The child exceeds the ancestor's ACL, but not that of the protected znode above both."""
    ancestor = EMPTY._replace(acl=(BOB, ANN._replace(perms=CREATE)))
    saved = Saved("/a/b/app", {"/a/b": ancestor, "/a/b/app": EMPTY._replace(acl=(ANN,))})
    past = to_end(compare(saved, "/a/b/app", {"/": EMPTY, "/a": EMPTY._replace(acl=(ANN,))}))
    past.caller = (ANN,)

    plan = to_end(plan_revert(past, "/a/b/app", recursive=True, counters=False, allow_open=True))

    assert [(it.kind, it.paths) for it in plan.exposures] == [("below_protected", ["/a/b"])]


@given(trees(b"new"), trees(b"old"))
def test_keeping_acls_copies_only_the_values(saved, now):
    *_, last = states(now, planned(saved, now, keep_acls=True))
    assert {it: data for it, (data, _) in last.items()} == {k: it.data for k, it in saved.items()}
    for path, (_, acl) in last.items():
        assert acl == (now[path].acl if path in now else last[parent_of(path)][1])


@given(trees(b"new"), trees(b"old"))
def test_keeping_acls_is_offered_only_if_it_exposes_nothing(saved, now):
    try:
        planned(saved, now)
    except BadArgumentsError as refusal:
        is_safe = not planned(saved, now, keep_acls=True).exposures
        assert ("keep_acls" in str(refusal)) == is_safe  # noqa: PT017
