"""An application written against 0.5.0: ``python program_0_5.py HOSTS``. Do not adapt it.

It prints ``holding``, keeps a lock until ``/program_0_5/finish`` is created, and then prints
``done``. Both halves of the program end by SIGTERM.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import sys
from datetime import datetime

import coord_client
from coord_client import (
    ExclusiveWork,
    Group,
    LeaderElection,
    LiveConfig,
    Lock,
    NodeCache,
    RunRecord,
    ScheduledRun,
    Scheduler,
    Service,
    ServiceView,
    connect,
    sync,
)
from coord_client.discovery import drain, undrain
from coord_client.errors import NotLoadedError, OperationTimeoutError

HOSTS = f"{sys.argv[1]}/program_0_5"


async def _schedule(client):
    async def work(run):
        assert isinstance(run, ScheduledRun)
        assert isinstance(run.due, datetime)
        await client.transaction().add(run.guard()).put("/token", b"%d" % run.token).commit()

    scheduler = Scheduler(client, "/cron", every_s=1, identity="asyncio", max_runtime_s=60)
    running = asyncio.create_task(scheduler.run_forever(work))
    while not (done := [it for it in await scheduler.history() if it.status == "succeeded"]):
        assert not running.done()
        await asyncio.sleep(0.05)
    running.cancel()
    await asyncio.wait([running])
    assert isinstance(done[0], RunRecord)
    assert done[0].host == "asyncio"
    assert int((await client.get("/token")).data) > 0


async def _configuration(client):
    async with LiveConfig(client, "/config", default={"size": 0}) as config:
        first = await client.create("/config", b'{"size": 1}')
        await config.wait_for(first.stat.mzxid)
        await config.wait_loaded(timeout_s=60)
        assert config.is_loaded
        assert config.require() == {"size": 1}
    await client.set("/config", b"not JSON")
    assert (await client.get("/config", revision=first.stat.mzxid)).data == b'{"size": 1}'
    async with LiveConfig(client, "/config", default={"size": 0}) as config:
        assert not config.is_loaded
        with _raises(NotLoadedError):
            config.require()


async def _group(client):
    group, changed = Group(client, "/group"), asyncio.Event()
    async with group.view() as view:
        with _raises(OperationTimeoutError):
            await view.wait_changed(timeout_s=0.01)
        view.on_change(lambda _: changed.set())
        async with await group.join("one"):
            assert list(await view.wait_changed(timeout_s=60)) == ["one"]
            await changed.wait()
            assert not view.is_stale


async def _drain_an_address(client):
    async with (
        Service(client, "web", id="one", address="192.0.2.1", port=80),
        ServiceView(client, "web") as view,
    ):
        await drain(client, "web", "@192.0.2.1:80")
        await view.wait_for()
        assert "@192.0.2.1:80" in view.state.drained
        assert not view.state.available
        await undrain(client, "web", "@192.0.2.1:80")
        await view.wait_for()
        assert [each.id for each in view.state.available] == ["one"]


async def _elect():
    async with connect(HOSTS, session_timeout_s=60, takeover_s=5) as client:
        election = LeaderElection(client, "/election", "one")
        assert not election.is_leader
        async with election:
            assert election.is_leader


async def _asynchronous():
    async with connect(HOSTS, session_timeout_s=60) as client:
        parts = (_schedule, _configuration, _group, _drain_an_address)
        await asyncio.gather(_elect(), *(part(client) for part in parts))
        async with (
            await Lock(client, "/lock").acquire(timeout_s=60) as hold,
            NodeCache(client, "/finish") as finish,
        ):
            with ExclusiveWork("lock", hold.token) as work, work.effect():
                await client.transaction().add(hold.guard()).create("/guarded").commit()
            _report("holding")
            async for _ in finish.changes():
                if finish.node:
                    break
            signal.raise_signal(signal.SIGTERM)
            await asyncio.Event().wait()


def _blocking():
    os.environ["COORD_HOSTS"] = HOSTS
    coord_client.exit_on_sigterm(status=3)
    with sync.connect(session_timeout_s=60) as client:
        scheduler, held = client.scheduler("/cron", every_s=1, identity="blocking"), []

        def work(run):
            held.append(run.is_held)
            scheduler.cancel()

        scheduler.run_forever(work)
        assert held[0]
        assert {"asyncio", "blocking"} <= {each.host for each in scheduler.history()}
        with client.lock("/lock").acquire(timeout_s=60) as hold:
            assert hold.is_held
            signal.raise_signal(signal.SIGTERM)


@contextlib.contextmanager
def _raises(kind):
    with contextlib.suppress(kind):
        yield
        raise AssertionError(f"no {kind.__name__}")


def _exit_code(function):
    try:
        function()
    except SystemExit as stop:
        return stop.code
    return None


def _report(line):
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


if __name__ == "__main__":
    with sync.connect(sys.argv[1]) as unconfined:
        unconfined.create("/program_0_5")
    assert _exit_code(lambda: coord_client.run(_asynchronous(), sigterm_status=143)) == 143
    assert _exit_code(_blocking) == 3
    _report("done")
