"""The pytest plugin. It has no hooks, and loads no server code until a test uses its fixture."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from coord import testing


@pytest.fixture
def coord_cluster() -> Iterator[testing.Cluster]:
    """A new in-process coord cluster of three servers. Connect to ``coord_cluster.hosts``."""
    with testing.Cluster() as cluster:
        yield cluster
