"""Which killed jobs a run waits for, and what it says if they do not begin again."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest

from coord.model.work_queues import id_of
from jepsen_lite.app import faults
from jepsen_lite.app.lost_jobs import wait_begun_again

A = id_of("100-now-0000000001", SimpleNamespace(czxid=7))
B = id_of("005-at01800000000000-0000000002", SimpleNamespace(czxid=8))
TIMEOUT_S = 0.001


def report(reports, events):
    """Record events of the form COPY EVENT [NAME]."""
    for event in events.split(", "):
        reports.mark(*event.split())


def reasons_after(reports, events, *more):
    report(reports, events)
    asyncio.run(wait_begun_again(reports, TIMEOUT_S, *more))
    return reports.monitor.judgement.reasons


@pytest.mark.parametrize(
    ("events", "lost"),
    [
        (f"a begin item-{A}, a begin {B}.pdf, a kill, a exit", f'"item-{A}" and "{B}.pdf"'),
        (f"a begin {A}, a begin {B}, a remove, a exit, b begin {A}", f'"{B}"'),
        (f"a begin {A}, a working {A}, a terminate, a exit {A}", f'"{A}"'),
        (f"a begin {A}, a kill, a exit, b begin {A}, b kill, b exit", f'"{A}"'),
        (f"a begin {A}, a kill, a exit, b begin {A}0", f'"{A}"'),
        (f"a begin {A}, a begin get-{A}, a end get-{A}, a kill, a exit", f'"{A}"'),
    ],
)
def test_killed_jobs_that_do_not_begin_again_are_named(reports, events, lost):
    (reason,) = reasons_after(reports, events)
    assert reason.startswith(f"the work on {lost} was killed")


@pytest.mark.parametrize(
    "events",
    [
        f"a begin {A}, a kill, a exit, b begin {A}",
        f"a begin {A}, a pause, b begin {A}, b end {A}, a kill, a exit",
        f"a begin {A}-try1, a kill, a exit, b begin {A}-try2",
        *(f"a begin {A}, a {it} {A}, a kill, a exit" for it in ("attempt", "effect", "end")),
        f"a begin {A}, a attempt {A}, a failed {A}, a kill, a exit",
        f"a begin {A}, a begin put-{A}, a effect put-{A}, a kill, a exit",
        f"a begin {A}",
        "a begin item-17, a begin 100-now-1, a begin 2027-01-09-1, a kill, a exit",
        "a begin prices-2027-now-1-2, a kill, a exit",
    ],
)
def test_other_work_is_not_taken_for_a_lost_job(reports, events):
    assert reasons_after(reports, events) == []


def test_a_kill_aims_at_jobs_because_the_leader_may_have_none(reports):
    reports.monitor.named = ["lead", "item-*", "shard-*"]
    names = "lead", f"item-{A}", f"item-{B}", "shard-1", "shard-2"
    report(reports, ", ".join(f"a begin {name}" for name in names))
    assert faults.aims("app-kill", reports.monitor) == ["lead", "item-*"]
    assert faults.aims(faults.STANDBY, reports.monitor) == ["lead"]


def test_each_job_that_begins_again_renews_the_time_limit(reports, monkeypatch):
    returning = [A, B]

    async def wait_for_one_job(condition, _within_s):
        report(reports, f"b begin {returning.pop()}")
        return condition()

    monkeypatch.setattr(reports, "wait_until", wait_for_one_job)
    assert reasons_after(reports, f"a begin {A}, a begin {B}, a kill, a exit") == []
    assert returning == []


def test_a_job_of_a_removed_copy_is_awaited_although_its_exit_is_noticed_late(reports):
    async def wait():
        asyncio.get_running_loop().call_soon(report, reports, "a exit")
        await wait_begun_again(reports, 0.2)

    report(reports, f"a begin {A}, a remove, a kill")
    asyncio.run(wait())
    (reason,) = reports.monitor.judgement.reasons
    assert reason.startswith(f'the work on "{A}" was killed')


def test_a_stall_and_a_long_session_are_named_as_causes(reports, monkeypatch):
    async def stall(_condition, _within_s):
        reports.mark_stall("b", 2)
        return False

    monkeypatch.setattr(reports, "wait_until", stall)
    (reason,) = reasons_after(reports, f"a begin {A}, a kill, a exit", "the session is too long")
    assert reason.startswith("the machine stalled b for 2.0 s, which may be why")
    assert reason.endswith("; the session is too long")
