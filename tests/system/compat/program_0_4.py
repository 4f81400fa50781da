"""An application written against 0.4.0: ``python program_0_4.py HOSTS``. Do not adapt it.

It prints ``holding``, keeps a lock and a membership until ``/program_0_4/finish`` is created, and
then prints ``done``. Both halves of the program end by SIGTERM. Its only change is the upgrade
step that keeps the exit status 0.
"""

from __future__ import annotations

import asyncio
import signal
import sys

import coord_client
from coord_client import Admin, Group, Guard, Lock, Membership, NodeCache, Stat, connect, sync

HOSTS = f"{sys.argv[1]}/program_0_4"


async def _put(client, guard):
    for version, data in enumerate((b"first", b"second")):
        transaction = client.transaction().add(guard).put("/a/b", data, make_parents=True)
        stat = (await transaction.commit())[-1]
        assert isinstance(stat, Stat)
        assert stat.version == version


async def _asynchronous():
    async with (
        connect(HOSTS, session_timeout_s=60) as client,
        Lock(client, "/lock") as hold,
        await Group(client, "/group").join("one") as membership,
        NodeCache(client, "/finish") as finish,
    ):
        assert isinstance(client.admin, Admin)
        assert isinstance(membership, Membership)
        assert isinstance(hold.guard(), Guard)
        await _put(client, hold.guard())
        assert not await hold.wait_lost(margin_s=0, timeout_s=0)
        _report("holding")
        async for _ in finish.changes():
            if finish.node:
                break
        signal.raise_signal(signal.SIGTERM)
        await asyncio.Event().wait()


def _blocking():
    coord_client.exit_on_sigterm(status=0)
    with sync.connect(HOSTS, session_timeout_s=60) as client:
        assert client.children("/group") == []
        with client.lock("/lock") as hold:
            client.transaction().add(hold.guard()).put("/a/b", b"third").commit()
            assert client.get("/a/b").data == b"third"
            signal.raise_signal(signal.SIGTERM)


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
        unconfined.create("/program_0_4")
    assert _exit_code(lambda: coord_client.run(_asynchronous(), sigterm_status=0)) == 0
    assert _exit_code(_blocking) == 0
    _report("done")
