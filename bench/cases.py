"""The systems, workloads and metrics of the comparison."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, NamedTuple

BUILDS: Final = {"coord": "default", "coord-compiled": "compiled"}
"""The systems that get a ratio to ZooKeeper. They are driven over its protocol."""
LABELS: Final = {
    "zookeeper": "ZooKeeper",
    "etcd": "etcd",
    "coord": "coord default",
    "coord-compiled": "coord compiled",
    "coord-native": "coord default, native protocol",
}
SYSTEMS: Final = tuple(LABELS)
ON_ZOOKEEPERS_WIRE: Final = ("zookeeper", *BUILDS)
PUBLISHED_SYSTEMS: Final = ("zookeeper", *BUILDS, "etcd")
WIRES: Final = {
    **dict.fromkeys(ON_ZOOKEEPERS_WIRE, "zookeeper"),
    "coord-native": "native",
    "etcd": "etcd",
}


@dataclass(frozen=True, slots=True)
class Case:
    """One kind of trial. ``arguments`` are the generator's; a probe has none."""

    name: str
    label: str
    arguments: tuple[str, ...] = ()
    systems: tuple[str, ...] = SYSTEMS
    own_keys: int = 0
    """If set, the load runs on a separate parent with this many children."""


class ReadPattern(NamedTuple):
    """One client makes ``writes`` sets in a row, and another reads ``delay_s`` after the last."""

    figure: str
    label: str
    writes: int
    delay_s: float


def _on_parent(name: str, label: str, arguments: str, children: int) -> Case:
    return Case(name, label, tuple(arguments.split()), ON_ZOOKEEPERS_WIRE, children)


def _load(name: str, label: str, arguments: str, systems: tuple[str, ...] = SYSTEMS) -> Case:
    return Case(name, label, tuple(arguments.split()), systems)


LOADS: Final = (
    _load("set-64x1", "set, 64 × 1", "-o set -c 64 -d 1"),
    _load("set-256x1", "set, 256 × 1", "-o set -c 256 -d 1"),
    _load("set-16x16", "set, 16 × 16", "-o set -c 16 -d 16"),
    _load("get-64x1", "get, 64 × 1", "-o get -c 64 -d 1"),
    _load("get-16x16", "get, 16 × 16", "-o get -c 16 -d 16"),
    _load("mixed-64x1", "90 % get, 10 % set, 64 × 1", "-o mixed -c 64 -d 1"),
    _load("set-1x1", "set, 1 × 1", "-o set -c 1 -d 1"),
    _load(
        "get-linearizable-64x1",
        "linearizable get, 64 × 1",
        "-o get -l linearizable -c 64 -d 1",
        ("coord-native",),
    ),
    _load("multi-64x1", "multi of 10 sets, 64 × 1", "-o multi -c 64 -d 1", PUBLISHED_SYSTEMS),
    _on_parent("children-10", "getChildren of 10, 64 × 1", "-o children -c 64 -d 1", 10),
    _on_parent("children-1000", "getChildren of 1,000, 64 × 1", "-o children -c 64 -d 1", 1_000),
    _on_parent("children-100000", "getChildren of 100,000, 3 × 1", "-o children -c 3", 100_000),
    _on_parent("delete-64x1", "delete, 64 × 1", "-o delete -c 64 -d 1", 50_000),
    _load("create-64x1", "create, 64 × 1", "-o create -c 64 -d 1"),
)
PROBES: Final = (
    Case("idle", "5,000 idle sessions", systems=ON_ZOOKEEPERS_WIRE),
    Case("sessions", "5,000 sessions", systems=ON_ZOOKEEPERS_WIRE),
    Case("fanout", "5,000 watchers of one znode", systems=(*ON_ZOOKEEPERS_WIRE, "coord-native")),
    Case("memory", "200,000 znodes of 100 bytes", systems=PUBLISHED_SYSTEMS),
)
ONE_SESSION: Final = _load(
    "mixed-1x64", "90 % get, 10 % set, 1 × 64", "-o mixed -c 1 -d 64", ON_ZOOKEEPERS_WIRE
)
PYTHON_LOADS: Final = (
    Case("threads-16", "get and set, 16 threads on one client", systems=ON_ZOOKEEPERS_WIRE),
    Case("lock-1", "free lock", systems=ON_ZOOKEEPERS_WIRE),
    Case("lock-8", "lock, 8 contenders", systems=ON_ZOOKEEPERS_WIRE),
    Case("queue-1", "work queue, 1 consumer", systems=ON_ZOOKEEPERS_WIRE),
    Case("queue-20", "work queue, 20 consumers", systems=ON_ZOOKEEPERS_WIRE),
)
"""The blocking client on coord, and kazoo on ZooKeeper."""
APPLICATION: Final = (ONE_SESSION, *PYTHON_LOADS)
TAKEOVER: Final = Case("takeover", "kill -9 of a lock's holder", systems=("zookeeper", "coord"))
FAILOVERS: Final = (
    Case("failover-kill", "kill -9 of the leader", systems=PUBLISHED_SYSTEMS),
    Case("failover-stop", "SIGSTOP of the leader", systems=PUBLISHED_SYSTEMS),
)
ON_LARGE_TREE: Final = (
    Case("restart", "restart after kill -9"),
    Case("sustained", "sustained set, 64 × 1"),
    Case("light", "200 sets a second"),
    Case("idle-cpu", "no clients"),
    Case("long-session", "end of a session with 50,000 ephemerals", systems=PUBLISHED_SYSTEMS),
    Case("long-multi", "multi of 20,000 sets", systems=ON_ZOOKEEPERS_WIRE),
    *FAILOVERS,
)
"""In the order in which they run on one cluster. A failover leaves a cold JVM, so it comes last."""
SLOW_LINK: Final = Case("slow-link", "slow link", systems=("zookeeper", "etcd", "coord"))
SLOW_CPU: Final = Case("slow-cpu", "short of CPU", systems=SLOW_LINK.systems)
SLOW_LEADER: Final = (SLOW_LINK, SLOW_CPU)
STALE_READS: Final = Case("stale-reads", "stale reads", systems=ON_ZOOKEEPERS_WIRE)
READ_PATTERNS: Final = (
    ReadPattern("after_one_percent", "after one set", 1, 0),
    ReadPattern("after_three_percent", "after three sets", 3, 0),
    ReadPattern("delayed_percent", "1 ms after three sets", 3, 0.001),
)
READ_LOADS: Final = (
    _load("read-linearizable-64x1", "linearizable get, 64 × 1", "-o get -c 64 -d 1", (*BUILDS,)),
    _load("read-1x1", "get, 1 × 1", "-o get -c 1 -d 1", ON_ZOOKEEPERS_WIRE),
    _load("read-linearizable-1x1", "linearizable get, 1 × 1", "-o get -c 1 -d 1", (*BUILDS,)),
)
WITH_LINEARIZABLE_READS: Final = tuple(it for it in READ_LOADS if "linearizable" in it.name)
"""Their servers have ``zookeeper.linearizable_reads`` on."""
READS: Final = (STALE_READS, *READ_LOADS)
GENERATED_LOADS: Final = (*LOADS, ONE_SESSION, *READ_LOADS)
"""All short cases that the load generator drives."""
SHORT_LOADS: Final = (*GENERATED_LOADS, *PYTHON_LOADS)
CASES: Final = (*LOADS, *APPLICATION, TAKEOVER, *PROBES, *ON_LARGE_TREE, *READS, *SLOW_LEADER)
NAMES: Final = tuple(case.name for case in CASES)
GROUPS: Final = {
    "published": (
        *("get-64x1", "set-1x1", "multi-64x1", TAKEOVER.name),
        *(case.name for case in ON_LARGE_TREE if case.name != "failover-stop"),
    ),
    "application": tuple(case.name for case in APPLICATION),
    "reads": tuple(case.name for case in READS),
    "slow-leader": tuple(case.name for case in SLOW_LEADER),
    "loads": tuple(case.name for case in LOADS),
    "all": NAMES,
}


@dataclass(frozen=True, slots=True)
class Metric:
    """One row of the table: a figure of a case, with the compiled build's target.

    ``target`` is a ratio to ZooKeeper's median, unless ``is_absolute``: then a value in ``unit``.
    """

    case: str
    figure: str
    label: str
    unit: str
    target: float = 0.0
    more_is_better: bool = True
    is_absolute: bool = False
    scale: float = 1.0

    @property
    def key(self) -> str:
        """A name that no other metric has."""
        return f"{self.case}.{self.figure}"

    def is_met(self, value: float, ratio: float | None) -> bool | None:
        """Whether the target is met; None if there is none, or nothing to compare with."""
        found = value if self.is_absolute else ratio
        if not self.target or found is None:
            return None
        return found >= self.target if self.more_is_better else found <= self.target


def _rate(case: str, label: str, target: float) -> Metric:
    return Metric(case, "ops_s", label, "ops/s", target)


def _delay(case: str, label: str) -> Metric:
    return Metric(case, "write_gap_max_ms", f"write delay, {label}", "ms", 2.0, False)


METRICS: Final = (
    _rate("sustained", "sustained set, 64 × 1", 1.2),
    Metric("sustained", "p99_us", "sustained set: p99", "ms", 0, False, scale=1e-3),
    Metric(
        "sustained",
        "device_bytes_per_set",
        "sustained set: disk writes",
        "kB/set",
        1.5,
        False,
        scale=1e-3,
    ),
    Metric("sustained", "anonymous_mib", "sustained set: memory", "MiB", 0, False),
    Metric("light", "cpu_percent", "CPU at 200 sets a second", "% of a core", 1.0, False),
    Metric("idle-cpu", "cpu_percent", "CPU when idle", "% of a core", 3, False, True),
    Metric("restart", "restart_s", "restart after kill -9", "s", 5, False, True),
    Metric("failover-kill", "write_gap_max_ms", "write gap, leader killed", "ms", 250, False, True),
    Metric(
        "failover-stop", "write_gap_max_ms", "write gap, leader paused", "ms", 1000, False, True
    ),
    Metric(TAKEOVER.name, "default_s", "takeover, 10 s session", "s", 0, False),
    Metric(TAKEOVER.name, "tuned_s", "takeover, tuned", "s", 0, False),
    _delay("long-session", "50,000 ephemerals end"),
    _delay("long-multi", "multi of 20,000 sets"),
    *(
        _rate(case.name, case.label, target)
        for case, target in zip(APPLICATION, (1.5, 1.0, 1.2, 1.5, 1.0, 1.0), strict=True)
    ),
    _rate("set-64x1", "set, 64 × 1", 1.5),
    _rate("set-256x1", "set, 256 × 1", 1.6),
    _rate("set-16x16", "set, 16 × 16", 2.2),
    _rate("create-64x1", "create, 64 × 1", 1.2),
    _rate("delete-64x1", "delete, 64 × 1", 1.0),
    _rate("multi-64x1", "multi of 10 sets, 64 × 1", 1.0),
    _rate("get-64x1", "get, 64 × 1", 2.0),
    _rate("get-16x16", "get, 16 × 16", 2.5),
    _rate("children-10", "getChildren of 10, 64 × 1", 1.0),
    _rate("children-1000", "getChildren of 1,000, 64 × 1", 1.0),
    _rate("children-100000", "getChildren of 100,000, 3 × 1", 1.0),
    _rate("mixed-64x1", "90 % get, 10 % set, 64 × 1", 1.6),
    Metric("set-64x1", "p99_us", "set, 64 × 1: p99", "ms", 0.5, False, scale=1e-3),
    Metric("set-1x1", "p50_us", "set, 1 × 1: p50", "ms", 1.0, False, scale=1e-3),
    Metric("fanout", "last_ms", "notify 5,000 watchers", "ms", 0.6, False),
    Metric("idle", "kib_per_session", "memory per idle session", "KiB", 0.5, False),
    Metric("memory", "anonymous_mib", "anonymous memory, 200,000 znodes", "MiB", 0.15, False),
    Metric("sessions", "opens_s", "open 5,000 sessions", "sessions/s", 1.0),
    _rate("get-linearizable-64x1", "linearizable get, 64 × 1", 0.0),
    *(
        Metric(STALE_READS.name, it.figure, f"stale reads {it.label}", "%", 2, False, True)
        for it in READ_PATTERNS
    ),
    _rate("read-linearizable-64x1", "linearizable get, 64 × 1", 0.0),
    *(
        Metric(case.name, "p50_us", f"{case.label}: p50", "ms", 0, False, scale=1e-3)
        for case in READ_LOADS[1:]
    ),
    *(
        Metric(case.name, figure, f"{case.label}: {label}", unit, 0, False)
        for case in SLOW_LEADER
        for figure, label, unit in (
            ("normal_after_s", "time until normal service", "s"),
            ("longest_ms", "longest write", "ms"),
            ("final_mean_ms", "mean write at the end", "ms"),
        )
    ),
)
