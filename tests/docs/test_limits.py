"""The figures of docs/guide/limits.md are those that the server enforces."""

from __future__ import annotations

import re
from pathlib import Path

from coord.config import OPTIONS
from coord.revert.writes import MANY_COUNTER_STEPS
from coord.server.http import app
from coord.server.http.api import deletes, export_file, history, listings, recipes, revert, watch
from coord.server.http.backend import as_of, parents, pool
from coord.server.http.common import json_steps, logins
from coord.server.http.context import calls, services
from coord.server.http.ui import feed_stream

PAGE = (Path(__file__).parents[2] / "docs/guide/limits.md").read_text(encoding="utf-8")
ROWS = re.findall(r"(?m)^\| ([^|]+) \| ([^|]+) \| ([^|]+) \|$", PAGE)
UNITS = {"": 1, "KiB": 2**10, "MiB": 2**20, "GiB": 2**30, "s": 1_000, "hours": 3_600_000}
HTTP = {
    "Request line, including the path": [app.LINE_BYTES_MAX],
    "Body, other than an export": [calls.BODY_BYTES_MAX],
    "Large JSON arrays and objects": [json_steps.ITEMS_MAX, json_steps.DEPTH_MAX],
    "`wait_ms`": [recipes.WAIT_MS_MAX],
    "Page of children or sessions": [listings.CHILDREN_MAX],
    "Page of changes, matches or dead letters": [history.CHANGES_MAX],
    "Znodes in a recursive delete": [deletes.DELETED_MAX],
    "Parents created by `make_parents`": [parents.PARENTS_MAX],
    "Znodes changed since the requested `revision`": [as_of.PATHS_MAX],
    "Revert": [revert.ZNODES_MAX, revert.BYTES_MAX],
    "Export, sent or received": [revert.ZNODES_MAX, export_file.EXPORT_BYTES_MAX],
    "Advance of sequence counters by a load": [MANY_COUNTER_STEPS],
    "Connections": [app.CONNECTIONS_MAX, app.SPARE_CONNECTIONS],
    "Active clients, by address and user": [pool.CALLERS_MAX],
    "HTTP sessions": [pool.LEASES_MAX],
    "Watches": [watch.HTTP_WATCHES_MAX],
    "Logins": [logins.LOGINS_MAX, logins.LOGIN_S * 1_000],
    "Visible tabs of the web UI": [feed_stream.PAGES_MAX],
    "Znodes that one tab follows": [feed_stream.DIRECTORIES_MAX],
    "Searches, reverts and long listings in progress": [services.LONG_WORK_MAX],
    "Exports in progress": [services.EXPORTS_MAX],
}


def figures(cell):
    """The numbers in a cell, with sizes in bytes and times in milliseconds."""
    found = re.findall(r"(\d[\d,]*)(?: ([KMG]iB|s|hours)\b)?( less one)?", cell)
    return [int(digits.replace(",", "")) * UNITS[unit] - bool(less) for digits, unit, less in found]


def test_documented_limits_equal_the_defaults_of_their_settings():
    shown = {
        key: figures(limit)[position]
        for _, limit, settings in ROWS
        for position, key in enumerate(re.findall(r"`(\w+\.\w+)`", settings))
    }

    assert "storage.quota_bytes" in shown
    assert shown == {key: OPTIONS[key].parse(OPTIONS[key].default) for key in shown}


def test_documented_http_limits_equal_the_constants_in_the_code():
    assert {item: figures(limit) for item, limit, _ in ROWS if item in HTTP} == HTTP
