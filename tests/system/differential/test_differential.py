"""The same request sequences get the same results from coord and from a real ZooKeeper.

Only a few run here. ``make zk-differential`` runs hundreds in CI, and thousands on request.
"""

from __future__ import annotations

import re
from typing import Final

import pytest

from tests.support.cluster.processes import four_letter_word
from tests.system.differential import provocations
from tests.system.differential.campaign import regressions, search
from tests.system.differential.compare import Side, compare
from tests.system.differential.corners import CORNERS
from tests.system.differential.differences import DIFFERENCES, UNTRIED, Difference
from tests.system.differential.normal import normalised
from tests.system.differential.player import OPEN_ACL, fresh_root
from tests.system.differential.steps import Step
from tests.system.differential.table import Table

pytestmark = [
    pytest.mark.integration,
    pytest.mark.needs("java", "zookeeper.jar"),
    pytest.mark.xdist_group("differential"),
    pytest.mark.timeout(900),  # of which shrinking takes up to 300, if anything differs
]

SEQUENCES: Final = 30
STORED: Final = CORNERS | regressions()


@pytest.mark.parametrize("name", STORED)
def test_handwritten_and_regression_sequences_get_the_same_results(
    sides: tuple[Side, Side], name: str
) -> None:
    _, difference = compare(STORED[name], *sides)
    assert difference is None, str(difference)


def test_random_sequences_get_the_same_results(sides: tuple[Side, Side]) -> None:
    table = Table()
    difference = search(sides, sequences_max=SEQUENCES, seed_=1, table=table)
    assert difference is None, str(difference)
    assert table.succeeded >= 0.6, str(table)
    assert not table.unexpected(), "table.REACHABLE does not know these"


def test_handwritten_sequences_cover_every_reachable_operation_and_outcome(
    sides: tuple[Side, Side],
) -> None:
    """Coverage then does not depend on the random sequences."""
    table = Table()
    zookeeper = sides[0].player
    for sequence in CORNERS.values():
        table.add(sequence, normalised(zookeeper.play(sequence, fresh_root())))
    assert not table.missing()
    assert not table.unexpected()


@pytest.mark.parametrize("difference", DIFFERENCES, ids=lambda each: each.name)
def test_each_known_difference_from_zookeeper_still_exists_as_listed(
    sides: tuple[Side, Side], difference: Difference
) -> None:
    """An entry that is no longer a difference must be removed from ``DIFFERENCES``."""
    zookeeper, coord = (side.player.address for side in sides)
    report = four_letter_word(f"{zookeeper[0]}:{zookeeper[1]}", b"srvr")
    version = re.search(r"version: (\d+)\.(\d+)\.(\d+)", report)
    expected = difference.zookeeper(tuple(map(int, version.groups())))
    if expected is not UNTRIED:
        assert difference.measure(zookeeper) == expected, "no longer a difference"
    assert difference.measure(coord) == difference.coord, difference.rule


@pytest.mark.parametrize(
    "measure",
    [
        provocations.null_identity,
        provocations.auth_and_itself,
        provocations.null_paths,
        provocations.null_path_in_multi,
    ],
)
def test_odd_requests_get_equal_answers(sides, measure):
    """Random sequences do not contain these."""
    zookeeper, coord = (side.player.address for side in sides)
    assert measure(coord) == measure(zookeeper)


def test_comparison_reports_a_watch_that_fires_on_only_one_server(sides: tuple[Side, Side]) -> None:
    """This negative control shows that the tests above can fail."""
    path = fresh_root()
    with sides[0].player.connect() as wire:
        wire.call("create", {"path": path, "data": "", "acl": OPEN_ACL, "flags": 0})
        _, difference = compare((Step(0, "setWatches", {"zxid": 9, "exist": [path]}),), *sides)
        wire.call("delete", {"path": path, "version": -1})
    assert difference is not None
    assert "before differ" in difference.text
