"""When disks fill unevenly, writes stop as soon as a majority lacks space, and no earlier.

At that point the servers still have enough space in reserve for deletes.
"""

from __future__ import annotations

from typing import Final

import pytest

from tests.system.sim.cluster import Cluster
from tests.system.sim.engine.kernel import US_PER_S
from tests.system.sim.plan import Plan
from tests.system.sim.tuned import in_force

pytestmark = pytest.mark.slow

NOTICED_US: Final = 3 * US_PER_S
"""The time allowed for a node to check its disk and report the result in its heartbeats."""


def _writes_of_a_second(cluster: Cluster) -> int:
    """Wait until all nodes know the state of the disks, then count the writes in one second."""
    kernel = cluster.kernel
    kernel.run_until(kernel.now_us + NOTICED_US)
    before = sum(client.writes_done for client in cluster.clients)
    kernel.run_until(kernel.now_us + US_PER_S)
    return sum(client.writes_done for client in cluster.clients) - before


@pytest.mark.parametrize(
    ("full", "down", "goes_on"),
    [(1, 0, True), (2, 0, False), (1, 1, False)],
    ids=["one full", "two full", "one full, one down"],
)
def test_writes_are_rejected_unless_a_majority_is_running_and_has_disk_space(
    full: int, down: int, goes_on: bool
) -> None:
    """This holds even if the leader has space. Writes resume when space is freed."""
    plan = Plan(1, clients=6, library_every=0, programs=("register",), think_ms=300)
    cluster = Cluster(plan)
    with in_force(plan):
        cluster.prepare()
        cluster.add_clients()
        assert _writes_of_a_second(cluster)
        followers = [member for member in cluster.running() if not member.leads]

        for member in followers[:full]:
            member.disk.free_bytes = 0
        for member in followers[full : full + down]:
            member.process.crash()
        assert bool(_writes_of_a_second(cluster)) is goes_on

        for member in followers:
            member.mend_disk()
        assert _writes_of_a_second(cluster)
