"""Network faults: full, partial and one-way partitions, delays, slow links, resets and losses."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Final

from tests.system.sim.app_client import AppClient
from tests.system.sim.engine.bottleneck import MTU_BYTES
from tests.system.sim.engine.kernel import US_PER_MS, US_PER_S
from tests.system.sim.engine.peers import host_name
from tests.system.sim.strike import Cut, Strike, both_ways

FLAP_US_MAX: Final = 300_000
BURST_THINK_MS: Final = 100
BURST_US: Final = 600_000
"""The length of a burst of writes. It is about as long as an isolated leader keeps accepting writes
before it steps down (400 to 800 ms)."""
GATHERED_US: Final = US_PER_S
"""The time for a client to reach another server after it has given up on one."""
SUCCEEDED_US: Final = 3 * US_PER_S // 2
"""The time for the remaining servers to elect a new leader."""
LOSSY_PPM: Final = 200_000
SLOW_BYTES_PER_S: Final = (5_000, 25_000, 250_000)
"""The highest is 2 Mbit/s. Simulated trees are small, so only the lower ones make a queue."""
SLOW_DELAY_US: Final = (0, 20_000, 100_000)
SMALL_BYTES: Final = (150, 400, MTU_BYTES)
"""The largest write that passes a black hole. Heartbeats and votes are smaller than all of them."""


def cut(strike: Strike, pairs: Cut) -> None:
    """Cut the (from, to) links in ``pairs``, and heal them when the fault ends."""
    network = strike.cluster.network
    _each(network.cut, pairs)
    strike.later(partial(_each, network.heal, pairs))


def _isolate(strike: Strike) -> None:
    """Isolate one server from the others. Clients can still reach it."""
    one = strike.whom().id
    cut(strike, both_ways([one], strike.others(one)))


def _diverge(strike: Strike) -> None:
    """Isolate the leader while clients send a burst of writes.

    The leader appends entries that cannot commit, and must truncate them when it rejoins.
    """
    leaders = [member.id for member in strike.cluster.running() if member.leads]
    for client in strike.cluster.active():
        if not isinstance(client, AppClient) and client.process.alive:
            usual_ms = client.think_ms
            client.hurry()
            client.think_ms = min(client.think_ms, BURST_THINK_MS)
            strike.at(BURST_US, partial(setattr, client, "think_ms", usual_ms))
    one = leaders[0] if leaders else strike.whom().id
    cut(strike, both_ways([one], strike.others(one)))


def _strand(strike: Strike) -> None:
    """Force all clients onto the leader, and then isolate it together with them.

    Its log grows while the other servers elect a new leader, which one client is allowed to reach.
    When the partition heals, both sides have entries that the other lacks.
    """
    leaders = [member.id for member in strike.cluster.running() if member.leads]
    one = leaders[0] if leaders else strike.whom().id
    others, network = strike.others(one), strike.cluster.network
    clients = [client.process.name for client in strike.cluster.active()]
    away = {
        name: [pair for node in map(host_name, others) for pair in ((name, node), (node, name))]
        for name in clients
    }
    apart = both_ways([one], others)
    alone_us = GATHERED_US + strike.cluster.plan.patience_ms * US_PER_MS
    found_us = alone_us + SUCCEEDED_US
    for pairs in away.values():
        _each(network.cut, pairs)
        strike.at(found_us + strike.length_us, partial(_each, network.heal, pairs))
    strike.at(alone_us, partial(_each, network.cut, apart))
    strike.at(found_us, partial(_each, network.heal, away[strike.stream.choice(clients)]))
    # Discard the messages queued during the partition. The new leader then has to find where the
    # two logs diverge by probing backwards from its own last entry.
    strike.at(found_us + strike.length_us, partial(_each, network.break_streams, apart))
    strike.at(found_us + strike.length_us, partial(_each, network.heal, apart))


def _one_way(strike: Strike) -> None:
    """Block all traffic from other servers to one server, or all traffic from it to them."""
    one = strike.whom().id
    pairs = both_ways([one], strike.others(one))
    cut(strike, pairs[strike.stream.randrange(2) :: 2])


def _halves(strike: Strike) -> None:
    ids = strike.ids()
    strike.stream.shuffle(ids)
    middle = len(ids) // 2
    cut(strike, both_ways(ids[:middle], ids[middle:]))


def _partial(strike: Strike) -> None:
    """Create a partial partition, in which some servers are connected only through others.

    One pair is cut, or two halves share a single bridge server, or the servers form a ring in which
    each reaches only its neighbours.
    """
    ids = strike.ids()
    strike.stream.shuffle(ids)
    draw = strike.stream.randrange(3)
    if draw == 0:
        pairs = both_ways(ids[:1], ids[1:2])
    elif draw == 1:
        middle = len(ids) // 2
        pairs = both_ways(ids[:middle], ids[middle + 1 :])
    else:
        pairs = [
            pair
            for at, one in enumerate(ids)
            for two in ids[at + 2 : len(ids) - (at == 0)]
            for pair in both_ways([one], [two])
        ]
    cut(strike, pairs)


def _clog(strike: Strike) -> None:
    """Delay the traffic between two servers in one or both directions, keeping its order."""
    one = strike.whom().id
    two = strike.stream.choice(strike.others(one))
    for frm, to in both_ways([one], [two])[: strike.stream.randrange(1, 3)]:
        strike.cluster.network.clog(frm, to, strike.length_us)


def _slow_link(strike: Strike) -> None:
    """Limit the bandwidth of one server's links to the others, and lengthen their round trip."""
    one, network = strike.whom().id, strike.cluster.network
    pairs = both_ways([one], strike.others(one))
    rate, delay_us = strike.stream.choice(SLOW_BYTES_PER_S), strike.stream.choice(SLOW_DELAY_US)
    _each(partial(network.throttle, bytes_per_s=rate, delay_us=delay_us), pairs)
    strike.later(partial(_each, network.unthrottle, pairs))


def _black_hole(strike: Strike) -> None:
    """Let only small writes reach one server from the others, as a wrong MTU does."""
    one, network = strike.whom().id, strike.cluster.network
    pairs = both_ways([one], strike.others(one))[1::2]
    _each(partial(network.drop_large, bytes_max=strike.stream.choice(SMALL_BYTES)), pairs)
    strike.later(partial(_each, network.carry_large, pairs))


def _swizzle(strike: Strike) -> None:
    """Isolate the servers one after another, and reconnect them in a random order."""
    ids = strike.ids()
    strike.stream.shuffle(ids)
    back = ids.copy()
    strike.stream.shuffle(back)
    network, step_us = strike.cluster.network, strike.length_us // (2 * len(ids))
    for at, one in enumerate(ids):
        pairs = both_ways([one], [node for node in ids if node != one])
        opened_us = strike.length_us // 2 + back.index(one) * step_us
        strike.at(at * step_us, partial(_each, network.cut, pairs))
        strike.at(opened_us, partial(_each, network.heal, pairs))


def _flap(strike: Strike) -> None:
    """Repeatedly cut and heal one server's links to the others."""
    one = strike.whom().id
    pairs = both_ways([one], strike.others(one))
    network, at_us = strike.cluster.network, 0
    while at_us < strike.length_us:
        strike.at(at_us, partial(_each, network.cut, pairs))
        at_us += strike.stream.randrange(FLAP_US_MAX)
        strike.at(at_us, partial(_each, network.heal, pairs))
        at_us += strike.stream.randrange(FLAP_US_MAX)


def _each(act: Callable[[str, str], None], pairs: Cut) -> None:
    for frm, to in pairs:
        act(frm, to)


def _break(strike: Strike) -> None:
    """Reset all streams between two servers."""
    one = strike.whom().id
    two = strike.stream.choice(strike.others(one))
    strike.cluster.network.break_streams(host_name(one), host_name(two))


def _lossy(strike: Strike) -> None:
    """Set random rates of message loss, duplication, reordering and broken streams on all links."""
    cluster, chances = strike.cluster, (0, LOSSY_PPM // 4, LOSSY_PPM)
    cluster.network.conditions = replace(
        cluster.plan.network,
        break_ppm=strike.stream.choice(chances) // 10,
        drop_ppm=strike.stream.choice(chances),
        duplicate_ppm=strike.stream.choice(chances),
        reorder_ppm=strike.stream.choice(chances),
    )
    strike.later(cluster.restore_conditions)


TABLE: Final[dict[str, Callable[[Strike], None]]] = {
    "isolate": _isolate,
    "diverge": _diverge,
    "strand": _strand,
    "one-way": _one_way,
    "halves": _halves,
    "partial": _partial,
    "clog": _clog,
    "slow-link": _slow_link,
    "black-hole": _black_hole,
    "swizzle": _swizzle,
    "flap": _flap,
    "break": _break,
    "lossy": _lossy,
}
