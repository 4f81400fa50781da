"""Null data, long names and writes that span several log entries, under faults."""

from __future__ import annotations

import msgpack
import pytest

from coord.model import commands
from coord.model.null_data import NULL_DATA
from coord.model.znode import CreateMode
from coord.node.gateway import admission, part_sender, write_encoding
from tests.sim import keeping, model, upgrade
from tests.sim.plan import Fault, Plan
from tests.sim.programs import children, create, delete, get, multi, set_data
from tests.sim.run import run_plan

ENTRY_BYTES = 3_000
NAMES = ("a", "m" * 481, "n" * 2_000)
FAULTS = (
    Fault(500, "break"),
    Fault(1_000, "snapshot"),
    Fault(1_500, "power", "leader", "uncommitted"),
    Fault(3_000, "isolate", "leader", "uncommitted", 900),
)


class Writer:
    """Writes and reads three znodes."""

    def __init__(self, stream):
        self._stream = stream
        self._first = [create("/wide")]

    def next(self):
        """Any operation on any of them."""
        if self._first:
            return self._first.pop()
        choice = self._stream.choice
        path, other = (f"/wide/{choice(NAMES)}" for _ in range(2))
        value = choice((NULL_DATA, b"x", self._stream.randbytes(2 * ENTRY_BYTES)))
        return choice(
            (
                create(path, value, choice((CreateMode.PERSISTENT, CreateMode.EPHEMERAL))),
                set_data(path, value),
                multi(set_data(path, value), set_data(other, value)),
                delete(path),
                get(path),
                children("/wide"),
            )
        )

    def answered(self, op):
        """Nothing to remember."""


@pytest.mark.simulation
@pytest.mark.long
@pytest.mark.parametrize("seed", [1, 2])
def test_every_checker_holds(seed, monkeypatch):
    """Native and ZooKeeper clients, on a cluster that has been at level 2 from its start."""
    for module in (commands, admission, part_sender, write_encoding):
        monkeypatch.setattr(module, "COMMAND_BYTES_MAX", ENTRY_BYTES)
    monkeypatch.setattr(admission, "WINDOW_BYTES", ENTRY_BYTES)  # It never exceeds an entry.
    monkeypatch.setattr(commands, "WRITE_PART_BYTES", ENTRY_BYTES // 2)
    monkeypatch.setattr(upgrade, "LEVEL", upgrade.NEXT_LEVEL)
    plan = Plan(seed, clients=4, zookeeper_every=2, programs=("register",), faults=FAULTS)
    plan.fault_ms, plan.think_ms = 4_000, 100
    clusters = []

    def alter(cluster):
        clusters.append(cluster)
        cluster._program = lambda _kind, name: Writer(cluster.kernel.streams.get(f"program/{name}"))

    result = run_plan(plan, alter=alter)

    assert not result.problems, keeping.report(result)
    payloads = [entry.payload for entry in clusters[0].history.log if entry.kind == 0]
    assert any(msgpack.unpackb(each[16:])[0] == model.JOIN_PARTS for each in payloads)
