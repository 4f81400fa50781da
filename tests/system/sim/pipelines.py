"""A phase in which clients keep many reads and writes in flight.

Most overtaking needs three requests of a session in flight, which few plans allow.
"""

from __future__ import annotations

import random
from dataclasses import replace
from typing import Final

from coord.model import requests as rq
from tests.system.sim import programs
from tests.system.sim.drawing import draw_faults
from tests.system.sim.engine.streams import Streams
from tests.system.sim.history import Op
from tests.system.sim.plan import Plan

FAULT_MS: Final = 4_000
KINDS: Final = ("transfer", "kill", "isolate", "one-way", "lossy", "break", "tree-error", "pause")


class Pipeline:
    """Mixes syncs with the reads and writes of ``programs.Tree``. It leaves out the registers,
    whose checker would have too many concurrent operations to search."""

    def __init__(self, name: str, stream: random.Random) -> None:
        self._stream = stream
        self._tree = programs.Tree(name, stream)

    def next(self) -> programs.Intent:
        if self._stream.random() < 0.1:
            return programs.Intent("sync", ("/",), rq.Sync("/"))
        return self._tree.next()

    def answered(self, op: Op) -> None:
        pass


def plan_for(plan: Plan) -> Plan:
    """Return a short, busy plan with the knobs, network and disks of ``plan``."""
    stream = Streams(plan.seed).get("plan/pipelines")
    return Plan(
        plan.seed,
        clients=6,
        depth=stream.choice((5, 8, 12)),
        think_ms=500,
        zookeeper_every=stream.choice((1, 2, 3)),
        programs=(
            "pipeline",
            "pipeline",
            "pipeline",
            stream.choice(("bulk", "ephemerals")),
            "pipelined-watcher",
            "pipelined-watcher",
        ),
        faults=draw_faults(stream, KINDS, FAULT_MS, calm_ms=500, length_ms=1_200),
        fault_ms=FAULT_MS,
        patience_ms=3_000,
        session_timeout_ms=8_000,
        snapshot_ms=stream.choice((0, 120, 120)),
        full_socket_percent=stream.choice((5, 30)),
        linearizable_reads=plan.linearizable_reads,
        core=plan.core,
        knobs=replace(plan.knobs, log_entries_kept=1),
        network=plan.network,
        disk=plan.disk,
    )
