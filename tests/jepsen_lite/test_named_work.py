"""Verdicts on programs with several names, with and without ``--app-work``, without a cluster."""

from __future__ import annotations

import itertools
import json
import shlex
import subprocess

import pytest

from jepsen_lite import cli
from jepsen_lite.app import faults
from jepsen_lite.checkers import exclusive, resumption
from jepsen_lite.checkers.exclusive_monitor import Monitor
from jepsen_lite.history import NS_PER_S, Fault, History, Op, Outcome
from jepsen_lite.history_file import Writer
from jepsen_lite.settings import Settings

START = "a begin lead, b begin shard"
TAKEOVER = f"{START}, a disconnect, a end lead, b begin lead, a reconnect"
END = "t healed, t stop"
ALONE = "t healed, b remove, b exit"
STALE = "a begin {0} 1, a attempt {0} 1, a pause, b begin {0} 2, b effect {0} 2, a proceed {0} 1"
ITEMS = "a begin i1, a end i1, a begin i2, a disconnect, a end i2, b begin i2, a reconnect"
REFUSED = f"{STALE}, a refused {{0}} 1, a end {{0}} 1, a resume"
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


@pytest.mark.parametrize(
    ("other", "named", "verdict", "text"),
    [
        ("y 1", "x1 y", "unknown", 'fencing was not tested on "y"'),
        ("y 1", "y x1", "unknown", 'fencing was not tested on "y"'),
        ("y 1", "x* y", "unknown", "If the writes need no fencing, report no token"),
        ("x2 1", "x1 x2", "unknown", 'fencing was not tested on "x2"'),
        ("x2 1", "x2 x1 x*", "valid", "tried and refused"),
        ("y 1", "x1", "valid", 'No --app-work covered the work on "y"'),
        ("y", "y x1", "valid", "tried and refused"),
        ("y", "y", "unknown", "name that work with --app-work. If the writes need no fencing"),
    ],
)
def test_each_value_that_has_tokens_needs_a_refused_stale_write(other, named, verdict, text):
    """Shards without a guard are not valid, whatever the order of the values."""
    events = f"c begin {other}, {REFUSED.format('x1')}, c kill, c exit, b begin {other}, {END}"
    result = judged(events, *named.split())
    assert result.startswith(verdict)
    assert text in result


@pytest.mark.parametrize(("named", "again"), [("lead", "lead"), ("i*", "i3")])
def test_only_work_under_the_aim_of_the_fault_counts_as_leading_again(named, again):
    events = f"{ITEMS}, a begin shard"
    assert monitor_of(events, named, "shard").must_lead_again("a")
    assert not monitor_of(f"{events}, a begin {again}", named).must_lead_again("a")


@pytest.mark.parametrize(
    ("named", "each", "leaderships"),
    [
        ("lead s* i*", "lead i* s*", "lead"),
        ("lead* s1 s2 s*", "lead* s*", "lead*"),
        ("lead s1 s2", "lead s1 s2", "lead s1 s2"),
        ("lead *", "lead *", "lead"),
        ("i*", "i*", "i*"),
    ],
)
def test_the_faults_aim_at_each_value_whatever_their_order(named, each, leaderships):
    events = f"{ITEMS}, a begin lead, a begin s1, b begin s2"
    for order in itertools.permutations(named.split()):
        monitor = monitor_of(events, *order)
        for fault in ("app-partition", "app-pause:any", "app-term"):
            assert faults.aims(fault, monitor) == each.split()
        for fault in ("app-standby", "app-kill:leader"):
            assert faults.aims(fault, monitor) == leaderships.split()
        assert len(faults.aims(faults.SERVERS, monitor)) == 1


@pytest.mark.parametrize("named", [("lead", "shard"), ("shard", "lead")])
def test_a_copy_owes_the_work_at_which_its_fault_aimed(named):
    cut = "t aim shard, b disconnect, b end shard, a begin shard, b reconnect, t aim lead"
    events = f"{START}, {cut}, a remove, a exit, b begin lead"
    assert monitor_of(events, *named).must_lead_again("b")
    assert not monitor_of(f"{events}, b begin shard", *named).must_lead_again("b")
    result = judged(f"{events}, b idle 30, b kill, b exit, b begin shard", *named)
    assert result.startswith("unknown")
    assert 'had not worked on "shard" again' in result


@pytest.mark.parametrize(
    ("turn", "verdict"),
    [("b begin s2", "unknown"), ("b begin s2, b end s2", "unknown"), ("b begin other", "invalid")],
)
def test_a_copy_that_is_busy_with_other_named_work_has_not_stopped_campaigning(turn, verdict):
    """Each copy may take only one shard, and a restart may happen to give it the first."""
    cut = "a begin s2, b begin s1, t aim s1, b disconnect, b end s1, c begin s1, b reconnect"
    alone = f"a remove, c remove, a exit, c exit, {turn}, b idle 30"
    assert judged(f"{cut}, {alone}, b kill, b exit, b begin s1", "s2", "s1").startswith(verdict)


def test_a_refusal_under_each_value_makes_the_run_valid():
    both = ", ".join(f"t aim {it}, {REFUSED.format(it)}" for it in "xy")
    assert judged(f"{both}, t healed, b effect x 2, b effect y 2, t stop", "y", "x").startswith(
        "valid"
    )


def test_the_run_waits_for_exactly_the_named_work():
    events = f"{TAKEOVER}, b begin once, b effect shard, b effect shard, b remove, a begin lead"
    monitor = monitor_of(events, "lead", "once", "l*", "o*")
    assert resumption.missing(monitor, 20 * NS_PER_S) == ["once", "o*"]


def test_the_work_of_another_copy_does_not_count_in_a_turn():
    monitor = monitor_of(f"{TAKEOVER}, a begin lead", "lead", "shard")
    assert resumption.missing(monitor, 0, "a") == ["shard"]
    assert resumption.missing(monitor, 0, "b") == []


WRITTEN = "a begin x, a effect x, a disconnect, a end x, b begin x, a reconnect"


@pytest.mark.parametrize(
    ("later", "lacks_own", "lacks_any"),
    [
        ("a begin x", True, True),
        ("a begin x, a attempt x, a failed x, a attempt x, a refused x", True, True),
        ("a begin y, a effect y", True, True),
        ("b effect x, b remove, a begin x", True, True),
        ("b effect x", True, False),
        ("a begin x, a failed x, a effect x", False, False),
    ],
)
def test_work_that_has_written_resumes_only_with_another_accepted_write(
    later, lacks_own, lacks_any
):
    """A leader whose every write fails in its second term is not valid."""
    monitor, since_ns = monitor_of(f"{WRITTEN}, {later}", "x"), 5 * NS_PER_S
    assert monitor.must_write_again("a") is lacks_own
    assert resumption.unwritten(monitor, since_ns, "a") == ["x"] * lacks_own
    assert resumption.unwritten(monitor, since_ns) == ["x"] * lacks_any


@pytest.mark.parametrize(
    ("term", "is_lacking"),
    [
        ("a effect x", False),
        ("a attempt x, a failed x, a attempt x, a effect x", False),
        ("a effect y", True),
        ("a effect x, a attempt x", True),
        ("a effect x, a failed x", True),
        ("a effect x, a attempt x, a refused x", True),
        ("a effect x, a end x, a begin x", True),
        ("a effect x, a pause, a resume", True),
        ("a effect x, a remove", True),
        ("a effect x, a effect x", True),
        ("a effect x, a effect x, a end x, a begin x, a effect x", True),
    ],
)
def test_an_earlier_write_counts_only_for_work_that_writes_once_in_a_term(term, is_lacking):
    """A leader may publish its address when it takes over, and then only serve. One that wrote
    steadily until its writer died in an outage was valid."""
    monitor = monitor_of(f"{WRITTEN}, b end x, a begin x, {term}", "x")
    since_ns = 100 * NS_PER_S
    assert resumption.unwritten(monitor, since_ns, "a") == ["x"] * is_lacking
    assert resumption.unwritten(monitor, since_ns) == ["x"] * is_lacking
    assert resumption.unwritten(monitor, since_ns, "b") == ["x"]


def test_work_that_has_never_written_needs_no_write():
    monitor = monitor_of(TAKEOVER, "lead", "shard")
    assert not monitor.must_write_again("a")
    assert resumption.unwritten(monitor, 0) == []


@pytest.mark.parametrize(("event", "named"), [("unwritten 30", []), ("unwritten x 30", ["x"])])
def test_the_verdict_names_the_work_that_could_not_write_and_its_failed_writes(event, named):
    turn = f"b failed x, {ALONE}, a begin x, a failed x, a failed x, a refused x, a {event}"
    result = judged(f"{WRITTEN}, {turn}, t stop", *named)
    assert result.startswith("unknown")
    assert 'the work on "x" had no write accepted from client a' in result
    assert "(2 writes failed, 1 refused)" in result


def test_a_turn_without_writes_is_reported_once_and_counts_each_write_once():
    turn = "a refused s1, a refused s2, a unwritten s1 30, a unwritten s2 30, a unwritten s* 30"
    events = f"a begin s1, a begin s2, {turn}, a end s1, a unwritten s1 1, {END}"
    reasons = exclusive.check(history_of(events, "s1", "s2", "s*")).reasons
    first, second = (it for it in reasons if "no write accepted" in it)
    assert first.startswith('the work on "s*" had')
    assert "(0 writes failed, 2 refused)" in first
    assert second.startswith('the work on "s1" had')


KILLED = "copy 2 had not exited 30 s after SIGTERM, and had to be killed"


@pytest.mark.parametrize(
    ("problem", "events", "headline"),
    [
        (KILLED, "a begin x", KILLED),
        (f"the machine stalled, which may be why {KILLED}", "a begin x", "a timeout"),
        ("another", "a begin x, a refused x, a unwritten x 30", 'the work on "x" had no write'),
        ("another", "a begin x, a unwritten x 30", "a timeout"),
    ],
)
def test_the_programs_own_fault_is_the_headline(problem, events, headline):
    history = history_of(f"{events}, {END}", "x")
    for text in ("a timeout", problem):
        history.add(Op("t", "problem", None, text, 0, 0, Outcome.OK))
    conclusion = exclusive.conclusion(exclusive.check(history).to_json())
    assert conclusion.startswith(f"The test was inconclusive: {headline}")


def test_the_verdict_explains_the_star_after_a_single_name():
    assert "A single name has a star" in judged(f"{TAKEOVER}, {END}")


def test_the_advice_for_a_leader_under_a_pattern_is_to_campaign_again():
    result = judged(f"{START}, a kill, a exit, {END}", "lead*", "shard")
    assert result.startswith("unknown")
    assert "must campaign again" in result
    assert "no more" not in result


def test_the_time_without_a_leader_ignores_other_work():
    history = history_of(f"{START}, a kill, a exit, a start, b begin lead, {END}", "lead")
    assert exclusive.check(history).figures["longest_without_leader_s"] == 2


def test_the_time_without_a_leader_is_not_given_if_the_leader_is_not_known():
    assert "longest_without_leader_s" not in exclusive.check(history_of(f"{START}, {END}")).figures


@pytest.mark.parametrize("named", [[], ["i*"]])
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
def test_silence_is_unknown_for_a_pattern_or_a_drained_queue(last, is_drained, ending, named):
    """Correct workers that have finished every item must not be told to campaign again."""
    result = judged(f"{ITEMS}, {last}, {ending}", *named)
    is_unknown = is_drained or bool(named)
    assert result.startswith("unknown" if is_unknown else "invalid")
    assert ("supply work for the whole run" in result) is is_unknown


def test_named_work_must_not_run_out():
    events = f"a begin x, a end x, a begin x, a kill, a exit, b begin x, b end x, {LONG_END}"
    assert judged(events).startswith("unknown")
    assert judged(events, "x").startswith("invalid")


def test_several_names_need_app_work_and_one_name_does_not():
    result = judged(f"{ITEMS}, {TAKEOVER}, {END}")
    assert result.startswith("unknown")
    assert 'several names, "lead", "shard" and "i*" (2 names)' in result
    assert judged(f"a begin x, a kill, a exit, b begin x, {END}").startswith("valid")
    assert judged(f"{TAKEOVER}, a begin shard, b effect shard").startswith("invalid")


def test_a_valid_verdict_lists_the_work_that_no_option_covered():
    events = f"{ITEMS}, {TAKEOVER}, {END}"
    result = judged(events, "lead")
    assert result.startswith("valid")
    assert 'on "shard" and "i*" (2 names), which was checked only for overlaps' in result
    assert "--app-work" not in judged(events, "lead", "s*", "i?")


@pytest.mark.parametrize(
    ("later", "named", "verdict", "text"),
    [
        ("b end i2, t healed, b begin i3", "i*", "valid", "the work resumed"),
        ("b end i2, t healed", "i*", "unknown", 'no copy had worked on "i*"'),
        ("c kill, c exit, b end i2, t healed", "i*", "unknown", 'no copy had worked on "i*"'),
        ("b end i2, t healed, b begin i3", "i2 i*", "unknown", 'no copy had worked on "i2"'),
        ("t healed, t overdue i* 30", "i*", "unknown", 'the work on "i*" must go on'),
        ("t healed", "item-*", "unknown", 'no copy reported work on "item-*"'),
        ("b begin i[3], t healed", "i[3]", "valid", "the work resumed"),
        ("c begin i*, c kill, c exit, t healed", "i*", "invalid", 'no copy had worked on "i*"'),
    ],
)
def test_a_pattern_needs_work_under_some_matching_name(later, named, verdict, text):
    """A name with wildcards that the program has reported is not a pattern."""
    events = f"c begin i0, c end i0, {ITEMS}, {TAKEOVER}, {later}, t stop"
    result = judged(events, "lead", *named.split())
    assert result.startswith(verdict)
    assert text in result


def service(items, shards=("shard-1", "shard-2"), later="t start"):
    """A run in which the shards and the leadership move to copy b, which then works on items."""
    moves = [", ".join(f"{copy} begin {name}" for name in (*shards, "plan")) for copy in ("a", "b")]
    done = ", ".join(f"b begin {name}, b end {name}" for name in items)
    return f"{moves[0]}, a kill, a exit, {moves[1]}, {done}, {later}, {END}"


@pytest.mark.parametrize(
    ("events", "proposed"),
    [
        (service(f"item-{n}" for n in range(500)), "plan* shard-1 shard-2 item-* shard-*"),
        (service(["migrate"], later="b end shard-1"), "plan* shard-*"),
        (service(["migrate"], later="b end shard-1, b begin shard-3"), "plan* shard-*"),
        (service(["migrate"], later="b kill, b exit"), "plan* shard-1 shard-2 shard-*"),
        (service(["migrate"], [], later="b end plan"), "plan*"),
        (service(["plan1", "plan2"], ["eu"]), "eu* pla[n] plan[0-9]*"),
        (service(["3fa85f64", "c9bf9e57"], []), "plan* [0-9]*"),
        (service(["a[\x1b-1", "a[\x1b-2"], ["x\x9b*"]), "plan* x?[*]* a[[]?-*"),
        (service(["once"], ["a-lead", "a-eu", "a-us"]), "a-eu* a-lead* a-us* plan*"),
        (service(["a-sweep", "a-sweep"], ["a-lead"]), "a-lead* a-sweep* plan*"),
        (service(["a-migrate"], ["a-lead"]), "a-lead* plan*"),
        (service(["a-migrate", "a-warm"], ["a-lead", "a-eu"]), "a-eu* a-lead* plan*"),
        (
            service(["to-ann", "to-eve"], ["to-bob"], "b terminate, b end to-bob, b exit"),
            "plan* to-*",
        ),
        (service(["to-ann", "to-eve", *["to-bob", "to-joe", "to-kim"] * 2], []), "plan* to-*"),
    ],
    ids=[
        *("stable", "removed", "rotating", "dead", "periodic", "prefix", "ids", "unprintable"),
        *("leader-and-shards", "leader-and-job", "leader-and-migration", "two-migrations"),
        *("item-ends-after-sigterm", "items-without-numbers"),
    ],
)
def test_the_proposal_names_permanent_work_and_has_patterns_for_the_rest(events, proposed):
    options = exclusive.check(history_of(events)).proposed_options
    assert options == [f"--app-work={it}" for it in proposed.split()]


@pytest.mark.parametrize(
    ("events", "proposed"),
    [
        ("a begin w1, b begin w2, a kill, a exit, a begin w1", "plan*"),
        ("a begin w1, b begin w2, a kill, a exit, a begin w3", "plan*"),
        ("a begin w1, b begin w2, b end w2, b begin w2, b end w2, a kill, a exit", "plan*"),
        ("a begin w1, b begin w2, b end w2, a kill, a exit", "plan* w*"),
        ("a kill, a exit, a begin w1, b begin w2", "plan* w*"),
        ("a begin w-a, b begin w-b, a kill, a exit, a begin w-a", "plan*"),
    ],
    ids=["numbers", "pids", "periodic", "queue", "no-fault", "words"],
)
def test_the_proposal_omits_names_that_belong_to_one_copy_each(events, proposed):
    """No copy takes such work over, so each fault that aimed at it would make the run unknown."""
    options = exclusive.check(history_of(f"a begin plan, {events}, b begin plan, {END}"))
    assert options.proposed_options == [f"--app-work={it}" for it in proposed.split()]


def begun(copy, names):
    return ", ".join(f"{copy} begin {name}" for name in names.split())


SHARDS = "shard-0 shard-1 shard-2 shard-3"
SWEEPS = "c begin sweep, c end sweep, c begin sweep, c end sweep"
KILL = "a kill, a exit"


@pytest.mark.parametrize(
    "events",
    [
        f"{begun('a', f'plan {SHARDS}')}, {KILL}, {begun('b', f'plan {SHARDS}')}, {SWEEPS}",
        (
            f"{begun('a', 'plan shard-3')}, {begun('b', 'shard-0 shard-1 shard-2')}, {KILL},"
            f" {begun('b', 'plan shard-3')}, {SWEEPS}"
        ),
        f"{begun('a', 'plan shard-3')}, {KILL}, {begun('b', f'plan {SHARDS}')}, {SWEEPS}",
        f"{begun('a', f'plan {SHARDS}')}, {KILL}, {begun('b', 'plan shard-3')}, {SWEEPS}",
        f"{begun('a', SHARDS)}, {KILL}, {begun('b', f'{SHARDS} plan')}, {SWEEPS}",
        f"{SWEEPS}, {begun('a', f'plan {SHARDS}')}, {KILL}, {begun('b', f'plan {SHARDS}')}",
        (
            f"{SWEEPS}, {begun('a', f'plan {SHARDS}')}, {KILL}, {begun('b', f'plan {SHARDS}')},"
            " b kill, b exit, c begin plan, c begin shard-3"
        ),
    ],
    ids=[
        "all-shards-move",
        "one-shard-moves",
        "shards-begin-after-the-first-fault",
        "run-ends-during-a-rebalance",
        "leader-begins-after-the-first-fault",
        "job-rests-after-the-last-fault",
        "leader-changes-twice",
    ],
)
def test_the_proposal_does_not_depend_on_the_timing_of_the_run(events):
    history = history_of(f"c begin item-1, c end item-1, {events}, c begin item-2, {END}")
    options = exclusive.check(history).proposed_options
    assert options == [f"--app-work={it}" for it in f"plan* sweep* {SHARDS} item-* shard-*".split()]


@pytest.mark.parametrize("names", ["acme", "acme globex", "zone lead", "shard-1 shard-2"])
@pytest.mark.parametrize("ending", [LONG_END, f"{ALONE}, a idle 30, t stop"])
def test_work_that_is_meant_to_end_is_not_invalid_with_the_proposal(names, ending):
    """The work lasts for the whole first run. In the second, it is withdrawn during a fault."""
    a, b = begun("a", names), begun("b", names)
    first = f"{a}, a kill, a exit, {b}, b begin once, b end once, {END}"
    options = exclusive.check(history_of(first)).proposed_options
    second = f"{a}, a kill, a exit, b begin once, {ending}"
    assert judged(second, *(it.partition("=")[2] for it in options)).startswith("unknown")
    assert judged(second, *names.split()).startswith("invalid")


def saved(directory, events, *named):
    history, path = history_of(events), directory / "a history.jsonl"
    meta = {"work": list(named), "command": Settings("app", app="true", app_work=named).command()}
    with Writer(path, History(model="app", meta=meta)) as writer:
        for op in history.ops:
            writer.op(op)
        writer.fault(Fault("app-kill", ["a"], 0, 1))
    return str(path)


@pytest.mark.parametrize(
    ("named", "status", "text"),
    [
        ([], 3, "several names"),
        (["lead"], 1, 'worked on "lead"'),
        (["\x1b[2J\x9b"], 3, "no copy reported work on"),
        ([7], 2, "meta.work: expected"),
    ],
)
def test_check_takes_the_names_from_the_history(tmp_path, capsys, named, status, text):
    events = f"{START}, b end shard, a begin shard, a kill, a exit, b begin shard, {END}"
    assert cli.main(["check", saved(tmp_path, events, *named), "--search-limit=9"]) == status
    output = "".join(capsys.readouterr())
    assert text in output
    assert output.replace("\n", "").isprintable()


def test_check_proposes_a_command_in_text_and_json(tmp_path, capsys):
    path = saved(tmp_path, service(["i$1", "i$2"], later="b begin i$3"))
    assert cli.main(["check", path, "--json"]) == 3
    result = json.loads(capsys.readouterr().out)
    assert cli.main(["check", path]) == 3
    assert f"\nrerun: {result['rerun']}\n" in capsys.readouterr().out
    assert " '--app-work=i$*' " in result["rerun"]
    options = [it for it in shlex.split(result["rerun"]) if it.startswith("--app-work")]
    assert cli.main(["check", path, *options]) == 0


def test_check_says_how_to_test_fencing(tmp_path, capsys):
    events = f"a begin x 1, a attempt x 1, a effect x 1, a kill, a exit, b begin x 2, {END}"
    assert cli.main(["check", saved(tmp_path, events)]) == 3
    assert "add app-pause to --faults" in capsys.readouterr().out


@pytest.mark.parametrize(
    "ending",
    [
        END,
        "t healed, a remove, a exit, c begin lead, t stop",
        f"a kill, a exit, c begin lead, c end shard, a start, a begin shard, {END}",
    ],
)
def test_check_needs_each_returned_copy_to_have_done_all_the_work(tmp_path, capsys, ending):
    """Copy a leads again, and copy c hides whether a would also take a shard."""
    events = f"{TAKEOVER}, b kill, b exit, a begin lead, c begin shard, {ending}"
    path = saved(tmp_path, events, "lead")
    assert cli.main(["check", path]) == 0
    assert cli.main(["check", path, "--app-work=lead", "--app-work=shard"]) == 3
    assert "all the work alone" in capsys.readouterr().out


@pytest.mark.parametrize("recorded", [[], ["shard"]])
@pytest.mark.parametrize(
    ("events", "gap"),
    [
        (f"{TAKEOVER}, b kill, b exit, c begin lead, c begin shard, {END}", "client a did not"),
        (f"{START}, b kill, b exit, a begin shard, {END}", "no app-kill struck"),
        (f"{START}, a kill, a exit, {END}", 'did not wait for work on "lead"'),
    ],
)
def test_check_does_not_judge_what_the_run_did_not_test(tmp_path, capsys, recorded, events, gap):
    """Each history can come from a correct program and from a broken one."""
    assert cli.main(["check", saved(tmp_path, events, *recorded), "--app-work=lead"]) == 3
    output = capsys.readouterr().out
    assert gap in output
    assert cli.parser().parse_args(shlex.split(output.splitlines()[-1])[2:]).app_work == ["lead"]


@pytest.mark.parametrize("shell", ["sh", "bash"])
def test_a_shell_reads_unprintable_words_of_the_command_unchanged(shell):
    app = "-a %s $x `y`! \"\n'\\\x1b7\u202e é"
    command = Settings("app", app=app).command()
    assert command.isprintable()
    words = subprocess.check_output([shell, "-c", f"printf '%s\\0' {command}"])
    assert app.encode() in words.split(b"\0")


def test_the_command_that_repeats_a_run_has_the_same_names():
    def settings_of(words):
        return cli.settings_of(cli.parser().parse_args(words), "app", ())

    names = ("-b $x", "a,'é'")
    settings = settings_of(["run", "--app=true", *(f"--app-work={it}" for it in names * 2)])
    assert settings.app_work == names
    assert settings_of(shlex.split(settings.command())[1:]).app_work == names
