"""Generates a random plan (the settings, workloads and faults of a simulated run) from a seed.

Each kind of fault, knob (server setting) and network condition is enabled in some plans and
disabled in the rest (swarm testing). Runs therefore differ in which faults they combine, not only
in their order.
"""

from __future__ import annotations

import random
from dataclasses import replace
from typing import Final

from coord.model.features import SERVING_LEVEL
from tests.system.sim.engine.kernel import US_PER_MS
from tests.system.sim.engine.streams import Streams
from tests.system.sim.plan import (
    DIRECTIONS,
    FAULTS,
    LINK_DEGRADATIONS,
    LINK_FAULTS,
    MORE_FAULTS,
    MORE_PROGRAMS,
    PHASES,
    PROGRAMS,
    Degradation,
    Fault,
    Layout,
    Plan,
    SharedPause,
)

PICKS: Final = 1 << 16
KIND_CHANCE: Final = 0.5
PHASE_CHANCE: Final = 0.3
FAULTS_MAX: Final = 30
LENGTH_MS_MIN: Final = 30
OPERATIONS_MIN: Final = 100
"""Every run must complete this many operations, because an idle run proves nothing."""
BUSY_CHANCE: Final = 0.2
HASTY_CHANCE: Final = 0.15
PATIENCE_DELAYS: Final = 15
"""In most plans, a client waits for a server's reply for at least this many times the maximum
network delay. Attaching a session and completing a write can take that long, so a client that waits
less keeps leaving servers before they can reply."""
MORE_CHANCE: Final = 0.15
NO_BOOT_ID_CHANCE: Final = 0.1
MORE_LENGTH_MS: Final = 1_500
CUT_OFF_MS: Final = 8_000
NEWCOMERS: Final = ("add", "promote", "replace")
ADDED_BEFORE_MS: Final = 3_000
WILD_FAULTS: Final = ("clock-rate", "clients", "isolate")
WILD_TIMEOUT_MS: Final = 4_000
"""The session timeout in ``draw_wild``, chosen so that a fast clock makes sessions expire too
early. A leader expires a session after the timeout plus a grace period. If its clock runs at double
speed, that takes half as long, which is less than the timeout if the timeout exceeds the grace
period."""
WILD_LENGTH_MS: Final = 6_000
THINK_MS_MAX: Final = 8_000
ROLE_WEIGHTS: Final = {"any": 5, "leader": 3, "follower": 2, "learner": 1}
"""How often a fault targets each role. Leaders are hit more often than by a uniform choice."""
_KIB: Final = 1 << 10
TINY: Final = {
    "max_slice_bytes": (1, 200, 2 * _KIB),
    "max_inflight": (1, 2),
    "max_inflight_bytes": (1, 400),
    "max_uncommitted_bytes": (300, 2 * _KIB),
    "max_apply_bytes": (1, 300),
    "cache_bytes": (0, 600),
    "snapshot_chunk_bytes": (200, 1_000, 10 * _KIB),
    "promotion_lag": (1, 20),
    "log_bytes_min": (500, 5 * _KIB),
    "log_entries_kept": (1, 10),
    "history_entries": (20, 200),
    "checkpoint_entries": (64, 128),
    "behind_changes": (1, 30),
    "apply_entries": (1, 5),
    "part_bytes": (1, 200),
    "node_writes_in_flight": (2, 6),
}
"""Knob values far below production settings. Each knob keeps its default in half of the plans."""
LARGE: Final = {
    "command_bytes": (1_000, 2_500),
    "step_operations": (1, 2, 3),
    "listed_names": (1, 2, 4),
    "slice_end_percent": (3, 15, 50),
}
"""Low knob values that make the server use its code for large requests on small ones too."""
CURRENT_CHANCE: Final = 0.8
HOLD_CHANCE: Final = 0.4
"""Among the plans with an upgrade."""
LARGE_CHANCE: Final = 0.85
PROGRAM_CHANCE: Final = 0.8
DROP_CHANCE: Final = 0.25
OBSERVER_CHANCE: Final = 0.6
SHORTENED_FROM_MS: Final = 20_000
SHORTENED_TO: Final = 0.6
ACCOUNT_FAULTS: Final = 6
ACCOUNT_LEAD_MS: Final = 10
BYTES_PER_S: Final = (0, 0, 250_000, 12_500_000)
READ_US_MAX: Final = (0, 0, 300, 5_000)
RESTARTS: Final = (0, 0, 0, 0, 3, 4)
LINK_FAULT_CHANCE: Final = 0.3
LINK_FAULT_MS: Final = 8_000
LINEARIZABLE_READS_CHANCE: Final = 0.3
DEGRADATION_CHANCE: Final = 0.25
LAYOUT_CHANCE: Final = 0.2
"""Among the plans without a degradation."""
PIPELINES_CHANCE: Final = 0.6
"""Among the plans with neither a degradation nor a layout. The rest get a shared pause."""
AMOUNTS: Final = {
    "bandwidth": (15_000, 125_000, 250_000, 1_250_000),
    "latency": (30, 100, 200),
    "loss": (10, 20, 40),
    "mtu": (0,),
    "slow-disk": (60, 250, 850, 3_000),
    "stuck-disk": (0,),
    "cpu": (2, 5, 10),
}
"""The values of ``Degradation.amount`` for each kind."""
LARGE_WRITE_BYTES: Final = (64_000, 200_000, 520_000)
"""A single slow link is not drawn with the largest. The leader does not know which link its load
came over, so several MB/s on the others would excuse that one for longer than the bound."""


def draw(seed: int) -> Plan:
    """Return the complete plan for a seed."""
    plan = draw_extended(seed)
    # A stream's name is part of its seed, so renaming one changes the plans that tests record.
    _draw_common(Streams(seed).get("plan/level-2"), plan)
    _draw_history_drops(Streams(seed).get("plan/history"), plan)
    _draw_hold(Streams(seed).get("plan/hold"), plan)
    _draw_links(Streams(seed).get("plan/links"), plan)
    plan.restarts = Streams(seed).get("plan/restarts").choice(RESTARTS)
    plan.linearizable_reads = Streams(seed).get("plan/reads").random() < LINEARIZABLE_READS_CHANCE
    stream = Streams(seed).get("plan/degradation")
    if stream.random() < DEGRADATION_CHANCE:
        plan.degradation = draw_degradation(stream)
    elif (stream := Streams(seed).get("plan/layout")).random() < LAYOUT_CHANCE:
        plan.layout = draw_layout(stream)
    elif stream.random() < PIPELINES_CHANCE:
        plan.pipelines = True
    else:
        plan.shared_pause = draw_shared_pause(Streams(seed).get("plan/shared-pause"))
    return plan


def draw_shared_pause(stream: random.Random) -> SharedPause:
    """Choose a pause of the disks. Most last longer than the clients' session timeout of 4 s."""
    voters, sync_ms = stream.choice((1, 3, 3, 3, 5)), stream.choice((0, 0, 0, 0, 1_200, 3_000))
    return SharedPause(
        length_ms=stream.randrange(1_500, 12_000),
        sync_ms=sync_ms,
        voters=voters,
        observers=stream.choice((0, 0, 1)),
        spared=0 if sync_ms else stream.choice((0, 0, voters // 2)),
        spread_ms=stream.choice((0, 5, 50)),
        think_ms=stream.choice((0, 50, 300, 300)),
    )


def draw_layout(stream: random.Random) -> Layout:
    """Choose links between zones, regions or continents, of 2, 5 or 20 Mbit/s."""
    bytes_per_s, write_ms = stream.choice(
        ((250_000, 3_500), (250_000, 2_000), (625_000, 1_500), (2_500_000, 400))
    )
    round_trip_ms = stream.choice((2, 30, 70, 140, 180, 320, 320))
    voters, observers = stream.choice((3, 3, 5)), stream.choice((0, 0, 1))
    return Layout(round_trip_ms, bytes_per_s, write_ms, voters, observers)


def draw_degradation(stream: random.Random) -> Degradation:
    """Choose a minority and its fault. Limited bandwidth harms only large writes, so it has them
    more often than the other faults."""
    kind = stream.choice(("bandwidth", *AMOUNTS))
    is_link = kind in LINK_DEGRADATIONS
    voters, leader = stream.choice((3, 3, 5)), stream.random() < 0.7
    one_link = is_link and stream.random() < 0.2
    leader_dies = kind == "slow-disk" and not leader and stream.random() < 0.7
    is_large = stream.random() < (0.8 if kind == "bandwidth" else 0.3)
    return Degradation(
        kind,
        stream.choice(AMOUNTS[kind]),
        stream.choice(DIRECTIONS) if is_link else "both",
        one_link,
        voters,
        1 if one_link or leader_dies else stream.randint(1, voters // 2),
        leader,
        leader_dies,
        stream.choice(LARGE_WRITE_BYTES[:2] if one_link else LARGE_WRITE_BYTES) if is_large else 0,
    )


def draw_extended(seed: int) -> Plan:
    """Return the base plan for a seed with the less common workloads and faults."""
    plan = draw_usual(seed)
    _draw_more(Streams(seed).get("plan/more"), plan)
    return plan


def _draw_common(stream: random.Random, plan: Plan) -> None:
    """Add an observer, accounts and large requests. Each is chosen separately, for most plans.

    Most clusters start at the current feature level. The others start at that of the last release,
    and are upgraded.
    """
    if stream.random() < OBSERVER_CHANCE:
        plan.observers = 1
        _shorten(plan)
    more: list[Fault] = []
    if stream.random() >= CURRENT_CHANCE:
        plan.level = SERVING_LEVEL
        # Schedule several upgrade faults, because half of them upgrade only one server.
        for _ in range(3):
            at_ms = stream.randrange(plan.fault_ms // 2)
            more.append(Fault(at_ms, "upgrade", length_ms=300, pick=stream.randrange(PICKS)))
    for name, values in LARGE.items():
        if stream.random() < LARGE_CHANCE:
            setattr(plan.knobs, name, stream.choice(values))
    if stream.random() < PROGRAM_CHANCE:
        plan.programs = ("user", *plan.programs)
        more += _draw_account_changes(stream, plan)
    if stream.random() < PROGRAM_CHANCE:
        # Programs are assigned to clients in list order. A random position therefore varies which
        # type of client runs this program.
        at = stream.randrange(3)
        plan.programs = (*plan.programs[:at], "bulk", *plan.programs[at:])
        plan.clients += "user" in plan.programs
    plan.faults = tuple(sorted((*plan.faults, *more), key=lambda fault: fault.at_ms))


def _draw_history_drops(stream: random.Random, plan: Plan) -> None:
    if stream.random() < DROP_CHANCE:
        times = (stream.randrange(plan.fault_ms) for _ in range(3))
        drops = (Fault(at_ms, "drop-history", pick=stream.randrange(PICKS)) for at_ms in times)
        plan.faults = tuple(sorted((*plan.faults, *drops), key=lambda fault: fault.at_ms))


def _draw_hold(stream: random.Random, plan: Plan) -> None:
    """Hold the feature level, and try to finalize the upgrade a few times after it has begun."""
    upgrades = [fault.at_ms for fault in plan.faults if fault.kind == "upgrade"]
    if upgrades and stream.random() < HOLD_CHANCE:
        plan.holds = True
        times = (stream.randrange(upgrades[0], plan.fault_ms) for _ in range(3))
        requests = (Fault(at_ms, "finalize", pick=stream.randrange(PICKS)) for at_ms in times)
        plan.faults = tuple(sorted((*plan.faults, *requests), key=lambda fault: fault.at_ms))


def _draw_links(stream: random.Random, plan: Plan) -> None:
    """Limit the bandwidth between servers, let frames arrive together, and add LINK_FAULTS."""
    plan.network.bytes_per_s = stream.choice(BYTES_PER_S)
    plan.network.read_us_max = stream.choice(READ_US_MAX)
    kinds = tuple(kind for kind in LINK_FAULTS if stream.random() < LINK_FAULT_CHANCE)
    calm_ms = plan.fault_ms // 3
    more = draw_faults(stream, kinds, plan.fault_ms, calm_ms=calm_ms, length_ms=LINK_FAULT_MS)
    plan.faults = tuple(sorted(plan.faults + more, key=lambda fault: fault.at_ms))


def _shorten(plan: Plan) -> None:
    """Compress a long plan's faults and operations into less simulated time.

    This offsets the processor time that an observer adds. Heartbeats are most of the cost of a long
    run, and an observer adds about 50% more of them.
    """
    if plan.fault_ms >= SHORTENED_FROM_MS:
        for name in ("fault_ms", "think_ms", "snapshot_ms"):
            setattr(plan, name, int(getattr(plan, name) * SHORTENED_TO))
        plan.faults = tuple(replace(it, at_ms=int(it.at_ms * SHORTENED_TO)) for it in plan.faults)


def _draw_account_changes(stream: random.Random, plan: Plan) -> list[Fault]:
    """Draw account changes. Half come just before another fault, which may interrupt them."""
    found = []
    for _ in range(ACCOUNT_FAULTS):
        at_ms = stream.randrange(plan.fault_ms)
        if plan.faults and stream.randrange(2):
            at_ms = max(0, stream.choice(plan.faults).at_ms - stream.randrange(ACCOUNT_LEAD_MS))
        length_ms, pick = stream.randrange(MORE_LENGTH_MS), stream.randrange(PICKS)
        found.append(Fault(at_ms, "accounts", length_ms=length_ms, pick=pick))
    return found


def _draw_more(stream: random.Random, plan: Plan) -> None:
    """Add the less common workloads, faults and settings to a plan from ``draw_usual``.

    These choices use a separate random stream, so they do not alter those of ``draw_usual``.
    """
    programs = tuple(name for name in MORE_PROGRAMS if stream.random() < MORE_CHANCE)
    plan.programs = (*programs, *plan.programs)
    plan.addresses = "directory" in programs
    plan.read_only = "reader" in programs
    plan.boot_ids = stream.random() >= NO_BOOT_ID_CHANCE
    kinds = tuple(kind for kind in MORE_FAULTS if stream.random() < MORE_CHANCE)
    calm_ms, length_ms = plan.fault_ms // 5, MORE_LENGTH_MS
    more = draw_faults(stream, kinds, plan.fault_ms, calm_ms=calm_ms, length_ms=length_ms)
    if plan.read_only:  # Cut links for long enough that a server becomes read-only.
        more += draw_faults(
            stream, ("isolate", "one-way"), plan.fault_ms, calm_ms=calm_ms, length_ms=CUT_OFF_MS
        )
    more += _draw_newcomers(stream, plan)
    plan.faults = tuple(sorted(plan.faults + more, key=lambda fault: fault.at_ms))


def _draw_newcomers(stream: random.Random, plan: Plan) -> tuple[Fault, ...]:
    """Give membership faults what they need: a server to add, and an "add" before a "promote"."""
    if any(fault.kind in NEWCOMERS for fault in plan.faults):
        plan.spares = max(plan.spares, 1)
    return tuple(
        Fault(max(0, promotion.at_ms - ago_ms), "add", pick=stream.randrange(PICKS))
        for promotion in plan.faults
        if promotion.kind == "promote"
        for ago_ms in (stream.randrange(ADDED_BEFORE_MS),)
    )


def draw_wild(seed: int) -> Plan:
    """Return the plan for a seed with clock rates far outside the supported bounds.

    The plan also gets more lock holders and more unreachable clients and servers, because locks and
    session expiry depend on clocks.
    """
    plan, stream = draw(seed), Streams(seed).get("plan/wild")
    plan.wild_clocks, plan.restarts, plan.degradation = True, 0, Degradation()
    plan.layout, plan.pipelines, plan.shared_pause = Layout(), False, SharedPause()
    plan.session_timeout_ms = WILD_TIMEOUT_MS
    plan.programs = ("holder", "holder", *(kind for kind in plan.programs if kind != "holder"))
    more = draw_faults(stream, WILD_FAULTS, plan.fault_ms, length_ms=WILD_LENGTH_MS)
    plan.faults = tuple(sorted(plan.faults + more, key=lambda fault: fault.at_ms))
    return plan


def draw_usual(seed: int) -> Plan:
    """Return the base plan for a seed, which the other ``draw`` functions extend.

    Its random choices must stay stable, because tests and planted bugs record seeds.
    """
    stream = Streams(seed).get("plan")
    plan = Plan(seed)
    plan.nodes = stream.choice((3, 3, 3, 3, 3, 3, 3, 5))
    plan.spares = stream.choice((0, 0, 1, 2))
    plan.clients = stream.randrange(4, 7)
    plan.programs = tuple(stream.sample(PROGRAMS, len(PROGRAMS)))
    plan.zookeeper_every = stream.choice((0, 2, 3))
    plan.library_every = stream.choice((0, 1, 2, 3))
    plan.keys = stream.randrange(1, 5)
    _draw_pace(stream, plan)
    plan.session_timeout_ms = stream.choice((1_000, 2_000, 4_000))
    plan.snapshot_ms = stream.choice((0, 0, plan.fault_ms // 10, plan.fault_ms // 30))
    plan.drift_ppm = stream.choice((0, 0, 500))
    plan.network.delay_us_max = stream.choice((500, 2_000, 20_000, 60_000))
    plan.patience_ms = _patience_ms(stream, plan.network.delay_us_max)
    plan.network.break_ppm = stream.choice((0, 0, 500, 3_000))
    for chance in ("drop_ppm", "duplicate_ppm", "reorder_ppm"):
        setattr(plan.network, chance, stream.choice((0, 0, 2_000, 20_000)))
    plan.disk.write_us_max = stream.choice((1_000, 4_000, 30_000))
    plan.core = stream.randrange(PICKS)
    for name, values in TINY.items():
        if stream.random() < 0.5:
            setattr(plan.knobs, name, stream.choice(values))
    plan.knobs.sample_entries = stream.choice((4, 2, 1)) * plan.knobs.checkpoint_entries
    kinds = tuple(kind for kind in FAULTS if stream.random() < KIND_CHANCE)
    plan.faults = draw_faults(stream, kinds, plan.fault_ms)
    return plan


def _draw_pace(stream: random.Random, plan: Plan) -> None:
    """Choose the length of the run and the rate of requests.

    Most runs are long and quiet, so that timeouts and expiries occur. Some are short and busy, to
    find bugs that need many concurrent operations.
    """
    plan.operations_min = OPERATIONS_MIN
    if stream.random() < BUSY_CHANCE:
        plan.depth = stream.choice((1, 2, 3))
        plan.fault_ms = stream.choice((2_500, 5_000))
        plan.think_ms = stream.choice((30, 100, 200))
        return
    plan.depth = stream.choice((1, 1, 2))
    plan.fault_ms = stream.choice((20_000, 30_000, 50_000))
    wanted = stream.choice((40, 60, 80))
    think_ms = 2 * plan.clients * plan.depth * plan.fault_ms // wanted
    plan.think_ms = min(think_ms, THINK_MS_MAX)


def _patience_ms(stream: random.Random, delay_us_max: int) -> int:
    """Choose how long clients wait for a silent server. A few plans make it too short."""
    patience_ms = stream.choice((200, 600, 2_000))
    if stream.random() < HASTY_CHANCE:
        return patience_ms
    return max(patience_ms, PATIENCE_DELAYS * delay_us_max // US_PER_MS)


def draw_faults(
    stream: random.Random,
    kinds: tuple[str, ...],
    fault_ms: int,
    *,
    calm_ms: int = 0,
    length_ms: int = 0,
) -> tuple[Fault, ...]:
    """Draw faults of these kinds, on average ``calm_ms`` apart and up to ``length_ms`` long.

    If ``calm_ms`` or ``length_ms`` is 0, a value for it is drawn at random.
    """
    calm_ms = calm_ms or max(200, fault_ms // stream.choice((8, 15, 25)))
    length_ms = length_ms or stream.choice((400, 1_500, 3_000))
    roles, weights = list(ROLE_WEIGHTS), list(ROLE_WEIGHTS.values())
    found: list[Fault] = []
    at_ms = stream.randrange(2 * calm_ms)
    while kinds and at_ms < fault_ms and len(found) < FAULTS_MAX:
        found.append(
            Fault(
                at_ms,
                stream.choice(kinds),
                stream.choices(roles, weights)[0],
                stream.choice(PHASES) if stream.random() < PHASE_CHANCE else "",
                stream.randrange(LENGTH_MS_MIN, max(LENGTH_MS_MIN + 1, length_ms)),
                stream.randrange(PICKS),
            )
        )
        at_ms += stream.randrange(2 * calm_ms)
    return tuple(found)
