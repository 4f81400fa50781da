"""Check that no application load is slower on a candidate than on a release.

Each side uses its own client and servers. The exit code is 1 if a load of the candidate has errors
or is clearly slower, or if the run is incomplete. Loads with delayed links need root.

    python -m bench.release                   the working tree against the newest release
    python -m bench.release --baseline 0.11.0 --candidate HEAD --load tasks tasks-regions

The method is described in docs/internals/benchmark.md.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import select
import signal
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any, Final

from bench import applications, machine, report, verdict
from bench.applications import LOADS, Load
from bench.coord_servers import ROOT, Coord
from bench.servers import Servers, ServersError, cpu_s, wait_until
from bench.sites import LAYOUTS, Distant, DistantCoord
from bench.tls import Secure
from bench.verdict import SIDES, Comparison, Round
from coord.cli.dev import children
from jepsen_lite.clusters.cluster import ClusterError
from tests.support.cluster import releases
from tests.support.cluster.releases import Source

CLUSTERS: Final[dict[str, Callable[[Path, int], Coord]]] = {
    "loopback": Coord,
    "tls": Secure,
    "40ms": partial(DistantCoord, round_trips_ms={"AB": 0, "AC": 40, "BC": 40}),
    "regions": partial(DistantCoord, round_trips_ms=LAYOUTS["regions"]),
}
PASSES: Final = 3
EXTRA_PASSES: Final = 2
ROUNDS_PER_PASS: Final = 3
LIMIT_S: Final = 570
"""This leaves half a minute of the ten to start Python and to stop the servers."""
REPLY_S: Final = 20.0
"""A client process that prints nothing for this long is taken to hang."""


class Side:
    """The client processes that run one load against the cluster of one side."""

    def __init__(
        self, stack: contextlib.ExitStack, name: str, source: Source, servers: Servers
    ) -> None:
        """Start the processes. They are killed when ``stack`` closes."""
        self._load: Load = applications.ALL[name]
        self._servers = servers
        self._error = ""
        self._before_s = 0.0
        wait_until(servers.is_ready, f"{servers.name} is ready")
        launcher, host, certificates = [], servers.address(servers.follower()), ""
        if isinstance(servers, Distant):
            servers.put_leader_at_a()
            host = servers.address(servers.at("B"))
            launcher = servers.launcher(servers.at("C" if self._load.cluster == "40ms" else "B"))
        if isinstance(servers, Secure):
            certificates = str(servers.client_directory)
        self._processes = []
        for each in filter(None, (name, self._load.beside)):
            arguments = (applications.__file__, each, host, f"/{uuid.uuid4().hex}", certificates)
            process = subprocess.Popen(
                [*launcher, sys.executable, *arguments],
                env=source.process_environment,
                cwd=servers.directory,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                bufsize=0,
                start_new_session=True,
                preexec_fn=children.dies_with_parent(),  # noqa: PLW1509
            )
            self._processes.append(stack.enter_context(process))
            stack.callback(process.kill)

    def begin(self, start_s: float, delay: float) -> None:
        """Start a round."""
        self._before_s = cpu_s(self._servers.pids)
        for process in self._processes:
            assert process.stdin is not None
            with contextlib.suppress(BrokenPipeError):  # ``finish`` reports it.
                process.stdin.write(f"[{start_s}, {delay}]\n".encode())

    def finish(self) -> dict[str, Any]:
        """Wait for the figures of the warm-up or a round. An error also ends all later rounds."""
        replies = []
        for process in self._processes:
            assert process.stdout is not None
            if not self._error:
                is_ready = select.select([process.stdout], [], [], REPLY_S)[0]
                line = process.stdout.readline() if is_ready else b""
                replies.append(json.loads(line) if line else {"error": "the client died or hung"})
                self._error = replies[-1].get("error", "")
            if self._error:
                process.kill()
        return {"error": self._error} if self._error else replies[0]

    def server_figures(self) -> dict[str, float]:
        """The servers' CPU time per request since the round began."""
        if self._error or self._load.set_up is applications.imports:
            return {}
        used_ms = 1_000 * (cpu_s(self._servers.pids) - self._before_s)
        return {"server CPU": used_ms / (self._load.rate * self._load.round_s)}


def trial(name: str, sources: dict[str, Source], clusters: dict[str, Coord]) -> Iterator[Round]:
    """Some rounds of one load. The sides run together, so that they meet the same noise."""
    with contextlib.ExitStack() as stack:
        sides = {it: Side(stack, name, sources[it], clusters[it]) for it in clusters}
        for side in sides.values():
            side.finish()
        for _ in range(ROUNDS_PER_PASS):
            start_s = time.monotonic() + 0.02
            for place, side in enumerate(sides.values()):
                side.begin(start_s, place / len(sides))
            found = {it: side.finish() for it, side in sides.items()}
            yield {it: found[it] | side.server_figures() for it, side in sides.items()}
            sides = dict(reversed(sides.items()))


@contextlib.contextmanager
def _cluster(kind: str, source: Source, port: int) -> Iterator[Coord]:
    with tempfile.TemporaryDirectory(prefix="bench-release-") as folder:
        servers = CLUSTERS[kind](Path(folder), port)
        servers.packages = (source.root, source.root / "client")
        try:
            servers.start()
            yield servers
        finally:
            servers.stop()


def measure(sources: dict[str, Source], port: int, loads: dict[str, Comparison]) -> None:
    """Add rounds to ``loads``. Each pass has new processes, because one can be slow by chance."""
    began_s = time.monotonic()
    for number in range(PASSES + EXTRA_PASSES):
        due = [it for it in loads if number < PASSES or loads[it].needs_more_rounds()]
        for kind in dict.fromkeys(LOADS[it].cluster for it in due):
            with contextlib.ExitStack() as stack:
                clusters = {
                    side: stack.enter_context(_cluster(kind, sources[side], port + 30 * place))
                    for place, side in enumerate(sorted(SIDES, reverse=number % 2 == 1))
                }
                for name in (it for it in due if LOADS[it].cluster == kind):
                    elapsed_s = time.monotonic() - began_s
                    print(f"{elapsed_s:3.0f} s, pass {number + 1}: {name}", file=sys.stderr)
                    loads[name].rounds.extend(trial(name, sources, clusters))


def source_of(name: str, directory: Path) -> Source:
    """The code of a pinned release, a checkout or a commit. It is extracted into ``directory``."""
    if name in releases.ALL:
        name = releases.Release(releases.PINNED / name).commit
    elif Path(name, "coord", "__init__.py").is_file():
        return Source(Path(name).resolve())
    directory.mkdir()
    try:
        return releases.check_out(name, directory)  # type: ignore[no-untyped-call,no-any-return]
    except releases.MissingCommitError:
        raise SystemExit(f"not a pinned release, a checkout or a known commit: {name}") from None


def parse() -> argparse.Namespace:
    """Parse and check the command line."""
    parser = argparse.ArgumentParser(
        prog="python -m bench.release",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add, kinds = parser.add_argument, "a pinned release, a commit or a directory"
    add("--baseline", default=releases.NEWEST, help=f"{kinds} (default: {releases.NEWEST})")
    add("--candidate", default=str(ROOT), help=f"{kinds} (default: the working tree)")
    text = f"any of {', '.join(LOADS)} (default: all)"
    add("--load", action="extend", nargs="+", choices=LOADS, metavar="NAME", help=text)
    add("--port", type=int, default=20_200, help="first of 60 ports (default: %(default)s)")
    add("--json", type=Path, metavar="FILE", help="save the verdicts and every round to FILE")
    options = parser.parse_args()
    options.load = options.load or list(LOADS)
    if options.json and not options.json.parent.is_dir():
        parser.error(f"--json: no such directory: {options.json.parent}")
    if os.geteuid() and any(LOADS[it].is_distant for it in options.load):
        parser.error("the loads with delayed links need root; select the others with --load")
    return options


def _time_out(*_: object) -> None:
    raise SystemExit(f"stopped at the time limit of {LIMIT_S} s")


def main() -> int:
    """Measure, print the table and return the exit code."""
    options = parse()
    names = {side: getattr(options, side) for side in SIDES}
    loads = {it: Comparison([], is_distant=LOADS[it].is_distant) for it in options.load}
    is_complete, host = True, machine.describe()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    signal.signal(signal.SIGALRM, _time_out)
    signal.alarm(LIMIT_S)
    with tempfile.TemporaryDirectory(prefix="bench-release-") as folder:
        # Both sides run from bytecode, as an installed package does, and keep it out of the tree.
        os.environ.update(PYTHONDONTWRITEBYTECODE="", PYTHONPYCACHEPREFIX=f"{folder}/bytecode")
        sources = {side: source_of(name, Path(folder, side)) for side, name in names.items()}
        try:
            measure(sources, options.port, loads)
        except SystemExit as limit:  # The verdicts say whether the rounds so far are enough.
            print(limit, file=sys.stderr)
        except (ServersError, ClusterError, KeyboardInterrupt) as error:
            print(str(error) or "interrupted", file=sys.stderr)
            is_complete = False
        signal.alarm(0)
    if sources["candidate"].root == ROOT:
        names["candidate"] = f"the working tree ({host['commit']})"
    if options.json:
        found = {name: {"verdict": it.verdict(), "rounds": it.rounds} for name, it in loads.items()}
        saved = names | {"machine": host, "is_complete": is_complete, "loads": found}
        options.json.write_text(json.dumps(saved, indent=1) + "\n", encoding="utf-8")
    failed = verdict.failed(loads)
    print(f"Baseline: {names['baseline']}. Candidate: {names['candidate']}.")
    print(f"Hardware: {report.hardware(host)}.\n\n{verdict.table(loads)}\n")
    outcome = f"Failed: {', '.join(failed)}." if failed else "Passed."
    print(outcome if is_complete else "Failed: the run is incomplete.")
    return 1 if failed or not is_complete else 0


if __name__ == "__main__":
    sys.exit(main())
