"""Restarting and replacing the agent's tasks."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

from coord.agent import supervisor
from coord.agent.tasks import Report, Task
from tests.polling import until


async def _serve(_client, name, report):
    report("up", name)
    try:
        await asyncio.Event().wait()
    finally:
        await asyncio.sleep(0)
        report("down", name)


async def _crash(_client, _settings, _report):
    raise KeyError("bug")


def _supervisor(events):
    return supervisor.Supervisor(SimpleNamespace(failure=None), lambda _: Report(events.append))


def _tasks(*names):
    return [supervisor.NamedTask(name, Task(_serve, name)) for name in names]


async def test_only_changed_tasks_restart():
    """A replaced task has finished its cleanup before its successor starts."""
    events = []
    tasks = _supervisor(events)
    await tasks.apply(_tasks("same", "old"))
    await until(lambda: len(events) == 2)

    assert await tasks.apply(_tasks("new", "same")) == {"started": 1, "stopped": 1, "unchanged": 1}
    await until(lambda: len(events) == 4)
    assert [(each.name, each.message) for each in events[2:]] == [("down", "old"), ("up", "new")]
    await tasks.apply([])


async def test_a_failing_task_is_restarted_alone(monkeypatch):
    """The delay doubles, and the other task never notices."""
    monkeypatch.setattr(supervisor, "RESTART_S", 0.001)
    events = []
    tasks = _supervisor(events)
    await tasks.apply([*_tasks("good"), supervisor.NamedTask("bad", Task(_crash, None))])
    await until(lambda: len(events) >= 4)

    assert [each.fields.get("restart_s") for each in events[:4]] == [None, 0.001, 0.002, 0.004]
    assert "KeyError: 'bug'" in events[1].message
    assert "down" not in [each.name for each in events]
    await tasks.apply([])
