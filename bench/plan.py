"""The order of a comparison: rounds of all systems in turn (A B C A B C …), one at a time."""

from __future__ import annotations

import signal
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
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
LIMIT_S: Final = {"failover-kill": 10.0, "failover-stop": 30.0}
FAILOVER_S: Final = 5.0
ZOOKEEPER_FAILOVER_S: Final = {"failover-kill": 8.0, "failover-stop": 17.0}
PROBE_S: Final = {"idle": 6.0, "sessions": 4.0, "fanout": 8.0, "memory": 22.0}


@dataclass(frozen=True, slots=True)
class Scale:
    """How much is done. Times in seconds."""

    rounds: int = 3
    seconds: int = 5
    warmup: int = 2
    jvm_warmup: int = 30
    keys: int = 10_000
    sessions: int = 5_000
    fan_out_rounds: int = 7
    nodes: int = 200_000
    failovers: int = 9
    """Per kind and system, over all rounds."""


QUICK: Final = Scale(rounds=1, seconds=2, warmup=1, jvm_warmup=5, failovers=1)


@dataclass(frozen=True, slots=True)
class Trial:
    """One measurement on a running cluster."""

    case: str
    estimate_s: float
    run: Callable[[Servers], Figures]


@dataclass(frozen=True, slots=True)
class Block:
    """The trials that share one cluster."""

    round: int
    system: str
    trials: tuple[Trial, ...]
    warmup_s: int

    @property
    def setup_s(self) -> float:
        """Estimated time to start and warm up the cluster."""
        return START_S + self.warmup_s

    @property
    def estimate_s(self) -> float:
        """Estimated time for the setup and all trials."""
        return self.setup_s + sum(trial.estimate_s for trial in self.trials)


def plan(scale: Scale, systems: list[str], names: list[str]) -> list[Block]:
    """All blocks in order. The systems alternate within each group of cases."""
    groups: dict[str, list[Case]] = {}
    for case in CASES:
        if case.name in names:
            groups.setdefault(_group(case), []).append(case)
    return [
        Block(number, system, trials, _warmup_s(scale, group, system))
        for number in range(scale.rounds)
        for group, cases in groups.items()
        for system in systems
        if (trials := tuple(_trials(scale, number, system, cases)))
    ]


def _group(case: Case) -> str:
    """Memory use and failover time depend on earlier work, so they get new clusters."""
    if case in FAILOVERS:
        return "failover"
    return case.name if case.name in ("idle", "memory") else "speed"


def _warmup_s(scale: Scale, group: str, system: str) -> int:
    if group == "idle":
        return 0  # a heap that has already grown hides the cost of a session
    return scale.jvm_warmup if (group, system) == ("speed", "zookeeper") else WARMUP_S


def _trials(scale: Scale, number: int, system: str, cases: list[Case]) -> Iterator[Trial]:
    for case in cases:
        if system not in case.systems:
            continue
        if case in LOADS:
            yield _load_trial(scale, case, system)
        elif case in FAILOVERS:
            yield from _failover_trials(scale, number, case, system)
        else:
            yield _probe_trial(scale, case, system)


def _load_trial(scale: Scale, case: Case, system: str) -> Trial:
    def run(servers: Servers) -> Figures:
        if not case.own_keys:
            return measure_load(servers, WIRES[system], case.arguments, scale)
        root = ("-p", f"/parent-{case.own_keys}")
        load(WIRES[system], servers.hosts, "-F", *root, "-k", str(case.own_keys))
        own = replace(scale, keys=case.own_keys)
        return measure_load(servers, WIRES[system], (*case.arguments, *root), own)

    fill_s = case.own_keys / FILL_KEYS_PER_S
    return Trial(case.name, fill_s + scale.seconds + scale.warmup + 0.3, run)


def measure_load(servers: Servers, wire: str, arguments: tuple[str, ...], scale: Scale) -> Figures:
    """One run of the generator on keys that exist, with what the servers' processors did.

    ``server_cpu_us`` is the time of one core that one operation cost one server.
    """
    before_s = cpu_s(servers.pids)
    times = ("-n", "-k", str(scale.keys), "-t", str(scale.seconds), "-w", str(scale.warmup))
    figures = load(wire, servers.hosts, *arguments, *times)
    used_s = cpu_s(servers.pids) - before_s
    lasted_s = scale.seconds + scale.warmup
    done = figures["ops_s"] * lasted_s
    if done and servers.pids:
        figures["server_cpu_us"] = used_s * 1e6 / done / len(servers.pids)
        figures["generator_busy"] = figures["generator_cpu_s"] / lasted_s
    return figures


def _probe_trial(scale: Scale, case: Case, system: str) -> Trial:
    wire = WIRES[system]

    def run(servers: Servers) -> Figures:
        if case.name == "idle":
            return probes.idle(servers, wire, scale.sessions)
        if case.name == "sessions":
            return probes.sessions(servers, wire, scale.sessions)
        if case.name == "fanout":
            return probes.fan_out(servers, wire, scale.sessions, scale.fan_out_rounds)
        return probes.memory(servers, wire, scale.nodes)

    return Trial(case.name, PROBE_S[case.name], run)


def _failover_trials(scale: Scale, number: int, case: Case, system: str) -> Iterator[Trial]:
    wire, limit_s = WIRES[system], LIMIT_S[case.name]
    how = signal.SIGKILL if case.name == "failover-kill" else signal.SIGSTOP

    def run(servers: Servers) -> Figures:
        return probes.failover(servers, wire, how, limit_s)

    total = scale.failovers
    estimate_s = ZOOKEEPER_FAILOVER_S[case.name] if system == "zookeeper" else FAILOVER_S
    share = total // scale.rounds + (number < total % scale.rounds)
    for _ in range(share):
        yield Trial(case.name, estimate_s, run)
