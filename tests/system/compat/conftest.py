"""Fixtures for the tests of released data and of the last release's code."""

from __future__ import annotations

import pytest

from tests.support.cluster.releases import NEWEST, source_of

pytest.register_assert_rewrite(
    "tests.system.compat.contents",
    "tests.system.compat.contents_0_6",
    "tests.system.compat.contents_level_2",
    "tests.system.compat.contents_level_3",
    "tests.system.compat.contents_level_6",
    "tests.system.compat.contents_level_7",
    "tests.system.compat.contents_level_8",
)


@pytest.fixture(autouse=True)
def _patient_wire(monkeypatch):
    """The largest requests take seconds, and much longer on a busy machine."""
    monkeypatch.setattr("tests.support.zookeeper.wire.PATIENCE_S", 120.0)


@pytest.fixture
def released_source(tmp_path_factory):
    """The code of the last release."""
    return source_of(NEWEST, tmp_path_factory)


@pytest.fixture
def serving_level_source(tmp_path_factory):
    """The code of the release that added SERVING_LEVEL. No later one can hold a lower level."""
    return source_of("0.12.0", tmp_path_factory)
