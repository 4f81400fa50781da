"""Workloads of simulated clients that exercise quotas, /zookeeper/config, reads during faults and
ZooKeeper's less common queries."""

from __future__ import annotations

import random
from typing import Final

from coord.model import requests as rq
from coord.model.znode import CreateMode
from tests.system.sim import programs
from tests.system.sim.history import Op
from tests.system.sim.programs import Intent, create, delete, exists, get, multi, set_data

LIMITED: Final = "/limited"
QUOTA: Final = "/zookeeper/quota"
CONFIG: Final = "/zookeeper/config"
SET_BACK: Final = 0.08
"""The probability that a request changes, deletes or recreates a quota's znodes."""
LIMITS: Final = (
    b"count=-1,bytes=-1=;byteHardLimit=-1;countHardLimit=4",
    b"count=-1,bytes=-1=;byteHardLimit=60;countHardLimit=-1",
    b"count=2,bytes=30",
    b"count=2,bytes=-1=;byteHardLimit=45;countHardLimit=5",
    b"nothing",
)


class Limited:
    """Writes to two nested subtrees that each have a quota. Many of the writes exceed a limit."""

    def __init__(self, name: str, stream: random.Random) -> None:
        self._name = name
        self._stream = stream
        self._written = 0
        self._first = [
            create(LIMITED),
            create(f"{LIMITED}/0"),
            *self._set_up(LIMITED),
            *self._set_up(f"{LIMITED}/0"),
        ]

    def _set_up(self, root: str) -> list[Intent]:
        quota_path = QUOTA + root
        limits = create(f"{quota_path}/zookeeper_limits", self._stream.choice(LIMITS))
        return [
            create(quota_path),
            limits,
            create(f"{quota_path}/zookeeper_stats", b"count=0,bytes=0"),
        ]

    def next(self) -> Intent:
        """Return the next request. The first ones create the quotas. Later ones read or change
        znodes in the limited subtrees, read a quota or, occasionally, change one."""
        if self._first:
            return self._first.pop(0)
        if self._stream.random() < SET_BACK:
            return self._change()
        self._written += 1
        value = f"{self._name}/{self._written}".encode() * self._stream.randrange(3)
        path = self._path()
        choices = (
            lambda: create(path, value),
            lambda: create(path, value, CreateMode.EPHEMERAL),
            lambda: create(f"{path}-", value, CreateMode.PERSISTENT_SEQUENTIAL),
            lambda: create(path, value, CreateMode.PERSISTENT_TTL),
            lambda: set_data(path, value),
            lambda: set_data(path, value, self._stream.choice((0, 1))),
            lambda: delete(path),
            lambda: delete(path),
            lambda: self._transaction(path, value),
            lambda: get(self._node("zookeeper_stats"), self._level()),
            lambda: get(self._node("zookeeper_limits"), self._level()),
            lambda: get(path, self._level()),
        )
        return self._stream.choice(choices)()

    def _path(self) -> str:
        parent = self._stream.choice((LIMITED, f"{LIMITED}/0"))
        return f"{parent}/{self._stream.randrange(4)}"

    def _node(self, name: str) -> str:
        return f"{QUOTA}{self._stream.choice((LIMITED, f'{LIMITED}/0'))}/{name}"

    def _level(self) -> int:
        return self._stream.choice((programs.LINEARIZABLE, programs.SESSION))

    def _transaction(self, path: str, value: bytes) -> Intent:
        """Return a transaction of two creates and a last operation that often fails, so that the
        creates are rolled back."""
        last = (delete(self._path()), rq.Check(path, 0), set_data(LIMITED, value))
        return multi(create(path, value), create(self._path()), self._stream.choice(last))

    def _change(self) -> Intent:
        limits, stats = self._node("zookeeper_limits"), self._node("zookeeper_stats")
        choices = (
            set_data(limits, self._stream.choice(LIMITS)),
            set_data(limits, self._stream.choice(LIMITS)),
            delete(limits),
            delete(stats),
            create(limits, self._stream.choice(LIMITS)),
            create(stats, b"count=0,bytes=0"),
            multi(delete(limits), create(limits, LIMITS[0]), create(self._path())),
        )
        return self._stream.choice(choices)

    def answered(self, op: Op) -> None:
        pass


class Directory:
    """Reads the membership from /zookeeper/config, as ZooKeeper clients do."""

    def __init__(self, stream: random.Random) -> None:
        self._stream = stream

    def next(self) -> Intent:
        """Return a read or, sometimes, a write to /zookeeper/config, which the server must
        refuse."""
        level = self._stream.choice((programs.LINEARIZABLE, programs.SESSION))
        choices = (
            lambda: get(CONFIG, level),
            lambda: get(CONFIG, level),
            lambda: exists(CONFIG, level),
            lambda: programs.children("/zookeeper", level),
            lambda: set_data(CONFIG, b"mine"),
        )
        return self._stream.choice(choices)()

    def answered(self, op: Op) -> None:
        pass


class Reader:
    """Mostly reads other clients' znodes, and sometimes writes, syncs or closes its session."""

    def __init__(self, name: str, stream: random.Random, keys: int) -> None:
        self._name = name
        self._stream = stream
        self._keys = keys
        self._written = 0

    def next(self) -> Intent:
        path = programs.register(self._stream.randrange(self._keys))
        draw = self._stream.random()
        if draw < 0.5:
            return get(path, programs.SESSION)
        if draw < 0.7:
            return programs.children(programs.SEQUENCE, programs.SESSION)
        if draw < 0.78:
            return exists(programs.TREE, programs.SESSION)
        if draw < 0.83:
            return Intent("sync", ("/",), rq.Sync("/"))
        if draw < 0.86:
            return programs.close()
        self._written += 1
        return set_data(path, f"{self._name}/{self._written}".encode())

    def answered(self, op: Op) -> None:
        pass


class Asker:
    """Changes znodes and sends ZooKeeper's less common queries, such as getEphemerals."""

    def __init__(self, name: str, stream: random.Random) -> None:
        self._name = name
        self._stream = stream
        self._written = 0

    def next(self) -> Intent:
        """Return a write, a plain read (which may set a watch) or one of the queries."""
        self._written += 1
        value = f"{self._name}/{self._written}".encode()
        path = f"{programs.TREE}/{self._stream.randrange(3)}"
        own = f"{programs.EPHEMERALS}/{self._name}-{self._stream.randrange(3)}"
        choices = (
            lambda: create(own, mode=CreateMode.EPHEMERAL),
            lambda: delete(own),
            lambda: create(path, value),
            lambda: set_data(path, value),
            lambda: get(path),
            lambda: exists(path),
            lambda: programs.children(path),
            lambda: _question("ephemerals", self._stream.choice(("/", programs.EPHEMERALS, own))),
            lambda: _question("descendants", self._stream.choice((programs.TREE, path))),
            lambda: _question("get_acl", path),
            lambda: _question("multi_read", (("get", path), ("children", path), ("get", own))),
        )
        return self._stream.choice(choices)()

    def answered(self, op: Op) -> None:
        pass


def _question(kind: str, about: object) -> Intent:
    """Return an Intent for the query named ``kind``. The simulated ZooKeeper client builds the
    request from ``kind`` and ``about``, so ``WhoAmI`` is only a placeholder."""
    return Intent(kind, (about,), rq.WhoAmI())
