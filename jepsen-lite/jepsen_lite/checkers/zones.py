"""Checks registers whose written values are unique (Gibbons and Korach, 1997). O(n log n).

All operations on one value form a cluster. If one of them completed before another began, the
register certainly held that value in between. Two clusters conflict exactly if each has an
operation that completed before some operation of the other cluster began.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Hashable, Iterator
from dataclasses import dataclass

from jepsen_lite.history import History, Op, Outcome
from jepsen_lite.models import frozen
from jepsen_lite.verdict import Judgement, under
from jepsen_lite.wording import client, contrasted, did, shown

BEFORE_ALL = -1


@dataclass(slots=True)
class _Cluster:
    """The operations on one value. ``ends_ns`` is the first completion, and ``begins_ns`` the last
    invocation. For the initial value, ``write`` is None and ``ends_ns`` is BEFORE_ALL."""

    write: Op | None
    first: Op | None = None
    last: Op | None = None
    ends_ns: int = BEFORE_ALL
    begins_ns: int = BEFORE_ALL

    def add(self, op: Op) -> None:
        if self.write is not None and (self.first is None or op.end_ns < self.ends_ns):
            self.first, self.ends_ns = op, op.end_ns
        if op.invoke_ns > self.begins_ns:
            self.last, self.begins_ns = op, op.invoke_ns

    @property
    def is_forward(self) -> bool:
        """Whether the register must have held this value throughout some interval."""
        return self.ends_ns < self.begins_ns


def check(history: History) -> Judgement:
    judgement = Judgement("zones")
    checked = 0
    for key, ops in history.by_key().items():
        some = [op for op in ops if op.f in {"read", "write"}]
        checked += len(some)
        clusters = _clusters(judgement, key, some, frozen(history.meta.get("initial")))
        if clusters is not None:
            for one, other in _conflicts(clusters):
                _report(judgement, one, other)
    judgement.figures = {"operations": checked}
    return judgement


def _clusters(
    judgement: Judgement, key: str | int | None, ops: list[Op], initial: Hashable
) -> list[_Cluster] | None:
    """Group the operations by value. Returns None if a value may have been written twice, counting
    the initial value, because the algorithm needs unique values."""
    clusters: dict[Hashable, _Cluster] = {initial: _Cluster(None)}
    failed: dict[Hashable, Op] = {}
    for op in ops:
        value = frozen(op.value)
        if op.f == "write" and op.may_have_happened:
            if value in clusters:
                judgement.cannot_say(f"{under(key)}{op.value!r:.60} is written more than once")
                return None
            clusters[value] = _Cluster(op)
            clusters[value].add(op)
        elif op.f == "write":
            failed[value] = op
    for op in ops:
        if op.f == "read" and op.outcome is Outcome.OK:
            cluster = clusters.get(frozen(op.result))
            if cluster is None:
                _phantom(judgement, op, failed.get(frozen(op.result)))
            elif cluster.write is not None and op.end_ns < cluster.write.invoke_ns:
                sentence = f"{_read(op)}, but {client(cluster.write)} wrote that value only later"
                judgement.add("future", sentence, op.id, cluster.write.id)
            else:
                cluster.add(op)
    # Drop unanswered writes whose value nobody read, which may not have happened.
    return [
        cluster
        for cluster in clusters.values()
        if cluster.write is None or cluster.write.is_ok or cluster.first is not cluster.write
    ]


def _read(op: Op) -> str:
    return did(op, f"read {shown(op.result)}")


def _phantom(judgement: Judgement, op: Op, failed: Op | None) -> None:
    if failed is not None:
        sentence = f"{_read(op)}, but {client(failed)}'s write of that value was reported as failed"
        judgement.add("aborted", sentence, op.id, failed.id)
    else:
        judgement.add("phantom", f"{_read(op)}, a value that was never written", op.id)


def _conflicts(clusters: list[_Cluster]) -> Iterator[tuple[_Cluster, _Cluster]]:
    """Yield pairs of clusters of which neither can have come first."""
    forward = sorted((c for c in clusters if c.is_forward), key=lambda c: c.ends_ns)
    longest: list[_Cluster] = []
    """For each prefix of ``forward``, the cluster whose last operation began latest."""
    for cluster in forward:
        if longest and cluster.ends_ns < longest[-1].begins_ns:
            yield cluster, longest[-1]
        keep = longest and longest[-1].begins_ns > cluster.begins_ns
        longest.append(longest[-1] if keep else cluster)
    ends = [cluster.ends_ns for cluster in forward]
    for cluster in clusters:
        if not cluster.is_forward:
            at = bisect_left(ends, cluster.begins_ns)
            if at and longest[at - 1].begins_ns > cluster.ends_ns:
                yield cluster, longest[at - 1]


def _report(judgement: Judgement, one: _Cluster, other: _Cluster) -> None:
    """Report a conflict. Blame the last read of the initial value if that value is involved, or
    else the operation that began last.

    The latter began after another operation on its value had ended. It is therefore a read,
    because a value cannot be read before its write begins.
    """
    old, new = sorted((one, other), key=lambda c: (c.write is not None, -c.begins_ns))
    read, write, known = old.last, new.write, new.first
    assert read is not None
    assert write is not None
    assert known is not None
    seen, value = contrasted(read.result, write.value)
    sentence = (
        f"{did(read, f'read {seen}')}, but should have seen {value} or a newer value:"
        f" {client(known)} had already {'written' if known is write else 'read'} {value}"
    )
    ops = [read, known]
    if old.first is not None and new.last is not None:
        ops.append(old.first)
        if old.ends_ns < write.invoke_ns:
            sentence += f", which is newer than {seen}"
            ops.append(write)
        else:
            sentence += f", and {client(new.last)} read it after {seen} was written"
            ops.append(new.last)
    judgement.add("stale", sentence, *(op.id for op in ops))
