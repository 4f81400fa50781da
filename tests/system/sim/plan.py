"""The description of a run: cluster size, network and disk conditions, knobs, clients and faults.

A plan is plain data that converts to and from JSON, so it can be generated (by ``drawing`` or
Hypothesis), shrunk and saved. ``nemesis`` injects its faults. A fault selects its target by role,
such as the leader at that moment, and may wait for a phase, such as an election. It therefore keeps
its meaning when other faults are removed.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, field, fields
from typing import Any, Final

from coord.model.features import FEATURE_LEVEL, SERVING_LEVEL
from coord.raft import RaftConfig
from tests.system.sim.engine.disk import DiskConditions
from tests.system.sim.engine.network import Conditions

CLASSES: Final = {
    "process": ("kill", "kill-all", "power", "power-all", "pause", "wipe"),
    "network": (
        "isolate",
        "diverge",
        "one-way",
        "halves",
        "partial",
        "clog",
        "swizzle",
        "flap",
        "break",
        "lossy",
    ),
    "disk": ("stall", "disk-error", "disk-full", "tree-error"),
    "clock": ("clock-jump", "clock-rate"),
    "members": (
        "transfer",
        "snapshot",
        "add",
        "promote",
        "remove",
        "replace",
        "upgrade",
        "inspect",
    ),
    "clients": ("clients", "vanish"),
}
"""The kinds of fault that ``drawing`` chooses from for every plan, by class. ``faults.TABLE`` maps
each kind to the function that injects it."""
FAULTS: Final = tuple(kind for kinds in CLASSES.values() for kind in kinds)
DIRECTED: Final = ("mute", "absent", "fates", "strand", "demote", "flush-error")
"""Kinds for targeted tests. They are not in FAULTS, so adding one does not change a seed's plan."""
MORE_FAULTS: Final = ("tree-lost", "count")
"""Kinds of fault that ``drawing`` adds to some plans. They are drawn from a separate random stream,
so that they do not alter a seed's choices from FAULTS."""
ADMIN_FAULTS: Final = ("accounts", "drop-history", "finalize")
"""An operator's requests that ``drawing`` adds to some plans."""
LINK_FAULTS: Final = ("slow-link", "black-hole")
"""Kinds of fault that limit what one server's links carry. ``drawing`` adds them to some plans."""
ROLES: Final = ("any", "leader", "follower", "learner")
"""The values of ``Fault.who``, which can also name a server, such as ``n1``. If no server matches,
the fault targets a random one."""
PHASES: Final = ("", "uncommitted", "election", "snapshot", "joint", "transfer")
"""The values of ``Fault.phase``. A fault is delayed by up to a second until the cluster has a
leader with uncommitted entries, an election, an incoming snapshot, a joint configuration, or a
leadership transfer, respectively. A fault with the empty phase does not wait."""
DIRECTED_PHASES: Final = ("confirming", "installing", "verified")
"""Phases for targeted tests: a membership change that awaits answers from its voters, a snapshot
that has been fully received, and one that has been verified but not yet installed."""
PROGRAMS: Final = (
    "register",
    "counter",
    "sequence",
    "tree",
    "ephemerals",
    "restricted",
    "watcher",
    "holder",
)
MORE_PROGRAMS: Final = ("limited", "directory", "reader", "asker")
"""Client workloads that ``drawing`` adds to some plans."""
COMMON_PROGRAMS: Final = ("bulk", "user")
"""Client workloads that ``drawing`` adds to most plans."""
LINK_DEGRADATIONS: Final = ("bandwidth", "latency", "loss", "mtu")
DEGRADATIONS: Final = (*LINK_DEGRADATIONS, "slow-disk", "stuck-disk", "cpu")
"""The ways in which a server can be slow without failing. ``degrading`` injects them."""
DIRECTIONS: Final = ("both", "out", "in")


@dataclass(frozen=True, slots=True)
class Fault:
    """One fault of a plan. ``pick`` seeds the random choices that the other fields leave open."""

    at_ms: int
    """When the fault is due, measured from the start of the fault phase (see ``Plan.fault_ms``)."""
    kind: str
    who: str = "any"
    phase: str = ""
    length_ms: int = 500
    """The time until the fault is undone. Instantaneous faults ignore it."""
    pick: int = 0

    def __post_init__(self) -> None:
        kinds = (*FAULTS, *DIRECTED, *MORE_FAULTS, *ADMIN_FAULTS, *LINK_FAULTS)
        if self.kind not in kinds or self.phase not in (*PHASES, *DIRECTED_PHASES):
            raise ValueError(f"no such fault: {self}")


@dataclass(frozen=True, slots=True)
class Degradation:
    """How a minority of the voters becomes slow in the last phase of a run (see ``minority``)."""

    kind: str = ""
    """One of DEGRADATIONS, or "" to skip the phase."""
    amount: int = 0
    """Bytes per second for ``bandwidth``, one-way milliseconds for ``latency``, the percentage of
    packets for ``loss``, milliseconds per sync for ``slow-disk``, and the percentage of the time in
    which the process runs for ``cpu``."""
    direction: str = "both"
    """Whether the fault of a link affects what the server sends, what it receives, or both."""
    one_link: bool = False
    """Whether the fault of a link affects only the link to one other voter."""
    voters: int = 3
    servers: int = 1
    """How many of the voters are degraded."""
    leader: bool = True
    """Whether the leader is one of them."""
    leader_dies: bool = False
    """Whether a leader that is not degraded is killed soon afterwards."""
    large_bytes: int = 0
    """The size of one more client's writes. 0 means that all writes are small."""

    def __post_init__(self) -> None:
        if self.kind not in ("", *DEGRADATIONS) or self.direction not in DIRECTIONS:
            raise ValueError(f"no such degradation: {self}")


@dataclass(frozen=True, slots=True)
class Layout:
    """The healthy links between all servers in the last phase of a run (see ``regions``)."""

    round_trip_ms: int = 0
    """0 skips the phase."""
    bytes_per_s: int = 625_000
    write_ms: int = 1_500
    """How long each large write occupies a link."""
    voters: int = 3
    observers: int = 0


@dataclass(frozen=True, slots=True)
class SharedPause:
    """How the disks pause together in the last phase of a run (see ``shared_pauses``)."""

    length_ms: int = 0
    """0 skips the phase."""
    sync_ms: int = 0
    """How long each sync takes during the pause. 0 means that no sync finishes."""
    voters: int = 3
    observers: int = 0
    spared: int = 0
    """How many voters keep a working disk. They must be a minority."""
    spread_ms: int = 0
    """The disks pause one after another within this time, and recover in the same way."""
    think_ms: int = 300
    """The longest wait between two writes of each server's writer. 0 means that nobody writes."""


@dataclass(slots=True)
class Knobs:
    """Server settings, which plans lower so that limits and rare branches are reached often.

    The first fields have the names used in RaftConfig, SnapshotPolicy and ApplyLimits. Most fields
    from ``checkpoint_entries`` on replace constants in the server (see ``tuned``, ``rare_paths``).
    """

    heartbeat_ticks: int = 5
    election_ticks_min: int = 20
    election_ticks_max: int = 40
    stuck_commit_ticks: int = 100
    max_slice_bytes: int = 1 << 20
    max_inflight: int = 64
    max_inflight_bytes: int = 8 << 20
    max_uncommitted_bytes: int = 32 << 20
    max_apply_bytes: int = 4 << 20
    cache_bytes: int = 8 << 20
    snapshot_chunk_bytes: int = 4 << 20
    promotion_lag: int = 1_000
    log_bytes_min: int = 64 << 20
    """A snapshot is taken when the log's growth exceeds both this and the size of the tree."""
    log_entries_kept: int = 100
    """How many entries a follower may lag and still catch up from the log."""
    history_entries: int = 100_000
    results_after_end_ms: int = 600_000
    """How long the results of an ended session's writes are kept."""
    checkpoint_entries: int = 1_024
    """The number of log entries from one session checkpoint to the next. The history is trimmed at
    the same time. It must be a power of two, and at least 64."""
    sample_entries: int = 4_096
    """The number of log entries from one comparison of the servers' state digests to the next. It
    must be a power of two, and at least ``checkpoint_entries``."""
    behind_changes: int = 4_096
    """The tree is flushed after this many changed records."""
    apply_entries: int = 4_096
    part_bytes: int = 256 << 10
    """The size above which a revision's watch events are sent in parts."""
    node_writes_in_flight: int = 20_000
    command_bytes: int = 0
    """A write larger than this is split over several log entries. For this field and the next two,
    0 keeps the server's own thresholds."""
    step_operations: int = 0
    """Scales the size thresholds above which a server decodes, applies and commits a command in
    several steps. ``rare_paths.THRESHOLDS`` gives the factor for each threshold."""
    listed_names: int = 0
    """Scales the thresholds above which a server lists a znode's children in several steps. Low
    values exercise the code that merges concurrent changes into the listing."""
    slice_end_percent: int = 0
    """The chance that a server yields to its event loop after any one step of a job. See
    ``time_slices``."""

    def of_raft(self) -> dict[str, Any]:
        """Return the knobs that are fields of RaftConfig."""
        own = {known.name for known in fields(RaftConfig)}
        return {name: value for name, value in asdict(self).items() if name in own}


@dataclass(slots=True)
class Plan:
    """Everything that determines one run. Times are in milliseconds of virtual time."""

    seed: int
    """Seeds the randomness during the run, such as delays, losses and the clients' choices."""
    nodes: int = 3
    spares: int = 0
    """Servers that start outside the cluster and may be added to it."""
    observers: int = 0
    """Additional servers that ask to join as observers."""
    level: int = FEATURE_LEVEL
    """The highest feature level that the servers' software supports before any upgrade. An
    upgrade installs the version that supports one level more (see ``upgrade``)."""
    holds: bool = False
    """Whether servers have the setting ``upgrade.hold``."""
    clients: int = 5
    depth: int = 2
    """The number of requests that a client keeps in flight."""
    library_every: int = 2
    """Every nth client is a ``LibraryClient``, which uses the real client library's ``Session``,
    unless ``zookeeper_every`` selects it too. 0 means none."""
    zookeeper_every: int = 0
    """Every nth client is a simulated ZooKeeper client (``ZkClient``). 0 means none."""
    keys: int = 3
    programs: tuple[str, ...] = PROGRAMS
    faults: tuple[Fault, ...] = ()
    fault_ms: int = 6_000
    """The length of the fault phase, the part of the run in which faults are injected."""
    think_ms: int = 15
    """A client's longest pause between requests."""
    operations_min: int = 0
    """The run continues after the faults until this many operations have been answered."""
    session_timeout_ms: int = 4_000
    patience_ms: int = 1_000
    """A client leaves a server that has not answered for this long."""
    drift_ppm: int = 0
    wild_clocks: bool = False
    """Whether clocks run at half to double speed. Guarantees that depend on timing, such as the
    mutual exclusion of locks, may then fail, but all other guarantees must hold."""
    snapshot_ms: int = 0
    """The interval between snapshots on every server during the faults. 0 means none."""
    core: int = 0
    """After the fault phase, a majority of the servers is repaired first and must make progress
    alone. This seeds the choice of those servers (see ``healing``)."""
    restarts: int = 0
    """How many servers are restarted after the fault phase, each as soon as the health checks allow
    it (see ``rolling``)."""
    handicap: str = ""
    """The one of ``rolling.HANDICAPS`` with which every stopped server returns, or the one of
    ``rolling.HIDDEN_FAULTS`` that precedes every stop. "" draws them."""
    addresses: bool = False
    """Whether servers have addresses with ports, which are published in /zookeeper/config."""
    read_only: bool = False
    """Whether servers without a quorum serve ZooKeeper clients that accept read-only mode."""
    linearizable_reads: bool = False
    """Whether servers have the setting ``zookeeper.linearizable_reads``."""
    boot_ids: bool = True
    """Whether machines have boot ids, by which a server detects a reboot."""
    full_socket_percent: int = 0
    """The chance that a write to a client fills its socket for a while, as with a slow reader."""
    pipelines: bool = False
    """Whether the run ends with the phase in ``pipelines``."""
    degradation: Degradation = field(default_factory=Degradation)
    layout: Layout = field(default_factory=Layout)
    shared_pause: SharedPause = field(default_factory=SharedPause)
    knobs: Knobs = field(default_factory=Knobs)
    network: Conditions = field(default_factory=Conditions)
    disk: DiskConditions = field(default_factory=DiskConditions)

    def __post_init__(self) -> None:
        if self.level < SERVING_LEVEL:
            raise ValueError(f"no server runs at feature level {self.level}")


def to_dict(plan: Plan) -> dict[str, Any]:
    return asdict(plan)


def from_dict(data: dict[str, Any]) -> Plan:
    """Build a plan, with defaults for missing fields. Raises ValueError for unknown ones."""
    known = {
        **data,
        "programs": tuple(data.get("programs", PROGRAMS)),
        "faults": tuple(_made(Fault, fault) for fault in data.get("faults", ())),
        "degradation": _made(Degradation, data.get("degradation", {})),
        "layout": _made(Layout, data.get("layout", {})),
        "shared_pause": _made(SharedPause, data.get("shared_pause", {})),
        "knobs": _made(Knobs, data.get("knobs", {})),
        "network": _made(Conditions, data.get("network", {})),
        "disk": _made(DiskConditions, data.get("disk", {})),
    }
    made: Plan = _made(Plan, known)
    return made


def to_json(plan: Plan) -> str:
    """Return the plan as one line of JSON."""
    return json.dumps(to_dict(plan), sort_keys=True)


def from_json(text: str) -> Plan:
    """Inverse of ``to_json``. Raises ValueError."""
    return from_dict(json.loads(text))


def _made(kind: type[Any], data: dict[str, Any]) -> Any:
    unknown = set(data) - {known.name for known in fields(kind)}
    if unknown:
        raise ValueError(f"{kind.__name__} has no {sorted(unknown)}")
    return kind(**data)
