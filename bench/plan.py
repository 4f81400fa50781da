"""The order of a comparison.

The machine's speed changes within seconds. Each round therefore runs one case on all systems in
turn before the next case, and the many short rounds spread every case over the whole run.
"""

from __future__ import annotations

import signal
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from bench import probes
from bench.cases import CASES, FAILOVERS, LOADS, WIRES, Case
from bench.coord_servers import CompiledCoord, Coord
from bench.peers import Etcd, ZooKeeper
from bench.servers import Servers, cpu_s
from bench.tools import Figures, load

KINDS: Final[dict[str, type[Servers]]] = {
    "zookeeper": ZooKeeper,
    "etcd": Etcd,
    "coord": Coord,
    "coord-compiled": CompiledCoord,
    "coord-native": Coord,
}
START_S: Final = 4.0
WARMUP_S: Final = 3
FILL_KEYS_PER_S: Final = 12_000
PAUSE_S: Final = 0.25
"""Estimated time between two loads, to connect and to wait for background work."""
LIMIT_S: Final = {"failover-kill": 10.0, "failover-stop": 30.0}
FAILOVER_S: Final = 5.0
ZOOKEEPER_FAILOVER_S: Final = {"failover-kill": 8.0, "failover-stop": 17.0}
PROBE_S: Final = {"idle": 6.0, "sessions": 4.0, "fanout": 8.0, "memory": 22.0}


@dataclass(frozen=True, slots=True)
class Scale:
    """How much is done. Times in seconds."""

    rounds: int = 11
    seconds: float = 0.8
    warmup: float = 0.2
    jvm_warmup: int = 20
    probe_rounds: int = 3
    """Of the cases other than loads, which take much longer."""
    keys: int = 10_000
    sessions: int = 5_000
    fan_out_rounds: int = 7
    nodes: int = 200_000
    failovers: int = 9
    """Per kind and system, over all probe rounds."""


QUICK: Final = Scale(rounds=1, jvm_warmup=5, probe_rounds=1, failovers=1)


@dataclass(frozen=True, slots=True)
class Trial:
    """One use of a running cluster. Without a ``round`` it is a warm-up, and is not recorded."""

    round: int | None
    system: str
    case: str
    estimate_s: float
    run: Callable[[Servers], Figures]


Block = list[Trial]
"""Trials that share one cluster per system. These clusters run side by side."""


def estimate_s(block: Block) -> float:
    """Estimated time to start the clusters and run the trials."""
    clusters = len({trial.system for trial in block})
    return START_S * clusters + sum(trial.estimate_s for trial in block)


def plan(scale: Scale, systems: list[str], names: list[str]) -> list[Block]:
    """All blocks in order."""
    cases = [case for case in CASES if case.name in names]
    blocks = [_shared_block(scale, systems, cases)]
    # Memory use and failover time depend on earlier work, so they get new clusters.
    for number in range(scale.probe_rounds):
        for group in ("idle", "memory", "failover"):
            members = [case for case in cases if case.name.startswith(group)]
            for system in systems:
                block = list(_round(scale, number, [system], members))
                if block and group != "idle":  # A grown heap hides the cost of a session.
                    block.insert(0, _warmup(scale, system, WARMUP_S))
                blocks.append(block)
    return [block for block in blocks if block]


def _shared_block(scale: Scale, systems: list[str], cases: list[Case]) -> Block:
    loads = [case for case in cases if case in LOADS]
    others = [case for case in cases if case.name in ("sessions", "fanout")]
    block = [
        _warmup(scale, system, scale.jvm_warmup if system == "zookeeper" else WARMUP_S)
        for system in systems
        if any(system in case.systems for case in loads + others)
    ]
    for case in loads:
        if case.own_keys:
            fill, fill_s = partial(_fill, case, case.own_keys), case.own_keys / FILL_KEYS_PER_S
            block += [
                Trial(None, it, case.name, fill_s, fill) for it in systems if it in case.systems
            ]
    # The JVM also has to compile the code that only some loads use.
    block += [replace(trial, round=None) for trial in _round(scale, 0, systems, loads)]
    for count, members in ((scale.rounds, loads), (scale.probe_rounds, others)):
        for number in range(count):
            block += _round(scale, number, systems, members)
    return block


def _round(scale: Scale, number: int, systems: list[str], cases: list[Case]) -> Iterator[Trial]:
    for case in cases:
        for system in _rotated([it for it in systems if it in case.systems], number):
            if case in LOADS:
                lasts_s = scale.seconds + scale.warmup + PAUSE_S
                run = partial(_load, scale, number, case, WIRES[system])
                yield Trial(number, system, case.name, lasts_s, run)
            elif case in FAILOVERS:
                yield from _failover_trials(scale, number, case, system)
            else:
                yield _probe_trial(scale, number, case, system)


def _rotated(items: list[str], steps: int) -> list[str]:
    return [items[(at + steps) % len(items)] for at in range(len(items))]


def _warmup(scale: Scale, system: str, seconds: int) -> Trial:
    return Trial(None, system, "mixed-64x1", seconds, partial(warm_up, scale, seconds))


def warm_up(scale: Scale, seconds: int, servers: Servers) -> Figures:
    """Create the keys, then run an even mix of reads and writes."""
    return load(
        WIRES[servers.name], servers.hosts, "-o", "mixed", "-r", "50", "-c", "64",
        "-k", str(scale.keys), "-t", str(seconds), "-w", "0",
    )  # fmt: skip


def _fill(case: Case, count: int, servers: Servers) -> Figures:
    """Create the first ``count`` children of the case's parent."""
    return load("zookeeper", servers.hosts, "-F", "-p", f"/{case.name}", "-k", str(count))


def _load(scale: Scale, number: int, case: Case, wire: str, servers: Servers) -> Figures:
    arguments = case.arguments
    if case.own_keys:
        arguments, scale = (*arguments, "-p", f"/{case.name}"), replace(scale, keys=case.own_keys)
    figures = measure_load(servers, wire, arguments, scale, first=number)
    if figures.get("deleted"):
        _fill(case, figures["deleted"], servers)
    return figures


def measure_load(
    servers: Servers, wire: str, arguments: tuple[str, ...], scale: Scale, first: int = 0
) -> Figures:
    """One run of the generator on keys that exist, with what the servers' processors did.

    ``server_cpu_us`` is the time of one core that one operation cost one server. The first
    connection goes to server ``first``: a lone client's latency depends on whether that one leads.
    """
    hosts = ",".join(_rotated(servers.hosts.split(","), first))
    before_s = cpu_s(servers.pids)
    times = ("-n", "-k", str(scale.keys), "-t", str(scale.seconds), "-w", str(scale.warmup))
    figures = load(wire, hosts, *arguments, *times)
    used_s = cpu_s(servers.pids) - before_s
    lasted_s = figures["seconds"] + scale.warmup
    done = figures["ops_s"] * lasted_s
    if done and servers.pids:
        figures["server_cpu_us"] = used_s * 1e6 / done / len(servers.pids)
        figures["generator_busy"] = figures["generator_cpu_s"] / lasted_s
    return figures


def _probe_trial(scale: Scale, number: int, case: Case, system: str) -> Trial:
    wire = WIRES[system]

    def run(servers: Servers) -> Figures:
        if case.name == "idle":
            return probes.idle(servers, wire, scale.sessions)
        if case.name == "sessions":
            return probes.sessions(servers, wire, scale.sessions)
        if case.name == "fanout":
            return probes.fan_out(servers, wire, scale.sessions, scale.fan_out_rounds)
        return probes.memory(servers, wire, scale.nodes)

    return Trial(number, system, case.name, PROBE_S[case.name], run)


def _failover_trials(scale: Scale, number: int, case: Case, system: str) -> Iterator[Trial]:
    wire, limit_s = WIRES[system], LIMIT_S[case.name]
    how = signal.SIGKILL if case.name == "failover-kill" else signal.SIGSTOP

    def run(servers: Servers) -> Figures:
        return probes.failover(servers, wire, how, limit_s)

    total = scale.failovers
    lasts_s = ZOOKEEPER_FAILOVER_S[case.name] if system == "zookeeper" else FAILOVER_S
    share = total // scale.probe_rounds + (number < total % scale.probe_rounds)
    for _ in range(share):
        yield Trial(number, system, case.name, lasts_s, run)
