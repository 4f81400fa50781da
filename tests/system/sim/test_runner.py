"""Tests of the simulator's tools: failure names, plan files, shrinking, statistics and ledgers.

A *plan* describes one simulated run. *Shrinking* simplifies a failing plan while it still fails. A
*ledger* is a file that records which seeds have been run.
"""

from __future__ import annotations

import json
import signal
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from tests.system.sim import campaign, keeping
from tests.system.sim.determinism import differing
from tests.system.sim.drawing import draw
from tests.system.sim.lines import Measured, share_of
from tests.system.sim.naming import names_in, signature
from tests.system.sim.nightly import Night, demand_figures
from tests.system.sim.plan import Fault, Plan, to_dict
from tests.system.sim.run import Result
from tests.system.sim.shrink import Shrinker
from tests.system.sim.tally import Tally
from tests.system.sim.workers import Endless, limited

KILLS = tuple(
    Fault(at_ms, "kill", "leader", "election", 500, at_ms) for at_ms in range(0, 3_000, 100)
)


def _fails_if(condition: Callable[[Plan], bool], name: str = "commit-monotonic") -> Shrinker:
    def run(plan: Plan) -> Result:
        problems = [f"InvariantViolation: {name}: 2 → 1"] if condition(plan) else []
        return Result(plan, problems)

    return Shrinker(run)


def test_findings_have_stable_names() -> None:
    """A failure is named after the violated invariant or checker rule, or ``progress`` if the
    cluster got stuck. The name omits details such as server ids and terms."""
    problems = [
        "InvariantViolation: one-vote-per-term: n1 voted for 2 and 3 in term 7",
        "revision_order/real-time: c1 …",
        "Stuck: no cluster to converge within 24 s",
    ]

    assert names_in(problems) == ("one-vote-per-term", "revision_order/real-time", "progress")
    assert signature(problems) == "one-vote-per-term"


def test_unexpected_exception_is_identified_by_its_type_and_location() -> None:
    problems = ["KeyError: 17", "at node.py:12", "at driver.py:40"]

    assert names_in(problems) == ()
    assert signature(problems) == "KeyError at driver.py:40"


def test_shrinking_keeps_only_what_matters() -> None:
    """If a failure needs two of a plan's thirty faults, shrinking keeps only those two. It also
    reduces the clients to one and resets the settings."""
    plan = replace(draw(5), faults=KILLS, clients=6)
    wanted = {700, 2_100}
    shrinker = _fails_if(lambda it: wanted <= {fault.at_ms for fault in it.faults})

    smallest = shrinker.shrink(plan)

    assert {fault.at_ms for fault in smallest.faults} == wanted
    assert all(not fault.phase for fault in smallest.faults)
    assert (smallest.clients, smallest.knobs) == (1, Plan(0).knobs)
    assert shrinker.runs < 200


def test_shrinking_keeps_the_knob_that_matters() -> None:
    """Shrinking resets settings one by one and keeps the one that the failure needs."""
    plan = draw(5)
    plan.knobs.max_inflight, plan.knobs.promotion_lag = 1, 20

    smallest = _fails_if(lambda it: it.knobs.max_inflight == 1).shrink(plan)

    assert smallest.knobs == replace(Plan(0).knobs, max_inflight=1)


def test_shrinking_rejects_a_smaller_plan_that_violates_a_different_rule() -> None:
    def run(plan: Plan) -> Result:
        name = "log-matching" if len(plan.faults) > 20 else "term-monotonic"
        return Result(plan, [f"InvariantViolation: {name}: …"])

    smallest = Shrinker(run).shrink(replace(Plan(1), faults=KILLS))

    assert len(smallest.faults) == 21


def test_shrinking_a_passing_plan_raises_value_error() -> None:
    with pytest.raises(ValueError, match="does not fail"):
        _fails_if(lambda _plan: False).shrink(Plan(1))


def test_shrinking_ends_with_its_budget() -> None:
    """When its budget of runs is spent, shrinking returns the smallest plan found so far."""
    shrinker = Shrinker(lambda plan: Result(plan, ["Stuck: …"]), runs_max=5)

    assert shrinker.shrink(draw(5)) != draw(5)
    assert shrinker.runs == 5


def test_failed_plan_is_saved_with_its_problem_and_can_be_loaded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(keeping, "FAILED", tmp_path / "failed")
    plan = replace(draw(7), faults=KILLS)

    path = keeping.keep(plan, "what was found")

    assert keeping.load(path) == [plan]
    assert json.loads(path.read_text())["found"] == "what was found"


def test_file_with_a_bare_plan_loads_as_a_list_of_one_plan(tmp_path: Path) -> None:
    path = tmp_path / "plan.json"
    path.write_text(json.dumps(to_dict(draw(3))))

    assert keeping.load(path) == [draw(3)]


@pytest.mark.parametrize("text", ["[]", "1", '{"plans": [{"no-such-field": 1}]}', "{"])
def test_a_bad_file_is_refused(tmp_path: Path, text: str) -> None:
    """A malformed plan file raises ValueError, whose message the command prints."""
    path = tmp_path / "plan.json"
    path.write_text(text)

    with pytest.raises(ValueError, match=r"."):
        keeping.load(path)


def test_report_of_a_generated_plan_ends_with_the_command_to_replay_its_seed() -> None:
    report = keeping.report(Result(draw(9), ["Stuck: …"]))

    assert report.endswith("python -m tests.system.sim --seed 9 --trace")


def test_report_of_a_modified_plan_ends_with_the_command_to_replay_its_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The plan cannot be regenerated from its seed, so it is saved."""
    monkeypatch.setattr(keeping, "FAILED", tmp_path)

    report = keeping.report(Result(replace(draw(9), clients=99), ["Stuck: …"]))

    (path,) = tmp_path.iterdir()
    assert report.endswith(f"python -m tests.system.sim --plan {path} --trace")


def test_tally_sums_operations_and_counts_runs_per_fault_and_situation() -> None:
    tally = Tally()
    tally.add(Result(draw(1), simulated_s=30, cpu_s=0.5, acknowledged=150, faults={"kill": 3}))
    tally.add(
        Result(draw(2), ["Stuck: …"], cpu_s=0.5, acknowledged=90, reached=Counter({"repeated": 7}))
    )

    summed = tally.as_dict()

    assert (summed["runs"], summed["failed"]) == (2, [2])
    assert (summed["acknowledged"], summed["fewest_acknowledged"]) == (240, 90)
    assert (summed["faults"], summed["situations"]["repeated"]) == ({"kill": 1}, 1)
    assert tally.pace == 30


def test_determinism_check_reports_seeds_with_a_different_or_missing_trace_hash() -> None:
    assert differing({1: "a", 2: "b"}, {1: "a", 2: "c", 3: "d"}) == [2, 3]


def _turn_in_circles() -> None:
    while True:
        pass


@pytest.mark.slow
def test_infinite_loop_is_interrupted_at_the_cpu_limit() -> None:
    with pytest.raises(Endless), limited(1):
        _turn_in_circles()


def test_run_limit_counts_cpu_time_and_not_wall_time() -> None:
    """A busy machine must not make a run fail."""
    wall = signal.getitimer(signal.ITIMER_REAL)[1], signal.getsignal(signal.SIGALRM)
    with limited(1):
        assert signal.getitimer(signal.ITIMER_PROF)[0] > 0
        assert (signal.getitimer(signal.ITIMER_REAL)[1], signal.getsignal(signal.SIGALRM)) == wall
    assert signal.getitimer(signal.ITIMER_PROF)[0] == 0


def test_campaign_resumes_after_the_highest_seed_in_its_ledger(tmp_path: Path) -> None:
    path = tmp_path / "ledger.jsonl"
    blocks = [
        {**Tally().as_dict(), "commit": "a" * 40, "first": at, "last": at + 9} for at in (20, 5)
    ]
    path.write_text("".join(f"{json.dumps(block)}\n" for block in blocks))

    assert campaign.read(path) == blocks
    assert campaign.next_seed(blocks) == 30
    assert campaign.next_seed(campaign.read(tmp_path / "none")) == campaign.FIRST_SEED


def test_ledger_records_seeds_only_if_the_git_commit_has_not_changed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "new" / "ledger.jsonl"
    monkeypatch.setattr(campaign, "commit", lambda: "a" * 40)

    block = campaign.record(path, "a" * 40, range(7, 10), Tally())
    with pytest.raises(campaign.Unclean):
        campaign.record(path, "b" * 40, range(10, 12), Tally())

    assert campaign.read(path) == [block]
    assert (block["first"], block["last"]) == (7, 9)


def test_ledger_summary_gives_totals_and_groups_runs_and_failures_by_commit() -> None:
    tally = Tally()
    tally.add(Result(draw(1), simulated_s=3_600, acknowledged=150))
    tally.add(Result(draw(2), ["Stuck: …"], simulated_s=3_600, acknowledged=50))
    blocks = [{**tally.as_dict(), "commit": name * 40, "first": 1, "last": 2} for name in "aab"]

    summed = campaign.summary(blocks)

    assert (summed["schedules"], summed["cluster_hours"], summed["acknowledged"]) == (6, 6.0, 600)
    assert summed["failed"] == {"a" * 12: [2, 2], "b" * 12: [2]}
    assert summed["commits"]["b" * 12]["schedules"] == 2


def test_line_coverage_is_computed_over_all_files_together() -> None:
    assert share_of([Measured("a", 30, [1, 2]), Measured("b", 10, [])]) == 95


def test_nightly_speed_is_reported_but_does_not_affect_the_verdict() -> None:
    verdicts = []
    for pace in (1, 600):
        night, tally = Night(), Tally()
        tally.add(Result(Plan(1), simulated_s=600.0, cpu_s=600 / pace))
        demand_figures(night, tally, 1)
        verdicts.append(night.short)
        assert f"{pace} simulated seconds per second of CPU" in tally.summary()

    assert verdicts[0] == verdicts[1]
