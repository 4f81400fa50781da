"""Runs the ``coord`` command with lower values for the limits that have no setting.

Histories and caches then fill during the warm-up. At their real sizes they would grow for hours,
which looks like a leak.
"""

from __future__ import annotations

import gc
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from unittest.mock import patch

from coord.cli.main import main
from coord.raft.config import RaftConfig
from coord.store.apply.applied import ApplyLimits
from coord.store.store import StoreOptions

KIB = 1_024


def store_options(*arguments, snapshots, **options):
    """A short history, and a snapshot when the log has grown by half the tree's size."""
    return StoreOptions(
        *arguments,
        snapshots=replace(snapshots, delay_eighths=-4),
        limits=ApplyLimits(history_entries=256, results_after_end_ms=15_000),
        redo_half_bytes=256 * KIB,
        **options | {"write_buffer_bytes": 256 * KIB},
    )


def set_threshold(young, *older, real=gc.set_threshold):
    """Collect young garbage within seconds instead of minutes."""
    real(young // 10, *older)


LOWERED = {
    "gc.set_threshold": set_threshold,
    "coord.app.wiring.StoreOptions": store_options,
    "coord.app.wiring.RaftConfig": partial(RaftConfig, cache_bytes=64 * KIB),
    "coord.model.paths._CACHE_MAX": 512,
    "coord.store.tables.schema._PARENTS_CACHED_MAX": 512,
    "coord.server.http.monitoring.samples.KEPT": 30,
}

if __name__ == "__main__":
    with ExitStack() as patches:
        for name, value in LOWERED.items():
            patches.enter_context(patch(name, value))  # This fails if a limit was renamed.
        main()
