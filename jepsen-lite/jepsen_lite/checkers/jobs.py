"""Work queues: an item has one consumer at a time, until exactly one acknowledges it.

Items are unique. A delivery is ``{"item": v, "token": n}``. Each acknowledgement commits one effect
with it, and ``effects`` counts them after the queue has been drained. The order of delivery is not
checked, because consumers may skip ahead and failed items may be postponed.
"""

from __future__ import annotations

from collections import defaultdict

from jepsen_lite.checkers.intervals import Placed, newest_before
from jepsen_lite.history import History, Json, Op
from jepsen_lite.verdict import Judgement


def check(history: History) -> Judgement:
    """Whether every item that was put was delivered, and took effect exactly once."""
    judgement = Judgement("jobs")
    by_item: dict[Json, list[Op]] = defaultdict(list)
    for op in history.named("put", "get", "claim", "release", "ack"):
        if op.f == "put":
            by_item[op.value].append(op)
        elif op.f != "get":
            by_item[op.value["item"]].append(op)
        elif op.is_ok and op.result is not None:
            by_item[op.result["item"]].append(op)
    proving = {"ack"} if history.has_clock_faults else {"ack", "claim"}
    for ops in by_item.values():
        _check_deliveries(judgement, ops)
        _check_consumers(judgement, ops, proving)
    finals = [op for op in history.named("effects") if op.is_ok]
    for final in finals:
        _check_effects(judgement, by_item, final)
    if not finals:
        judgement.cannot_say("the effects were not read at the end, so items may have been lost")
    judgement.figures = {"operations": sum(map(len, by_item.values())), "items": len(by_item)}
    return judgement


def _acknowledged(ops: list[Op]) -> list[Op]:
    return [op for op in ops if op.f == "ack" and op.is_ok and op.result]


def _check_deliveries(judgement: Judgement, ops: list[Op]) -> None:
    acks = sorted(_acknowledged(ops), key=lambda op: op.end_ns)
    for again in acks[1:]:
        judgement.add("acked-twice", f"{again} and {acks[0]} both succeeded", again.id, acks[0].id)
    put_ns = min((op.invoke_ns for op in ops if op.f == "put"), default=None)
    for get in (op for op in ops if op.f == "get"):
        if put_ns is None or get.end_ns < put_ns:
            judgement.add("phantom", f"{get} returned an item that had not been put", get.id)
        if acks and acks[0].end_ns < get.invoke_ns:
            judgement.add("redelivered", f"{get} began after {acks[0]}", get.id, acks[0].id)


def _check_consumers(judgement: Judgement, ops: list[Op], proving: set[str]) -> None:
    """A delivery is over once it is released or the item is delivered with a larger token."""
    gets = [Placed(op.result["token"], op) for op in ops if op.f == "get"]
    uses = [op for op in ops if op.f in proving and op.is_ok and op.result]
    released = {op.value["token"]: op for op in ops if op.f == "release" and op.is_ok}
    for use, newest in newest_before(gets, uses):
        token = use.value["token"]
        if newest is not None and token < newest.place:
            sentence = f"{use} succeeded after {newest.op} delivered the item again"
            judgement.add("two-consumers", sentence, use.id, newest.op.id)
        if token in released and released[token].end_ns < use.invoke_ns:
            sentence = f"{use} succeeded after {released[token]}"
            judgement.add("released", sentence, use.id, released[token].id)


def _check_effects(judgement: Judgement, by_item: dict[Json, list[Op]], final: Op) -> None:
    counts, left = final.result["counts"], final.result["left"]
    if left:
        judgement.add("stuck", f"{left} items in the queue were never delivered: {final}", final.id)
    for item in sorted(by_item.keys() | counts.keys()):
        ops, count = by_item.get(item, []), counts.get(item, 0)
        acks = [op for op in ops if op.f == "ack" and (op.result or not op.is_ok)]
        puts = [op for op in ops if op.f == "put" and op.is_ok]
        if count > 1:
            judgement.add("effect-twice", f"item {item!r} took effect {count} times", final.id)
        elif count and not acks:
            sentence = f"item {item!r} took effect although no acknowledgement succeeded"
            judgement.add("unacked-effect", sentence, final.id)
        elif not count and (done := _acknowledged(ops)):
            judgement.add("no-effect", f"{done[0]} succeeded without its effect", done[0].id)
        elif not count and puts and not left:
            sentence = f"the item of {puts[0]} left the queue without taking effect"
            judgement.add("lost", sentence, puts[0].id, final.id)
