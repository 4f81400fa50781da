"""The benchmark's plan, statistics, page and charts, mostly on made-up trials."""

from __future__ import annotations

import dataclasses
import itertools
import json
import math
import re
import shutil
import signal
import socket
import subprocess
import sys
from functools import partial
from importlib.machinery import EXTENSION_SUFFIXES
from pathlib import Path
from typing import Any
from xml.etree import ElementTree as ET

import pytest

from bench import (
    campaign,
    charts,
    coord_servers,
    growth,
    readme,
    report,
    results,
    run,
    takeover,
)
from bench.cases import GROUPS, METRICS, NAMES, PUBLISHED_SYSTEMS, SHORT_LOADS, Metric
from bench.coord_servers import CompiledCoord, Coord
from bench.curves import CURVES
from bench.plan import KINDS, QUICK, WARMUP_S, Scale, Trial, estimate_s, plan
from bench.servers import ServersError, cpu_s
from tests.support.cluster.processes import free_port

SVG = "{http://www.w3.org/2000/svg}"


def record(system: str, value: float, *, case: str = "set-64x1", at: int = 0) -> dict[str, Any]:
    """A trial as the campaign records it."""
    figures = {"ops_s": value, "p99_us": 1e6 / value, "write_gap_max_ms": value}
    return {"round": at, "case": case, "system": system, "figures": figures}


def rounds(rates: dict[str, tuple[float, ...]]) -> dict[str, Any]:
    """Results with one rate per system and round."""
    return outcome(*(record(it, rate, at=at) for it in rates for at, rate in enumerate(rates[it])))


def outcome(*records: dict[str, Any]) -> dict[str, Any]:
    """Results with these trials."""
    machine = dict.fromkeys(
        ("processor", "cores", "memory", "kernel", "file system", "commit", "date"), "some"
    )
    versions = {"python": "3", "zookeeper": "3.8", "etcd": ""}
    return {
        "command": "python -m bench.run --docs",
        "machine": machine,
        "versions": versions,
        "stale_build": False,
        "scale": dataclasses.asdict(Scale()),
        "interrupted": False,
        "records": list(records),
    }


def test_the_table_has_the_median_and_range_of_all_trials_and_both_ratios() -> None:
    """Outliers stay in the range, and a ratio compares trials of the same round."""
    rates = {"zookeeper": (50, 100, 900), "coord": (1, 85, 90), "coord-compiled": (150, 2, 1800)}

    head, row, _ = report.table(rounds(rates))

    assert dict(zip(head[2:], row[2:], strict=True)) == {
        "ZooKeeper": "100 (50–900)",
        "coord default": "85 (1–90)",
        "coord compiled": "150 (2–1,800)",
        "default ratio": "0.10× (0.02–0.85)",
        "compiled ratio": "2.00× (0.02–3.00)",
    }


def test_a_range_is_omitted_if_its_ends_round_to_the_same_figure():
    _, row, _ = report.table(rounds({"coord": (122.9, 123, 123.2)}))

    assert row[2] == "123"


def test_a_second_run_is_checked_against_the_published_range_of_each_cell(
    capsys: pytest.CaptureFixture[str],
) -> None:
    """A slower machine changes the rates but not the ratios. A missing cell fails the check."""
    published = rounds({"zookeeper": (90, 100, 110), "coord": (180, 200, 220)})

    def verdicts(second: dict[str, Any]) -> tuple[bool, list[str]]:
        is_inside = report.check(published, second)
        return is_inside, [line.split()[-1] for line in capsys.readouterr().out.splitlines()[1:4]]

    assert verdicts(published) == (True, ["inside"] * 3)
    slower = rounds({"zookeeper": (50,), "coord": (100,)})
    assert verdicts(slower) == (False, ["outside", "outside", "inside"])
    assert verdicts(rounds({"coord": (220,)})) == (False, ["missing", "inside", "missing"])


@pytest.mark.parametrize(("first", "second"), [(3, 3), (5, 5), (4, 1), (2, 7)])
def test_miss_chance_matches_an_exhaustive_count(first: int, second: int) -> None:
    """A miss means that the second run's median lies outside the first run's range."""
    ranks, misses = range(first + second), []
    for ours in itertools.combinations(ranks, first):
        median = [rank for rank in ranks if rank not in ours][second // 2]
        misses.append(not ours[0] < median < ours[-1])

    chance = results.Summary(0, 0, 0, first).miss_chance(second)
    assert math.isclose(chance, sum(misses) / len(misses))


@pytest.fixture
def _no_servers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Coord, "start", lambda _: None)
    monkeypatch.setattr(Coord, "flush", lambda _: None)
    monkeypatch.setattr(campaign, "wait_idle", lambda _: None)
    monkeypatch.setattr(campaign.os, "sync", lambda: None)


@pytest.mark.usefixtures("_no_servers")
def test_a_run_continues_after_failed_trials_and_saves_each_result(tmp_path, monkeypatch):
    """A client error or a timeout loses one trial. A KeyboardInterrupt loses no finished trial."""
    monkeypatch.setattr(Coord, "is_ready", lambda _: True)
    path, saved = tmp_path / "run.json", []

    def interrupt(_):
        saved.append(results.read(path))
        raise KeyboardInterrupt

    steps = [
        lambda _: {"ops_s": 1},
        lambda _: 1 / 0,
        lambda _: signal.raise_signal(signal.SIGALRM),
        lambda _: {"ops_s": 2},
        interrupt,
    ]
    block = [Trial(at, "coord", "set-64x1", 1, step) for at, step in enumerate(steps)]
    run.measure([block], 0, outcome() | {"interrupted": True}, path)

    assert saved == [results.read(path)]
    assert [it["figures"].get("ops_s") for it in saved[0]["records"]] == [1, None, None, 2]
    assert "no result within" in saved[0]["records"][2]["error"]


@pytest.mark.usefixtures("_no_servers")
def test_a_failed_trial_is_reported_and_not_repeated(monkeypatch: pytest.MonkeyPatch) -> None:
    """A broken cluster fails its remaining trials. Other clusters and the next block still run."""
    monkeypatch.setattr(Coord, "is_ready", lambda _: False)
    rates, ports = iter([1, 5, None, 6, 7]), []

    def measure(servers: Coord) -> dict[str, Any]:
        ports.append(servers.port)
        if (rate := next(rates)) is None:
            raise ServersError("no leader")
        return {"ops_s": rate}

    order = [(None, "coord"), (0, "coord"), (1, "coord"), (1, "coord-native"), (2, "coord")]
    block = [Trial(number, system, "set-64x1", 1, measure) for number, system in order]
    records: list[results.Record] = []
    campaign.run([block, block[-1:]], 0, records.append)

    assert [one["figures"].get("ops_s") for one in records] == [5, None, 6, None, 7]
    assert ports == [0, 0, 0, 30, 0]
    failures = report.remarks(outcome(*records))[-1]
    assert "coord set-64x1, rounds 2, 3." in failures


def test_a_light_load_that_misses_its_fixed_rate_is_reported() -> None:
    """The CPU figure of such a trial is extrapolated."""
    found = outcome(record("coord", 199, case="light"), record("zookeeper", 80, case="light"))

    assert report.remarks(found)[-1].endswith("fixed rate: zookeeper light, round 1.")


def test_cpu_time_includes_running_children() -> None:
    """A server that is verifying a snapshot in a child process is not idle."""
    spin = "import time\nwhile time.process_time() < 0.2: pass\nprint(flush=True)\ninput()"
    shell = ["/bin/sh", "-c", '"$0" -c "$1"; :', sys.executable, spin]
    with subprocess.Popen(shell, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as parent:
        parent.stdout.readline()
        used_s = cpu_s([parent.pid])
        parent.communicate(b"\n")

    assert used_s > 0.15


def test_the_compiled_system_runs_only_a_compiled_build(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A missing build is refused, a stale one is detected, and the default is unaffected."""
    build = tmp_path / "build"
    monkeypatch.setattr(coord_servers, "ROOT", tmp_path)
    monkeypatch.setattr(CompiledCoord, "packages", (build,))
    for root in (tmp_path, build):
        (root / "coord").mkdir(parents=True)
        (root / "coord/a.py").write_bytes(b"x = 1")
    with pytest.raises(SystemExit, match="make compile"):
        run.systems_of(["coord-compiled"])

    (build / f"coord/a{EXTENSION_SUFFIXES[0]}").touch()
    default, compiled = (
        KINDS[system](tmp_path, 0).environment()["PYTHONPATH"]
        for system in run.systems_of(["coord", "coord-compiled"])
    )
    assert compiled.startswith(str(build))
    assert str(build) not in default
    assert not CompiledCoord.is_stale()

    (tmp_path / "coord/a.py").write_bytes(b"x = 22")
    assert CompiledCoord.is_stale()


# --- ratios and targets -------------------------------------------------------------------------


def row_of(found: dict[str, Any], key: str) -> results.Row:
    """The row of one metric."""
    return next(row for row in results.rows(found) if row.metric.key == key)


@pytest.mark.parametrize(("ours", "is_met"), [(150, True), (149, False)])
def test_a_rate_meets_its_target_if_the_median_ratio_is_at_least_the_target(
    ours: float, is_met: bool
) -> None:
    theirs = [record("zookeeper", value) for value in (1, 100, 1_000)]
    row = row_of(outcome(record("coord-compiled", ours), *theirs), "set-64x1.ops_s")

    assert row.ratios["coord-compiled"].median == ours / 100
    assert row.is_met is is_met


@pytest.mark.parametrize(("ours", "is_met"), [(200, True), (199, False)])
def test_a_latency_meets_its_target_if_the_ratio_is_at_most_the_target(
    ours: float, is_met: bool
) -> None:
    """`record` derives the latency from the rate, so twice the rate gives half the latency."""
    row = row_of(
        outcome(record("coord-compiled", ours), record("zookeeper", 100)), "set-64x1.p99_us"
    )

    assert row.is_met is is_met


@pytest.mark.parametrize(("ours", "is_met"), [(250, True), (251, False)])
def test_write_gaps_have_an_absolute_target(ours: float, is_met: bool) -> None:
    """The allowed duration of a failover does not depend on ZooKeeper's result."""
    row = row_of(
        outcome(record("coord-compiled", ours, case="failover-kill")),
        "failover-kill.write_gap_max_ms",
    )

    assert row.ratios == {}
    assert row.is_met is is_met


def test_a_target_is_neither_met_nor_missed_without_a_zookeeper_result() -> None:
    row = row_of(outcome(record("coord-compiled", 100)), "set-64x1.ops_s")

    assert row.is_met is None
    assert row.ratios == {}


def test_metrics_have_the_expected_performance_targets() -> None:
    targets = {metric.key: metric.target for metric in METRICS if metric.target}

    assert targets == {
        "sustained.ops_s": 1.2,
        "sustained.device_bytes_per_set": 1.5,
        "light.cpu_percent": 1.0,
        "idle-cpu.cpu_percent": 3,
        "restart.restart_s": 5,
        "long-session.write_gap_max_ms": 2.0,
        "long-multi.write_gap_max_ms": 2.0,
        "mixed-1x64.ops_s": 1.5,
        "threads-16.ops_s": 1.0,
        "lock-1.ops_s": 1.2,
        "lock-8.ops_s": 1.5,
        "queue-1.ops_s": 1.0,
        "queue-20.ops_s": 1.0,
        "set-64x1.ops_s": 1.5,
        "set-256x1.ops_s": 1.6,
        "set-16x16.ops_s": 2.2,
        "create-64x1.ops_s": 1.2,
        "get-64x1.ops_s": 2.0,
        "get-16x16.ops_s": 2.5,
        "mixed-64x1.ops_s": 1.6,
        "set-64x1.p99_us": 0.5,
        "set-1x1.p50_us": 1.0,
        "delete-64x1.ops_s": 1.0,
        "multi-64x1.ops_s": 1.0,
        "children-10.ops_s": 1.0,
        "children-1000.ops_s": 1.0,
        "children-100000.ops_s": 1.0,
        "failover-kill.write_gap_max_ms": 250,
        "failover-stop.write_gap_max_ms": 1_000,
        "fanout.last_ms": 0.6,
        "idle.kib_per_session": 0.5,
        "memory.anonymous_mib": 0.15,
        "sessions.opens_s": 1.0,
        "stale-reads.after_one_percent": 2,
        "stale-reads.after_three_percent": 2,
        "stale-reads.delayed_percent": 2,
    }
    assert {metric.case for metric in METRICS} <= set(NAMES)


# --- the plan -----------------------------------------------------------------------------------


def test_the_plan_alternates_the_order_of_the_systems_between_rounds() -> None:
    names = ["set-64x1", "get-64x1"]
    (block,) = plan(Scale(rounds=2, jvm_warmup=40), ["zookeeper", "coord"], names)

    assert [trial.estimate_s for trial in block[:2]] == [40, WARMUP_S]
    assert [(trial.round, trial.case, trial.system) for trial in block[6:]] == [
        (number, name, system)
        for number in (0, 1)
        for name in names
        for system in (("coord", "zookeeper") if number else ("zookeeper", "coord"))
    ]


def test_the_jvm_warms_up_on_every_load_before_any_is_measured() -> None:
    names = [case.name for case in SHORT_LOADS if "zookeeper" in case.systems]
    (block,) = plan(Scale(jvm_warmup=40), ["zookeeper"], names)

    warmups = itertools.takewhile(lambda it: it.round is None, block)
    assert {it.case for it in warmups if it.estimate_s >= 40} == set(names)


def test_no_figure_is_published_twice() -> None:
    labels = [metric.label for metric in METRICS if metric.case in run.cases_of(None)]

    assert len(set(labels)) == len(labels)


def test_the_idle_and_memory_cases_get_a_new_cluster_for_each_system() -> None:
    """Only the memory case has a warm-up, which is a trial whose round is None."""
    blocks = plan(Scale(probe_rounds=1), ["zookeeper", "coord"], ["idle", "memory"])

    assert [[(trial.round, trial.system) for trial in block] for block in blocks] == [
        [(0, "zookeeper")],
        [(0, "coord")],
        [(None, "zookeeper"), (0, "zookeeper")],
        [(None, "coord"), (0, "coord")],
    ]


def test_the_large_tree_has_one_system_at_a_time_and_a_warm_jvm() -> None:
    """The systems alternate, and the JVM warms up after the restart that makes it cold."""
    blocks = plan(Scale(probe_rounds=2), ["zookeeper", "coord"], ["sustained", "restart"])

    systems = [{trial.system for trial in block} for block in blocks]
    assert systems == [{"zookeeper"}, {"coord"}, {"coord"}, {"zookeeper"}]
    steps = [(trial.round, trial.case) for trial in blocks[0]]
    assert steps == [(0, "restart"), (None, "sustained"), (0, "sustained")]


def test_failovers_are_spread_over_the_rounds() -> None:
    blocks = plan(Scale(probe_rounds=3, failovers=31), ["coord"], ["failover-kill"])

    assert [len(block[1:]) for block in blocks] == [11, 10, 10]


@pytest.mark.parametrize(("scale", "limit_min"), [(Scale(), 70), (QUICK, 9)])
def test_the_estimated_duration_of_a_full_comparison_is_within_the_limit(
    scale: Scale, limit_min: float
) -> None:
    blocks = plan(scale, list(PUBLISHED_SYSTEMS), run.cases_of(None))

    assert sum(map(estimate_s, blocks)) * 1.1 < limit_min * 60


def test_slow_leader_trials_get_one_cluster_each_and_fit_in_15_minutes() -> None:
    blocks = plan(Scale(), list(PUBLISHED_SYSTEMS), list(GROUPS["slow-leader"]))

    assert [sum(it.round is not None for it in block) for block in blocks] == [1] * 18
    assert sum(map(estimate_s, blocks)) * 1.1 < 15 * 60


# --- the page -----------------------------------------------------------------------------------


def test_write_docs_replaces_only_the_text_between_the_markers(tmp_path: Path) -> None:
    page = tmp_path / "performance.md"
    page.write_text(
        "above\n<!-- begin: comparison -->\nold\n<!-- end: comparison -->\nbelow\n",
        encoding="utf-8",
    )
    found = outcome(record("coord", 300), record("zookeeper", 100))

    report.write_docs(found, page)
    once = page.read_text(encoding="utf-8")
    report.write_docs(found, page)

    assert page.read_text(encoding="utf-8") == once
    assert "old" not in once
    assert [once.count(word) for word in ("above", "below")] == [1, 1]
    assert "| set, 64 × 1 | ops/s ↑ | 100 | 300 | 3.00× |" in once
    assert "    python -m bench.run --docs\n" in once
    assert "etcd" not in once


@pytest.fixture
def page(tmp_path, monkeypatch):
    """A copy of the performance page. Results are published to it, and to a copy of the README."""
    page = shutil.copy(report.PAGE, tmp_path / "performance.md")
    monkeypatch.setattr(run, "RESULTS", tmp_path)
    sections = [(name, cases, partial(write, page=page)) for name, cases, write in run.SECTIONS]
    monkeypatch.setattr(run, "SECTIONS", sections)
    monkeypatch.setattr(report, "PAGE", page)
    monkeypatch.setattr(readme, "README", shutil.copy(readme.README, tmp_path / "README.md"))
    return page


def test_the_readme_has_the_figures_of_the_performance_page():
    """If this fails, run ``python -m bench.readme``."""
    table = readme.table(report.PAGE.read_text(encoding="utf-8"))

    assert table in readme.README.read_text(encoding="utf-8")
    assert all(f"| {label} |" in table for label in readme.ROWS.values())


@pytest.mark.usefixtures("page")
def test_publishing_a_run_updates_the_readme():
    rates = [record("coord", rate, case="sustained") for rate in (1_000, 2_000, 9_000)]

    run.publish(outcome(*rates))

    text = readme.README.read_text(encoding="utf-8")
    assert "from 64 connections | – | 2,000 ops/s | – |\n" in text
    assert "lone write" not in text.partition("begin: performance")[2]


def test_a_run_replaces_only_the_sections_that_it_measured(tmp_path, page) -> None:
    """The cases with a slow leader can be published alone, and survive a run without them."""
    stuck = {"figures": {"normal_after_s": 30, "is_back": False}}
    slow = outcome(*(record(it, 1, case="slow-cpu") | stuck for it in ("zookeeper", "coord")))

    def parts():
        return page.read_text(encoding="utf-8").split("<!-- begin: slow-leader -->")

    comparison, _ = parts()
    run.publish(slow)
    assert parts()[0] == comparison
    assert [path.name for path in tmp_path.glob("*.json")] == ["slow-leader.json"]
    assert "| short of CPU: time until normal service | s ↓ | 30.0 | 30.0 |\n" in parts()[1]
    assert "did not return to normal: coord slow-cpu, round 1; zookeeper" in parts()[1]
    assert run.check(slow)

    _, published = parts()
    run.publish(outcome(record("coord", 300)))
    assert parts()[0] != comparison
    assert parts()[1] == published


def test_application_cases_are_published_in_a_separate_section_with_ratios(tmp_path, page):
    (block,) = plan(Scale(), ["zookeeper", "coord"], list(GROUPS["application"]))
    rates = {"zookeeper": 100, "coord": 300}
    trials = [it for it in block if it.round == 0]

    run.publish(outcome(*(record(it.system, rates[it.system], case=it.case) for it in trials)))

    _, section, _ = re.split(r"<!-- \w+: application -->", page.read_text(encoding="utf-8"))
    assert section.count("| ops/s ↑ | 100 | 300 | 3.00× |\n") == len(GROUPS["application"])
    assert [path.name for path in tmp_path.glob("*.json")] == ["application.json"]


def test_read_cases_are_published_in_a_separate_section_without_ratios(tmp_path, page):
    stale = [
        record(system, 1, case="stale-reads") | {"figures": {"after_one_percent": share}}
        for system, share in (("zookeeper", 0.5), ("coord", 0))
    ]
    found = outcome(*stale, record("coord", 900, case="read-linearizable-64x1"))

    def parts():
        return re.split(r"<!-- \w+: reads -->", page.read_text(encoding="utf-8"))

    above, _, below = parts()
    run.publish(found)

    assert parts()[::2] == [above, below]
    assert [path.name for path in tmp_path.glob("*.json")] == ["reads.json"]
    assert "| stale reads after one set | % ↓ | 0.50 | 0.00 |\n" in parts()[1]
    assert "| linearizable get, 64 × 1 | ops/s ↑ | – | 900 |\n" in parts()[1]
    assert run.check(found)


@pytest.mark.usefixtures("_no_servers")
def test_a_system_can_have_two_clusters_that_fail_separately(monkeypatch):
    """A release that lacks the setting for linearizable reads fails only the trials that
    need it.
    """

    def refuse(_):
        raise ServersError("unknown setting")

    monkeypatch.setattr(coord_servers.LinearizableCoord, "start", refuse)
    kinds, records = [None, coord_servers.LinearizableCoord, Coord] * 2, []
    block = [Trial(0, "coord", "read-1x1", 1, lambda it: {"port": it.port}, it) for it in kinds]
    campaign.run([block], 0, records.append)

    assert [it["figures"].get("port") for it in records] == [0, None, 0] * 2


def test_starting_the_servers_fails_if_the_port_is_in_use(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as other:
        servers = Coord(tmp_path, other.getsockname()[1], 1)
        with pytest.raises(ServersError, match="choose another --port"):
            servers.start()


@pytest.mark.integration
def test_the_takeover_time_after_a_lock_holder_is_killed_is_reported(tmp_path, monkeypatch):
    """A holder that released its lock would be replaced before the takeover period had passed."""
    monkeypatch.setitem(takeover.SETTINGS, "coord", {"tuned_s": (3.0, 0.8)})
    ((_warmup, trial),) = plan(Scale(probe_rounds=1), ["coord"], ["takeover"])

    with Coord(tmp_path, free_port((0, 10)), 1) as servers:
        found = outcome(record("coord", 1, case=trial.case) | {"figures": trial.run(servers)})

    _, (label, _, seconds) = report.table(found)
    assert label == "takeover, tuned"
    assert float(seconds) >= 0.8


def test_results_of_another_format_are_refused(tmp_path: Path) -> None:
    path = tmp_path / "results.json"
    results.write(path, outcome(record("coord", 1)))
    assert results.read(path)["records"][0]["system"] == "coord"

    path.write_text(json.dumps({"format": 0}), encoding="utf-8")
    with pytest.raises(SystemExit, match="not a result"):
        results.read(path)


# --- charts -------------------------------------------------------------------------------------


def drawing(text: str) -> ET.Element:
    """Parse the chart, which fails unless it is well-formed XML."""
    return ET.fromstring(text)  # noqa: S314


def bars(text: str) -> list[tuple[str, float, float]]:
    """Class, start and width of every bar."""
    return [
        (str(one.get("class")), float(one.get("x", "nan")), float(one.get("width", "nan")))
        for one in drawing(text).iter(f"{SVG}rect")
    ]


def test_chart_bars_point_right_if_coord_is_better_than_zookeeper() -> None:
    """A higher rate and a lower latency both extend from 1× to the right."""
    text = charts.ratios(results.rows(outcome(record("coord", 400), record("zookeeper", 100))))
    (rate_kind, rate_x, rate_width), (late_kind, late_x, late_width) = bars(text)

    assert rate_kind == late_kind == "dot0"
    assert (rate_x, rate_width) == (late_x, late_width)
    assert "prefers-color-scheme: dark" in text


def test_chart_bars_end_at_the_ratio_1_if_coord_is_worse_than_zookeeper() -> None:
    worse = charts.ratios(results.rows(outcome(record("coord", 50), record("zookeeper", 100))))
    kind, start, width = bars(worse)[0]
    one_line = next(
        float(line.get("x1", "nan"))
        for line in drawing(worse).iter(f"{SVG}line")
        if line.get("class") == "one"
    )

    assert kind == "dot0"
    assert math.isclose(start + width, one_line, abs_tol=0.2)


def test_a_chart_without_results_is_well_formed_and_has_no_bars() -> None:
    assert bars(charts.ratios([])) == []


def test_the_growth_exponent_is_0_for_constant_cost_and_1_for_linear_cost() -> None:
    points = [{"x": 10.0**n, "level": 7.0, "even": 3.0 * 10**n} for n in range(1, 5)]

    assert math.isclose(growth.exponent(points, "level"), 0, abs_tol=1e-9)
    assert math.isclose(growth.exponent(points, "even"), 1)
    assert growth.exponent(points[:1], "even") == 0


def test_every_growth_curve_has_a_panel_in_the_chart() -> None:
    """The log-length curve also measures restarts, which get an additional panel."""
    curves = {
        curve.name: [
            {"x": float(x), **{figure: 5.0 + x for figure, _ in curve.drawn}}
            | ({"restart_s": 1.0} if curve.name == "log-length" else {})
            for x in curve.points
        ]
        for curve in CURVES
    }
    panels = growth.panels(curves)
    chart = drawing(charts.small_multiples(panels, "Growth"))

    assert [panel.title for panel in panels if panel.title != "Restart"] == [
        curve.title for curve in CURVES
    ]
    wanted = sum(len(panel.series) for panel in panels)
    assert len(list(chart.iter(f"{SVG}polyline"))) == wanted


def test_metric_keys_are_unique() -> None:
    keys = [metric.key for metric in METRICS]

    assert len(set(keys)) == len(keys)
    assert Metric("a", "b", "c", "d").key == "a.b"
