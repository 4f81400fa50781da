"""All workloads, and the process in which one is recorded."""

from __future__ import annotations

import sys
from contextlib import nullcontext
from pathlib import Path

from tests.system.crash import log_lives, restart_lives, snapshot_lives, tree_lives
from tests.system.crash.controls import CONTROLS
from tests.system.crash.member import Recorded
from tests.system.crash.recorder import Marks, Recording
from tests.system.crash.registry import WORKLOADS

__all__ = ["WORKLOADS", "log_lives", "restart_lives", "snapshot_lives", "tree_lives"]
# Naming the modules here registers what they define.


def main() -> None:
    """``python -m tests.system.crash.workloads NAME PLACE [CONTROL]``: live it, in a process that
    is recorded, with something broken if told."""
    name, work_dir, control = sys.argv[1], Path(sys.argv[2]), "".join(sys.argv[3:])
    recording = Recording(work_dir)
    marks = Marks(recording.trace)
    member = Recorded(recording.root, marks)
    with CONTROLS[control].planted() if control else nullcontext():
        WORKLOADS[name](member)
    marks.close()


if __name__ == "__main__":
    main()
