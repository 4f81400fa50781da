"""The basic workloads of simulated clients. A program chooses requests and sees their outcomes."""

from __future__ import annotations

import random
from typing import Any, Final, NamedTuple, Protocol

from coord.model import requests as rq
from coord.model.acl import ADMIN, ALL, CREATE, DELETE, OPEN, READ, READ_ONLY, WRITE, Acl
from coord.model.inherit_rules import INHERITED
from coord.model.znode import CreateMode, Stat
from coord.node.gateway.auth.identity import digest_of
from jepsen_lite.replay.codes import CREATE, SET
from tests.system.sim.checkers import registers
from tests.system.sim.history import Op, Outcome

ANY: Final = -1
LINEARIZABLE: Final = 0
SESSION: Final = 1
STALE: Final = 2
COUNTER: Final = "/counter"
SEQUENCE: Final = "/queue"
EPHEMERALS: Final = "/alive"
TREE: Final = "/tree"
GUARDED: Final = "/guarded"
RESTRICTED: Final = "/restricted"
TTL_MS: Final = 700
LARGE_BYTES: Final = 3_000
"""A value of this size is stored separately from its znode's record."""


class Intent(NamedTuple):
    """A request, with the kind and arguments under which the history records it."""

    kind: str
    args: tuple[Any, ...]
    request: rq.Request
    level: int = 0


class Program(Protocol):
    """One client's behaviour."""

    def next(self) -> Intent | None:
        """Return the next request, or None to wait for a pending operation."""
        ...

    def answered(self, op: Op) -> None:
        """Take note of a finished operation, whose outcome may be unknown."""
        ...


def get(path: str, level: int = LINEARIZABLE) -> Intent:
    return Intent("get", (path,), rq.Get(path, False, level), level)


def exists(path: str, level: int = LINEARIZABLE) -> Intent:
    return Intent("exists", (path,), rq.Exists(path, False, level), level)


def page(path: str, after: str, limit: int) -> Intent:
    """List up to ``limit`` children that follow the name ``after``."""
    request = rq.Children(path, False, LINEARIZABLE, after, limit, 0)
    return Intent("children", (path, after, limit), request, LINEARIZABLE)


def children(path: str, level: int = LINEARIZABLE) -> Intent:
    return Intent("children", (path,), rq.Children(path, False, level, "", 0, 0), level)


def set_data(path: str, data: bytes, version: int = ANY) -> Intent:
    return Intent("set", (path, data, version), rq.Set(path, data, version))


def create(
    path: str,
    data: bytes = b"",
    mode: CreateMode = CreateMode.PERSISTENT,
    acl: tuple[Acl, ...] = OPEN,
) -> Intent:
    """Create a znode. TTL modes get the short TTL_MS."""
    ttl_ms = TTL_MS if mode.has_ttl else 0
    request = rq.Create(path, data, acl, mode, ttl_ms)
    return Intent("create", (path, data, acl, int(mode), ttl_ms), request)


def set_acl(path: str, acl: tuple[Acl, ...], version: int = ANY) -> Intent:
    return Intent("set_acl", (path, acl, version), rq.SetAcl(path, acl, version))


def delete(path: str, version: int = ANY) -> Intent:
    return Intent("delete", (path, version), rq.Delete(path, version))


def close() -> Intent:
    return Intent("close", (), rq.Close())


def multi(*parts: Intent | rq.Operation) -> Intent:
    operations = tuple(p.request if isinstance(p, Intent) else p for p in parts)
    numbers = {rq.Create: 1, rq.Delete: 2, rq.Set: 5, rq.Check: 13, rq.Compare: 200, rq.Guard: 201}
    named = tuple((numbers[type(op)], *op) for op in operations)
    # Intent.request can be any request, but callers pass only transaction operations.
    return Intent("multi", (named,), rq.Multi(operations))  # type: ignore[arg-type]


def setup(keys: int) -> list[Intent]:
    """Return the requests that create the znodes that the workloads need."""
    nodes = [create(COUNTER, b"0"), create(SEQUENCE), create(EPHEMERALS), create(TREE)]
    nodes += [create(GUARDED), create(RESTRICTED)]
    return nodes + [create(register(key), b"0") for key in range(keys)]


def register(key: int) -> str:
    """Return the path of a register."""
    return f"{registers.PREFIX}{key}"


class Register:
    """Reads single znodes and writes unique values to them, with and without a version check."""

    def __init__(self, name: str, stream: random.Random, keys: int) -> None:
        self._name = name
        self._stream = stream
        self._keys = keys
        self._written = 0
        self._versions: dict[str, int] = {}

    def next(self) -> Intent:
        """Return a read (50%), a write with a version check (25%) or a plain write (25%)."""
        path = register(self._stream.randrange(self._keys))
        draw = self._stream.random()
        if draw < 0.35:
            return get(path)
        if draw < 0.5:
            return get(path, SESSION if draw < 0.45 else STALE)
        self._written += 1
        value = f"{self._name}/{self._written}".encode()
        if draw < 0.75:
            return set_data(path, value, self._versions.get(path, 0))
        return set_data(path, value)

    def answered(self, op: Op) -> None:
        """Remember the newest version seen."""
        if op.code == 0 and op.body and op.kind in ("get", "set"):
            self._versions[op.args[0]] = Stat.unpack(op.body[-1]).version


class Counter:
    """Increments a znode's value repeatedly by compare-and-set, one request at a time."""

    def __init__(self, path: str = COUNTER, limit: int | None = None) -> None:
        self.added = 0
        self._path = path
        self._limit = limit
        self._busy = False
        self._read: tuple[int, int] | None = None

    def next(self) -> Intent | None:
        """Read the value if it is unknown, and otherwise write its successor."""
        if self._busy or (self._limit is not None and self.added >= self._limit):
            return None
        self._busy = True
        if self._read is None:
            return get(self._path)
        value, version = self._read
        return set_data(self._path, b"%d" % (value + 1), version)

    def answered(self, op: Op) -> None:
        """Remember the value and version after a success. Anything else forces a new read."""
        self._busy = False
        if op.code != 0 or not op.body:
            self._read = None
        elif op.kind == "get":
            self._read = (int(op.body[0]), Stat.unpack(op.body[1]).version)
        else:
            self.added += 1
            self._read = (int(op.args[1]), Stat.unpack(op.body[0]).version)


class Sequence:
    """Creates sequential znodes. A retried create must not produce two."""

    def next(self) -> Intent:
        return create(f"{SEQUENCE}/n-", mode=CreateMode.PERSISTENT_SEQUENTIAL)

    def answered(self, op: Op) -> None:
        pass


class Tree:
    """Sends random operations on a few paths, to exercise error codes and Stat fields."""

    def __init__(self, name: str, stream: random.Random) -> None:
        self._name = name
        self._stream = stream
        self._written = 0

    def _path(self) -> str:
        parent = f"{TREE}/{self._stream.randrange(3)}"
        return parent if self._stream.random() < 0.5 else f"{parent}/{self._stream.randrange(2)}"

    def next(self) -> Intent:
        self._written += 1
        value = f"{self._name}/{self._written}".encode()
        path, version = self._path(), self._stream.choice((ANY, ANY, 0, 1))
        if self._stream.random() < 0.05:
            value += bytes(LARGE_BYTES)
        choices = (
            lambda: create(path, value),
            lambda: create(path, value, self._stream.choice(tuple(CreateMode))),
            lambda: delete(path, version),
            lambda: set_data(path, value, version),
            lambda: exists(path, self._stream.choice((LINEARIZABLE, SESSION))),
            lambda: children(path, self._stream.choice((LINEARIZABLE, SESSION))),
            lambda: get(path, self._stream.choice((LINEARIZABLE, SESSION))),
            lambda: page(TREE, self._stream.choice(("", "0", "1")), 1),
            lambda: self._transaction(path, value, version),
        )
        return self._stream.choice(choices)()

    def _transaction(self, path: str, value: bytes, version: int) -> Intent:
        other = self._path()
        first = self._stream.choice(
            (
                rq.Check(path, version),
                rq.Compare(path, "exists", "=", True),
                rq.Compare(path, "version", "<", 3),
                rq.Compare(path, "children", "=", 0),
                rq.Compare(path, "value", "!=", b"none"),
                rq.Compare(path, "czxid", ">", 10),
                rq.Compare(other, "exists", "=", False),
                rq.Guard(path, self._written),
            )
        )
        return multi(first, set_data(path, value), create(other, value), delete(path))

    def answered(self, op: Op) -> None:
        pass


class Transactions:
    """Creates, changes and deletes two znodes together, in transactions that mostly succeed."""

    def __init__(self, name: str, stream: random.Random) -> None:
        self._paths = tuple(f"{TREE}/{name}-{part}" for part in "ab")
        self._stream = stream
        self._written = 0
        self._are_there = False

    def next(self) -> Intent:
        """Return a transaction that should succeed in the last known state."""
        self._written += 1
        value = b"%d" % self._written
        if not self._are_there:
            return multi(*(create(path, value) for path in self._paths))
        if self._stream.random() < 0.7:
            return multi(*(set_data(path, value) for path in self._paths))
        return multi(*(delete(path) for path in self._paths))

    def answered(self, op: Op) -> None:
        """Infer from the transaction's result whether the znodes exist."""
        if op.outcome is Outcome.OK:
            kind = op.args[0][0][0]
            self._are_there = kind == CREATE or (kind == SET and op.code == 0)


class Ephemerals:
    """Creates, deletes and lists ephemeral znodes, and sometimes closes its session."""

    def __init__(self, name: str, stream: random.Random) -> None:
        self._name = name
        self._stream = stream
        self._closing = False

    def next(self) -> Intent | None:
        if self._closing:
            return None
        path = f"{EPHEMERALS}/{self._name}-{self._stream.randrange(3)}"
        draw = self._stream.random()
        if draw < 0.4:
            return create(path, mode=CreateMode.EPHEMERAL)
        if draw < 0.6:
            return delete(path)
        if draw < 0.98:
            return children(EPHEMERALS, self._stream.choice((LINEARIZABLE, SESSION)))
        self._closing = True
        return close()

    def answered(self, op: Op) -> None:
        if op.kind == "close":
            self._closing = False


class Restricted:
    """Works on znodes with restrictive ACLs. The client authenticates with ``credential``."""

    def __init__(self, name: str, stream: random.Random) -> None:
        self.credential = f"{name}:secret" if stream.random() < 0.7 else ""
        self._name = name
        self._stream = stream
        self._written = 0

    @property
    def who(self) -> tuple[tuple[str, str], ...]:
        """The identities that the credential proves."""
        return (("digest", digest_of(self.credential)),) if self.credential else ()

    def next(self) -> Intent:
        path = f"{RESTRICTED}/{self._stream.randrange(3)}"
        self._written += 1
        value = f"{self._name}/{self._written}".encode()
        choices = (
            lambda: create(path, value, acl=self._acl()),
            lambda: create(f"{path}/below", value),
            lambda: set_acl(path, self._acl(), self._stream.choice((ANY, ANY, 0, 1))),
            lambda: set_data(path, value),
            lambda: set_data(path, value),
            lambda: get(path),
            lambda: get(path),
            lambda: exists(path),
            lambda: children(path),
            lambda: delete(path),
            lambda: delete(f"{path}/below"),
            lambda: multi(rq.Check(path, ANY), set_data(path, value)),
            lambda: multi(rq.Compare(path, "version", "<", 5), create(f"{path}/below")),
            lambda: create(f"{path}/below", value, acl=INHERITED),
            lambda: get(f"{path}/below"),
            lambda: set_data(f"{path}/below", value),
            lambda: multi(
                create(path, value, acl=self._acl()),
                create(f"{path}/below", value, acl=INHERITED),
                set_data(f"{path}/below", value),
                rq.Check(path, ANY),
            ),
        )
        return self._stream.choice(choices)()

    def _acl(self) -> tuple[Acl, ...]:
        own = tuple(Acl(ALL, *identity) for identity in self.who) or OPEN
        written = (Acl(READ | WRITE, "world", "anyone"), *own)
        may_create = tuple(Acl(CREATE | DELETE | ADMIN, *it) for it in self.who) or OPEN
        return self._stream.choice((OPEN, own, READ_ONLY + own, written, READ_ONLY + may_create))

    def answered(self, op: Op) -> None:
        pass
