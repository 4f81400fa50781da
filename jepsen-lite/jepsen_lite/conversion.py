"""Reads the history formats of Knossos and porcupine.

Knossos histories and porcupine's key-value histories have one EDN map per event:
``{:process 0, :type :invoke, :f :cas, :value [1 2]}``. Porcupine's register histories are Jepsen
log lines: ``INFO  jepsen.util - 0  :invoke  :cas  [1 2]``. Events are listed in real-time order,
so an event's position is its timestamp.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from typing import Final, NamedTuple

from jepsen_lite import edn
from jepsen_lite.history import History, Json, Op, Outcome
from jepsen_lite.history_file import HistoryError

_LOG_EVENT: Final = re.compile(r"jepsen\.util(?:\s+-|:)\s+(\S+)\s+:(\S+)\s+:(\S+)\s+(\S.*)")
_EVENT_TYPE: Final = re.compile(r"\d,?\s+:?(invoke|ok|fail|info)\b|:type\s|jepsen\.util\W+\d")
_EDN_START: Final = re.compile(r"(?:\s|;.*\n|[\[(])*[{#]")
_READS: Final = frozenset({"read", "get", "dequeue"})
_WRITES: Final = frozenset({"write", "cas", "put", "append", "add", "enqueue"})
_MODEL_OF: Final = {"get": "kv", "put": "kv", "append": "kv"}


class _Event(NamedTuple):
    """An invocation or a completion. A valid ``type`` is invoke, ok, fail or info."""

    line: int
    process: int | str
    type: str
    f: str
    key: Json
    value: Json


def from_knossos(lines: Iterable[str]) -> History:
    """Parse EDN maps, in a vector or one after the other. Raises HistoryError."""
    return _paired(_edn_events("".join(lines)), failed_cas_is_mismatch=False)


def from_porcupine(lines: Iterable[str]) -> History:
    """Parse EDN maps or Jepsen log lines. Raises HistoryError.

    In log lines, ``:fail`` on a compare-and-set means that the comparison failed, unless an error
    such as ``:timed-out`` replaces the value.
    """
    lines = list(lines)
    if _EDN_START.match("".join(lines)):
        return from_knossos(lines)
    return _paired(_log_events(lines), failed_cas_is_mismatch=True)


def _edn_events(text: str) -> Iterator[_Event]:
    for line, event in edn.Reader(text).events():
        if not isinstance(event, dict) or not {"process", "type", "f"} <= event.keys():
            raise HistoryError(
                f"line {line}: expected a map with :process, :type and :f, found {event!r:.60}"
            )
        process = event["process"]
        if edn.name(process) != "nemesis":
            process = process if isinstance(process, int) else str(process)
            kind, f = edn.name(event["type"]), edn.name(event["f"])
            yield _Event(line, process, kind, f, event.get("key"), event.get("value"))


def _log_events(lines: list[str]) -> Iterator[_Event]:
    """Yield the events in Jepsen log lines. Skip nemesis events and other lines, but raise
    HistoryError for an unparsable event."""
    for line, text in enumerate(lines, 1):
        found = _LOG_EVENT.search(text)
        if found and edn.name(found[1]) != "nemesis":
            process, kind, f, rest = found.groups()
            # A tab separates the value from an optional error message, which is not EDN.
            value = next(iter(edn.Reader(rest.partition("\t")[0], line).values()), None)
            yield _Event(
                line, int(process) if process.isdecimal() else process, kind, f, None, value
            )
        elif not found and _EVENT_TYPE.search(text):
            raise HistoryError(f"line {line}: expected 'INFO jepsen.util - PROCESS :TYPE :F VALUE'")


def _is_pair(value: Json) -> bool:
    return isinstance(value, list) and len(value) == 2


def _with_keys(events: list[_Event]) -> Iterator[_Event]:
    """Unpack the ``[key value]`` tuples of jepsen.independent. A history is taken to use them if no
    event has a key and some read is invoked with ``[key nil]``."""
    has_tuples = all(event.key is None for event in events) and any(
        e.type == "invoke" and e.f in _READS and _is_pair(e.value) and e.value[1] is None
        for e in events
    )
    for event in events:
        if has_tuples and _is_pair(event.value):
            yield event._replace(key=event.value[0], value=event.value[1])
        elif has_tuples and event.type in {"invoke", "ok"}:
            raise HistoryError(f"line {event.line}: expected [key value], as in the other events")
        else:
            yield event


def _paired(events: Iterable[_Event], *, failed_cas_is_mismatch: bool) -> History:
    """Join each invocation with the next completion of its process."""
    history = History(model="cas-register", has_times=False)
    pending: dict[int | str, Op] = {}
    for time, event in enumerate(_with_keys(list(events))):
        op = pending.pop(event.process, None)
        if problem := _problem(op, event):
            raise HistoryError(f"line {event.line}: {problem}")
        if op is None:
            value = None if event.f in _READS else _value(event)
            op = Op(event.process, event.f, event.key, value, time, line=event.line)
            pending[event.process] = history.add(op)
            continue
        op.complete_ns, op.outcome = time, Outcome(event.type)
        if op.is_ok and op.f in _WRITES:
            op.value = event.value if op.value is None else op.value
            op.result = True if op.f == "cas" else None
        elif op.is_ok:
            op.result = _value(event)
        elif (
            failed_cas_is_mismatch
            and (event.type, op.f) == ("fail", "cas")
            and _is_pair(event.value)
        ):
            op.outcome, op.result = Outcome.OK, False
    if history.ops:
        history.model = _MODEL_OF.get(history.ops[0].f, history.model)
    return history


def _problem(op: Op | None, event: _Event) -> str:
    """Why ``event`` cannot follow ``op``, the pending operation of its process; empty if it can."""
    if event.type not in {"invoke", "ok", "fail", "info"}:
        return f":type must be :invoke, :ok, :fail or :info, found {event.type!r:.40}"
    if event.key is not None and type(event.key) not in {int, str}:
        return f"key must be an integer, a string or a keyword, found {event.key!r:.40}"
    if op is None:
        return "" if event.type == "invoke" else f"process {event.process} has no pending :invoke"
    if event.type == "invoke":
        return f"process {event.process} has not completed its operation on line {op.line}"
    repeats_value = event.type == "ok" and op.f in _WRITES and None not in (op.value, event.value)
    if (
        event.f != op.f
        or event.key not in {None, op.key}
        or (repeats_value and event.value != op.value)
    ):
        return f":f, :key or :value differs from the :invoke on line {op.line}"
    return ""


def _value(event: _Event) -> Json:
    """The event's value. In a transaction, a step like ``[:r 1 nil]`` is named "r", not ":r"."""
    if event.f == "txn" and isinstance(event.value, list):
        return [[edn.name(s[0]), *s[1:]] if s and isinstance(s, list) else s for s in event.value]
    return event.value


READERS: Final[dict[str, Callable[[Iterable[str]], History]]] = {
    "knossos": from_knossos,
    "porcupine": from_porcupine,
}
