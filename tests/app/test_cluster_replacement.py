"""When a restored server may start to serve."""

from __future__ import annotations

import pytest

from coord.app.cluster_replacement import conflict
from coord.store.datadir.former_cluster import FormerCluster


@pytest.mark.parametrize(
    ("clusters", "blocks"),
    [
        ({}, False),
        ({3: "old", 5: "old"}, False),
        ({3: "old", 5: "old", 6: "old"}, False),
        ({1: "old", 3: "old", 5: "old"}, True),
        ({1: "other"}, True),
    ],
)
def test_only_a_cluster_that_may_grant_locks_blocks(clusters, blocks):
    """A minority of the former voters cannot, even with learner 6."""
    former = FormerCluster("old", {}, (1, 2, 3, 4, 5), 0)
    assert bool(conflict(former, clusters)) is blocks


def test_a_second_import_does_not_serve():
    """It must not advise wiping the peers, which may have accepted writes since their import."""
    imported = FormerCluster("", {1: "a:2281"}, (), 0)

    assert not conflict(imported, {})
    assert "If no client has used that cluster, stop those peers" in conflict(imported, {1: "abc"})
