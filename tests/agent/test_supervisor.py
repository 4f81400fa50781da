"""Restarting, updating and replacing the agent's tasks."""

from __future__ import annotations

import asyncio
import contextlib
from types import SimpleNamespace

import pytest

from coord.agent import supervisor
from coord.agent.tasks import Report, Status, Task
from tests.support.polling import until

CLIENT = SimpleNamespace(failure=None)


async def _serve(_client, name, report):
    report("up", name)
    try:
        await asyncio.Event().wait()
    finally:
        await asyncio.sleep(0)
        report("down", name)


async def _linger(_client, may_stop, _report):
    try:
        await asyncio.Event().wait()
    finally:
        await may_stop.wait()


async def _adapt(_client, number, report):
    """Takes even numbers in place, and fails on 13."""
    seen = [number]

    def take(new):
        assert new != 13
        if new % 2 == 0:
            seen.append(new)
        return new % 2 == 0

    report.on_reload(take)
    report.on_status(lambda: Status("counting", str(seen)))
    await asyncio.Event().wait()


async def _crash(_client, _settings, _report):
    raise KeyError("bug")


@pytest.fixture
def events():
    """The events of all tasks."""
    return []


@pytest.fixture
async def tasks(events):
    """A supervisor, which is stopped after the test."""
    found = supervisor.Supervisor(lambda _: Report(events.append))
    yield found
    found.stop()
    await found.wait_stopped(CLIENT)


def _task(name, run=_serve, settings=None, claims=()):
    return supervisor.NamedTask(name, Task(run, settings or name, frozenset(claims)))


def _states(tasks):
    return [each.status.state for each in tasks.tasks]


async def test_only_changed_tasks_restart(tasks, events):
    """A replaced task has finished its cleanup before its successor starts."""
    tasks.apply(CLIENT, [_task("same"), _task("job", settings="old")])
    await until(lambda: len(events) == 2)

    counts = tasks.apply(CLIENT, [_task("job", settings="new"), _task("same")])
    assert counts == {"started": 1, "stopped": 1, "updated": 0, "unchanged": 1}
    await until(lambda: len(events) == 4)
    assert [(each.name, each.message) for each in events[2:]] == [("down", "old"), ("up", "new")]


async def test_a_new_task_waits_only_for_a_stopping_task_that_claims_the_same_resource(tasks):
    """A slow stop delays neither other tasks nor later reloads, and is still tracked after those
    reloads.
    """
    may_stop = asyncio.Event()
    tasks.apply(CLIENT, [_task("slow", _linger, may_stop, ["port 53"])])
    await until(lambda: _states(tasks) == ["running"])

    for heir in "first", "second":
        tasks.apply(CLIENT, [_task(heir, claims=["port 53"]), _task(f"beside {heir}")])
        await until(lambda: _states(tasks) == ["waiting", "running"])
    assert [each.status.state for each in tasks.stopping] == ["stopping"]

    may_stop.set()
    await until(lambda: _states(tasks) == ["running", "running"])


async def test_a_task_is_not_reported_as_stopping_while_an_internal_timeout_expires(tasks):
    states = []

    async def time_out(*_):
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(0):
                try:
                    await asyncio.Event().wait()
                finally:
                    states.extend(_states(tasks))

    tasks.apply(CLIENT, [_task("job", time_out)])
    await until(lambda: states)
    assert states == ["running"]


async def test_a_task_applies_new_settings_without_a_restart(tasks, events):
    """The task keeps its state. It is restarted only if its reload hook declines or raises."""
    for number, updated, seen in (1, 0, [1]), (2, 1, [1, 2]), (3, 0, [3]), (13, 0, [13]):
        assert tasks.apply(CLIENT, [_task("count", _adapt, number)])["updated"] == updated
        await until(lambda: _states(tasks) == ["counting"])
        assert tasks.tasks[0].status.summary == str(seen)
    assert [each.name for each in events] == ["updated", "update_failed"]
    assert tasks.apply(CLIENT, [_task("another", _adapt, 4)])["updated"] == 0


@pytest.mark.parametrize(("first", "second", "restarted"), [("ay", "bx", 2), ("axy", "b", 0)])
async def test_tasks_with_changed_claims_restart_only_if_they_swap_resources(
    tasks, first, second, restarted
):
    """Without a restart, two groups of virtual IPs that swap addresses would keep their old ones
    forever.
    """
    tasks.apply(CLIENT, [_task("a", _adapt, 2, "ax"), _task("b", _adapt, 2, "by")])
    await until(lambda: _states(tasks) == ["counting"] * 2)

    counts = tasks.apply(CLIENT, [_task("a", _adapt, 4, first), _task("b", _adapt, 4, second)])
    assert counts["started"] == restarted
    await until(lambda: _states(tasks) == ["counting"] * 2)


async def test_a_failing_task_is_restarted_with_backoff_and_others_keep_running(
    tasks, events, monkeypatch
):
    monkeypatch.setattr(supervisor, "RESTART_S", 0.001)
    tasks.apply(CLIENT, [_task("good"), _task("bad", _crash)])
    await until(lambda: len(events) >= 4)

    assert [each.fields.get("restart_s") for each in events[:4]] == [None, 0.001, 0.002, 0.004]
    assert "KeyError: 'bug'" in events[1].message
    assert "down" not in [each.name for each in events]
    assert [each.status.ok for each in tasks.tasks] == [True, False]
