"""Runs the ``coord`` command with limits that have no setting lowered, so that they are reached."""

from __future__ import annotations

from functools import partial

from coord.app import wiring
from coord.cli.main import main
from coord.store.apply.applied import ApplyLimits

if __name__ == "__main__":
    wiring.StoreOptions = partial(
        wiring.StoreOptions,
        limits=ApplyLimits(history_entries=256, results_after_end_ms=15_000),
        redo_half_bytes=256 * 1_024,
    )
    main()
