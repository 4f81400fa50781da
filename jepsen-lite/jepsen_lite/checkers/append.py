"""Checks transactions that read and append to lists, as Elle does.

A read of a list shows the order of all earlier appends. That gives a dependency graph of
transactions, with the edges *ww* (appended earlier), *wr* (read what was appended), *rw* (read
before it was appended) and *rt* (completed before the other began). If no append is repeated and
the reads pass the other checks, the history is strictly serializable exactly if there is no cycle.

Cycles are named after Adya's phenomena. ``G0`` has only ww edges, and ``G1c`` has wr edges too.
``G-single`` has one rw edge, and ``G2`` has several. The suffix ``-realtime`` means that the cycle
also needs rt edges.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable, Iterator
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any, Final

from jepsen_lite.checkers.graph import Graph
from jepsen_lite.history import FOREVER, History, Op
from jepsen_lite.models import frozen, thawed
from jepsen_lite.verdict import Judgement
from jepsen_lite.wording import client, contrasted, listed, on, shown

WW: Final = 0
WR: Final = 1
RW: Final = 2
RT: Final = 3


@dataclass(slots=True)
class _List:
    """The reads and appends of one key. ``longest`` is the longest list read, without the
    reader's own appends."""

    longest: list[Hashable] = field(default_factory=list)
    longest_by: Op | None = None
    readers: dict[int, list[Op]] = field(default_factory=dict)
    """The transactions that read this list, by the length of the list that they read. The length
    excludes the reader's own appends."""
    writers: dict[Hashable, Op] = field(default_factory=dict)
    appended: dict[int, list[Hashable]] = field(default_factory=dict)
    """The elements that each transaction tried to append, in order, by transaction id."""
    positions: dict[Hashable, int] = field(default_factory=dict)


def check(history: History) -> Judgement:
    judgement = Judgement("append")
    txns = [op for op in history.ops if op.f == "txn"]
    lists: dict[Hashable, _List] = {}
    for op in txns:
        _take_appends(judgement, lists, op)
    for op in txns:
        if op.is_ok:
            _take_reads(judgement, lists, op)
    for key, key_list in lists.items():
        _check_whole(judgement, key, key_list)
    happened = _happened(lists, txns)
    if not judgement.found:
        graph = Graph([op.id for op in happened])
        for key_list in lists.values():
            _draw(graph, key_list)
        _draw_time(graph, happened)
        _report_cycles(judgement, graph, {op.id: op for op in happened}, lists)
        judgement.figures["edges"] = graph.edges
    judgement.figures["operations"] = len(txns)
    return judgement


def _parts(op: Op) -> Iterator[tuple[str, Hashable, Any]]:
    for f, key, value in op.result if op.is_ok else op.value:
        yield f, frozen(key), value


def _elements(elements: list[Hashable]) -> str:
    return shown([thawed(element) for element in elements])


def _read(op: Op, key: Hashable, elements: list[Hashable]) -> str:
    return f"{client(op)} read {_elements(elements)}{on(key)}"


def _take_appends(judgement: Judgement, lists: dict[Hashable, _List], op: Op) -> None:
    for f, key, value in _parts(op):
        if f == "append":
            key_list, element = lists.setdefault(key, _List()), frozen(value)
            if element in key_list.writers:
                judgement.cannot_say(f"{value!r:.60} is appended to {key!r} more than once")
            key_list.writers[element] = op
            key_list.appended.setdefault(op.id, []).append(element)


def _take_reads(judgement: Judgement, lists: dict[Hashable, _List], op: Op) -> None:
    """Record a transaction's first read of each key, and check that all its reads agree with its
    own earlier steps."""
    known: dict[Hashable, list[Hashable]] = {}
    own: dict[Hashable, list[Hashable]] = {}
    for f, key, value in _parts(op):
        if f == "append":
            own.setdefault(key, []).append(frozen(value))
            continue
        read = [frozen(item) for item in value or []]
        mine = own.get(key, [])
        base = read[: len(read) - len(mine)]
        if read[len(base) :] != mine or known.get(key, base) != base:
            if read[len(base) :] != mine:
                seen, right = _elements(read), f"a list that ends with {_elements(mine)}"
            else:
                seen, right = contrasted(value or [], [*map(thawed, known[key] + mine)])
            sentence = (
                f"{client(op)} read {seen}{on(key)}, but should have seen {right},"
                " given the earlier steps of the same transaction"
            )
            judgement.add("internal", sentence, op.id)
        elif key not in known:
            known[key] = base
            _take_read(judgement, key, lists.setdefault(key, _List()), base, op)


def _take_read(
    judgement: Judgement, key: Hashable, key_list: _List, read: list[Hashable], op: Op
) -> None:
    shorter, longer, other = read, key_list.longest, key_list.longest_by
    if len(read) > len(longer):
        shorter, longer = longer, read
        _check_elements(judgement, key, key_list, read, op)
    if longer[: len(shorter)] != shorter:
        assert other is not None
        at = next(at for at, element in enumerate(shorter) if element != longer[at])
        sentence = (
            f"{client(op)} read {shown(read[at])} as element {at + 1} of the list{on(key)}, but"
            f" {client(other)} read {shown(key_list.longest[at])} there; all reads should agree"
        )
        judgement.add("incompatible-order", sentence, op.id, other.id)
        return
    if len(read) > len(key_list.longest):
        key_list.longest, key_list.longest_by = read, op
    writer = key_list.writers.get(read[-1]) if read else None
    if writer is not None and writer is not op and key_list.appended[writer.id][-1] != read[-1]:
        sentence = (
            f"{_read(op, key, read)}, which ends in the middle of {client(writer)}'s transaction"
            f" that appended {_elements(key_list.appended[writer.id])}"
        )
        judgement.add("G1b", sentence, op.id, writer.id)
    key_list.readers.setdefault(len(read), []).append(op)


def _check_elements(
    judgement: Judgement, key: Hashable, key_list: _List, read: list[Hashable], op: Op
) -> None:
    if len(set(read)) < len(read):
        twice = shown(Counter(read).most_common(1)[0][0])
        sentence = f"{_read(op, key, read)}, but {twice} should appear only once"
        judgement.add("duplicate", sentence, op.id)
    for element in read[len(key_list.longest) :]:
        writer = key_list.writers.get(element)
        if writer is not None and writer.may_have_happened and writer is not op:
            continue
        saw = f"{client(op)} read {shown(element)} in the list{on(key)}"
        if writer is None:
            judgement.add("phantom", f"{saw}, but it was never appended", op.id)
        elif writer is op:
            judgement.add("internal", f"{saw}, but the same transaction appended it later", op.id)
        else:
            sentence = f"{saw}, but {client(writer)}'s append of it was reported as failed"
            judgement.add("G1a", sentence, op.id, writer.id)


def _check_whole(judgement: Judgement, key: Hashable, key_list: _List) -> None:
    """Check that the longest list shows each transaction's appends in full and in order, or not at
    all."""
    visible: dict[int, list[Hashable]] = {}
    for element in key_list.longest:
        if element in key_list.writers:
            visible.setdefault(key_list.writers[element].id, []).append(element)
    for writer_id, elements in visible.items():
        if elements != key_list.appended[writer_id] and not judgement.found:
            writer, reader = key_list.writers[elements[0]], key_list.longest_by
            assert reader is not None
            sentence = (
                f"{_read(reader, key, key_list.longest)}, but should have seen all of"
                f" {_elements(key_list.appended[writer_id])} in that order,"
                f" which {client(writer)} appended in one transaction"
            )
            judgement.add("torn", sentence, reader.id, writer.id)


def _happened(lists: dict[Hashable, _List], txns: list[Op]) -> list[Op]:
    """The transactions that succeeded, and those of unknown outcome whose appends were read."""
    seen = {
        key_list.writers[element].id
        for key_list in lists.values()
        for element in key_list.longest
        if element in key_list.writers
    }
    return [op for op in txns if op.is_ok or (op.id in seen and op.may_have_happened)]


def _draw(graph: Graph, key_list: _List) -> None:
    key_list.positions = {element: at for at, element in enumerate(key_list.longest)}
    order = [key_list.writers[element].id for element in key_list.longest]
    for earlier, later in pairwise(order):
        graph.add(earlier, later, WW)
    for length, readers in key_list.readers.items():
        for reader in readers:
            if length:
                graph.add(order[length - 1], reader.id, WR)
            if length < len(order):
                graph.add(reader.id, order[length], RW)
    # Appends that happened but are not in the longest list come after it.
    there = graph.members
    unseen = [
        writer.id
        for element, writer in key_list.writers.items()
        if element not in key_list.positions and writer.id in there
    ]
    if unseen:
        _draw_unseen(graph, key_list, order, unseen)


def _draw_unseen(graph: Graph, key_list: _List, order: list[int], unseen: list[int]) -> None:
    """Add edges to the ``unseen`` transactions, whose appends the longest list lacks. The
    edges come from the writer of its last element and from the readers of that whole list."""
    writers = dict.fromkeys(unseen)
    readers = [reader.id for reader in key_list.readers.get(len(order), ())]
    for sources, kind in ((readers, RW), (order[-1:], WW)):
        knot = graph.knot()
        for writer in writers:
            graph.add(knot, writer, None)
        for source in sources:
            if source not in writers:
                graph.add(source, knot, kind)
                continue
            # The source is also a target, so a path through the knot would be a false cycle.
            for writer in writers:
                graph.add(source, writer, kind)


def _draw_time(graph: Graph, happened: list[Op]) -> None:
    """Add the real-time order with O(n) edges.

    Completions form a chain of knots (helper nodes). An operation has an edge to the knot of its
    completion, and an edge from the last knot before its invocation, if those knots exist.
    """
    ends = sorted((op for op in happened if op.end_ns < FOREVER), key=lambda op: op.end_ns)
    newest: int | None = None
    at = 0
    for op in sorted(happened, key=lambda op: op.invoke_ns):
        while at < len(ends) and ends[at].end_ns < op.invoke_ns:
            knot = graph.knot()
            graph.add(ends[at].id, knot, RT)
            if newest is not None:
                graph.add(newest, knot, None)
            newest = knot
            at += 1
        if newest is not None:
            graph.add(newest, op.id, None)


def _report_cycles(
    judgement: Judgement, graph: Graph, ops: dict[int, Op], lists: dict[Hashable, _List]
) -> None:
    for members in graph.tangles():
        cycle, name = _worst_cycle(graph, members)
        steps = [(ops[node], kind) for node, kind in cycle if node in ops]
        # Begin with a transaction that missed an append, if there is one.
        first = next((at for at, (_, kind) in enumerate(steps) if kind == RW), 0)
        steps = steps[first:] + steps[:first]
        edges = [(a, kind, b) for (a, kind), (b, _) in pairwise([*steps, steps[0]])]
        judgement.add(name, _cycle(edges, lists), *(op.id for op, _ in steps))


def _cycle(edges: list[tuple[Op, int, Op]], lists: dict[Hashable, _List]) -> str:
    op, _, other = edges[0]
    if [kind for _, kind, _ in edges] == [RW, RT] and (link := _link(*edges[0], lists)):
        key, element = link
        return (
            f"{client(op)} read a list without {shown(element)}{on(key)}, but should have seen"
            f" it: {client(other)} had already appended it"
        )
    clauses = []
    for a, kind, b in edges:
        if kind == RT:
            clauses.append(f"#{a.id} completed before #{b.id} began")
            continue
        if not (link := _link(a, kind, b, lists)):
            clauses.append(f"#{a.id} must precede #{b.id}")
            continue
        key, element = link
        what = f"append of {shown(element)}{on(key)}"
        clauses.append(
            {
                WW: f"#{a.id}'s {what} came before #{b.id}'s",
                WR: f"#{b.id} saw #{a.id}'s {what}",
                RW: f"#{a.id} missed #{b.id}'s {what}",
            }[kind]
        )
    names = listed(f"#{a.id} of {client(a)}" for a, _, _ in edges)
    return f"transactions {names} fit no serial order: {listed(clauses)}"


def _link(
    a: Op, kind: int, b: Op, lists: dict[Hashable, _List]
) -> tuple[Hashable, Hashable] | None:
    """Return the key and element that explain the edge from ``a`` to ``b``. The result can be None
    if an element was appended twice."""
    writer, other = (b, a) if kind == RW else (a, b)
    for f, key, value in _parts(writer):
        if f != "append":
            continue
        element, positions = frozen(value), lists[key].positions
        for other_f, other_key, seen in _parts(other):
            if other_key != key or (other_f == "append") != (kind == WW):
                continue
            if kind == WW:
                if element in positions and positions[element] < positions.get(
                    frozen(seen), len(positions)
                ):
                    return key, element
            elif (element in map(frozen, seen or [])) == (kind == WR):
                return key, element
    return None


def _worst_cycle(graph: Graph, members: set[int]) -> tuple[list[tuple[int, int]], str]:
    """Return the most severe cycle found, as (node, outgoing edge kind), and its name."""
    for suffix, extra in (("", set[int]()), ("-realtime", {RT})):
        for name, kinds, single in (
            ("G0", {WW}, None),
            ("G1c", {WW, WR}, None),
            ("G-single", {WW, WR}, RW),
            ("G2", {WW, WR, RW}, None),
        ):
            cycle = graph.cycle(members, kinds | extra, single)
            if cycle:
                return cycle, name + suffix
    raise AssertionError("strongly connected component has no cycle")
