"""The matrix: what is run, what the ledger remembers, what the summary says."""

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


def test_all_combinations_in_turn() -> None:
    """Each workload with each fault at each size, for each seed; all workloads before the second
    fault of any."""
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
        """As a mistake in a fault does."""
        if self.fails:
            async with asyncio.TaskGroup() as group:
                group.create_task(self.fails_within())

    async def fails_within(self) -> None:
        raise KeyError("harness")


@pytest.fixture
def fakes(monkeypatch: pytest.MonkeyPatch) -> type[FakeRun]:
    """Runs are fakes: the second finds something. Their reports have nothing to show."""
    monkeypatch.setattr(report, "write", lambda directory: directory)
    kind = type("Fakes", (FakeRun,), {"asked": [], "verdicts": [
        Verdict.VALID, Verdict.INVALID, *[Verdict.VALID] * 6
    ]})  # fmt: skip
    monkeypatch.setattr(matrix, "Run", kind)
    return kind


def go(ledger: Ledger, out: Path, cells: list[Cell], again: int = 0, at_once: int = 1) -> list[str]:
    """Run what is missing; the verdicts told."""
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


def test_it_goes_on_where_it_stopped(tmp_path: Path, fakes: type[FakeRun]) -> None:
    """What the ledger has is not run again, even if its last line was cut short."""
    file = tmp_path / "deep" / "ledger.jsonl"
    assert go(Ledger(file), tmp_path, CELLS[:3]) == ["valid", "invalid", "valid"]
    with file.open("a") as ledger:
        ledger.write('{"workload": "se')
    assert Ledger(file).done() == set(CELLS[:3])
    assert go(Ledger(file), tmp_path, CELLS) == ["valid"] * 5
    assert len(fakes.asked) == 8
    assert Ledger(file).done() == set(CELLS)


def test_only_what_did_not_pass_is_kept(tmp_path: Path, fakes: type[FakeRun]) -> None:
    """A campaign must not fill the disk; what failed must be there to look at."""
    del fakes
    go(Ledger(tmp_path / "ledger"), tmp_path / "out", CELLS[:3])
    assert len(list((tmp_path / "out").iterdir())) == 1
    rows = Ledger(tmp_path / "ledger").rows()
    assert [row["why"] for row in rows] == [[], ["it lied"], []]
    for cell, row in zip(CELLS, rows, strict=False):
        assert row.items() >= {**cell._asdict(), "ok": 10, "strikes": 2}.items()
        assert "extra" not in row


def test_what_ends_unknown_is_repeated_twice_as_long(tmp_path: Path, fakes: type[FakeRun]) -> None:
    """A slow machine gets its time; what is unknown even then stays so, and nothing else is
    repeated."""
    fakes.verdicts[:] = [Verdict.UNKNOWN, Verdict.VALID, Verdict.INVALID, *[Verdict.UNKNOWN] * 3]
    ledger = Ledger(tmp_path / "ledger")
    assert go(ledger, tmp_path / "out", CELLS[:3], again=2) == ["valid", "invalid", "unknown"]
    assert [settings.time_s for settings in fakes.asked] == [30, 60, 30, 30, 60, 120]
    rows = ledger.rows()
    assert [row["time_s"] for row in rows] == [60, 30, 120]
    assert [row.get("unknown_before") for row in rows] == [["too little"], None, ["too little"] * 2]


def test_a_mistake_of_the_tool_does_not_end_the_campaign(
    tmp_path: Path, fakes: type[FakeRun]
) -> None:
    """It is a row of its own, and proves nothing."""
    fakes.fails = True
    fakes.verdicts[:] = [Verdict.VALID] * 2
    ledger = Ledger(tmp_path / "ledger")
    assert go(ledger, tmp_path / "out", CELLS[1:4]) == ["unknown", "valid", "unknown"]
    assert ledger.rows()[0]["why"][0].startswith("internal error: KeyError('harness') (see")


@pytest.mark.slow
@forks
def test_several_runs_at_once_have_one_ledger(tmp_path: Path, fakes: type[FakeRun]) -> None:
    """Whatever order they end in: a row for each, written by one."""
    fakes.verdicts[:] = [Verdict.VALID]
    ledger = Ledger(tmp_path / "ledger")
    assert go(ledger, tmp_path / "out", CELLS, at_once=3) == ["valid"] * len(CELLS)
    assert len(ledger.rows()) == len(CELLS)
    assert ledger.done() == set(CELLS)
    assert go(ledger, tmp_path / "out", CELLS, at_once=3) == []


@pytest.mark.integration
@pytest.mark.timeout(120)
@forks
def test_real_clusters_side_by_side(tmp_path: Path) -> None:
    """Their ports and directories are their own: all start, none sees another's data."""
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


def test_clusters_are_told_apart(tmp_path: Path, fakes: type[FakeRun]) -> None:
    """What passed on one says nothing of another."""
    del fakes
    ledger = Ledger(tmp_path / "ledger")
    cells = [CELLS[0], CELLS[0]._replace(cluster="etcd")]
    assert len(go(ledger, tmp_path / "out", cells)) == 2
    assert ledger.done() == set(cells)
    assert "(etcd)" in cells[1].name


def test_the_summary_says_how_long_a_fault_hurt() -> None:
    """Median and worst of the longest gaps, by fault; what could not be run has none."""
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


def test_a_board_is_rewritten_in_place(monkeypatch: pytest.MonkeyPatch) -> None:
    """It goes up by as many lines as it has shown, none of which is wider than the terminal."""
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


def test_the_command_for_again_asks_for_the_same() -> None:
    """What a run prints can be pasted."""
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


def test_examples_in_the_help_are_commands() -> None:
    """With workloads, scenarios and faults that there are."""
    shown = (cli.DESCRIPTION + cli.EXAMPLES).splitlines()
    examples = [line.split() for line in shown if "lite run" in line]
    assert len(examples) >= 4
    for words in examples:
        options = cli.parser().parse_args(words[1:])
        for fault in filter(None, options.faults.split(",")):
            kind_of(fault)


def test_list_names_everything(capsys: pytest.CaptureFixture[str]) -> None:
    """For people and for scripts."""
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
def test_wrong_usage_ends_with_2_and_says_why(
    words: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    """Before anything is started."""
    try:
        code = cli.main(words)
    except SystemExit as end:
        code = int(str(end.code))
    assert code == 2
    assert capsys.readouterr().err


@pytest.mark.slow
def test_what_cannot_be_started_ends_with_4(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """A client that cannot do the work, a cluster that does not answer."""
    base = ["run", "--workload", "lock", "--out", str(tmp_path)]
    assert cli.main([*base, "--client", "kazoo"]) == 4
    assert "supported: native" in capsys.readouterr().err
    assert cli.main([*base, "--workload=set", "--client=kazoo", "--faults=large-session"]) == 4
    assert "large-session on local cannot use client kazoo" in capsys.readouterr().err
    assert cli.main([*base, "--planted", "lock-without-fence"]) == 4
    assert "is a client bug" in capsys.readouterr().err
    assert cli.main([*base, "--hosts", "127.0.0.1:1"]) == 4
    assert "not responding: 127.0.0.1:1" in capsys.readouterr().err
