"""``coord member promote`` waits for the observer; ``coord status`` marks a removed server."""

from __future__ import annotations

import pytest
from click.testing import CliRunner

from coord.cli.cluster import member, status
from coord.cli.common.ask import Answer
from coord.cli.root import root
from coord.model.errors import MembershipError
from tests.cli.monitor.reports import status_of


def _answers(*, is_up):
    """Server 1 is the only voter, and server 2 an observer."""
    statuses = [status_of(n, 2, down=() if is_up else (2,)) for n in ((1, 2) if is_up else (1,))]
    for fields in statuses:
        fields["members"][1]["role"] = "learner"
    return [Answer(f"n{it['node']}:2181", (it,)) for it in statuses]


@pytest.fixture
def run(monkeypatch):
    """Run a command against scripted answers, of which the last repeats."""

    def invoke(rounds, refusals, *arguments):
        async def gather(_target, _op, **__):
            return rounds.pop(0) if len(rounds) > 1 else rounds[0]

        async def send(*_request):
            if refusal := refusals.pop(0):
                raise MembershipError("refused").because(refusal)

        monkeypatch.setattr(status, "gather", gather)
        monkeypatch.setattr(member, "_send", send)
        monkeypatch.setattr(member, "_POLL_S", 0.01)
        return CliRunner().invoke(root, arguments, catch_exceptions=False)

    return invoke


def test_promote_waits_for_the_observer_to_connect_and_catch_up(run):
    """Right after `member add`, the observer may not be connected yet."""
    replies = ["learner_behind", None]

    done = run([_answers(is_up=False), _answers(is_up=True)], replies, "member", "promote", "2")

    assert (done.exit_code, done.stdout, replies) == (0, "promote 2: done\n", [])
    assert "down" not in done.stderr


def test_promote_names_the_cause_after_the_timeout(run):
    """A change that would lose the quorum is never sent."""
    done = run([_answers(is_up=False)], [], "member", "promote", "2", "--timeout", "0.1")

    assert done.exit_code == 1
    assert "not promoted within 0.1 s: it is not connected" in done.stderr


def _with_observer(**lag):
    """Servers 1 to 3 are voters, and server 4 is an observer with this lag."""
    statuses = [status_of(n, 4, lag=lag if n == 4 else {"is_caught_up": True}) for n in range(1, 5)]
    for fields in statuses:
        fields["members"][3]["role"] = "learner"
    return [Answer(f"n{it['node']}:2181", (it,)) for it in statuses]


def test_promote_waits_for_an_observer_that_is_a_few_entries_behind(run):
    """Promoting a stalled observer would overstate the cluster's fault tolerance."""
    stranded = _with_observer(entries=62, ms=40_000, still_ms=40_000)

    done = run([stranded], [None], "member", "promote", "4", "--timeout", "0.1")

    assert done.exit_code == 1
    assert "it is 62 entries behind" in done.stderr
    assert "has not advanced for 40.0 s" in done.stderr


def test_a_forced_promotion_shows_the_real_fault_tolerance(run):
    """The new voter is behind, so it must not count as ready."""
    done = run([_with_observer(entries=62)], [None], "member", "promote", "4", "--force")

    assert done.exit_code == 0
    assert "after: 4 voters, majority 3, 1 not ready: survives 0 further failures" in done.stderr


def test_promote_retries_if_the_leader_finds_the_observer_too_slow(run):
    """The leader allows less lag than the readiness check, so a burst of writes can cause this."""
    replies = ["too_few_alive", None]

    done = run([_answers(is_up=True)], replies, "member", "promote", "2")

    assert (done.exit_code, replies) == (0, [])


def test_status_shows_the_role_of_a_removed_server(run):
    """The server itself still reports that it is a follower."""
    answers = [Answer("n1", (status_of(1, 1),)), Answer("n2", (status_of(2, 2, applied=90),))]

    assert run([answers], [], "status").stdout.splitlines()[2].split()[:3] == ["2", "n2", "removed"]
