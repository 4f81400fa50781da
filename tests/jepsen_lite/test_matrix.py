"""``jepsen-lite matrix``: its combinations, the ledger of results, the summary, and CLI usage."""

from __future__ import annotations

import asyncio
import io
import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from jepsen_lite import cli, matrix, report
from jepsen_lite.faults.catalogue import kind_of
from jepsen_lite.matrix import Cell, Ledger
from jepsen_lite.progress import Board
from jepsen_lite.run import Result, Run, make_directory
from jepsen_lite.settings import Settings
from jepsen_lite.verdict import Judgement, Verdict

FIGURES = {"ok": 10, "extra": 1, "strikes": 2, "longest_gap_s": 0.5, "faults": 3}
BASE = Settings("register", time_s=30.0)
CELLS = list(matrix.cells(["set", "bank"], ["none", "kill:all+pause"], [3, 5], [7]))

# The other thread is pytest-xdist's. The jepsen-lite command has only one when it forks.
forks = pytest.mark.filterwarnings("ignore:.*multi-threaded:DeprecationWarning")


def test_the_matrix_has_every_combination_and_alternates_workloads_first() -> None:
    assert [cell.workload for cell in CELLS[:4]] == ["set", "bank"] * 2
    assert [cell.faults for cell in CELLS[:2]] == ["none", "kill:all+pause"]
    assert len(CELLS) == len(set(CELLS)) == 8
    assert CELLS[0] == Cell("set", "none", 3, 7)
    asked = matrix.settings_of(Cell("bank", "kill:all+pause", 5, 7), BASE)
    assert asked == replace(BASE, workload="bank", faults=("kill:all", "pause"), nodes=5, seed=7)
    assert matrix.settings_of(CELLS[0], BASE).faults == ()


class FakeRun(Run):
    """A run that is over at once."""

    verdicts: list[Verdict]
    asked: list[Settings]

    async def run(self) -> Result:
        self.asked.append(self.settings)
        if self.settings.workload == "bank":
            await self.fail()
        verdict = self.verdicts.pop(0)
        judgement = Judgement("fake")
        if verdict is Verdict.INVALID:
            judgement.add("rule", "it lied")
        elif verdict is Verdict.UNKNOWN:
            judgement.cannot_say("too little")
        self.directory = make_directory(self.directory)
        return Result(self.settings, verdict, [judgement], FIGURES, self.directory)

    fails = False

    async def fail(self) -> None:
        """Raise an ExceptionGroup, as a bug in a fault does."""
        if self.fails:
            async with asyncio.TaskGroup() as group:
                group.create_task(self.fails_within())

    async def fails_within(self) -> None:
        raise KeyError("harness")


@pytest.fixture
def fakes(monkeypatch: pytest.MonkeyPatch) -> type[FakeRun]:
    """Replace runs with fakes, the second of which is invalid, and write no HTML reports."""
    monkeypatch.setattr(report, "write", lambda directory: directory)
    kind = type("Fakes", (FakeRun,), {"asked": [], "verdicts": [
        Verdict.VALID, Verdict.INVALID, *[Verdict.VALID] * 6
    ]})  # fmt: skip
    monkeypatch.setattr(matrix, "Run", kind)
    return kind


def go(ledger: Ledger, out: Path, cells: list[Cell], again: int = 0, at_once: int = 1) -> list[str]:
    """Run the cells that are not in the ledger, and return their verdicts."""
    verdicts: list[str] = []
    matrix.go(
        cells,
        replace(BASE, out=out),
        ledger,
        lambda _cell, row: verdicts.append(str(row["verdict"])),
        again=again,
        at_once=at_once,
    )
    return verdicts


def test_a_rerun_skips_the_cells_that_are_in_the_ledger(
    tmp_path: Path, fakes: type[FakeRun]
) -> None:
    """This works even if the ledger's last line is truncated."""
    file = tmp_path / "deep" / "ledger.jsonl"
    assert go(Ledger(file), tmp_path, CELLS[:3]) == ["valid", "invalid", "valid"]
    with file.open("a") as ledger:
        ledger.write('{"workload": "se')
    assert Ledger(file).done() == set(CELLS[:3])
    assert go(Ledger(file), tmp_path, CELLS) == ["valid"] * 5
    assert len(fakes.asked) == 8
    assert Ledger(file).done() == set(CELLS)


def test_only_the_directories_of_runs_that_did_not_pass_are_kept(
    tmp_path: Path, fakes: type[FakeRun]
) -> None:
    """A long campaign must not fill the disk."""
    del fakes
    go(Ledger(tmp_path / "ledger"), tmp_path / "out", CELLS[:3])
    assert len(list((tmp_path / "out").iterdir())) == 1
    rows = Ledger(tmp_path / "ledger").rows()
    assert [row["why"] for row in rows] == [[], ["it lied"], []]
    for cell, row in zip(CELLS, rows, strict=False):
        assert row.items() >= {**cell._asdict(), "ok": 10, "strikes": 2}.items()
        assert "extra" not in row


def test_only_unknown_runs_are_retried_each_time_with_twice_the_duration(
    tmp_path: Path, fakes: type[FakeRun]
) -> None:
    """A slow machine may need more time to reach a verdict."""
    fakes.verdicts[:] = [Verdict.UNKNOWN, Verdict.VALID, Verdict.INVALID, *[Verdict.UNKNOWN] * 3]
    ledger = Ledger(tmp_path / "ledger")
    assert go(ledger, tmp_path / "out", CELLS[:3], again=2) == ["valid", "invalid", "unknown"]
    assert [settings.time_s for settings in fakes.asked] == [30, 60, 30, 30, 60, 120]
    rows = ledger.rows()
    assert [row["time_s"] for row in rows] == [60, 30, 120]
    assert [row.get("unknown_before") for row in rows] == [["too little"], None, ["too little"] * 2]


def test_an_internal_error_is_recorded_as_unknown_and_the_matrix_continues(
    tmp_path: Path, fakes: type[FakeRun]
) -> None:
    fakes.fails = True
    fakes.verdicts[:] = [Verdict.VALID] * 2
    ledger = Ledger(tmp_path / "ledger")
    assert go(ledger, tmp_path / "out", CELLS[1:4]) == ["unknown", "valid", "unknown"]
    assert ledger.rows()[0]["why"][0].startswith("internal error: KeyError('harness') (see")


@pytest.mark.slow
@forks
def test_parallel_runs_each_add_one_row_to_the_same_ledger(
    tmp_path: Path, fakes: type[FakeRun]
) -> None:
    fakes.verdicts[:] = [Verdict.VALID]
    ledger = Ledger(tmp_path / "ledger")
    assert go(ledger, tmp_path / "out", CELLS, at_once=3) == ["valid"] * len(CELLS)
    assert len(ledger.rows()) == len(CELLS)
    assert ledger.done() == set(CELLS)
    assert go(ledger, tmp_path / "out", CELLS, at_once=3) == []


@pytest.mark.integration
@pytest.mark.timeout(120)
@forks
def test_real_clusters_run_in_parallel_without_interfering(tmp_path: Path) -> None:
    ledger = tmp_path / "ledger"
    words = "--workloads counter --faults none --nodes 1 --rounds 3 --time 1 --ok 60 --again 2"
    where = ["--out", str(tmp_path / "out"), "--ledger", str(ledger)]
    assert cli.main(["matrix", *words.split(), "--parallel", "3", *where]) == 0
    rows = Ledger(ledger).rows()
    assert [row["verdict"] for row in rows] == ["valid"] * 3
    assert {row["seed"] for row in rows} == {0, 1, 2}


@pytest.mark.parametrize(
    "option", ["--time 90", "--set a=b", "--planted x", "--client kazoo", "--observers 1"]
)
def test_results_with_other_options_are_not_reused(tmp_path, fakes, option):
    """The first fake run is valid and the second is invalid."""
    words = f"matrix --workloads set --faults none --out {tmp_path} --ledger {tmp_path}/l".split()
    assert [cli.main(each) for each in (words, words + option.split(), words)][:2] == [0, 1]
    assert len(fakes.asked) == 2


def test_options_take_effect_or_cause_a_warning(tmp_path, fakes, capsys):
    """--hosts selects the cluster, lists accumulate, and --summary honours --json."""
    base = f"matrix --out {tmp_path} --ledger {tmp_path}/l"
    more = "--workloads set --workloads lock --faults none --hosts 127.0.0.1:1 --lasts 4"
    cli.main(f"{base} {more}".split())
    asked = [(each.workload, each.cluster, each.nodes) for each in fakes.asked]
    assert asked == [("set", "remote", 1), ("lock", "remote", 1)]
    assert "--lasts has no effect without faults" in capsys.readouterr().err
    cli.main(f"{base} --summary --json".split())
    out, err = capsys.readouterr()
    assert [json.loads(line)["workload"] for line in out.splitlines()] == ["set", "lock"]
    assert "--out has no effect with --summary" in err


@pytest.mark.parametrize(
    ("option", "observers"),
    [("", {0, 1}), ("--observers 2", {2}), ("--observers 0", {0}), ("--cluster etcd", {0})],
)
def test_the_ci_preset_has_observers_and_large_commands(tmp_path, fakes, option, observers):
    """--observers overrides the preset, and other systems get none."""
    cli.main(f"matrix --ci --out {tmp_path} --ledger {tmp_path}/l {option}".split())
    assert {each.observers for each in fakes.asked} == observers
    faults = {fault for each in fakes.asked for fault in each.faults}
    assert faults >= {"large-transaction", "large-session"}


def test_results_of_a_release_without_observers_are_reused(tmp_path):
    """Their rows have no such field."""
    row = matrix.row_of(CELLS[0], BASE, "not run")
    del row["observers"]
    ledger = Ledger(tmp_path / "ledger")
    ledger.add(row)
    assert ledger.done(BASE) == {CELLS[0]}


def test_results_for_different_cluster_types_are_recorded_separately(
    tmp_path: Path, fakes: type[FakeRun]
) -> None:
    del fakes
    ledger = Ledger(tmp_path / "ledger")
    cells = [CELLS[0], CELLS[0]._replace(cluster="etcd")]
    assert len(go(ledger, tmp_path / "out", cells)) == 2
    assert ledger.done() == set(cells)
    assert "(etcd)" in cells[1].name


def test_the_summary_shows_the_median_and_worst_outage_for_each_fault() -> None:
    """The outage of a run is its longest gap between successful operations."""
    rows: list[dict[str, Any]] = [
        {"faults": "kill", "verdict": verdict, "ok": 1_000, "longest_gap_s": gap}
        for verdict, gap in (("valid", 0.5), ("invalid", 9.0), ("valid", 0.25))
    ]
    rows.append({"faults": "pause", "verdict": "unknown"})
    shown = matrix.summary(rows)
    assert "| kill | 3 | 2 | 0 | 1 | 3,000 | 0.50 s | 9.00 s |" in shown
    assert "| pause | 1 | 0 | 1 | 0 | 0 |  |  |" in shown
    assert shown.endswith("| all | 4 | 2 | 1 | 1 | 3,000 | 0.50 s | 9.00 s |")


class Screen(io.StringIO):
    """A terminal."""

    def isatty(self) -> bool:
        return True


def test_the_progress_board_is_redrawn_in_place_and_only_on_a_terminal(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Lines are cut to the terminal's width, so that the cursor moves up by the right number of
    lines.
    """
    monkeypatch.setenv("COLUMNS", "20")
    screen = Screen()
    board = Board(screen)
    board.clear()
    board.show(["one", "two " * 10])
    assert screen.getvalue() == "one\ntwo two two two two\n"
    board.show([])
    assert screen.getvalue().endswith("\n\033[2F\033[J")
    board.clear()
    assert screen.getvalue().count("\033[J") == 1
    silent = io.StringIO()
    Board(silent).show(["one"])
    assert not silent.getvalue()


def test_the_printed_rerun_command_reproduces_the_settings() -> None:
    settings = Settings(
        "cas-register",
        ("kill:leader", "pause"),
        nodes=5,
        observers=2,
        time_s=12.5,
        ok=800,
        rate=40.0,
        workers=3,
        seed=9,
        lasts_s=2.0,
        request_timeout_s=0.5,
        planted="no-pre-vote",
        server={"raft.heartbeat_ms": "50"},
        no_sync=True,
    )
    words = settings.command().split()
    assert words[:2] == ["jepsen-lite", "run"]
    options = cli.parser().parse_args(words[1:])
    faults = options.faults.split(",")
    assert cli.settings_of(options, options.workload, faults) == settings


def test_the_run_examples_in_the_help_parse_and_name_existing_faults() -> None:
    shown = (cli.DESCRIPTION + cli.EXAMPLES).splitlines()
    examples = [line.split() for line in shown if "lite run" in line]
    assert len(examples) >= 4
    for words in examples:
        options = cli.parser().parse_args(words[1:])
        for fault in filter(None, options.faults.split(",")):
            kind_of(fault)


def test_list_shows_workloads_faults_and_scenarios_as_text_and_json(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert cli.main(["list"]) == 0
    shown = capsys.readouterr().out
    assert cli.main(["list", "--json"]) == 0
    data = json.loads(capsys.readouterr().out)
    for group in ("workloads", "faults", "scenarios"):
        assert data[group]
        assert all(name in shown for name in data[group])


@pytest.mark.parametrize(
    "words",
    [
        ["run", "--workload", "set", "--faults", "melt"],
        ["run", "--workload", "set", "--faults", "kill:nobody"],
        ["run"],
        ["run", "leader-crashes", "--workload", "set"],
        ["run", "leader-crashes", "--faults", "pause"],
        ["run", "--workload", "set", "--hosts", "127.0.0.1:1", "--cluster", "local"],
        ["run", "--workload", "set", "--hosts", "127.0.0.1:1", "--nodes", "3"],
        ["run", "--workload", "set", "--hosts", "127.0.0.1:1", "--compose-file", "c.yml"],
        ["run", "--workload", "set", "--cluster", "etcd", "--set", "a=b"],
        ["run", "--workload", "set", "--workers", "-1"],
        ["run", "--workload", "set", "--observers", "-1"],
        ["run", "--workload", "set", "--observers", "1", "--cluster", "etcd"],
        ["run", "--workload", "set", "--no-sync", "--client", "native"],
        ["run", "--workload", "set", "--no-sync", "--cluster", "etcd"],
        ["run", "--app", "true", "--no-sync"],
        ["matrix", "--small", "--faults", "pause"],
        ["matrix", "--campaign", "--workloads", "set"],
        ["matrix", "--rounds", "0"],
        ["matrix", "--faults", "melt"],
        ["matrix", "--small", "--ci"],
        ["matrix", "--again", "-1"],
        ["matrix", "--parallel", "0"],
        ["matrix", "--parallel", "11"],
        ["matrix", "--parallel", "2", "--cluster", "remote"],
        ["matrix", "--nodes", "3,x"],
        ["matrix", "--nodes", "10"],
        ["matrix", "--workloads", "nonsense"],
        ["matrix", "--campaign", "--ci"],
        ["run", "--workload", "set", "--set", "novalue"],
        ["run", "--workload", "set", "--nodes", "0"],
        ["run", "--workload", "set", "--time", "-1"],
        ["run", "--workload", "set", "--rate", "0"],
    ],
)
def test_usage_errors_exit_with_2_and_print_a_message(
    words: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    try:
        code = cli.main(words)
    except SystemExit as end:
        code = int(str(end.code))
    assert code == 2
    assert capsys.readouterr().err


@pytest.mark.slow
def test_a_run_that_cannot_start_exits_with_4_and_gives_the_reason(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    base = ["run", "--workload", "lock", "--out", str(tmp_path)]
    assert cli.main([*base, "--client", "kazoo"]) == 4
    assert "supported: native" in capsys.readouterr().err
    assert cli.main([*base, "--workload=set", "--client=kazoo", "--faults=large-session"]) == 4
    assert "large-session on local cannot use client kazoo" in capsys.readouterr().err
    assert cli.main([*base, "--planted", "lock-without-fence"]) == 4
    assert "is a client bug" in capsys.readouterr().err
    assert cli.main([*base, "--hosts", "127.0.0.1:1"]) == 4
    assert "not responding: 127.0.0.1:1" in capsys.readouterr().err
