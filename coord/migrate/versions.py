"""Raises the versions of copied znodes to those of the source.

Applications keep numbers in versions: Kafka generates broker ids from one. A client cannot set a
version, but each write adds one to it, so a znode must be written as often as its source was.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import Final, NamedTuple

from coord.migrate.reporting import Reporter
from coord.migrate.snapshots import packed_data
from coord.migrate.staging import Znode
from coord.migrate.wire import Connection, Request
from coord.migrate.writes import MULTI_BYTES, MULTI_OPERATIONS, check, code_of, multi
from coord.model import requests as rq
from coord.model.errors import NoAuthError
from coord.protocol.zookeeper.jute import INT, packed_buffer

WRITES_MAX: Final = 100_000
"""The default limit on the number of writes made to raise a znode's data version or ACL version."""
_BATCH: Final = 50

Writes = Iterator[tuple[Request, int]]
"""Requests, each with the number that it adds to the version."""


class Counter(NamedTuple):
    """A kind of znode version (data or ACL), and how to raise it."""

    name: str
    permission: str
    field: str
    """The version's attribute name in Znode and Stat."""
    writes: Callable[[Znode, int], Writes]


class NotKept(NamedTuple):
    """A version that differs from the source's."""

    path: bytes
    name: str
    source: int
    target: int
    reason: str


def _data_writes(znode: Znode, version: int) -> Writes:
    """Yield the writes that raise a data version. Most set a cheap empty value, which watches and
    history can show. Each multi ends with the real value, so that a get returns it. If the encoded
    value exceeds MULTI_BYTES, only the final write sets it."""
    path, value = packed_buffer(znode.path), packed_data(znode.data)
    empty = path + packed_data(b"")
    last = path + value if len(value) <= MULTI_BYTES else empty
    step = max(1, min(MULTI_OPERATIONS, MULTI_BYTES // len(empty)))
    for first in range(version, znode.version - 1, step):
        numbers = range(first, min(first + step, znode.version - 1))
        writes = [(rq.SET, (last if it == numbers[-1] else empty) + INT.pack(it)) for it in numbers]
        yield multi(writes), len(writes)
    yield (rq.SET, path + value + INT.pack(znode.version - 1)), 1


def _acl_writes(znode: Znode, version: int) -> Writes:
    """Yield one setACL per version, because ZooKeeper allows none in a multi."""
    for number in range(version, znode.aversion):
        yield (rq.SET_ACL, packed_buffer(znode.path) + znode.acl + INT.pack(number)), 1


DATA: Final = Counter("version", "WRITE", "version", _data_writes)
ACL: Final = Counter("ACL version", "ADMIN", "aversion", _acl_writes)


def raise_versions(
    connection: Connection,
    counter: Counter,
    znodes: Iterable[tuple[Znode, int]],
    writes_max: int,
    reporter: Reporter,
) -> list[NotKept]:
    """Raise versions to the source's. ``znodes`` holds (source znode, version on the target).

    Returns the versions that still differ. Raises CoordError if a write fails for another reason
    than a missing permission.
    """
    not_kept: dict[bytes, NotKept] = {}

    def give_up(znode: Znode, version: int, reason: str) -> None:
        wanted = getattr(znode, counter.field)
        not_kept[znode.path] = NotKept(znode.path, counter.name, wanted, version, reason)

    def planned() -> Iterator[tuple[Znode, int, Request, int]]:
        for znode, version in znodes:
            missing = getattr(znode, counter.field) - version
            if missing < 0:
                is_wrapped = getattr(znode, counter.field) < 0
                give_up(znode, version, "it has overflowed" if is_wrapped else "the path existed")
            elif missing > writes_max:
                give_up(znode, version, f"it needs {missing:,} writes; see --max-version")
            elif missing:
                reached = version
                for request, count in counter.writes(znode, version):
                    if znode.path in not_kept:
                        break
                    yield znode, reached, request, count
                    reached += count

    remaining, done = planned(), 0
    while batch := list(islice(remaining, _BATCH)):
        replies = list(connection.call([request for _, _, request, _ in batch]))
        for (znode, version, request, count), reply in zip(batch, replies, strict=True):
            if znode.path in not_kept:
                continue
            code = code_of(request, reply)
            if code == NoAuthError.code:
                give_up(znode, version, f"it needs the {counter.permission} permission")
                continue
            check(code, f"advance the {counter.name} of", znode.path)
            done += count
        reporter.progress(f"writes made to keep {counter.name}s", done)
    return list(not_kept.values())
