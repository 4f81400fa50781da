"""Overrides server constants for the duration of a run, with the same values on all servers.

The constants decide how often rare events occur, such as a session checkpoint, a digest sample, a
watch message that is split into parts, or a full write window. No guarantee depends on the values.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from types import ModuleType

from coord.node.core import applier
from coord.node.gateway.watches import delivery
from coord.node.gateway.writes import window
from coord.store import memory_store
from coord.store.apply import retention, state_machine
from coord.store.tables import write_behind
from coord.watch import matching, notify
from tests.system.sim import rare_paths, upgrade
from tests.system.sim.plan import Plan


@contextmanager
def in_force(plan: Plan) -> Iterator[None]:
    """Within the ``with`` block, set the server constants to the plan's values (its *knobs*), and
    patch in the simulated next release of coord, which tests rolling upgrades (see ``upgrade``)."""
    knobs = plan.knobs
    assert knobs.sample_entries % knobs.checkpoint_entries == 0
    numbers: list[tuple[ModuleType, str, object]] = [
        (retention, "_CHECKPOINT_MASK", knobs.checkpoint_entries - 1),
        (state_machine, "_SAMPLE_MASK", knobs.sample_entries - 1),
        (state_machine, "DIGEST_SAMPLE_MS", 0),
        (write_behind, "FLUSH_CHANGES", knobs.behind_changes),
        (applier, "APPLY_ENTRIES_MAX", knobs.apply_entries),
        (window, "NODE_WRITES_IN_FLIGHT_MAX", knobs.node_writes_in_flight),
        (state_machine, "apply_command", upgrade.apply_command),
        (retention, "_checkpoint_sessions", upgrade.checkpoint_sessions),
        (memory_store, "StateMachine", upgrade.open_machine),
    ]
    if knobs.part_bytes < notify.PART_BYTES_MAX:
        numbers += [(matching, "STEP_ITEMS", 2), (delivery, "STEP_ITEMS", 2)]
    before = [(module, name, getattr(module, name)) for module, name, _ in numbers]
    defaults: dict[str, object] = notify.split.__kwdefaults__ or {}
    part_bytes = defaults["bytes_max"]
    try:
        for module, name, value in numbers:
            setattr(module, name, value)
        defaults["bytes_max"] = knobs.part_bytes
        with rare_paths.lowered(knobs):
            yield
    finally:
        for module, name, value in before:
            setattr(module, name, value)
        defaults["bytes_max"] = part_bytes
