"""The order of a comparison.

The machine's speed changes within seconds, so the short cases run on all systems in turn, on
clusters that stand side by side. The others need the machine to themselves: each system gets a new
cluster in each round.
"""

from __future__ import annotations

import signal
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from bench import client, costs, long_commands, probes, slow_leader, stale_reads, takeover
from bench.cases import (
    CASES,
    FAILOVERS,
    LOADS,
    ON_LARGE_TREE,
    ONE_SESSION,
    PYTHON_LOADS,
    READ_LOADS,
    READ_PATTERNS,
    SHORT_LOADS,
    SLOW_LEADER,
    SLOW_LINK,
    STALE_READS,
    TAKEOVER,
    WIRES,
    WITH_LINEARIZABLE_READS,
    Case,
)
from bench.coord_servers import IDLE_FLUSH_S, LINEARIZABLE, CompiledCoord, Coord
from bench.limits import SEPARATED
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
FAILOVER_S: Final = 5.0
ZOOKEEPER_FAILOVER_S: Final = {"failover-kill": 8.0, "failover-stop": 17.0}


@dataclass(frozen=True, slots=True)
class Scale:
    """How much is done. Times in seconds."""

    rounds: int = 6
    """Of the short loads."""
    seconds: float = 3.0
    warmup: float = 0.5
    jvm_warmup: int = 20
    probe_rounds: int = 3
    """Of the cases other than short loads, which take much longer."""
    keys: int = 10_000
    sessions: int = 5_000
    fan_out_rounds: int = 7
    nodes: int = 200_000
    tree_keys: int = 100_000
    sustained_seconds: float = 40.0
    light_seconds: float = 8.0
    idle_seconds: float = 3.0
    restart_seconds: float = 8.0
    ephemerals: int = 50_000
    multi_sets: int = 20_000
    failovers: int = 3
    """Per kind and system, over all probe rounds."""
    slow_seconds: float = 30.0
    stale_samples: int = 300


QUICK: Final = Scale(
    rounds=1,
    seconds=0.5,
    warmup=0.2,
    jvm_warmup=5,
    probe_rounds=1,
    tree_keys=10_000,
    sustained_seconds=2,
    light_seconds=2,
    idle_seconds=1,
    restart_seconds=1,
    failovers=1,
    slow_seconds=10,
    stale_samples=100,
)


Cluster = tuple[str, type[Servers]]
"""A system, and the class of its servers."""


@dataclass(frozen=True, slots=True)
class Trial:
    """One use of a running cluster. Without a ``round`` it is a warm-up, and is not recorded."""

    round: int | None
    system: str
    case: str
    estimate_s: float
    run: Callable[[Servers], Figures]
    kind: type[Servers] | None = None
    """The class of the trial's cluster, if it is not the system's usual one."""

    @property
    def cluster(self) -> Cluster:
        """Which of its block's clusters the trial uses."""
        return self.system, self.kind or KINDS[self.system]

    @property
    def total_s(self) -> float:
        """The estimate, plus the waits for coord's flush: a long command also has one before it."""
        waits = {"idle-cpu": 0, "long-session": 2, "long-multi": 2}.get(self.case, 1)
        return self.estimate_s + waits * IDLE_FLUSH_S * issubclass(KINDS[self.system], Coord)


Block = list[Trial]
"""Trials that share one cluster per system and class. These clusters run side by side."""


def estimate_s(block: Block) -> float:
    """Estimated time to start the clusters and run the trials."""
    clusters = len({trial.cluster for trial in block})
    return START_S * clusters + sum(trial.total_s for trial in block)


def plan(scale: Scale, systems: list[str], names: list[str]) -> list[Block]:
    """All blocks in order."""
    cases = [case for case in CASES if case.name in names]
    blocks = [_shared_block(scale, systems, cases)]
    for number in range(scale.probe_rounds):
        blocks += [_tree_block(scale, number, it, cases) for it in _rotated(systems, number)]
        # Memory use depends on earlier work, so these cases get new clusters.
        for name in ("idle", "memory"):
            members = [case for case in cases if case.name == name]
            for system in systems:
                block = list(_round(scale, number, [system], members))
                if block and name != "idle":  # A grown heap hides the cost of a session.
                    block.insert(0, _warmup(scale, system, WARMUP_S))
                blocks.append(block)
        blocks += [
            _slow_leader_block(scale, number, system, case)
            for case in cases
            for system in _rotated(systems, number)
            if case in SLOW_LEADER and system in case.systems
        ]
    return [block for block in blocks if block]


def _tree_block(scale: Scale, number: int, system: str, cases: list[Case]) -> Block:
    """The restart case also creates the keys and warms up, but it leaves a cold JVM."""
    block = list(_round(scale, number, [system], [it for it in cases if it in ON_LARGE_TREE]))
    if not block:
        return block
    seconds = scale.jvm_warmup if system == "zookeeper" else WARMUP_S
    sets = ("-o", "set", "-k", str(scale.tree_keys), "-t", str(seconds), "-w", "0")

    def warmup(lasts_s: float, *arguments: str) -> Trial:
        return Trial(
            None, system, "sustained", lasts_s, lambda it: load(WIRES[system], it.hosts, *arguments)
        )

    if block[0].case != "restart":
        block.insert(0, warmup(seconds + scale.tree_keys / FILL_KEYS_PER_S, *sets))
    elif system == "zookeeper" and len(block) > 1:
        block.insert(1, warmup(seconds, *sets, "-n"))
    return block


def _slow_leader_block(scale: Scale, number: int, system: str, case: Case) -> Block:
    """A new cluster remembers no earlier fault. A cold JVM would spend its quota on compiling."""
    measure = slow_leader.slow_link if case is SLOW_LINK else slow_leader.short_of_cpu
    run = partial(measure, seconds=scale.slow_seconds)
    block = [Trial(number, system, case.name, slow_leader.BEFORE_S + scale.slow_seconds, run)]
    if system == "zookeeper":
        block.insert(0, _warmup(scale, system, scale.jvm_warmup))
    return [replace(it, kind=SEPARATED[system]) for it in block] if case is SLOW_LINK else block


def _shared_block(scale: Scale, systems: list[str], cases: list[Case]) -> Block:
    """The short cases. Those with linearizable reads give each build a second cluster."""
    loads = [case for case in cases if case in SHORT_LOADS]
    names = ("sessions", "fanout", TAKEOVER.name, STALE_READS.name)
    others = [case for case in cases if case.name in names]
    measured = [
        trial
        for count, members in ((scale.rounds, loads), (scale.probe_rounds, others))
        for number in range(count)
        for trial in _round(scale, number, systems, members)
    ]
    block = [
        replace(_warmup(scale, it, scale.jvm_warmup if it == "zookeeper" else WARMUP_S), kind=kind)
        for it, kind in dict.fromkeys(trial.cluster for trial in measured)
    ]
    for case in loads:
        if case.own_keys:
            fill, fill_s = partial(_fill, case, case.own_keys), case.own_keys / FILL_KEYS_PER_S
            block += [
                Trial(None, it, case.name, fill_s, fill) for it in systems if it in case.systems
            ]
    if set(PYTHON_LOADS) & set(loads) and "zookeeper" in systems:
        seconds = scale.jvm_warmup / 2
        block.append(Trial(None, "zookeeper", "kazoo", seconds, partial(_warm_kazoo, seconds)))
    # The JVM compiles the code of each kind of request separately. After the mixed load alone,
    # ZooKeeper's rate of gets still rises by half or more from the first round to the third.
    for system in systems:
        warming = replace(
            scale, seconds=scale.jvm_warmup if system == "zookeeper" else scale.warmup
        )
        block += [replace(trial, round=None) for trial in _round(warming, 0, [system], loads)]
    return block + measured


def _round(scale: Scale, number: int, systems: list[str], cases: list[Case]) -> Iterator[Trial]:
    for case in cases:
        for system in _rotated([it for it in systems if it in case.systems], number):
            lasts_s = scale.seconds + scale.warmup + PAUSE_S
            if case in LOADS:
                run = partial(_load, scale, number, case, WIRES[system])
                yield Trial(number, system, case.name, lasts_s, run)
            elif case in PYTHON_LOADS:
                run = partial(_python_load, case, scale.seconds)
                yield Trial(number, system, case.name, scale.seconds + PAUSE_S, run)
            elif case in (ONE_SESSION, *READ_LOADS):
                kind = LINEARIZABLE[system] if case in WITH_LINEARIZABLE_READS else None
                run = partial(_load_on_follower, scale, case)
                yield Trial(number, system, case.name, lasts_s, run, kind)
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


def _warm_kazoo(seconds: float, servers: Servers) -> Figures:
    client.warm_up(servers, seconds)
    return {}


def _python_load(case: Case, seconds: float, servers: Servers) -> Figures:
    return {"ops_s": client.measure(servers, client.APPLICATION[case.name], seconds)}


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


def _load_on_follower(scale: Scale, case: Case, servers: Servers) -> Figures:
    """A lone client uses a follower, where writes and linearizable reads have the longest way."""
    return measure_load(servers, "zookeeper", case.arguments, scale, first=servers.follower())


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
    wire, keys = WIRES[system], scale.tree_keys
    estimates_and_runs: dict[str, tuple[float, Callable[[Servers], Figures]]] = {
        "idle": (6, lambda it: probes.idle(it, wire, scale.sessions)),
        "sessions": (4, lambda it: probes.sessions(it, wire, scale.sessions)),
        "fanout": (8, lambda it: probes.fan_out(it, wire, scale.sessions, scale.fan_out_rounds)),
        "memory": (22, lambda it: probes.memory(it, wire, scale.nodes)),
        TAKEOVER.name: (takeover.SESSION_S + 3, takeover.measure),
        "restart": (
            keys / FILL_KEYS_PER_S + scale.restart_seconds + 4,
            lambda it: probes.restart(it, wire, keys, scale.restart_seconds),
        ),
        "sustained": (
            scale.sustained_seconds + 2,
            lambda it: costs.sustained(it, wire, keys, scale.sustained_seconds),
        ),
        "light": (
            scale.light_seconds + 1,
            lambda it: costs.light(it, wire, keys, scale.light_seconds),
        ),
        "idle-cpu": (scale.idle_seconds, lambda it: costs.idle(it, scale.idle_seconds)),
        "long-session": (8, lambda it: long_commands.session_end(it, scale.ephemerals)),
        "long-multi": (4, lambda it: long_commands.multi(it, scale.multi_sets)),
        STALE_READS.name: (
            len(READ_PATTERNS) * scale.stale_samples * stale_reads.SAMPLE_S,
            lambda it: stale_reads.measure(it, scale.stale_samples),
        ),
    }
    return Trial(number, system, case.name, *estimates_and_runs[case.name])


def _failover_trials(scale: Scale, number: int, case: Case, system: str) -> Iterator[Trial]:
    how = signal.SIGKILL if case.name == "failover-kill" else signal.SIGSTOP

    def run(servers: Servers) -> Figures:
        return probes.failover(servers, WIRES[system], how, scale.tree_keys)

    total = scale.failovers
    lasts_s = ZOOKEEPER_FAILOVER_S[case.name] if system == "zookeeper" else FAILOVER_S
    share = total // scale.probe_rounds + (number < total % scale.probe_rounds)
    for _ in range(share):
        yield Trial(number, system, case.name, lasts_s, run)
