"""Count the Python calls that three uncompiled servers make for one lone write.

One kazoo client of a follower sends 1,000 sets, one at a time, so each pays for a whole batch.
cProfile counts the calls on each server's event loop thread. The count shows changes that are too
small to time, but it includes heartbeats, so it is a few percent higher on a busy machine.
"""

from __future__ import annotations

import argparse
import json
import pstats
import signal
import sys
import tempfile
from collections import Counter
from pathlib import Path
from typing import Final

from bench.client import VALUE, kazoo_session
from bench.coord_servers import ROOT, Coord
from bench.servers import Servers, ServersError, wait_until
from bench.tools import Figures

PORT: Final = 23_500
SETS: Final = 1_000
_PROFILED_SERVER: Final = """
import cProfile, pathlib, signal
from coord.cli.main import main

def start(*_):
    profile = cProfile.Profile()
    signal.signal(signal.SIGPROF, lambda *_: stop(profile))
    profile.enable()
    pathlib.Path("profiling").touch()

def stop(profile):
    profile.dump_stats("calls.prof")
    signal.signal(signal.SIGPROF, start)
    pathlib.Path("profiling").unlink()

signal.signal(signal.SIGPROF, start)
main()
"""
"""Python runs signal handlers on the main thread, which also runs the event loop."""


class ProfiledCoord(Coord):
    """Servers that start profiling at one SIGPROF, and save the profile at the next."""

    def command(self, number: int) -> list[str]:
        """The usual arguments, with the profiler in place of ``-m coord``."""
        command = super().command(number)
        return [sys.executable, "-c", _PROFILED_SERVER, *command[command.index("serve") :]]


def _set_profiling(servers: Servers, *, is_on: bool) -> None:
    for number in range(servers.count):
        servers.signal(number, signal.SIGPROF)
    marks = [servers.directory_of(number) / "profiling" for number in range(servers.count)]
    wait_until(lambda: all(it.exists() == is_on for it in marks), "the profilers have switched")


def profile(servers: Servers, sets: int) -> pstats.Stats:
    """The combined profile of a ProfiledCoord cluster during ``sets`` lone writes."""
    with kazoo_session(servers.address(servers.follower())) as client:
        client.ensure_path("/value")
        _set_profiling(servers, is_on=True)
        for _ in range(sets):
            client.set("/value", VALUE)
        _set_profiling(servers, is_on=False)
    return pstats.Stats(
        *(str(servers.directory_of(it) / "calls.prof") for it in range(servers.count))
    )


def per_write(stats: pstats.Stats, sets: int) -> Figures:
    """The calls of Python functions, in total and by package, and those of built-in functions."""
    counts: Counter[str] = Counter()
    for (file, _, _), (_, calls, *_) in stats.stats.items():  # type: ignore[attr-defined]
        if Path(file).is_relative_to(ROOT / "coord"):
            counts[".".join(Path(file).relative_to(ROOT).parent.parts[:3])] += calls
        else:
            counts["builtins" if file == "~" else "other"] += calls
    builtin_calls = counts.pop("builtins", 0)
    return {
        "python_calls": round(counts.total() / sets),
        "builtin_calls": round(builtin_calls / sets),
        "by_package": {name: each for name, n in counts.most_common() if (each := round(n / sets))},
    }


def main() -> None:
    """Count once and print the result."""
    parser = argparse.ArgumentParser(prog="python -m bench.calls", description=__doc__)
    add = parser.add_argument
    add("--port", type=int, default=PORT, help="first of 30 consecutive ports")
    add("--json", action="store_true", help="print JSON instead of a table")
    add("--save", type=Path, metavar="FILE", help="keep the profile, for `python -m pstats FILE`")
    options = parser.parse_args()
    if options.save and not options.save.parent.is_dir():
        parser.error(f"--save: no such directory: {options.save.parent}")
    try:
        with (
            tempfile.TemporaryDirectory(prefix="bench-calls-") as folder,
            ProfiledCoord(Path(folder), options.port) as servers,
        ):
            stats = profile(servers, SETS)
    except ServersError as error:
        raise SystemExit(str(error)) from None
    if options.save:
        stats.dump_stats(options.save)
    figures = per_write(stats, SETS)
    if options.json:
        print(json.dumps(figures))
        return
    print(f"{figures['python_calls']:6,}  Python calls per lone write")
    for package, calls in figures["by_package"].items():
        print(f"{calls:6,}    {package}")
    print(f"{figures['builtin_calls']:6,}  calls of built-in functions")


if __name__ == "__main__":
    main()
