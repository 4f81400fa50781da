"""Runs one plan through all its phases, checks the history and reports the result."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Final

from jepsen_lite.replay.codes import (
    GUARD,
    NO_AUTH,
    QUOTA_EXCEEDED,
    SEQUENCE_GAP,
    SESSION_EXPIRED,
    SESSION_MOVED,
    TRANSACTION,
)
from jepsen_lite.replay.reserved import CONFIG
from tests.system.sim import minority, pipelines, rare_paths, regions, shared_pauses
from tests.system.sim.checkers import judge
from tests.system.sim.cluster import Cluster
from tests.system.sim.drawing import draw
from tests.system.sim.engine.kernel import US_PER_S
from tests.system.sim.engine.trace import Trace
from tests.system.sim.faults.accounts import FIRST_CHANGES
from tests.system.sim.healing import Stuck
from tests.system.sim.history import Asked, History, Outcome
from tests.system.sim.model import EDIT_ACCOUNTS, Model
from tests.system.sim.plan import Plan
from tests.system.sim.replay import replay_of
from tests.system.sim.service import production_plan
from tests.system.sim.tuned import in_force

PROBLEMS_SHOWN = 10
EXECUTED: Final = {301: "attached", 302: "closed", 303: "expired"}
REFUSED: Final = {
    SEQUENCE_GAP: "gap",
    SESSION_MOVED: "moved",
    SESSION_EXPIRED: "write after the end",
}
DEGRADED: Final = ("minority degraded", "slow leader replaced")
SITUATIONS: Final = (
    *EXECUTED.values(),
    *REFUSED.values(),
    "repeated",
    "lost answer",
    "leader change",
    "log cut off",
    "snapshot installed",
    "tree rebuilt",
    "minority left out",
    "disk error ended a node",
    "full disk refused writes",
    "apply stalled",
    "configuration changed",
    "joint configuration",
    "leader removed",
    "node added",
    "node promoted",
    "node replaced",
    "upgrade finalized",
    "finalization refused",
    "entry of the next version",
    "records of both widths",
    "digests compared",
    "stream resumed",
    "watches set again",
    "lock changed hands",
    "hold cut short",
    "write sent again",
    "ACL refused",
    "guard refused",
    "quota refused",
    "read without a quorum",
    "watch taken back",
    "membership published",
    "tree not trusted",
    "stop allowed",
    *DEGRADED,
    "servers far apart",
    "disks paused together",
    *rare_paths.PATHS,
)
"""The situations that each run counts, such as repeated writes, expiries and leader changes. If no
run reaches a situation, the simulation proves nothing about it."""


@dataclass(slots=True)
class Result:
    """The outcome and statistics of a run. ``problems`` is empty if the run passed."""

    plan: Plan
    problems: list[str] = field(default_factory=list)
    trace_hash: str = ""
    tail: list[str] = field(default_factory=list)
    simulated_s: float = 0.0
    events: int = 0
    entries: int = 0
    operations: int = 0
    acknowledged: int = 0
    """The number of operations with the outcome OK, which includes errors such as NoNode."""
    cpu_s: float = 0.0
    faults: dict[str, int] = field(default_factory=dict)
    reached: Counter[str] = field(default_factory=Counter)
    """How often the run reached each of ``SITUATIONS``."""

    @property
    def is_drawn(self) -> bool:
        """Whether the plan is the one that ``draw`` generates from its seed, so that the seed is
        enough to replay the run."""
        return self.plan == draw(self.plan.seed)

    def report(self, command: str = "") -> str:
        """List the problems and a command to replay them, by default one that uses the seed."""
        shown = "\n  ".join(self.problems[:PROBLEMS_SHOWN])
        again = command or f"python -m tests.system.sim --seed {self.plan.seed} --trace"
        return f"seed {self.plan.seed}: {len(self.problems)} problems\n  {shown}\n{again}"


def run_seed(seed: int, sink: Callable[[str], None] | None = None) -> Result:
    return run_plan(draw(seed), sink)


def run_plan(
    plan: Plan,
    sink: Callable[[str], None] | None = None,
    alter: Callable[[Cluster], None] = lambda _cluster: None,
) -> Result:
    """Inject the plan's faults, heal the cluster, wait for convergence and run the checkers.

    ``alter`` receives the cluster before it starts, so that a test can break it on purpose.
    """
    trace = Trace(sink)
    result = Result(plan)
    started_s = time.process_time()
    cluster = Cluster(plan, trace)
    alter(cluster)
    _run_and_judge(cluster, lambda: _usual_phases(cluster), result)
    if plan.degradation.kind and not result.problems:
        # Normal latency has no meaning with lowered limits, so this phase gets a new cluster.
        second = Cluster(production_plan(plan.seed, plan.degradation.voters), trace)
        _run_and_judge(second, lambda: minority.run(second, plan.degradation), result)
        cluster.invariants.reached.update({it: second.invariants.reached[it] for it in DEGRADED})
    if plan.layout.round_trip_ms and not result.problems:
        distant = Cluster(regions.plan_for(plan.seed, plan.layout), trace)
        _run_and_judge(distant, lambda: regions.run(distant, plan.layout), result)
        cluster.invariants.reached["servers far apart"] += 1
    if plan.shared_pause.length_ms and not result.problems:
        paused = Cluster(shared_pauses.plan_for(plan.seed, plan.shared_pause), trace)
        _run_and_judge(paused, lambda: shared_pauses.run(paused, plan.shared_pause), result)
        cluster.invariants.reached["disks paused together"] += 1
    if plan.pipelines and not result.problems:
        busy = Cluster(pipelines.plan_for(plan), trace)
        _run_and_judge(busy, lambda: _usual_phases(busy), result)
        for name in rare_paths.OVERTAKING:
            cluster.invariants.reached[name] += busy.invariants.reached[name]
    result.cpu_s = time.process_time() - started_s
    result.trace_hash = trace.hexdigest()
    result.tail = trace.tail if result.problems else []
    result.entries = len(cluster.history.log)
    result.operations = len(cluster.history.ops)
    result.acknowledged = sum(op.outcome is Outcome.OK for op in cluster.history.ops)
    result.faults = cluster.nemesis.done
    cluster.invariants.ended()
    result.reached = cluster.invariants.reached + _situations(cluster.history)
    return result


def _usual_phases(cluster: Cluster) -> None:
    with in_force(cluster.plan), rare_paths.counted(cluster.invariants.reached):
        cluster.prepare()
        cluster.add_clients()
        cluster.suffer()
        cluster.heal()
        cluster.recover()


def _run_and_judge(cluster: Cluster, phases: Callable[[], None], result: Result) -> None:
    """Run a cluster's phases, and record its problems and its cost in ``result``."""
    try:
        phases()
        cluster.history.over_us = cluster.kernel.now_us
        result.problems = judge(cluster.history)
    except Exception as error:  # Any exception from the code under test fails the run.
        result.problems = [f"{type(error).__name__}: {error}"]
        if error.__cause__ is not None or not _names_itself(error):
            result.problems += _where(error)
        result.problems += _judge_unfinished(cluster, error)
    cluster.close()
    result.simulated_s += cluster.kernel.now_us / US_PER_S
    result.events += cluster.kernel.events_run


def _seen_by_clients(history: History) -> Counter[str]:
    """Count how often each of ``SITUATIONS`` occurs in the clients' records."""
    found = Counter(history.reached)
    for transcript in history.transcripts:
        for item in transcript.items:
            if isinstance(item, Asked):
                found["stream resumed"] += item.what == "watch" and item.since >= 0
                found["watches set again"] += item.what == "set_watches"
                found["watch taken back"] += item.what == "removeWatches"
    holders: dict[str, str] = {}
    for holding in history.holdings:
        last = holders.get(holding.path, holding.client)
        found["lock changed hands"] += last != holding.client
        found["hold cut short"] += holding.was_lost
        holders[holding.path] = holding.client
    found["write sent again"] += len(history.repeats)
    for op in history.ops:
        guards = op.kind == "multi" and any(part[0] == GUARD for part in op.args[0])
        found["guard refused"] += guards and op.code == TRANSACTION
        found["role refused" if op.logins else "ACL refused"] += op.code == NO_AUTH
        found["quota refused"] += op.code == QUOTA_EXCEEDED
    return found


def _seen_of_accounts(history: History) -> Counter[str]:
    """Count the account changes in the log, and the logins."""
    replay, found = replay_of(history), Counter[str]()
    for before, after in pairwise(replay.accounts.values()):
        if after.version > len(FIRST_CHANGES):
            found["user changed"] += after.users != before.users
            found["role changed"] += after.roles != before.roles
            found["token changed"] += after.tokens != before.tokens
    nonces = {it.arguments[0] for it in replay.answers.values() if it.kind == EDIT_ACCOUNTS}
    found["account changes in conflict"] = len(nonces) - (len(replay.accounts) - 1)
    for login in history.logins:
        if login.code:
            found["login refused"] += 1
        elif replay.proven_by(login):
            found["login by token" if login.scheme == "token" else "login by password"] += 1
    return found


def _judge_unfinished(cluster: Cluster, error: Exception) -> list[str]:
    """Return the problems to report in addition to the exception that ended a run.

    If the cluster merely stopped making progress (``Stuck``), the recorded history is consistent,
    so all checkers run. After any other exception, only the violations that clients saw are
    reported.
    """
    history = cluster.history
    history.over_us = cluster.kernel.now_us
    return judge(history) if isinstance(error, Stuck) else history.breaches


def _names_itself(error: Exception) -> bool:
    """Whether the error is of a subclass of AssertionError, such as ``Stuck``. Such an error says
    which check failed, so the report needs no traceback."""
    return isinstance(error, AssertionError) and type(error) is not AssertionError


def _situations(history: History) -> Counter[str]:
    """Count how often each of ``SITUATIONS`` occurs in the log and the clients' records."""
    model, found = Model(), Counter[str]()
    for entry in history.log:
        answer = model.apply(entry.index, entry.kind, entry.payload)
        found["membership published"] += any(it.path == CONFIG for it in model.tree.changes)
        if answer is None:
            continue
        if answer.executed:
            found[EXECUTED.get(answer.kind, "")] += 1
        else:
            found[REFUSED.get(answer.code, "repeated")] += 1
    found += _seen_by_clients(history) + _seen_of_accounts(history)
    found["lost answer"] += sum(op.outcome is Outcome.INFO and op.is_write for op in history.ops)
    return found


def _where(error: BaseException) -> list[str]:
    """Return the locations of the innermost frames of an error's traceback."""
    frames = []
    traceback = error.__traceback__
    while traceback is not None:
        code = traceback.tb_frame.f_code
        frames.append(f"at {code.co_filename.rpartition('/')[2]}:{traceback.tb_lineno}")
        traceback = traceback.tb_next
    return frames[-6:]
