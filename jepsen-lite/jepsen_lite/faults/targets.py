"""Selects the nodes for a fault's target: one, leader, minority, majority or all."""

from __future__ import annotations

import random
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from jepsen_lite.clusters.cluster import Cluster, Node

WORDS: Final = ("one", "leader", "minority", "majority", "all")


async def choose(word: str, cluster: Cluster, dice: random.Random) -> list[Node]:
    """Select the nodes for a target. If there is no leader, ``leader`` selects a random voter.

    Only ``one`` and ``all`` include observers.
    """
    nodes = list(cluster.nodes if word in {"one", "all"} else cluster.voters)
    if word == "leader":
        leader = await cluster.leader()
        return [leader if leader is not None else dice.choice(nodes)]
    count = {
        "one": 1,
        "minority": max(1, len(nodes) - cluster.majority),
        "majority": cluster.majority,
        "all": len(nodes),
    }[word]
    return dice.sample(nodes, count)
