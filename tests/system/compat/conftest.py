"""Runs each test once for every pinned release."""

from __future__ import annotations

import os

import pytest

from tests.support.cluster.releases import MissingCommitError, check_out, parameter, releases

pytest.register_assert_rewrite(
    "tests.system.compat.contents",
    "tests.system.compat.contents_level_2",
    "tests.system.compat.contents_level_3",
)


@pytest.fixture(autouse=True)
def _patient_wire(monkeypatch):
    """The largest requests take seconds, and much longer on a busy machine."""
    monkeypatch.setattr("tests.support.zookeeper.wire.PATIENCE_S", 120.0)


@pytest.fixture(scope="session", params=[parameter(each) for each in releases()])
def release(request):
    """The recorded files of a release."""
    return request.param


@pytest.fixture(scope="session")
def released_source(release, tmp_path_factory):
    """The code of the release. A missing commit is treated like a missing tool."""
    try:
        return check_out(release.commit, tmp_path_factory.mktemp("release"))
    except MissingCommitError:
        reason = f"needs commit {release.commit[:7]}: use a git clone; git fetch --unshallow"
    if {"all", "git"} & set(os.environ.get("COORD_REQUIRE", "").replace(" ", "").split(",")):
        pytest.fail(reason, pytrace=False)
    pytest.skip(reason)
