"""Cron schedules, the run history, and hosts that share a job."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import subprocess
import sys
import time
from dataclasses import replace
from datetime import datetime

import pytest

from coord.agent.cron import task
from coord.agent.tasks import Report
from coord.cli.agent.cron import parse_schedule
from coord.model.errors import ConfigError
from coord.model.znode import CreateMode
from coord_client import Scheduler, connect
from coord_client.recipes.scheduling.history import COUNT_MAX, History, RunRecord
from coord_client.recipes.scheduling.schedule import Schedule
from coord_client.recipes.scheduling.store import read_history
from tests.support.polling import HANG_AFTER_S, until

MINUTELY = Schedule.parse("* * * * *")
EVERY_SECOND = Schedule.parse("* * * * * *")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("expression", "start", "expected"),
    [
        ("30 2 * * *", "2030-03-30 12:00+01", ["03-31 03:00:00+02", "04-01 02:30:00+02"]),
        ("0,30 2,3 * * *", "2030-03-31 01:00+01", ["03-31 03:00:00+02", "03-31 03:30:00+02"]),
        ("30 2 * * *", "2030-10-26 12:00+02", ["10-27 02:30:00+02", "10-28 02:30:00+01"]),
        ("30 2 * * *", "2030-10-27 02:10+01", ["10-28 02:30:00+01"]),
        ("15 30 2 * * *", "2030-10-26 12:00+02", ["10-27 02:30:15+02", "10-28 02:30:15+01"]),
        ("@hourly", "2030-10-27 01:30+02", ["10-27 02:00:00+02", "10-27 02:00:00+01"]),
    ],
)
def test_schedules_across_daylight_saving_time_changes(expression, start, expected):
    """A fixed time runs once on the day of a clock change; a wildcard follows real time."""
    schedule = Schedule.parse(expression, "Europe/Paris")
    begin = datetime.fromisoformat(start).timestamp()
    times = list(itertools.islice(schedule.after(begin), len(expected)))

    assert [schedule.show(each)[5:-3] for each in times] == expected
    # Hosts ask from different moments, and must agree.
    for now in range(int(begin), times[-1] + 1, 599):
        assert schedule.latest(begin, now) == max((t for t in times if t <= now), default=None)


@pytest.mark.parametrize(
    ("expression", "zone", "message"),
    [
        ("* * *", "UTC", "expected MINUTE"),
        ("CRON_TZ=Etc/UTC 0 * * * *", "UTC", "timezone option"),
        ("0 9 * * sat-sun", "UTC", "must ascend"),
        ("30 3 * * * root", "UTC", "without a user name"),
        ("@every 0s", "UTC", "from 1s to 366d"),
        ("@every 1.5s", "UTC", "a whole number"),
        ("@reboot", "UTC", "expected MINUTE"),
        ("61 * * * *", "UTC", "bad minute"),
        ("61 * * * * *", "UTC", "bad second"),
        ("0 0 30 2 *", "UTC", "bad day-of-month"),
        ("0 0 */30 2 MON#2", "UTC", "no date matches"),
        ("@daily", "Mars/Olympus", "--timezone"),
        ("@daily", "Europe", "--timezone"),
    ],
)
def test_invalid_schedules(expression, zone, message):
    """The error says which part is wrong."""
    with pytest.raises(ConfigError, match=message):
        parse_schedule(expression, zone)


def test_only_the_latest_run_starts_after_a_gap():
    """Earlier runs share one "missed" entry. The latest is missed too if it exceeds the maximum
    delay.
    """
    history = History(last=60)

    assert history.plan(MINUTELY, 119, 30, is_blocked=False) == []
    assert history.plan(MINUTELY, 120, 30, is_blocked=True) == [RunRecord(120, "skipped")]
    assert history.plan(MINUTELY, 310, 600, is_blocked=False) == [
        RunRecord(120, "missed", until=240, count=3),
        RunRecord(300, "running"),
    ]
    assert history.plan(MINUTELY, 340, 30, is_blocked=False) == [
        RunRecord(120, "missed", until=300, count=4)
    ]
    assert history.missed(EVERY_SECOND, 10**9) == RunRecord(
        61, "missed", until=10**9, count=COUNT_MAX, count_is_exact=False
    )


def test_times_before_a_schedule_change_are_not_reported_as_missed():
    history = History(last=60).adopt(MINUTELY, since=1_000)

    assert history.plan(MINUTELY, 1_020, 30, is_blocked=False) == [RunRecord(1_020, "running")]


def test_history_is_bounded():
    """Old entries are dropped, except for active runs. Consecutive skips share an entry."""
    runs = [
        RunRecord(1, "running"),
        RunRecord(2, "failed"),
        RunRecord(3, "failed"),
        RunRecord(4, "skipped"),
    ]
    history = History().add([*runs, RunRecord(5, "skipped")], keep=2)

    assert history.runs == (runs[0], runs[2], RunRecord(4, "skipped", until=5, count=2))
    assert history.last == 5
    assert History.decode(history.encode(), "/h") == history
    assert history.mark_lost({1}) == history
    assert history.mark_lost(set()).runs[0].status == "lost"


@contextlib.asynccontextmanager
async def _host(
    cluster, script, name="h", skew_s=0, schedule=EVERY_SECOND, stop_timeout_s=30, **options
):
    settings = task.CronSettings(schedule, "/job", ("sh", "-c", script), name, **options)
    events = []
    async with connect(cluster.hosts, client_name=name, stop_timeout_s=stop_timeout_s) as client:
        report = Report(events.append)
        running = asyncio.create_task(
            task.run(client, settings, report, lambda: time.time() + skew_s)
        )
        try:
            yield events
        finally:
            running.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await running


def _named(events, name):
    return [each.fields for each in events if each.name == name]


async def _runs(cluster):
    async with connect(cluster.hosts) as client:
        return (await read_history(client, "/job")).runs


@pytest.mark.slow
async def test_each_run_starts_once(coord_cluster, tmp_path):
    """Hosts with different clocks share the runs, also through a failover."""
    log = tmp_path / "log"
    log.touch()
    script = f"echo $COORD_SCHEDULED >>{log}"
    async with (
        _host(coord_cluster, script, "a", allow_overlap=True),
        _host(coord_cluster, script, "b", allow_overlap=True),
        _host(coord_cluster, script, "c", skew_s=-0.5, allow_overlap=True),
    ):
        await until(log.read_text)
        coord_cluster.kill_leader()
        await until(lambda: len(log.read_text().split()) >= 3)

    started, runs = log.read_text().split(), await _runs(coord_cluster)
    assert len(started) == len(set(started))
    assert (
        sum(run.count for run in runs)
        == (runs[-1].until or runs[-1].scheduled) - runs[0].scheduled + 1
    )


async def test_a_host_whose_clock_is_far_ahead_claims_no_run(coord_cluster):
    """Otherwise the host would take a future run and suppress all runs before it."""
    yearly = Schedule.parse("@yearly")
    async with _host(coord_cluster, "true", skew_s=400 * 86_400, schedule=yearly) as events:
        await until(lambda: _named(events, "scheduled"))

    assert [each.name for each in events] == ["clock_skew", "scheduled"]
    assert events[1].fields["next"] == next(yearly.after(time.time()))


@pytest.mark.slow
async def test_an_active_run_blocks_the_next_and_is_stopped_when_the_session_expires(coord_cluster):
    async with _host(coord_cluster, "exec sleep 300") as events:
        await until(lambda: _named(events, "run_skipped"))
        assert len(_named(events, "run_started")) == 1
        coord_cluster.expire_all()
        await until(lambda: _named(events, "run_stopped"))

    first = (await _runs(coord_cluster))[0]
    assert (first.status, first.detail) == ("stopped", "the session was lost or about to expire")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("script", "options", "status", "code"),
    [("exit 3", {}, "failed", 3), ("exec sleep 300", {"max_runtime_s": 0.1}, "timed_out", None)],
)
async def test_results_are_recorded(coord_cluster, script, options, status, code):
    """The history has the host, the outcome and the duration."""
    async with _host(coord_cluster, script, **options) as events:
        await until(lambda: _named(events, f"run_{status}"))

    run = next(each for each in await _runs(coord_cluster) if each.host)
    assert (run.host, run.status, run.exit_code) == ("h", status, code)
    assert run.duration_s > 0


@pytest.mark.slow
async def test_a_command_has_its_whole_grace_period_before_it_is_abandoned(coord_cluster, tmp_path):
    """The stop timeout starts at SIGKILL, not at SIGTERM."""
    ready, yearly = tmp_path / "ready", Schedule.parse("@yearly")
    options = {"max_runtime_s": 2, "grace_s": 6, "stop_timeout_s": 5, "allow_overlap": True}
    script = f"trap '' TERM; touch {ready}; sleep 300"
    async with (
        _host(coord_cluster, script, schedule=yearly, **options) as events,
        connect(coord_cluster.hosts) as client,
    ):
        await Scheduler(client, "/job", cron="@yearly").run_now(HANG_AFTER_S)
        await until(lambda: _named(events, "run_timed_out"))

    assert ready.exists()
    assert not _named(events, "run_abandoned")


@pytest.mark.slow
async def test_run_now_from_the_command_line(coord_cluster):
    """The output names the host that started the run, or explains why no run started."""

    async def run_now(*options):
        command = ("-m", "coord", "cron", "--hosts", coord_cluster.hosts, "--run-now", "/job")
        process = await asyncio.create_subprocess_exec(
            sys.executable, *command, *options, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
        )
        return (await process.communicate())[0].decode(), process.returncode

    text, status = await run_now()
    assert status
    assert "there is no cron job at /job" in text
    async with _host(coord_cluster, "true", schedule=Schedule.parse("@yearly")) as events:
        await until(lambda: _named(events, "scheduled"))
        assert await run_now() == ("Started a run of /job on h.\n", 0)
        run = json.loads((await run_now("--json"))[0])
        assert (run["host"], run["is_manual"]) == ("h", True)
        await until(lambda: len(_named(events, "run_succeeded")) == 2)
    text, status = await run_now("--timeout", "3")
    assert status
    assert "no process started a run of /job within 3 s" in text
    assert "coord status" not in text


async def test_a_leftover_run_claim_of_the_same_session_is_deleted(coord_cluster):
    """A claim that was applied but not acknowledged would last as long as the session."""
    events = []
    async with connect(coord_cluster.hosts) as client:
        await client.create("/job", b"coord recipe cron")
        await client.create("/job/run-1", mode=CreateMode.EPHEMERAL)
        settings = task.CronSettings(Schedule.parse("@yearly"), "/job", ("true",), "h")
        running = asyncio.create_task(task.run(client, settings, Report(events.append)))
        await until(lambda: _named(events, "scheduled"))
        running.cancel()
        await asyncio.wait([running])

        assert await client.children("/job") == ["clock", "history"]


async def test_a_path_with_other_data_is_refused(coord_cluster):
    """A mistyped path must not destroy data."""
    async with connect(coord_cluster.hosts) as client:
        await client.create("/job", b"mine")
        settings = task.CronSettings(MINUTELY, "/job", ("true",), "h")
        with pytest.raises(ConfigError, match="/job holds other data"):
            await task.run(client, settings, Report(print))

        assert (await client.get("/job")).data == b"mine"


@pytest.mark.slow
async def test_a_reload_lets_the_active_run_finish(coord_cluster, tmp_path):
    """The new schedule and command apply to later runs."""
    events, go = [], tmp_path / "go"
    report = Report(events.append)
    script = f"until test -e {go}; do sleep 0.02; done"
    old = task.CronSettings(EVERY_SECOND, "/job", ("sh", "-c", script), "h")
    async with connect(coord_cluster.hosts) as client:
        running = asyncio.create_task(task.run(client, old, report))
        await until(lambda: any(each.name == "run_started" for each in events))
        assert report.hooks.status().state == "running"
        assert not report.hooks.reload(replace(old, path="/other"))
        schedule = Schedule.parse("0-59 * * * * *")
        assert report.hooks.reload(replace(old, command=("false",), schedule=schedule))
        await until(lambda: any(each.name == "schedule_changed" for each in events))
        go.touch()
        await until(lambda: any(each.name == "run_failed" for each in events))
        running.cancel()
        await asyncio.wait([running])
    ends = [each.name for each in events if each.name in {"run_succeeded", "run_stopped"}]
    assert ends[0] == "run_succeeded"


def _jumped(now):
    """The history of a minutely job after all clocks were 60 days ahead for one run."""
    history = History(MINUTELY.expression, MINUTELY.timezone).add(
        [RunRecord(now - 60, "succeeded")], 50
    )
    ahead = history.plan(MINUTELY, now + 60 * 86_400, 60, is_blocked=False)
    return history.add([ahead[0], replace(ahead[1], status="succeeded")], 50)


def test_runs_resume_after_a_jump_ahead_but_do_not_repeat_after_a_jump_back():
    """Only a jump ahead leaves the present inside a gap of missed runs."""
    history = _jumped(6_000)

    resumed = history.rewind(MINUTELY, 6_030)

    assert resumed.plan(MINUTELY, 6_061, 60, is_blocked=False) == [RunRecord(6_060, "running")]
    assert resumed.runs == (RunRecord(5_940, "succeeded"),)
    assert history.rewind(MINUTELY, 3_000) == history


@pytest.mark.slow
async def test_a_host_resumes_a_job_whose_history_is_in_the_future(coord_cluster):
    """Otherwise the job would not run for 60 days after a clock jump."""
    now = int(time.time())
    gap = RunRecord(now - 5, "missed", until=now + 60 * 86_400, count=COUNT_MAX)
    history = History(EVERY_SECOND.expression, EVERY_SECOND.timezone).add([gap], 50)
    async with _host(coord_cluster, "true") as events:
        await until(lambda: _named(events, "scheduled"))
    async with connect(coord_cluster.hosts) as client:
        await client.set("/job/history", history.encode())

    async with _host(coord_cluster, "true") as events:
        await until(lambda: _named(events, "run_succeeded"))

    assert len(_named(events, "clock_jump")) == 1
