"""The public interfaces of every release still exist. Additions are allowed."""

from __future__ import annotations

import re

import pytest

from tests.support.cluster.releases import CURRENT, releases
from tests.system.compat import surface
from tests.system.compat.compare import AT_LEAST, breaks
from tests.system.compat.introspect import PRIVATE, describe_function, private_members

EQUIVALENT = (
    # None selects the client's default ACL. program.py checks that this is still OPEN.
    r"coord_client\S+\.create acl default: was .*'anyone'.*, is 'None'",
    # 5 seconds cut off steps that earlier releases had let finish. Only hung work takes longer now.
    r"coord_client\S*:connect stop_timeout_s default: was '5\.0', is '30\.0'",
    # The id is declared as an integer only. The server still accepts the hexadecimal form.
    r"\w+ /v1/sessions/\{session\}\S* path session choice [01]: removed",
    # Session ids have no declared bounds, which int64 could not hold. The same ids are accepted.
    r"\w+ /v1/sessions\S* (path session|query after) maximum: removed",
)
"""Changed declarations that keep or correct the result of every released call. Give the reason."""
SECTIONS = [
    pytest.param(entries, section, id=f"{release.name}-{section}")
    for release in releases()
    for section, entries in release.read("surface.json.gz").items()
]


@pytest.fixture(scope="module")
def current(tmp_path_factory):
    """Today's interfaces."""
    pinned = [release.directory / "surface.json.gz" for release in releases()]
    return surface.describe(CURRENT, tmp_path_factory.mktemp("surface"), *pinned)


@pytest.mark.integration
@pytest.mark.xdist_group("compat-surface")
@pytest.mark.parametrize(("released", "section"), SECTIONS)
def test_released_interface_is_kept(current, released, section):
    """No name, position, default or exit code changed, no argument is required, no limit fell."""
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


def test_a_new_name_in_the_model_is_pinned_only_if_it_is_documented():
    """Names that an earlier release pinned stay pinned, so that a raised limit is still
    recorded.
    """
    reference = "<!-- generated: python coord.model.errors.NewError() coord.model.acl.New -->"
    kept = ["coord.model.errors:NewError", "coord.model.acl:New.check", "coord.model.acl:Old"]
    kept.append("coord_client:Anything")
    internal = ["coord.model.acl:Newer", "coord.model.acl:Old.added", "coord.model.other:New"]
    found = surface.promised(dict.fromkeys(kept + internal), {"coord.model.acl:Old"}, reference)
    assert list(found) == kept


def test_client_names_hidden_from_the_reference_are_not_pinned():
    """Private members, helpers and the constructors of returned classes may change."""
    reference = "<!-- generated: python coord_client.Hold() -work coord_client.Lock -->"
    kept = {"coord_client:Hold.token": {}, "coord_client:Lock.__init__": {}}
    hidden = {
        "coord_client:Hold.adopt": {PRIVATE: True},
        "coord_client.recipes:Hold.__init__": {},
        "coord_client.sync_recipes:helper": {},
    }
    assert surface.promised(kept | hidden, set(), reference) == kept


class _Marked:
    shown: str = ""
    """In the reference."""
    of_class: str = ""
    """:meta private:"""

    def __init__(self):
        self.of_instance = ""
        """:meta private:"""

    def method(self):
        """:meta private:"""


def test_every_kind_of_member_can_be_marked_as_private():
    """This includes class attributes such as ``CoordError.cause``."""
    assert private_members(_Marked) == {"of_class", "of_instance", "method"}
