"""A revert plan opens nothing unless it is asked to, even while it is applied."""

from __future__ import annotations

import asyncio
from functools import partial

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from coord.bulk.consent import paths_of
from coord.model import requests as rq
from coord.model.acl import ADMIN, ALL, CREATE, DELETE, OPEN, READ, READ_ONLY, WRITE, Acl
from coord.model.authorization import acl_allows
from coord.model.errors import BadArgumentsError, NoNodeError
from coord.model.exposure import newly_granted
from coord.model.paths import parent_of
from coord.model.steps import to_end
from coord.revert.deletes import add_deleted
from coord.revert.exclusions import Exclusions
from coord.revert.moment import Moment
from coord.revert.past import EMPTY, read_past
from coord.revert.plan import plan_revert
from coord.revert.revisions import read_revisions
from coord.revert.saved import Saved, compare
from coord.revert.surroundings import read_former_acls, read_surroundings
from coord.revert.writes import operation_count, writes_of
from tests.support.node.accounts import logged_in
from tests.support.node.single import Single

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


def protecting_acl(path, now, last):
    return (
        now[path].acl
        if path in now
        else last.get(path) or protecting_acl(parent_of(path), now, last)
    )


def strictest_acl(path, now, last):
    """The strictest of a missing znode's last ACL and its ancestors' ACLs, all of them NESTED."""
    if path in now:
        return now[path].acl
    return min(last.get(path, OPEN), strictest_acl(parent_of(path), now, last), key=NESTED.index)


def readers(acl):
    return {who for who in (*IDENTITIES, (("sasl", "ann"),)) if acl_allows("/", acl, READ, who)}


def result_of(now, plan):
    *_, result = states(now, plan)
    return result


def states(now, plan):
    """(value, ACL) by path, at first and after each operation, which ann must be allowed."""
    tree = {path: (it.data, it.acl) for path, it in now.items()}
    versions = dict.fromkeys(tree, 0)
    yield dict(tree)
    for it in (it for write in writes_of(plan) for it in write.operations):
        needed = {rq.Set: WRITE, rq.SetAcl: ADMIN, rq.Create: CREATE, rq.Delete: DELETE}
        checked = parent_of(it.path) if isinstance(it, rq.Create | rq.Delete) else it.path
        assert not newly_granted([ANN._replace(perms=needed.get(type(it), READ))], tree[checked][1])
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


def acls_in(tree):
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
            assert rights(acl) <= rights(protecting_acl(path, now, last))
            if path not in now or value != now[path].data:
                assert rights(acl) <= rights(saved[path].acl)


@given(trees(b"new", acls=NESTED), trees(b"old", acls=NESTED), last_acls(NESTED))
def test_a_default_plan_restores_every_value_with_the_stricter_acl(saved, now, last):
    saved["/app"] = saved["/app"]._replace(data=b"changed")
    plan = planned(saved, now, last)
    *_, result = states(now, plan)
    assert result == {
        path: (it.data, min(it.acl, strictest_acl(path, now, last), key=NESTED.index))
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


def test_a_znode_does_not_inherit_an_open_acl_in_place_of_its_masked_last_one():
    """The file omits the child's ACL, and the parent's masked ACL in the file is not written."""
    masked = EMPTY._replace(acl=(Acl(ALL, "digest", "bob:x"),))
    saved = Saved("/app", {"/app": masked, "/app/a": masked}, inheriting=frozenset({"/app/a"}))
    past = to_end(compare(saved, "/app", {"/": EMPTY, "/app": EMPTY}))
    past.last_acls = {"/app/a": masked.acl}
    with pytest.raises(BadArgumentsError, match="cannot write the ACL"):
        to_end(plan_revert(past, "/app", recursive=True, counters=False, only_missing=True))


@settings(max_examples=300)
@given(trees(b"new"), trees(b"old"), st.sampled_from(FLAGS))
def test_no_intermediate_state_grants_more_access_than_the_first_and_last(saved, now, flags):
    """The caller, who holds ADMIN, is exempt."""
    plan = planned(saved, now, **flags)
    first, *others = map(acls_in, states(now, plan))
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
    opened = [it for it in saved if newly_granted(saved[it].acl, protecting_acl(it, now, {}))]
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
        is_safe = not planned(saved, now, keep_acls=True).opening
        assert ("keep_acls" in str(refusal)) == is_safe  # noqa: PT017


@settings(max_examples=500)
@given(
    trees(b"new"),
    trees(b"old"),
    last_acls(WRITABLE),
    st.sampled_from([{}, {"keep_acls": True}, {"exact_acls": True}, {"restore_acls": True}]),
    st.booleans(),
)
def test_a_plan_needs_consent_for_each_value_that_it_opens(saved, now, last, flags, only_missing):
    """The source is a backup. Keeping ACLs needs consent for nothing else, except for a znode that
    would be more open than when it was deleted."""
    flags = {**flags, "only_missing": only_missing, "revision": 1}
    try:
        plan = planned(saved, now, last, **flags)
    except BadArgumentsError:
        return
    opened = set()
    for path, (value, acl) in result_of(now, plan).items():
        origin = now[path] if path in now and value == now[path].data else saved[path]
        if value and not readers(acl) <= readers(origin.acl):
            opened.add(path)
    named = set(paths_of(plan.opening))
    assert opened <= named == {it.path for it in plan.items if "opens" in it.note}
    if "keep_acls" in flags:
        assert named - opened <= last.keys() - now.keys()
    assert not planned(saved, now, last, **flags, allow_open=True).opening


@pytest.mark.parametrize(
    ("staging", "key", "production", "exists", "needs_consent"),
    [
        (OPEN, OPEN, (ANN, *READ_ONLY), False, False),
        ((ANN, EVE), (ANN, EVE), (ANN, BOB), False, False),
        ((ANN,), (ANN,), (ANN, BOB), True, False),
        ((ANN,), (ANN,), (ANN, BOB), False, True),
        ((ANN,), (ANN,), (ANN, *READ_ONLY), True, True),
        ((ANN, BOB), (ANN,), (ANN, BOB), True, True),
        (OPEN, (ANN,), (ANN, *READ_ONLY), False, True),
    ],
)
def test_a_pipeline_needs_consent_only_for_a_protected_key(
    staging, key, production, exists, needs_consent
):
    saved = {"/app": EMPTY._replace(acl=staging), "/app/a": EMPTY._replace(data=b"1", acl=key)}
    now = dict.fromkeys(["/app", "/app/a"][: 1 + exists], EMPTY._replace(acl=production))
    plan = planned(saved, now, keep_acls=True)
    assert paths_of(plan.opening) == ["/app/a"] * needs_consent


def test_a_pipeline_fills_a_key_that_is_protected_in_production_too():
    saved = {"/app": EMPTY, "/app/a": EMPTY._replace(data=b"1", acl=(ANN,))}
    now = {"/app": EMPTY, "/app/a": EMPTY._replace(acl=(ANN, BOB))}
    plan = planned(saved, now, keep_acls=True)
    assert ([it.kind for it in plan.exposures], plan.opening) == (["other_readers"], [])


@settings(max_examples=500)
@given(st.data(), st.sampled_from([WRITABLE, NESTED]), st.booleans(), st.booleans())
def test_a_plan_that_knows_last_acls_is_never_more_open(data, acls, is_backup, is_load):
    saved, now = data.draw(trees(b"new", acls=acls)), data.draw(trees(b"old", acls=acls))
    last, flags = data.draw(last_acls(acls)), {"revision": int(is_backup), "exact_acls": is_load}
    try:
        knowing, forgetful = planned(saved, now, last, **flags), planned(saved, now, **flags)
    except BadArgumentsError:
        return
    if knowing.opening:
        return
    assert not forgetful.opening
    otherwise = result_of(now, forgetful)
    for path, (_, acl) in result_of(now, knowing).items():
        assert rights(acl) <= rights(otherwise[path][1])


@pytest.mark.parametrize("last", [{}, {"/app/a": OPEN}])
@pytest.mark.parametrize("parent_then", [OPEN, (ANN,)])
def test_a_public_znode_comes_back_public_if_its_parent_was_already_protected(parent_then, last):
    now = {"/app": EMPTY._replace(acl=(ANN,))}
    saved = {"/app": EMPTY._replace(acl=parent_then), "/app/a": EMPTY}
    result = result_of(now, planned(saved, now, last, revision=1))
    assert result["/app/a"][1] == ((ANN,) if parent_then == OPEN else OPEN)


def test_a_last_acl_that_conflicts_with_the_parents_is_refused():
    saved, now = {"/app": EMPTY, "/app/a": EMPTY}, {"/app": EMPTY._replace(acl=(ANN, BOB))}
    with pytest.raises(BadArgumentsError, match="last ACL of /app/a and its parent's"):
        planned(saved, now, {"/app/a": (ANN, EVE)}, revision=1)


def history_of(*revisions):
    """An ``ask`` that serves a history, in which ``revisions[0]`` is the tree at revision 1."""

    def state(tree, path):
        if path not in tree:
            return None
        value, acl = tree[path]
        count = sum(parent_of(it) == path for it in tree)
        stat = EMPTY.stat._replace(num_children=count).pack()
        return {"data": value, "stat": stat, "acl": acl, "mode": 0, "ttl_ms": 0, "perms": ALL}

    async def ask(request):
        since, until = request.arguments["since"], request.arguments["until"] or len(revisions)
        old, new, now = revisions[since - 1], revisions[until - 1], revisions[-1]
        rows = [
            {
                "path": it,
                "then": state(old, it),
                "now": state(now, it),
                "acl_changed": it in old and it in now and old[it][1] != now[it][1],
                "counter": 0,
                "parent_perms": CREATE | DELETE,
            }
            for it in sorted({*old, *new})
            if old.get(it) != new.get(it)
        ]
        page = {"since": since, "until": until, "znodes": rows, "parents": {}, "next": None}
        return ({**page, "descendants_changed": False, "first_change": 0},)

    return ask


@settings(max_examples=300)
@given(
    trees(b"new", acls=WRITABLE),
    trees(b"old"),
    st.sampled_from([{}, *FLAGS]),
    st.just(set()) | st.sets(st.sampled_from(PATHS)),
)
def test_an_undo_restores_everything_but_opens_no_value_written_since(saved, now, flags, rewritten):
    try:
        plan = planned(saved, now, **flags)
    except BadArgumentsError:
        return
    before, after = next(states(now, plan)), result_of(now, plan)
    rewritten &= after.keys()
    latest = after | {it: (b"since", after[it][1]) for it in rewritten}
    ask = history_of(before, after, latest)
    past = asyncio.run(read_revisions(ask, "/app", [(2, 2)], True, lambda _: None))
    past.caller, past.last_acls = (ANN,), {it: now[it].acl for it in before.keys() - after.keys()}

    undo = to_end(
        plan_revert(past, "/app", recursive=True, counters=False, allow_open=plan.undo_opens)
    )

    assert not undo.opening
    current = {it: EMPTY._replace(data=value, acl=acl) for it, (value, acl) in latest.items()}
    result = result_of(current, undo)
    for path in rewritten:
        assert result[path][0] == b"since"
        assert readers(result[path][1]) <= readers(after[path][1])
        if path in before and readers(before[path][1]) <= readers(after[path][1]):
            assert result[path][1] == before[path][1]
    assert result.items() >= {it: before[it] for it in before.keys() - rewritten}.items()
    assert rewritten or result == before


def undo_after_protecting(acl, *, is_own):
    """Plan the undo of a command that deleted /app/a and its child, and protected /app/b. /app got
    ``acl`` from the same command, or else later. Return the plan and the present tree."""
    before = dict.fromkeys(["/app", "/app/a", "/app/a/x", "/app/b"], (b"", (ANN, BOB)))
    latest = {"/app": (b"", acl), "/app/b": (b"", (ANN,))}
    ask = history_of(before, latest if is_own else latest | {"/app": before["/app"]}, latest)
    past = asyncio.run(read_revisions(ask, "/app", [(2, 2)], True, lambda _: None))
    past.caller, past.last_acls = (ANN,), dict.fromkeys(["/app/a", "/app/a/x"], (ANN, BOB))
    plan = to_end(plan_revert(past, "/app", recursive=True, counters=False, allow_open=True))
    return plan, {it: EMPTY._replace(acl=own) for it, (_, own) in latest.items()}


@pytest.mark.parametrize(
    ("acl", "is_own", "expected"),
    [((ANN,), False, (ANN,)), ((ANN,), True, (ANN, BOB)), ((ANN, BOB, EVE), False, (ANN, BOB))],
)
def test_an_undo_recreates_nothing_open_in_a_folder_that_was_protected_since(acl, is_own, expected):
    plan, now = undo_after_protecting(acl, is_own=is_own)
    result = result_of(now, plan)
    assert result["/app/a"][1] == result["/app/a/x"][1] == expected
    assert result["/app/b"][1] == (ANN, BOB)


def test_an_undo_names_a_way_to_recreate_a_znode_whose_folder_has_other_users_now():
    with pytest.raises(BadArgumentsError, match="a revert to revision 1 with allow_open writes"):
        undo_after_protecting((ANN, EVE), is_own=False)


STRICT = (Acl(ALL & ~WRITE, "world", "anyone"),)
"""A stricter ACL than OPEN, with which the caller can do all that a restore needs."""


async def plan_of_deletes(client, since, until):
    """Plan "Restore together" as the HTTP API does with ``deleted_until``."""

    async def ask(request):
        reply = client.call(request)
        if reply.code == NoNodeError.code:
            raise NoNodeError("no such znode")
        assert reply.code == 0, reply
        return reply.body

    async def run(steps):
        return to_end(steps)

    read = partial(read_past, ask, "/app", on_page=lambda _: None)
    deleted = await read(Moment(since), True, until=until, deletes=True)
    past = to_end(add_deleted(await read(Moment(until), True), deleted, "/app"))
    await read_former_acls(ask, partial(read, Moment(since), until=until), past, "/app", until, run)
    flags = {"recursive": True, "counters": False, "keep_acls": False}
    await read_surroundings(ask, past, "/app", excluded=Exclusions(), proven=(), **flags)
    return to_end(plan_revert(past, "/app", only_missing=True, **flags))


CHANGES = st.lists(st.tuples(st.integers(0, 2), st.sampled_from([STRICT, OPEN, None])), max_size=8)
"""Each gives the znode at a depth an ACL, creating it if need be, or deletes its subtree."""


@settings(max_examples=200, deadline=None)
@given(CHANGES, CHANGES)
@example([(0, OPEN)], [(2, OPEN), (2, None), (1, STRICT), (1, None)])
@example([], [(1, OPEN), (1, None), (0, STRICT)])
@example([(2, OPEN)], [(1, None), (1, STRICT), (1, None)])
@example([(1, STRICT)], [(1, OPEN), (2, OPEN), (2, None), (1, STRICT), (1, None)])
def test_restoring_deletes_reopens_no_znode_whose_parent_was_protected_after_its_delete(
    earlier, later
):
    """The history is a server's. A znode loses permissions only below a stricter parent."""
    single, chain = Single(), ["/app", "/app/a", "/app/a/a"]
    client, tree = logged_in(single, b"ann:secret"), {}
    for changes in (earlier, later):
        since, at_delete = single.node.reader.revision, {}
        for depth, acl in changes:
            for path in chain[: depth + 1] if acl else reversed(chain[depth : len(tree)]):
                if not acl:
                    at_delete[path] = tree.pop(path), tree.get(parent_of(path), OPEN)
                    assert client.call(rq.Delete(path, -1)).code == 0
                elif path not in tree:
                    tree[path] = acl
                    assert client.call(rq.Create(path, b"", acl, 0, 0)).code == 0
                elif path == chain[depth]:
                    tree[path] = acl
                    assert client.call(rq.SetAcl(path, acl, -1)).code == 0

    plan = asyncio.run(plan_of_deletes(client, since, single.node.reader.revision))

    created = {it.path: it.znode.then.acl for it in plan.items if it.action == "create"}
    assert at_delete.keys() - tree.keys() - created.keys() <= {"/app/a/a"}
    for path, acl in created.items():
        last, parent_then = at_delete[path]
        parent_now = (tree | created).get(parent_of(path), OPEN)
        assert acl == last if parent_now == OPEN else acl in (last, parent_now)
        if parent_then == OPEN:
            assert not newly_granted(acl, parent_now)
