"""The server's settings and metrics, and the agent's metrics, from their declarations."""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import groupby

from coord.agent import monitoring
from coord.config.options import OPTIONS, Option
from coord.server.http.monitoring.metrics import FAMILIES, METRICS
from docs.generate.markdown import inline, names, table


def settings() -> Iterator[str]:
    """A section for each table of the TOML file, and an entry for each key."""
    for section, keys in groupby(OPTIONS, lambda key: key.partition(".")[0]):
        yield f"### `[{section}]`"
        for key in keys:
            option = OPTIONS[key]
            yield f"#### `{key}`"
            yield inline(re.sub(r"\w+\.\w+", _as_code, f"{option.help} {option.advice}"))
            yield " ".join(_facts(option))


def _as_code(word: re.Match[str]) -> str:
    return f"`{word[0]}`" if word[0] in OPTIONS else word[0]


def _facts(option: Option) -> Iterator[str]:
    if option.default is None:
        yield "Required."
    else:
        shown = option.show(option.parse(option.default)).replace(",", ", ")
        yield f"Default: `{shown}`." if shown else "Default: empty."
    try:
        option.parse(-1)  # A parser states its range when it refuses a value.
    except ValueError as error:
        if bounds := re.fullmatch("must be between (.*) and (.*)", str(error)):
            yield f"Range: {bounds[1]} to {bounds[2]}."
    if option.must_be_equal:
        rule = "set on all servers or on none" if option.is_private else "equal on all servers"
        yield f"Must be {rule}."


def metrics() -> Iterator[str]:
    """A row for each metric, with the names that a query uses. A deprecated metric is left out, so
    that the next release can delete it."""
    suffixes = {"gauge": [""], "counter": ["_total"], "histogram": ["_bucket", "_count", "_sum"]}
    rows = [
        (f"`{it.name}`", "counter" if it.is_counter else "gauge", "", inline(it.help))
        for it in METRICS
        if not it.help.startswith("Deprecated")
    ]
    for name, (kind, text, labels) in FAMILIES.items():
        series = names(f"coord_{name}{suffix}" for suffix in suffixes[kind])
        rows.append((series, kind, names(labels), inline(text)))
    yield table(("metric", "kind", "labels", "meaning"), sorted(rows))


def agent_metrics() -> Iterator[str]:
    """A row for each of the agent's metrics."""
    rows = [
        (f"`coord_agent_{name}`", monitoring.kind_of(name), names(labels), inline(text))
        for name, (text, labels) in monitoring.FAMILIES.items()
    ]
    yield table(("metric", "kind", "labels", "meaning"), sorted(rows))
