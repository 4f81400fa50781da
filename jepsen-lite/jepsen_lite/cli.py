"""The command ``jepsen-lite``."""

from __future__ import annotations

import argparse
import asyncio
import dataclasses
import io
import json
import logging
import sys
from collections.abc import Callable, Sequence
from typing import Any, Final

from jepsen_lite import arguments, checking, matrix, report
from jepsen_lite.app import faults as app_faults
from jepsen_lite.app import summary as app_summary
from jepsen_lite.app.run import AppRun
from jepsen_lite.arguments import UsageError
from jepsen_lite.clusters.cluster import ClusterError
from jepsen_lite.clusters.starting import CLUSTERS, OURS
from jepsen_lite.faults.catalogue import FAULTS, UnknownFaultError, kind_of
from jepsen_lite.matrix import Cell, Ledger
from jepsen_lite.progress import Board, Progress
from jepsen_lite.run import Result, Run, execute
from jepsen_lite.scenarios import (
    CAMPAIGN_FAULTS,
    CAMPAIGN_WORKLOADS,
    CI,
    CI_OBSERVERS,
    MATRIX_FAULTS,
    SCENARIOS,
    SMALL,
)
from jepsen_lite.settings import Settings
from jepsen_lite.terminal import escaped, warn
from jepsen_lite.verdict import Verdict
from jepsen_lite.workloads import WORKLOADS
from jepsen_lite.workloads.membership import VOTERS_MIN

USAGE: Final = 2
NOT_STARTED: Final = 4
INTERRUPTED: Final = 130
DESCRIPTION: Final = """\
Inject faults into a cluster while clients use it, then check their history for consistency.

    jepsen-lite run leader-crashes --time 30
    jepsen-lite list
"""
EXIT_CODES: Final = """\
Exit status: 0 valid, 1 invalid, 2 usage error, 3 unknown (no violation was found, but the
test was inconclusive), 4 the cluster could not be started, 130 interrupted."""
EXAMPLES: Final = f"""\
examples:
  jepsen-lite run --app ./service.py --copies 3
  jepsen-lite run --app ./service.py --app-work billing --app-work 'item-*'
  jepsen-lite run --workload register --faults kill:leader,partition --time 30
  jepsen-lite run --workload lock --faults pause:leader,clock-drift --nodes 5 --seed 7
  jepsen-lite run --workload register --hosts db1:2181,db2:2181,db3:2181

{EXIT_CODES}"""
MEANING: Final = {
    Verdict.VALID: "every check passed",
    Verdict.UNKNOWN: "no violation was found, but the test was inconclusive",
    Verdict.INVALID: "the service violated a guarantee",
}

Handler = Callable[[argparse.Namespace], int]


def say(text: str) -> None:
    sys.stdout.write(f"{text}\n")
    sys.stdout.flush()


# --- run ------------------------------------------------------------------------------------------


def settings_of(options: argparse.Namespace, workload: str, faults: Sequence[str]) -> Settings:
    names = {field.name for field in dataclasses.fields(Settings)}
    values = {name: value for name, value in vars(options).items() if name in names}
    values["app_work"] = tuple(dict.fromkeys(values.get("app_work", ())))
    server = dict(options.server)
    return Settings(**{**values, "workload": workload, "faults": tuple(faults), "server": server})


def _run(options: argparse.Namespace) -> int:
    workload, faults = options.workload, tuple(filter(None, options.faults.split(",")))
    if "--app" in options.given:
        return _run_app(options, faults or app_faults.DEFAULT)
    arguments.refuse(options, "without --app", "--copies", "--app-timeout")
    if options.require_fencing:
        raise UsageError("--require-fencing cannot be used without --app")
    if options.app_work:
        raise UsageError("--app-work cannot be used without --app")
    if on_copies := app_faults.select(faults):
        raise UsageError(f"fault {on_copies[0]} needs --app")
    arguments.resolve_cluster(options)
    if options.scenario:
        arguments.refuse(options, "with a scenario", "--workload", "--faults")
        workload, faults = SCENARIOS[options.scenario]
    if not workload:
        raise UsageError("a scenario or --workload is required; see `jepsen-lite list`")
    for fault in faults:
        kind_of(fault)
    if not faults:
        arguments.warn_unused(options, "without faults", "--lasts", "--rests")
    if workload == "membership" and options.nodes <= VOTERS_MIN:
        warn(f"warning: with --nodes {options.nodes} the membership is read but never changed")
    return _execute(Run, settings_of(options, workload, faults), as_json=options.json)


def _run_app(options: argparse.Namespace, faults: Sequence[str]) -> int:
    arguments.check_app(options)
    unused = "--client", "--workers", "--rate", "--ok", "--session-timeout", "--request-timeout"
    arguments.warn_unused(options, "on the program of --app", *unused)
    arguments.resolve_cluster(options)
    return _execute(AppRun, settings_of(options, "app", faults), as_json=options.json)


def _execute(kind: type[Run], settings: Settings, *, as_json: bool) -> int:
    progress = Progress()
    run = kind(settings, progress.show)
    try:
        result = execute(run)
    finally:
        progress.end()
    report.write(result.directory)
    say(json.dumps(result.to_json()) if as_json else _format_result(result))
    return result.verdict.exit_code


def _format_result(result: Result) -> str:
    lines = app_summary.lines(result) if result.settings.app else _workload_summary(result)
    lines += [f"report: {result.directory / report.REPORT}", f"rerun: {result.rerun}"]
    return "\n".join(map(escaped, lines))


def _workload_summary(result: Result) -> list[str]:
    explanation = result.explanation
    meaning = explanation.sentence if explanation else MEANING[result.verdict]
    lines = [f"{result.verdict.value.upper()}: {meaning}"]
    lines += explanation.timeline() if explanation else []
    for judgement in result.judgements:
        lines.append(f"  {judgement.checker}: {judgement.summary}")
        if judgement.checker == "run":  # ``explanation`` may omit this checker's findings.
            lines += [f"    {finding.sentence}" for finding in judgement.findings]
        lines += [f"    inconclusive: {reason}" for reason in judgement.reasons]
    figures = result.figures
    if all(judgement.checker != "order" for judgement in result.judgements):
        lines.append("  not checked with this cluster and client: the committed log")
    if figures.get("converged") == "":
        lines.append("  not checked with this cluster: whether all replicas hold the same data")
    lines.append(
        f"{figures['ok']:,} ok, {figures['fail']:,} fail, {figures['info']:,} unknown;"
        f" {figures['strikes']} faults; longest gap {figures['longest_gap_s']} s"
    )
    return lines


# --- list -----------------------------------------------------------------------------------------


def _list(options: argparse.Namespace) -> int:
    workloads = {name: kind.summary for name, kind in WORKLOADS.items()}
    faults = {name: (kind.summary, kind.targets) for name, kind in FAULTS.items()}
    faults[app_faults.STANDBY] = (app_faults.STANDBY_SUMMARY, ())
    faults |= {name: (kind.summary, app_faults.TARGETS) for name, kind in app_faults.KINDS.items()}
    if options.json:
        say(
            json.dumps(
                {
                    "workloads": workloads,
                    "faults": {n: {"summary": s, "targets": w} for n, (s, w) in faults.items()},
                    "scenarios": SCENARIOS,
                    "clusters": CLUSTERS,
                }
            )
        )
        return 0
    say("Workloads (--workload)")
    for name, summary in workloads.items():
        say(f"  {name:18} {summary}")
    say("\nFaults (--faults NAME[:TARGET],…)")
    for name, (summary, targets) in faults.items():
        say(f"  {name:18} {summary}" + (f" [{', '.join(targets)}]" if targets else ""))
    say("\nScenarios (run NAME)")
    for name, (workload, fault_names) in SCENARIOS.items():
        say(f"  {name:22} {workload} × {' + '.join(fault_names)}")
    say(f"\nClusters (--cluster): {', '.join(CLUSTERS)}")
    return 0


# --- matrix ---------------------------------------------------------------------------------------


def _summary(options: argparse.Namespace) -> int:
    options.given |= {f"--{name}" for name in ("small", "ci", "campaign") if getattr(options, name)}
    options.given |= {"--set"} if options.server else set()
    arguments.warn_unused(options, "with --summary", *options.given - {"--ledger"})
    rows = Ledger(options.ledger).rows()
    if not rows:
        warn(f"warning: no results in {options.ledger}")
    for line in map(json.dumps, rows) if options.json else [matrix.summary(rows)]:
        say(line)
    return 0


def _matrix(options: argparse.Namespace) -> int:
    if options.summary:
        return _summary(options)
    arguments.resolve_cluster(options)
    base = settings_of(options, "register", ())
    ledger = Ledger(options.ledger)
    todo = list(_cells(options))
    wanted = set(todo)
    if all(cell.faults == matrix.NO_FAULT for cell in todo):
        arguments.warn_unused(options, "without faults", "--lasts", "--rests")
    left = len(wanted - ledger.done(base))
    if left < len(wanted):
        warn(f"reusing {len(wanted) - left} of {len(wanted)} results from {options.ledger}")
    ended: list[Cell] = []
    board = Board()

    def show(lines: list[str]) -> None:
        board.show([f"{len(ended)} of {left} runs finished", *lines])

    def tell(cell: Cell, row: dict[str, Any]) -> None:
        ended.append(cell)
        board.clear()
        say(json.dumps(row) if options.json else escaped(_format_row(cell, row)))

    matrix.go(todo, base, ledger, tell, again=options.again, at_once=options.parallel, show=show)
    board.clear()  # After an interruption, this would erase the paths of the histories.
    rows = [row for row in ledger.rows(base) if matrix.cell_of(row) in wanted]
    if not options.json:
        say("\n" + matrix.summary(rows))
    verdicts = {row["verdict"] for row in rows}
    for verdict in (Verdict.INVALID, Verdict.UNKNOWN):
        if verdict.value in verdicts:
            return verdict.exit_code
    return 0


def _format_row(cell: Cell, row: dict[str, Any]) -> str:
    why = f"  {row['why'][0]}" if row["why"] else ""
    gap_s = row.get("longest_gap_s", 0)
    return f"{row['verdict']:8} {cell.name}: {row.get('ok', 0):,} ok, gap {gap_s} s{why}"


def _cells(options: argparse.Namespace) -> list[Cell]:
    if options.parallel > 1 and options.cluster == "remote":
        raise UsageError("--parallel cannot be used with --cluster remote")
    nodes, where, observers = options.nodes, options.cluster, options.observers
    seeds = range(options.seed, options.seed + options.rounds)
    pairs = SMALL if options.small else CI if options.ci else ()
    if pairs or options.campaign:
        arguments.refuse(options, "with --small, --ci or --campaign", "--workloads", "--faults")
    if pairs:
        is_preset = options.ci and where in OURS and "--observers" not in options.given
        preset = CI_OBSERVERS if is_preset else {}
        return [
            Cell(w, f, n, s, where, preset.get(w, observers))
            for s in seeds
            for n in nodes
            for w, f in pairs
        ]
    if options.campaign:
        return list(
            matrix.cells(CAMPAIGN_WORKLOADS, CAMPAIGN_FAULTS, nodes, seeds, where, observers)
        )
    workloads = options.workloads.split(",") if options.workloads else list(WORKLOADS)
    faults = options.faults.split(",") if options.faults else list(MATRIX_FAULTS)
    for name in workloads:
        if name not in WORKLOADS:
            raise UsageError(f"unknown workload {name!r}; choose from {', '.join(WORKLOADS)}")
    for fault in (part for text in faults if text != matrix.NO_FAULT for part in text.split("+")):
        kind_of(fault)
    return list(matrix.cells(workloads, faults, nodes, seeds, where, observers))


# --- the command ----------------------------------------------------------------------------------


def parser() -> argparse.ArgumentParser:
    made = argparse.ArgumentParser(
        prog="jepsen-lite",
        description=DESCRIPTION,
        epilog=EXIT_CODES,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    commands = made.add_subparsers(required=True, metavar="COMMAND")

    run = commands.add_parser(
        "run",
        help="run one test",
        description="Start a cluster, run a workload under faults, and check the history.",
        epilog=EXAMPLES,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    arguments.add_run(run)
    run.set_defaults(handler=_run)

    checking.add_parser(commands)
    report.add_parser(commands)

    show = commands.add_parser("list", help="list workloads, faults, scenarios and clusters")
    show.add_argument("--json", action="store_true", help="print the lists as JSON")
    show.set_defaults(handler=_list)

    many = commands.add_parser(
        "matrix",
        help="run each workload with each fault",
        description="Run each workload with each fault. A run is skipped if the results file"
        " (--ledger) already has it with the same options.",
        epilog=EXIT_CODES,
    )
    arguments.add_matrix(many)
    many.set_defaults(handler=_matrix)
    return made


def main(words: Sequence[str] | None = None) -> int:
    if isinstance(sys.stdout, io.TextIOWrapper):  # Escape characters that stdout cannot encode.
        sys.stdout.reconfigure(errors="backslashreplace")
    options = parser().parse_args(words)
    handler: Handler = options.handler
    # Lost sessions are expected here and recorded in the history, so do not log them.
    logging.getLogger("coord_client").setLevel(logging.CRITICAL)
    try:
        return handler(options)
    except (UnknownFaultError, UsageError) as error:
        warn(str(error))
        return USAGE
    except (ClusterError, OSError) as error:
        warn(str(error))
        return NOT_STARTED
    except (KeyboardInterrupt, asyncio.CancelledError):
        return INTERRUPTED
