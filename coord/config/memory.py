"""The memory limit of this process's cgroup, and the defaults that follow from it."""

from __future__ import annotations

import os
from pathlib import Path, PurePosixPath

from coord.model.limits import (
    INPUT_BYTES_MAX,
    MIB,
    OUTPUT_BYTES_MAX,
    WATCH_BYTES_MAX,
    WRITE_BUFFER_BYTES,
)


def memory_limit(root: Path = Path("/")) -> int | None:
    """The lowest limit of this process's cgroup and its ancestors in bytes, or None if there is
    none that can be read. ``root`` holds proc/ and sys/."""
    limits = []
    for line in _read(root / "proc/self/cgroup").splitlines():
        controllers, _, name = line.partition(":")[2].partition(":")
        if not controllers:
            mount, file = root / "sys/fs/cgroup", "memory.max"
        elif "memory" in controllers.split(","):
            mount, file = root / "sys/fs/cgroup/memory", "memory.limit_in_bytes"
        else:
            continue
        group = PurePosixPath(name.lstrip("/"))
        if ".." in group.parts:  # The process is outside the cgroups that it can see.
            continue
        # A container may mount its own cgroup as the root, so the deeper paths may be missing.
        limits += [_read(mount / each / file).strip() for each in (group, *group.parents)]
    # Version 2 writes "max" for no limit, and version 1 a number just below 2**63.
    return min((int(it) for it in limits if it.isdecimal() and int(it) < 2**62), default=None)


def lowered_defaults(limit: int, multi_bytes_max: int) -> dict[str, int]:
    """Return lower values for the settings whose usual defaults are too large for ``limit`` bytes.

    The aim is to leave about half of the memory for the interpreter, sessions and caches.
    A lowered input or output limit still has room for the largest request or multiRead reply, plus
    other traffic.
    """
    usual_and_fitting = {
        "limits.watch_bytes_max": (WATCH_BYTES_MAX, max(limit // 4, 16 * MIB)),
        "limits.input_bytes_max": (INPUT_BYTES_MAX, max(limit // 8, 64 * MIB)),
        "limits.output_bytes_max": (
            OUTPUT_BYTES_MAX,
            max(limit // 8, 64 * MIB, multi_bytes_max + 32 * MIB),
        ),
        "storage.write_buffer_bytes": (WRITE_BUFFER_BYTES, max(limit // 16, 8 * MIB)),
    }
    return {
        key: fits // MIB * MIB for key, (usual, fits) in usual_and_fitting.items() if fits < usual
    }


def _read(file: Path) -> str:
    try:
        return os.fsdecode(file.read_bytes())
    except OSError:
        return ""
