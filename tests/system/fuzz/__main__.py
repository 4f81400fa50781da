"""Run atheris on coord's decoders, one target at a time and under a memory cap.

Each target keeps its corpus, log and failing inputs in its own directory under --out.
"""
# ruff: noqa: T201

from __future__ import annotations

import argparse
import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

_STATUS = re.compile(r"^#(\d+)\s.*cov: (\d+) ft: (\d+) .* rss: (\d+)Mb", re.MULTILINE)


def _fuzz(name, options):
    """Run in a child process, which libFuzzer ends."""
    import atheris  # only the fuzz extra has it

    with atheris.instrument_imports(include=["coord", "lmdb"]):
        from tests.system.fuzz.targets import TARGETS  # instrumented on import
    target, seeds = TARGETS[name]
    directory = options.out / name
    for number, seed in enumerate(seeds()):
        (directory / "corpus" / f"seed-{number}").write_bytes(seed)
    flags = [
        f"-max_total_time={options.seconds}",
        f"-rss_limit_mb={options.memory_mib}",
        f"-malloc_limit_mb={options.memory_mib}",
        f"-artifact_prefix={directory}/",
        "-max_len=8192",
        "-timeout=20",
    ]

    def run(data):
        target(data)

    atheris.Setup([sys.argv[0], *flags, str(directory / "corpus")], run)
    atheris.Fuzz()


def _run(name, options):
    """Fuzz one target and print its result. Returns whether it passed."""
    directory = options.out / name
    (directory / "corpus").mkdir(parents=True, exist_ok=True)
    print(f"{name:<15}", end="", flush=True)
    command = [sys.executable, "-m", "tests.system.fuzz", *sys.argv[1:], "--child", name]
    with (directory / "log").open("w") as log, tempfile.TemporaryDirectory() as scratch:
        environment = {**os.environ, "TMPDIR": scratch}
        child = subprocess.run(command, stdout=log, stderr=log, env=environment, check=False)
    text = (directory / "log").read_text(errors="replace")
    runs, edges, features, rss = (_STATUS.findall(text) or [("0",) * 4])[-1]
    print(f"{int(runs):>12,} runs {edges:>5} edges {features:>6} features {rss:>4} MiB", flush=True)
    if child.returncode:
        print(*text.splitlines()[-25:], f"FAILED: see {directory / 'log'}", sep="\n", flush=True)
    return child.returncode == 0


def main():
    """Return the exit status: 1 if any target had a finding."""
    parser = argparse.ArgumentParser(prog="python -m tests.system.fuzz", description=__doc__)
    parser.add_argument("targets", nargs="*", metavar="TARGET", help="default: all")
    parser.add_argument("--seconds", type=int, default=300, help="for each target (default: 300)")
    parser.add_argument("--memory-mib", type=int, default=512, help="memory cap (default: 512)")
    parser.add_argument("--out", type=Path, default=Path("build/fuzz"), help="default: build/fuzz")
    parser.add_argument("--replay", type=Path, metavar="FILE", help="run only this saved input")
    parser.add_argument("--child", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.child:
        return _fuzz(options.child, options)
    from tests.system.fuzz.targets import TARGETS  # a child must not import it this early

    if unknown := set(options.targets) - set(TARGETS):
        parser.error(f"unknown target {min(unknown)}; choose from {', '.join(TARGETS)}")
    if options.seconds < 1:
        parser.error("--seconds must be at least 1")
    names = options.targets or list(TARGETS)
    if options.replay:
        for name in names:
            print(name, "accepted" if TARGETS[name][0](options.replay.read_bytes()) else "refused")
        return 0
    failed = [name for name in names if not _run(name, options)]
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
