"""Each release in the changelog has the form that CONTRIBUTING.md asks for."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

READERS = {
    "Server operators",
    "Kubernetes",
    "Agent users",
    "Application developers",
    "jepsen-lite users",
}


def parts(text, level):
    """The text under each heading of that level, and under "" what precedes the first."""
    found = ["", *re.split(rf"(?m)^{'#' * level} (.*)\n", text)]
    return dict(zip(found[::2], found[1::2], strict=True))


def entries(text):
    return re.findall(r"(?m)^- .*(?:\n  .*)*", text)


RELEASES = parts((Path(__file__).parents[2] / "CHANGELOG.md").read_text(encoding="utf-8"), 2)
each_release = pytest.mark.parametrize("release", list(RELEASES)[1:])


@each_release
def test_a_release_opens_with_at_most_five_highlights(release):
    """Only Unreleased may be empty, as it is directly after a release."""
    if release == "Unreleased" and not entries(RELEASES[release]):
        return
    (_, opening), (heading, highlights), *_ = parts(RELEASES[release], 3).items()

    assert (entries(opening), heading) == ([], "Highlights")
    assert 1 <= len(entries(highlights)) <= 5


@each_release
def test_upgrade_steps_are_grouped_by_reader(release):
    groups = parts(parts(RELEASES[release], 3).get("Upgrade steps", ""), 4)

    assert not entries(groups.pop(""))
    assert set(groups) <= READERS
