"""A snapshot crosses a slow link even if one side still has the faults of an older release."""

from __future__ import annotations

import pytest

from tests.system.mutants import link_mutants
from tests.system.mutants.mutant import Mutant
from tests.system.sim import slow_links
from tests.system.sim.slow_links import site

pytestmark = pytest.mark.slow


@pytest.mark.uncompiled
@pytest.mark.parametrize(
    ("old", "scenario"),
    [
        (link_mutants.IMPATIENT_LEADER, slow_links.by_snapshot),
        (link_mutants.FORGETFUL_FOLLOWER, slow_links.by_snapshot),
        (link_mutants.ANSWERS_WITHOUT_ROOM, slow_links.without_room),
    ],
    ids=["old leader", "old follower", "old follower without room"],
)
def test_snapshot_transfer_succeeds_if_only_one_side_is_upgraded(old, scenario):
    """During a rolling upgrade, the other side of a snapshot transfer behaves as in 0.4.0."""
    with Mutant("old", (), "", old).plant(), site() as at:
        scenario(at)
