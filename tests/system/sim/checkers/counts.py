"""Checks servers' reported znode counts against a replay of the log in the reference model."""

from __future__ import annotations

from tests.system.sim.history import History
from tests.system.sim.model import Model


def check(history: History) -> list[str]:
    """Rule ``nodes``: the reported numbers of znodes and ephemerals are right at their revision."""
    wanted = sorted(history.counts, key=lambda counted: counted.revision)
    problems: list[str] = []
    model = Model()
    for counted in wanted:
        for entry in history.log[model.index : counted.revision]:
            model.apply(entry.index, entry.kind, entry.payload)
        nodes = model.tree.nodes.values()
        held = (len(nodes), sum(bool(node.owner) for node in nodes))
        if held != (counted.nodes, counted.ephemerals):
            problems.append(f"counts/nodes: {counted}, the log makes {held[0]}, {held[1]}")
    return problems
