"""The public interfaces of every release still exist. Additions are allowed."""

from __future__ import annotations

import re

import pytest

from tests.compat import surface
from tests.compat.compare import breaks
from tests.compat.introspect import describe_function
from tests.compat.releases import CURRENT
from tests.compat.servers import Server

EQUIVALENT = (
    # None selects the client's default ACL. program.py checks that this is still OPEN.
    r"coord_client\S+\.create acl default: was .*'anyone'.*, is 'None'",
)
"""Changed declarations that leave every released call with the same result. Give the reason."""


@pytest.fixture(scope="module")
def current(release, tmp_path_factory):
    """Today's interfaces."""
    scratch = tmp_path_factory.mktemp("surface")
    with Server(scratch / "data") as server:
        server.serve(CURRENT)
        return surface.describe(CURRENT, server, scratch, release.directory / "surface.json")


@pytest.mark.integration
@pytest.mark.slow
@pytest.mark.xdist_group("compat")
@pytest.mark.parametrize("section", surface.SECTIONS)
def test_released_interface_is_kept(release, current, section):
    """No name, position, default or exit code changed, and no new argument is required."""
    released = release.read("surface.json")[section]
    assert released
    found = [
        line
        for line in breaks(released, current[section])
        if not any(re.fullmatch(pattern, line) for pattern in EQUIVALENT)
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
