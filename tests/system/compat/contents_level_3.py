"""Writes and checks what 0.3.0 added: dropped history, the backup grant, lock waiters, Kerberos
users and recipe records."""

from __future__ import annotations

import asyncio
import contextlib
import os
from unittest import mock

import pytest

from coord_client import WorkQueue, connect, errors
from tests.support.realm import REALM, SERVICE, Realm
from tests.system.compat import waiters

PRINCIPAL = "hbase/node1"


async def fill(server, root, source):
    """Add to the result of ``contents.fill``. Returns the argument for ``check``."""
    await asyncio.to_thread(source.output, waiters.__file__, server.client, f"{root}/passed")
    async with server.superuser("writer") as client:
        name = f"backups-{root[1:]}"
        await client.admin.add_role(name, {"/": "backup"})
        await client.admin.add_user(name, password="secret", roles=[name])
        queue = WorkQueue(client, f"{root}/failed", max_attempts=2, backoff_s=0)
        for data, attempts in ((b"dead", 2), (b"tried", 1)):
            await queue.put(data)
            for _ in range(attempts):
                with pytest.raises(ZeroDivisionError):
                    async with await queue.get():
                        raise ZeroDivisionError
        # Most of the history stays, so that it can be compared.
        return {"history floor": await client.admin.drop_history(await client.sync() // 8)}


async def check(server, root, recorded):
    """Check the state from ``fill`` that reads do not show. Modifies the subtree."""
    async with server.superuser() as client:
        assert await client.admin.drop_history(1) >= recorded["history floor"]
        queue = WorkQueue(client, f"{root}/failed")
        assert [(it.data, it.attempts) for it in await queue.dead_letters()] == [(b"dead", 2)]
        async with await queue.get_nowait() as job:
            assert (job.data, job.attempt) == (b"tried", 2)
    async with connect(server.client, auth=[("digest", f"backups-{root[1:]}:secret")]) as client:
        with pytest.raises(errors.NoAuthError):
            await client.get(root)
        with pytest.raises(errors.CompactedError):  # The request is allowed.
            await client.admin.backup_read(bytes(32), 0)


async def check_waiter(server, root):
    """The stored waiter is granted the lock on release, although its client is gone."""
    lock = f"{root}/passed"
    async with server.superuser() as client:
        assert (await client.get(f"{lock}/holder")).data == b"granted"
        first = min(set(await client.children(lock)) - {"holder"})
        await client.transaction().delete(f"{lock}/holder").delete(f"{lock}/{first}").commit()
        assert (await client.get(f"{lock}/holder")).data == b"waiting"


@contextlib.contextmanager
def running_realm(directory):
    """Yields a realm that knows ``PRINCIPAL``, and the settings of a server in it."""
    directory.mkdir()
    realm = Realm(directory)
    with mock.patch.dict(os.environ, realm.environment):
        realm.create()
        for name in (SERVICE, PRINCIPAL):
            realm.add(name)
        realm.start()
        try:
            yield realm, {"COORD_AUTH_KEYTAB": str(realm.keytab(SERVICE))}
        finally:
            realm.stop()


async def add_principal(server):
    """Make ``PRINCIPAL`` a user with a role, a password and the Kerberos opt-in of 0.4.0."""
    async with server.superuser() as client:
        await client.create("/kerberos")
        await client.admin.add_role("principals", {"/kerberos": "write"})
        name = f"{PRINCIPAL}@{REALM}"
        await client.admin.add_user(name, password="secret", roles=["principals"], kerberos=True)


async def write_as_principal(server, realm):
    """One write that the role allows, and one that it denies."""
    hosts = f"localhost:{server.address[1]}"
    async with connect(hosts, auth=realm.auth(PRINCIPAL)) as client:
        await client.set("/kerberos", b"granted")
        with pytest.raises(errors.NoAuthError):
            await client.create("/denied")
