"""Verdicts on programs with several names, with and without ``--app-work``, without a cluster."""

from __future__ import annotations

import shlex

import pytest

from jepsen_lite import cli
from jepsen_lite.checkers import exclusive, resumption
from jepsen_lite.checkers.exclusive_monitor import Monitor
from jepsen_lite.history import NS_PER_S, Fault, History, Op, Outcome
from jepsen_lite.history_file import Writer

START = "a begin lead, b begin shard"
TAKEOVER = f"{START}, a disconnect, a end lead, b begin lead, a reconnect"
END = "t healed, t stop"
ALONE = "t healed, b remove, b exit"
STALE = "a begin {0} 1, a attempt {0} 1, a pause, b begin {0} 2, b effect {0} 2, a proceed {0} 1"
ITEMS = "a begin i1, a end i1, a begin i2, a disconnect, a end i2, b begin i2, a reconnect"
LONG_END = f"t healed, {'t start, ' * 10}t stop"


def history_of(events, *named):
    """One event per second, each as COPY EVENT [NAME] [NUMBER]. An "outage" hits the servers."""
    history = History(model="app", meta={"work": list(named)})
    for second, event in enumerate(events.split(", ")):
        at = second * NS_PER_S
        if event == "outage":
            history.faults.append(Fault("kill:all", ["n1"], at, at + NS_PER_S))
            continue
        copy, f, *rest = event.split(" ")
        value = int(rest.pop()) if rest and rest[-1].isdigit() else None
        history.add(Op(copy, f, rest[0] if rest else None, value, at, at, Outcome.OK))
    return history


def monitor_of(events, *named):
    monitor = Monitor(named)
    for op in history_of(events).ops:
        monitor.add(op)
    return monitor


def judged(events, *named):
    """The verdict, followed by all that the checker says."""
    judgement = exclusive.check(history_of(events, *named))
    findings = [finding.sentence for finding in judgement.findings]
    text = findings or [exclusive.conclusion(judgement.to_json()), *judgement.reasons]
    return " ".join([f"{judgement.summary}:", *text])


@pytest.mark.parametrize(
    ("events", "named", "verdict", "text"),
    [
        (f"{TAKEOVER}, {END}", "lead shard", "valid", "the work resumed"),
        (f"{TAKEOVER}, b kill, b exit, a begin lead, {END}", "lead", "valid", "the work resumed"),
        (f"{START}, a kill, a exit, {END}", "lead", "invalid", 'no copy had worked on "lead"'),
        (f"{TAKEOVER}, b kill, b exit, a begin lead, {END}", "lead shard", "invalid", '"shard"'),
        (
            f"{TAKEOVER}, {ALONE}, a begin shard, a idle 30, a kill, a exit, a begin lead, t stop",
            "lead",
            "invalid",
            'had not worked on "lead" again',
        ),
        (
            f"{TAKEOVER}, {ALONE}, a idle 30, a kill, a exit, a begin shard, t stop",
            "lead",
            "unknown",
            "nor after a restart",
        ),
        (
            f"{TAKEOVER}, {ALONE}, a begin lead, t overdue shard 30, t stop",
            "lead shard",
            "unknown",
            'the work on "shard" must go on',
        ),
        (f"{TAKEOVER}, b end lead, {END}", "lead", "unknown", "works less often"),
        (f"{START}, b kill, b exit, a begin shard, {END}", "lead", "unknown", 'work on "lead"'),
        (f"{TAKEOVER}, {END}", "lead shards", "unknown", 'on "shards", only on "shard" and "lead"'),
        (f"{TAKEOVER}, a begin shard, b effect shard", "lead", "invalid", "[overlap]"),
        (f"{TAKEOVER}, a begin shard, b effect shard", "other", "invalid", "[overlap]"),
        (f"c begin lead, {STALE.format('x')}, a effect x 1", "lead", "invalid", "[stale-token]"),
    ],
)
def test_recovery_is_judged_for_the_named_work_and_safety_for_all(events, named, verdict, text):
    result = judged(events, *named.split())
    assert result.startswith(verdict)
    assert text in result


@pytest.mark.parametrize(("first", "is_tested"), [("x", True), ("lead", False)])
def test_only_a_refusal_under_the_first_name_tests_fencing(first, is_tested):
    events = f"{STALE.format('x')}, a refused x 1, a end x 1, a resume, {TAKEOVER}, {END}"
    result = judged(events, first, "x")
    assert ("tried and refused" in result) is is_tested
    assert ('Only the writes on "lead" count' in result) is not is_tested


@pytest.mark.parametrize(("named", "must_lead"), [([], False), (["lead", "shard"], True)])
def test_a_shard_counts_as_leading_again_only_if_no_work_is_named(named, must_lead):
    events = f"{TAKEOVER}, b end shard, a begin shard"
    assert monitor_of(events, *named).must_lead_again("a") is must_lead
    assert not monitor_of(f"{events}, b end lead, a begin lead", *named).must_lead_again("a")


def test_the_run_waits_for_exactly_the_named_work():
    """Without names, "once" would be exempt and "shard" would be waited for."""
    events = f"{TAKEOVER}, b begin once, b effect shard, b effect shard, b remove, a begin lead"
    assert resumption.missing(monitor_of(events, "lead", "once"), 20 * NS_PER_S) == ["once"]


def test_the_time_without_a_leader_ignores_other_work():
    history = history_of(f"{START}, a kill, a exit, a start, b begin lead, {END}", "lead")
    assert exclusive.check(history).figures["longest_without_leader_s"] == 2


@pytest.mark.parametrize(
    ("events", "named", "missing"),
    [(START, ["lead"], "a leader"), ("a begin lead", [], "a leader"), (START, [], "any name")],
)
def test_work_under_several_names_is_not_called_a_leader(events, named, missing):
    assert exclusive.idle_label(history_of(f"{events}, {END}", *named)).endswith(missing)


@pytest.mark.parametrize(
    "ending", [LONG_END, f"{ALONE}, a idle 30, a kill, a exit, a start, a begin i3, t stop"]
)
@pytest.mark.parametrize(
    ("last", "is_drained"),
    [
        ("b end i2", True),
        ("b pause, c begin i2, c end i2, b resume, b end i2", True),
        ("b kill, b exit", False),
        ("outage, b end i2", False),
    ],
)
def test_silence_is_unknown_if_the_last_work_ended_without_a_fault(last, is_drained, ending):
    """Correct workers that had finished every item were told to campaign again."""
    result = judged(f"{ITEMS}, {last}, {ending}")
    assert result.startswith("unknown" if is_drained else "invalid")
    assert ("supply work for the whole run" in result) is is_drained


def test_named_work_must_not_run_out():
    events = f"a begin x, a end x, a begin x, a kill, a exit, b begin x, b end x, {LONG_END}"
    assert judged(events).startswith("unknown")
    assert judged(events, "x").startswith("invalid")


def test_a_valid_run_with_several_names_says_what_it_could_not_judge():
    events = f"c begin item, c end item, c begin billing, {TAKEOVER}, t overdue item 30, {END}"
    result = judged(events)
    assert result.startswith("valid")
    assert 'No fault struck a copy during its work on "billing", "shard" and "item".' in result
    assert 'The work on "item" stopped' in result
    assert "--app-work" in result
    assert "--app-work" not in judged(events, "lead")
    assert "--app-work" not in judged(f"a begin x, a kill, a exit, b begin x, {END}")


@pytest.mark.parametrize(
    ("named", "status", "text"),
    [
        ([], 0, "Use --app-work"),
        (["lead"], 1, 'worked on "lead"'),
        (["\x1b[2J\x9b"], 3, "no copy reported work on"),
        ([7], 2, "meta.work: expected"),
    ],
)
def test_check_takes_the_names_from_the_history(tmp_path, capsys, named, status, text):
    history = history_of(
        f"{START}, b end shard, a begin shard, a kill, a exit, b begin shard, {END}"
    )
    path = tmp_path / "history.jsonl"
    with Writer(path, History(model="app", meta={"work": named})) as writer:
        for op in history.ops:
            writer.op(op)
    assert cli.main(["check", str(path), "--search-limit=9"]) == status
    output = "".join(capsys.readouterr())
    assert text in output
    assert output.replace("\n", "").isprintable()


def test_the_command_that_repeats_a_run_has_the_same_names():
    def settings_of(words):
        return cli.settings_of(cli.parser().parse_args(words), "app", ())

    names = ("-b $x", "a,'é'")
    settings = settings_of(["run", "--app=true", *(f"--app-work={it}" for it in names * 2)])
    assert settings.app_work == names
    assert settings_of(shlex.split(settings.command())[1:]).app_work == names
