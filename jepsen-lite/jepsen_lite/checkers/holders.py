"""Checks that semaphores, read-write locks and partitions never have too many holders.

An accepted ``write`` proves that a hold lasted at least until the write began. So does a true
``claim``, if no clock was changed. Tokens give the order of the wait queue. A grant is therefore
wrong if at least ``permits`` conflicting holds with smaller tokens are in force after the grant.
This one rule finds both overlapping holders and a waiter that was overtaken.
"""

from __future__ import annotations

import heapq
from collections import Counter

from jepsen_lite.checkers.fencing import check_tokens, granted_token, used_after_release
from jepsen_lite.history import History, Op
from jepsen_lite.verdict import Judgement
from jepsen_lite.wording import client, did, listed, shown

_Proof = tuple[int, int, Op]
"""(time_ns, op.id, op) for the last operation that proves a hold was still in force."""


def check(history: History) -> Judgement:
    """Check that no key had more than ``meta["permits"]`` holders at once, unless all were
    readers."""
    judgement = Judgement("holders")
    permits = history.meta.get("permits") or 1
    proving = {"write"} if history.has_clock_faults else {"write", "claim"}
    checked = 0
    for ops in history.by_key().values():
        done = [op for op in ops if op.is_ok]
        grants = [op for op in done if op.f == "acquire" and op.result is not None]
        proofs: dict[int, _Proof] = {}
        for op in sorted(done, key=lambda op: op.invoke_ns):
            if op.f in proving and op.result is True:
                proofs[op.value] = (op.invoke_ns, op.id, op)
        checked += len(proofs)
        check_tokens(judgement, grants)
        _check_conflicts(judgement, grants, proofs, permits)
        _check_released(judgement, done)
    for op in (op for op in history.ops if op.f in {"available", "shares"}):
        if not op.is_ok:
            judgement.cannot_say(f"the final operation {op} did not complete")
        elif op.f == "shares":
            _check_shares(judgement, op)
        elif op.result < op.value:
            sentence = (
                f"{did(op, f'was granted {op.result} of {op.value} holds')} in the final check,"
                " but should have been granted all, because nobody else held or waited"
            )
            judgement.add("unavailable", sentence, op.id)
    judgement.figures = {"operations": checked}
    return judgement


def _check_conflicts(
    judgement: Judgement,
    grants: list[Op],
    proofs: dict[int, _Proof],
    permits: int,
) -> None:
    # Holds are visited in token order. Each heap keeps the latest proofs of the holds visited so
    # far, up to ``permits`` of them.
    everybody: list[_Proof] = []
    writers: list[_Proof] = []
    for token, grant in sorted({op.result: op for op in grants}.items()):
        is_reader = grant.value == "read"
        rivals = writers if is_reader else everybody
        if len(rivals) == permits and rivals[0][0] > grant.end_ns:
            ahead = listed(f"{client(op)} (token {op.value})" for *_, op in sorted(rivals))
            sentence = (
                f"{granted_token(grant)}, but should have waited for {ahead},"
                " who came first and still held it afterwards"
            )
            if permits > 1:
                sentence += f"; there are only {permits} permits"
            judgement.add("too-many", sentence, grant.id, *(op.id for *_, op in rivals))
        if token in proofs:
            for heap in (everybody,) if is_reader else (everybody, writers):
                heapq.heappush(heap, proofs[token])
                if len(heap) > permits:
                    heapq.heappop(heap)


def _check_released(judgement: Judgement, done: list[Op]) -> None:
    released = {op.value: op for op in done if op.f == "release"}
    for op in done:
        release = released.get(op.value) if op.f in {"write", "claim"} and op.result else None
        if release is not None and release.end_ns < op.invoke_ns:
            judgement.add("released", used_after_release(op, release), op.id, release.id)


def _check_shares(judgement: Judgement, op: Op) -> None:
    owners = Counter(name for share in op.result.values() for name in share)
    saw, right = f"{client(op)} found in the final check that", "each partition should have one"
    if unowned := [name for name in op.value if not owners[name]]:
        judgement.add("unowned", f"{saw} {shown(unowned)} had no owner, but {right}", op.id)
    if shared := [name for name, count in owners.items() if count > 1]:
        judgement.add("shared", f"{saw} {shown(shared)} had several owners, but {right}", op.id)
    sizes = sorted(map(len, op.result.values()))
    if not unowned and not shared and sizes and sizes[-1] - sizes[0] > 1:
        sentence = (
            f"{saw} members owned between {sizes[0]} and {sizes[-1]} partitions,"
            " but their shares should differ by at most one"
        )
        judgement.add("uneven", sentence, op.id)
