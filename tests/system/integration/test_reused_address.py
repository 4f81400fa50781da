"""An empty server at a dead member's address enters that cluster only if it is configured to."""

from __future__ import annotations

import asyncio

from tests.support.cluster.operations import to, voters_are
from tests.support.cluster.processes import ServedNode, initial_members
from tests.support.polling import until


async def test_server_of_another_cluster_is_not_admitted_but_a_replacement_is(
    make_cluster, tmp_path
):
    """Otherwise a new staging server could become a production voter, and staging clients would
    write to production.
    """
    production = make_cluster(3)
    production.start()
    dead = production[2]
    dead.kill()
    staging = [
        ServedNode(number, tmp_path / f"staging-{number}", trusts_loopback=False)
        for number in (1, 2, 3)
    ]
    stranger = production.nodes[2] = staging[1]
    stranger.peer = dead.peer

    stranger.start(initial_members(staging))
    await until(lambda: "cluster.initial has not led" in stranger.log(), stranger.log)
    # `coord status` shows the refusal that the members receive and log.
    await until(lambda: "--join" in production[1].log(), production[1].log)
    stranger.stop()

    # The member is refused if the leader has given its id to the stranger's data directory.
    production.nodes[2] = dead
    await asyncio.to_thread(production.start, 2)

    # With --join, a list in which every other entry is outdated is enough for a replacement.
    dead.kill()
    dead.wipe()
    dead.start(initial_members([staging[0], dead, staging[2]]), "--join")
    await asyncio.to_thread(dead.wait_ready)
    assert "no server in cluster.initial has answered" in dead.log()
    async with to(production, 1) as client:
        await voters_are(client, {1, 2, 3})
