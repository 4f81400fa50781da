"""The public interfaces of the last release still exist. Additions are allowed."""

from __future__ import annotations

import re

import pytest

from tests.support.cluster.releases import CURRENT, LAST_RELEASE
from tests.system.compat import surface
from tests.system.compat.compare import AT_LEAST, breaks
from tests.system.compat.introspect import describe_function

EQUIVALENT = ()
"""Changed declarations that keep or correct the result of every documented call, and why."""
ANNOUNCED = ()
"""Deliberate breaks, each of which has an upgrade step in the changelog."""
RELEASED = LAST_RELEASE.read("surface.json.gz")


@pytest.fixture(scope="module")
def current(tmp_path_factory):
    """Today's interfaces."""
    pinned = LAST_RELEASE.directory / "surface.json.gz"
    return surface.describe(CURRENT, tmp_path_factory.mktemp("surface"), pinned)


@pytest.mark.integration
@pytest.mark.xdist_group("compat-surface")
@pytest.mark.parametrize("section", RELEASED)
def test_released_interface_is_kept(current, section):
    """No name, position, default or exit code changed, no argument is required, no limit fell."""
    assert RELEASED[section]
    found = [
        line
        for line in breaks(RELEASED[section], current[section])
        if not any(re.fullmatch(pattern, line) for pattern in EQUIVALENT + ANNOUNCED)
    ]
    assert not found, "\n".join(found)


@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        (lambda a, b=1, c=2: (a, b, c), []),
        (lambda a=0, b=1: (a, b), []),
        (lambda a: a, ["f b: removed"]),
        (lambda a, b=2: (a, b), ["f b default: was '1', is '2'"]),
        (lambda a, c=0, b=1: (a, b, c), ["f b position: was 1, is 2"]),
        (lambda a, *, b=1: (a, b), ["f b position: removed"]),
        (lambda a, /, b=1: (a, b), ["f a keyword: removed"]),
        (lambda a, b=1, *, c: (a, b, c), ["f c: now required"]),
    ],
)
def test_comparison_reports_only_breaking_changes(changed, expected):
    """The comparison accepts additions and names each change that would break a caller."""
    released = describe_function(lambda a, b=1: (a, b))
    assert breaks(released, describe_function(changed), "f") == expected


@pytest.mark.parametrize(
    ("now", "expected"), [(9, ["n: lowered from 10 to 9"]), (10, []), (11, [])]
)
def test_comparison_reports_only_lowered_limits(now, expected):
    """A limit may stay or rise."""
    assert breaks({"n": {AT_LEAST: 10}}, {"n": {AT_LEAST: now}}) == expected


@pytest.mark.parametrize(
    ("was", "now", "is_break"), [(1, -1, False), (-1, 1, True), (1, 2, True), (0, -1, True)]
)
def test_comparison_lets_an_argument_take_more_values(was, now, is_break):
    """Click describes any number of values as -1."""
    assert bool(breaks({"values": was}, {"values": now})) == is_break


REFERENCE = """
<!-- generated: python coord_client.Hold() -work coord_client.Lock coord.model.acl.READ -->
### class Hold
- `token` (`int`): It guards the `work`.
#### Hold.release
### class Lock
It inherits [`acquire`](#baselockacquire).
### READ
<!-- end -->
"""


def test_only_the_names_that_the_reference_shows_are_pinned():
    shown = [
        "coord_client:Hold",
        "coord_client:Hold.__aenter__",
        "coord_client:Hold.release",
        "coord_client.recipes:Hold.token",
        "coord_client:Lock.__init__",
        "coord_client:Lock.acquire",
        "coord.model.acl:READ",
    ]
    hidden = [
        "coord_client:Hold.__init__",
        "coord_client:Hold.acquire",
        "coord_client:Hold.work",
        "coord_client.recipes:helper",
        "coord.model.acl:Lock",
        "coord.model.acl:READ_ALL",
    ]
    assert list(surface.promised(dict.fromkeys(shown + hidden), REFERENCE)) == shown
