"""The phrases from which checkers build their sentences."""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from itertools import takewhile
from typing import Final

from jepsen_lite.history import FINAL_PROCESS, Call, Json, Op
from jepsen_lite.models import thawed

VALUE_MAX: Final = 60
LABEL_MAX: Final = 160
CONTEXT: Final = 10


def cut(text: str, length: int = VALUE_MAX) -> str:
    """Shorten ``text`` by removing its middle. The end is kept because lists often differ there."""
    half = (length - 1) // 2
    return text if len(text) <= length else f"{text[:half]}…{text[-half:]}"


def shown(value: Json) -> str:
    """Format a value as short JSON. Values made hashable by ``models.frozen`` are accepted too."""
    return cut(_json(value))


def contrasted(*values: Json) -> list[str]:
    """Format values as :func:`shown` does. If shortening would make some look alike, omit most of
    their common prefix, so that the difference shows."""
    texts = [_json(value) for value in values]
    short = []
    for text in texts:
        alike = [other for other in set(texts) if cut(other) == cut(text)]
        common = takewhile(lambda column: len(set(column)) == 1, zip(*alike, strict=False))
        start = sum(1 for _ in common) - CONTEXT
        short.append(cut(f"{text[0]}…{text[start:]}" if len(alike) > 1 else text))
    return short


def _json(value: Json) -> str:
    return json.dumps(thawed(value), ensure_ascii=False)


def client(op: Op) -> str:
    """Name the client of ``op``, as in ``client 5``. A process name with a space gets no prefix."""
    if op.process == FINAL_PROCESS:
        return "the final reader"
    name = cut(str(op.process))
    return name if " " in name else f"client {name}"


def on(key: Json) -> str:
    return "" if key is None else f" on key {shown(key)}"


def did(op: Op, what: str) -> str:
    """The usual start of a finding, such as ``client 5 read 217 on key 2``."""
    return f"{client(op)} {what}{on(op.key)}"


def counted(count: float, noun: str) -> str:
    """Format a count, as in ``1 item`` or ``2 items``."""
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


def listed(phrases: Iterable[str], word: str = "and") -> str:
    """Join one or more phrases, as in ``a, b and c``."""
    *others, last = phrases
    return f"{', '.join(others)} {word} {last}" if others else last


def some(values: Sequence[Json], limit: int = 5) -> str:
    """Show the first of one or more values, as in ``"a", "b" and 7 more``."""
    more = [f"{len(values) - limit:,} more"] if len(values) > limit else []
    return listed([*map(shown, values[:limit]), *more])


def label(op: Op) -> str:
    """An operation's request and reply, for a timeline."""
    text = op.f if op.value is None else f"{op.f} {shown(op.value)}"
    if op.f == "txn" and op.is_ok:  # Show only the result, which repeats the steps.
        return cut(f"txn {json.dumps(op.result, ensure_ascii=False)}", LABEL_MAX)
    text += on(op.key)
    if op.is_ok and (op.result is not None or op.f in {"read", "dequeue", "look"}):
        text += f" → {shown(op.result)}"
    return cut(f"{text} ({op.error})" if op.error else text, LABEL_MAX)


def session_names(ops: list[Op]) -> dict[int, str]:
    """Map each session that only one process used to its client's name."""
    users: dict[int, dict[int | str, Op]] = {}
    for op in ops:
        users.setdefault(op.session, {})[op.process] = op
    return {
        session: client(*some.values())
        for session, some in users.items()
        if session and len(some) == 1
    }


def request(call: Call, names: dict[int, str]) -> str:
    """Describe a call, as in ``client 5's get of "/a"``. ``names`` is from
    :func:`session_names`."""
    whose = names.get(call.session, f"session {call.session}")
    if call.kind == "multi":
        paths = dict.fromkeys(shown(part[1]) for part in call.args if part[1:])
        return f"{whose}'s transaction on {cut(', '.join(paths) or 'no znode', LABEL_MAX)}"
    kind = {"children": "listing", "exists": "existence check"}.get(call.kind, call.kind)
    return f"{whose}'s {kind}" + (f" of {shown(call.args[0])}" if call.args else "")
