"""From a program's reports to a verdict, without a cluster."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coord_client import ExclusiveWork
from jepsen_lite import cli
from jepsen_lite.app.processes import ProcessTree, is_alive
from jepsen_lite.app.reports import Reports
from jepsen_lite.checkers.exclusive import Monitor, check
from jepsen_lite.history import NS_PER_S, History, Op, Outcome
from jepsen_lite.history_file import Writer
from jepsen_lite.recorder import Recorder
from jepsen_lite.verdict import Verdict
from tests.polling import wait_until

CORRECT = [
    "old terminate, old effect, old end, new begin, old exit",
    "old kill, new begin, new effect, old exit",
    "old disconnect, old attempt, old end, new begin, old reconnect",
    "old attempt, old pause, new begin, new effect, old resume, old effect, old attempt, old end",
]
WRONG = [
    "old terminate, new begin, old end, old exit",
    "old disconnect, new begin, old working, old reconnect, old end",
    "old pause, new begin, new effect, old resume, old attempt, old effect, old end",
    "old pause, new begin, old resume, " + "old working, " * 20 + "old end",
]


def history_of(takeovers, copies=3):
    """One event per second. Each leader works for a while before its fault."""
    history = History(model="app")

    def add(token, event):
        name = "job" if event in {"begin", "end", "attempt", "effect", "working"} else None
        at = len(history.ops) * NS_PER_S
        history.add(Op(f"copy {token % copies}", event, name, name and token, at, at, Outcome.OK))

    add(0, "begin")
    for token, takeover in enumerate(takeovers):
        for step in ["old effect"] * 10 + takeover.split(", "):
            who, event = step.split()
            add(token + (who == "new"), event)
    add(0, "healed")
    add(0, "stop")
    return history


@given(
    st.lists(st.sampled_from(CORRECT), min_size=1, max_size=8),
    st.lists(st.sampled_from(WRONG), max_size=1),
    st.integers(2, 4),
    st.randoms(use_true_random=True),
)
def test_a_history_is_invalid_exactly_if_a_takeover_went_wrong(correct, wrong, copies, rng):
    """Neither the other takeovers nor the order of the records affect the verdict."""
    takeovers = correct + wrong
    rng.shuffle(takeovers)
    history = history_of(takeovers, copies)
    rng.shuffle(history.ops)
    assert check(history).verdict is (Verdict.INVALID if wrong else Verdict.VALID)


def test_a_paused_leader_counts_as_no_leader():
    """It has not reported an end, but it does no work."""
    figures = check(history_of(["old pause, new start, new begin, old resume, old end"])).figures
    assert (figures["longest_without_leader_s"], figures["excused_overlaps"]) == (2, 1)


@pytest.fixture
def reports(tmp_path):
    """The report file of two copies."""
    with Writer(tmp_path / "history.jsonl", History(model="app")) as writer:
        yield Reports(tmp_path / "reports.txt", 2, Recorder(writer), Monitor())


def test_exclusive_work_reports_only_under_test(reports, monkeypatch):
    """Any name survives, and neither a failed nor a concurrent write is reported as an effect."""

    def program():
        with ExclusiveWork("a b\n%", 7) as work:
            with work.effect(), work.effect():
                pass
            with pytest.raises(KeyError), work.effect():
                raise KeyError

    program()
    monkeypatch.setenv("JEPSEN_LITE_REPORTS", str(reports.path))
    monkeypatch.setenv("JEPSEN_LITE_COPY", "2")
    program()
    events = [line.split()[1] for line in reports.path.read_text().splitlines()[1:]]
    assert events == ["begin", "attempt", "effect", "attempt", "end"]
    reports.read()
    (work,) = reports.monitor.works
    assert (work.begin.process, work.begin.key, work.begin.value) == ("copy 2", "a b\n%", 7)


@pytest.mark.parametrize(
    ("mode", "text", "reason"),
    [
        ("ab", b"1 begin x\n1 ned x\n2 begin x\n1 end x\n", "malformed"),
        ("ab", b"begin x\n", "malformed"),
        ("ab", b"3 begin x\n", "malformed"),
        ("ab", b"1 begin x \xff\n", "malformed"),
        ("ab", b"1 begin x", "newline"),
        ("wb", b"1 begin x\n", "overwrote"),
    ],
)
def test_a_lost_report_makes_the_run_unknown(reports, mode, text, reason):
    """It is neither ignored nor taken for an overlap."""
    with reports.path.open(mode) as file:
        file.write(text)
    reports.finish()
    assert reports.monitor.judgement.verdict is Verdict.UNKNOWN
    assert reason in reports.monitor.judgement.reasons[0]


def test_kill_reaches_a_child_in_another_session(tmp_path):
    """Wrappers move the real program out of their own process group."""
    log = tmp_path / "log"
    tree = ProcessTree("setsid sh -c 'echo $$; exec sleep 600' & wait", os.environ, log)
    try:
        child = int(wait_until(log.read_text))
        assert is_alive(child)
    finally:
        tree.kill()
    wait_until(lambda: not is_alive(child))


def test_sigterm_reaches_a_command_that_leaves_the_shells_group(tmp_path):
    """``timeout`` does that. Otherwise the program's shutdown would pass without being tested."""
    log = tmp_path / "log"
    tree = ProcessTree("timeout 600 sh -c 'echo $$; exec sleep 600'; true", os.environ, log)
    try:
        child = int(wait_until(log.read_text))
        tree.terminate()
        wait_until(lambda: not is_alive(child))
    finally:
        tree.kill()


@pytest.mark.parametrize("wrapper", ["timeout 600", "setsid"])
def test_a_wrapped_program_ends_with_its_supervisor(tmp_path, wrapper):
    """The supervisor is killed, so it cannot clean up."""
    log = tmp_path / "log"
    log.touch()
    script = (
        "import os, pathlib, sys; from jepsen_lite.app.processes import ProcessTree;"
        "tree = ProcessTree(sys.argv[1], os.environ, pathlib.Path('log')); print(); input()"
    )
    command = [sys.executable, "-uc", script, f"{wrapper} sh -c 'echo $$; exec sleep 120'; true"]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, cwd=tmp_path, stdin=pipe, stdout=pipe) as supervisor:
        supervisor.stdout.readline()
        child = int(wait_until(log.read_text))
        supervisor.kill()
    wait_until(lambda: not is_alive(child))


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("--app=", "needs a command"),
        ("--app true --workload lock", "cannot be used with --app"),
        ("--app true --cluster etcd", "local or zookeeper"),
        ("--app true --faults app-kill:all", "leader or any"),
        ("--workload lock --faults app-kill", "needs --app"),
        ("--workload lock --copies 2", "without --app"),
    ],
)
def test_usage_errors(arguments, message, capsys):
    """They are reported before anything is started."""
    assert cli.main(["run", *arguments.split()]) == 2
    assert message in capsys.readouterr().err
