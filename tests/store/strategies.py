"""Hypothesis strategies shared by the store's tests."""

from __future__ import annotations

from typing import Any

from hypothesis import strategies as st

from coord.model import requests
from coord.model.acl import ALL, CREATE, DELETE, OPEN, READ, READ_ONLY, SUPER, WRITE, Acl, Identity
from coord.model.inherit_rules import CALLER, CREATORS, INHERITED, SCHEME
from coord.model.limits import INLINE_DATA_BYTES_MAX
from coord.model.znode import CreateMode

NAMES = ("a", "é")

ALICE: Identity = ("digest", "alice:x")
PRIVATE = (Acl(ALL, *ALICE),)
SHARED = (Acl(READ | CREATE, "world", "anyone"), Acl(ALL, *ALICE))
BY_ADDRESS = (Acl(READ | CREATE, "ip", "10.0.0.0/24"), Acl(WRITE, "ip", "10.9.0.0/16"))
"""An ACL by IP address. The tests' sessions come from 10.0.0.1 or from a host name."""
WRITE_ONLY = (Acl(WRITE, "world", "anyone"),)


def paths(depth: int = 2) -> st.SearchStrategy[str]:
    """Paths other than the root, with few distinct names so that operations collide."""
    names = st.sampled_from(NAMES)
    return st.lists(names, min_size=1, max_size=depth).map(lambda parts: "/" + "/".join(parts))


def any_path() -> st.SearchStrategy[str]:
    """Mostly ordinary paths; sometimes the root, a reserved one, or a sequential child."""
    odd = st.sampled_from(("/", "/zookeeper/quota", "/a/a0000000000", "/a0000000001"))
    return st.one_of(paths(), paths(), paths(), paths(), odd)


def node_data() -> st.SearchStrategy[bytes]:
    """Short data, and data around the size above which it is stored separately."""
    near = st.integers(INLINE_DATA_BYTES_MAX - 1, INLINE_DATA_BYTES_MAX + 2)
    return st.one_of(st.binary(max_size=8), near.map(lambda size: b"x" * size))


def acls() -> st.SearchStrategy[tuple[Acl, ...]]:
    """ACLs that are mostly open, and sometimes restricted, empty or with duplicate entries."""
    doubled = (*PRIVATE, *PRIVATE)
    rare = st.sampled_from((PRIVATE, SHARED, READ_ONLY, WRITE_ONLY, BY_ADDRESS, doubled, ()))
    return st.one_of(st.just(OPEN), st.just(OPEN), st.just(OPEN), st.just(OPEN), rare)


def identities() -> st.SearchStrategy[tuple[Identity, ...] | None]:
    """A client's identities: none, alice, or rarely the superuser."""
    return st.sampled_from((None, None, None, (ALICE,), (ALICE,), (SUPER,)))


def versions() -> st.SearchStrategy[int]:
    """Expected versions: mostly -1 (any), sometimes 0 or 1."""
    return st.sampled_from((-1, -1, -1, -1, 0, 1))


def creates() -> st.SearchStrategy[requests.Create]:
    return st.builds(
        requests.Create,
        any_path(),
        node_data(),
        acls(),
        st.sampled_from((0, 0, 0, *map(int, CreateMode))),
        st.sampled_from((0, 1, 50, 5_000)),
    )


def parent_acls() -> st.SearchStrategy[tuple[Acl, ...]]:
    """ACLs to inherit from. Their entries can be equal, or become equal when a rule widens them."""
    perms = st.sampled_from((CREATE, CREATE | READ, CREATE | WRITE, READ, DELETE, ALL))
    names = st.sampled_from((("world", "anyone"), ALICE, *(entry[1:] for entry in BY_ADDRESS)))
    entries = st.builds(lambda granted, name: Acl(granted, *name), perms, names)
    return st.lists(entries, min_size=1, max_size=4).map(tuple)


def inheriting_creates(parent: str) -> st.SearchStrategy[requests.Create]:
    """Creates with an ``inherit`` rule, mostly of a child of ``parent``."""
    perms = st.integers(0, READ | WRITE | CREATE | DELETE)
    rules = st.builds(Acl, perms, st.just(SCHEME), st.sampled_from((CALLER, CREATORS)))
    rules |= st.just(INHERITED[0])
    below = paths().map(parent.__add__)
    child = st.builds(
        requests.Create,
        st.just(f"{parent}/s"),
        node_data(),
        st.tuples(rules),
        st.just(int(CreateMode.PERSISTENT_SEQUENTIAL)),
        st.just(0),
    )
    other = st.builds(
        lambda create, path, rule: create._replace(path=path, acl=(rule,)),
        creates(),
        st.one_of(below, any_path()),
        rules,
    )
    return st.one_of(child, other)


def inheriting_writes(parent: str) -> st.SearchStrategy[requests.Create | requests.Multi]:
    """Inheriting creates, alone or at the end of a transaction that may first create or change
    their parent."""
    change = st.builds(requests.SetAcl, st.just(parent), parent_acls(), st.just(-1))
    new = requests.Create("/new", b"", OPEN, 0, 0)
    with_parent = inheriting_creates(new.path).map(lambda child: requests.Multi((new, child)))
    transactions = st.builds(
        lambda first, last: requests.Multi((*first, *last)),
        st.lists(change, max_size=1),
        st.lists(inheriting_creates(parent), min_size=1, max_size=2),
    )
    return st.one_of(inheriting_creates(parent), transactions, with_parent)


def inheriting_transactions(parent: str) -> st.SearchStrategy[requests.Multi]:
    """Transactions that inherit at any position, also from znodes that they have created, created
    again or given another ACL."""
    folder = f"{parent}/f"
    acl = parent_acls() | st.just(INHERITED)
    change = st.builds(
        requests.SetAcl, st.sampled_from((parent, folder)), parent_acls(), st.just(-1)
    )
    sequential = int(CreateMode.PERSISTENT_SEQUENTIAL)
    child = inheriting_creates(parent).map(
        lambda it: requests.Create(f"{parent}/s", b"", it.acl, sequential, 0)
    )

    def with_folder(acl: tuple[Acl, ...], middle: list[requests.Operation]) -> list[Any]:
        inner = requests.Create(f"{folder}/i", b"", INHERITED, 0, 0)
        removal = [requests.Delete(it, -1) for it in (inner.path, folder)]
        return [requests.Create(folder, b"", acl, 0, 0), *middle, inner, *removal]

    parts = st.builds(with_folder, acl, st.lists(change | child, max_size=1)) | st.lists(
        child, min_size=1, max_size=3
    )
    return st.lists(parts, min_size=1, max_size=3).map(
        lambda drawn: requests.Multi(tuple(it for part in drawn for it in part))
    )


def deletes() -> st.SearchStrategy[requests.Delete]:
    return st.builds(requests.Delete, any_path(), versions())


def sets() -> st.SearchStrategy[requests.Set]:
    return st.builds(requests.Set, any_path(), node_data(), versions())


def set_acls() -> st.SearchStrategy[requests.SetAcl]:
    return st.builds(requests.SetAcl, any_path(), acls(), versions())


CURRENT = -7
"""A placeholder that the test replaces with the number that makes a condition hold."""


def conditions() -> st.SearchStrategy[requests.Check | requests.Compare | requests.Guard]:
    """Checks, compares and guards, many of which hold."""
    relations = st.sampled_from(("=", "=", "!=", "<", ">"))
    numbers = st.sampled_from((CURRENT, CURRENT, CURRENT, 0, 1, 2, 20))
    operands: dict[str, st.SearchStrategy[Any]] = {
        "exists": st.booleans(),
        "value": node_data(),
        "version": numbers,
        "mzxid": numbers,
        "czxid": numbers,
        "children": numbers,
    }
    compares = st.sampled_from(sorted(operands)).flatmap(
        lambda name: st.builds(
            requests.Compare, any_path(), st.just(name), relations, operands[name]
        )
    )
    return st.one_of(
        st.builds(requests.Check, any_path(), versions()),
        compares,
        st.builds(requests.Guard, any_path(), numbers),
    )


def writes() -> st.SearchStrategy[requests.Write]:
    """Single writes, creates most of all."""
    return st.one_of(creates(), creates(), creates(), sets(), deletes(), set_acls())


def multis() -> st.SearchStrategy[requests.Multi]:
    """Transactions of a few operations, or of enough to spill their journal row into extra
    records."""
    operation = st.one_of(creates(), sets(), set_acls(), deletes(), conditions())
    sequential = requests.Create("/s", b"", OPEN, int(CreateMode.EPHEMERAL_SEQUENTIAL), 0)
    many = st.tuples(st.integers(7, 9).map(lambda count: [sequential] * count), operation).map(
        lambda both: [*both[0], both[1]]
    )
    short = st.lists(operation, min_size=1, max_size=4)
    return st.one_of(short, short, short, many).map(lambda found: requests.Multi(tuple(found)))
