"""A light, steady load over all three protocols. The amount of data that it keeps is constant."""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import suppress
from itertools import count

import aiohttp
from kazoo.exceptions import KazooException

from coord.model import errors
from coord.model.events import ChangeKind
from coord_client import CreateMode, Lock, connect
from jepsen_lite.clients.store import StoreError
from jepsen_lite.clients.wire import KazooStore
from tests.system.soak.judge import Ledger

LEDGER, EPHEMERALS, COUNTER = "/soak/ledger", "/soak/ephemerals", "/soak/counter"
LEDGER_ZNODES = 600
"""About half a minute of writes, so each is audited several times and across faults."""
OUTAGES = (
    *(errors.ConnectionLostError, errors.OperationTimeoutError, errors.SessionExpiredError),
    *(errors.NotReadyError, errors.NotLeaderError, errors.OverloadedError),
    *(errors.ResultUnknownError, errors.GuardError, errors.TransactionError),
    *(StoreError, KazooException, aiohttp.ClientError, TimeoutError),
)
"""What a fault may cause. Any other error ends the run."""


async def read_tree(client, path):
    """The value and stat of each znode under ``path``, read linearizably."""
    listing, stream = await client.list_and_watch(path)
    async with stream:
        return {node.path: (node.data, node.stat) for node in listing.nodes}


class WatchingKazoo(KazooStore):
    """A ZooKeeper session that also sets watches."""

    async def watch(self, path):
        """Set a one-shot watch."""
        await self._ask(self._client.exists_async(path, lambda _event: None))


class Load:
    """Each kind of client runs in rounds. A round opens its own sessions and connections."""

    def __init__(self, cluster, dice):
        self.ledger = Ledger()
        self.rounds, self.interrupted = Counter(), Counter()
        self.mirror = {}
        """The ledger's znodes according to one watch that lasts for the whole run."""
        self.tokens = []
        """(revision, fencing token) of each write made under the lock."""
        self.is_stopping = False
        self._cluster, self._dice, self._numbers = cluster, dice, count()

    async def prepare(self, client):
        """Create the parent znodes."""
        for path in (LEDGER, EPHEMERALS, COUNTER):
            await client.create(path, make_parents=True)

    async def run(self):
        """Until ``is_stopping`` is set."""
        kinds = (self.native, self.zookeeper, self.http, self.session, self.lock, self.lock)
        async with asyncio.TaskGroup() as tasks:
            for kind in (*kinds, self.audit):
                tasks.create_task(self._repeat(kind))

    async def _repeat(self, kind):
        self.rounds[kind.__name__] += 0
        while not self.is_stopping:
            try:
                await kind()
                self.rounds[kind.__name__] += 1
            except OUTAGES:
                self.interrupted[kind.__name__] += 1
            await asyncio.sleep(0.5)

    def _connect(self):
        return connect(self._cluster.hosts, session_timeout_s=4, request_timeout_s=5)

    def _name(self, parent):
        return f"{parent}/{next(self._numbers)}"

    async def _write(self, create, times, pause_s):
        for _ in range(times):
            path = self._name(LEDGER)
            # A few values are large enough to be stored outside their record.
            value = self._dice.randbytes(5_000 if self._dice.random() < 0.01 else 100)
            await create(path, value)
            self.ledger.created(path, value)
            await asyncio.sleep(pause_s)

    async def native(self):
        """Writes with coord's client."""
        async with self._connect() as client:
            await self._write(client.create, 50, 0.08)

    async def zookeeper(self):
        """Writes, an ephemeral znode, and watches that do and do not fire, with kazoo."""
        store = WatchingKazoo(
            self._cluster.hosts, 0, barrier="sync", session_timeout_s=4, request_timeout_s=5
        )
        try:
            await store.open()
            await store.create(self._name(EPHEMERALS), ephemeral=True)
            await store.watch(COUNTER)
            await store.watch(self._name("/soak/never"))
            await self._write(store.create, 20, 0.15)
        finally:
            await store.close()

    async def http(self):
        """Writes, a watch and metrics over HTTP, and a session that is left to expire."""
        server = self._dice.choice(list(self._cluster.servers.values()))
        async with aiohttp.ClientSession(
            f"http://{server.http}", raise_for_status=True, timeout=aiohttp.ClientTimeout(10)
        ) as web:

            async def call(method, path, **options):
                async with web.request(method, path, **options) as response:
                    return await response.read() if method == "GET" else await response.json()

            session = await call("POST", "/v1/sessions", json={"timeout_ms": 2_000})
            path, headers = self._name(EPHEMERALS), {"Coord-Session": session["handle"]}
            await call("POST", f"/v1/nodes{path}", json={"mode": "ephemeral"}, headers=headers)
            await call("GET", "/metrics")
            async with web.get(f"/v1/watch{COUNTER}") as events:
                await events.content.readline()
                await self._write(
                    lambda path, value: call("PUT", f"/v1/nodes{path}?create=true", data=value),
                    10,
                    0.25,
                )

    async def session(self):
        """A short session with an ephemeral znode, a TTL znode and a watch."""
        async with self._connect() as client, client.watch(EPHEMERALS, recursive=True):
            await client.create(self._name(EPHEMERALS), mode=CreateMode.EPHEMERAL)
            await client.create(self._name(EPHEMERALS), mode=CreateMode.PERSISTENT_TTL, ttl_s=1)
            await client.children(EPHEMERALS)

    async def lock(self):
        """Guarded writes under a contended lock."""
        async with self._connect() as client:
            for _ in range(5):
                async with asyncio.timeout(10), Lock(client, "/soak/lock") as hold:
                    txn = client.transaction()
                    txn.add(hold.guard())
                    txn.set(COUNTER, b"%d" % hold.token)
                    self.tokens.append(((await txn.commit())[-1].mzxid, hold.token))
                    await asyncio.sleep(0.3)

    async def audit(self):
        """Check the ledger, then delete its oldest znodes and those of unacknowledged creates."""
        ledger = self.ledger
        async with self._connect() as client:
            found = await self.check_ledger(client)
            surplus = sorted(found, key=lambda path: int(path.rpartition("/")[2]))[:-LEDGER_ZNODES]
            for path in surplus:
                ledger.present.pop(path, None)
                with suppress(errors.NoNodeError):  # An earlier delete was in doubt.
                    await client.delete(path)
                ledger.deleted.add(path)
        await asyncio.sleep(4)

    async def check_ledger(self, client):
        """Compare the ledger with the tree, and return its znodes."""
        expected = self.ledger.expected()
        tree = await read_tree(client, LEDGER)
        found = {path: data for path, (data, _) in tree.items() if path != LEDGER}
        self.ledger.audit(expected, found)
        return found

    async def watch(self, client):
        """Maintain ``mirror`` until cancelled."""
        _, stream = await client.list_and_watch(LEDGER)
        async with stream:
            async for batch in stream:
                if batch.listing is not None:
                    self.mirror = {it.path: it.data for it in batch.listing if it.path != LEDGER}
                for change in batch.changes:
                    if change.kind is ChangeKind.DELETED:
                        self.mirror.pop(change.path, None)
                    elif change.path != LEDGER:
                        self.mirror[change.path] = change.data
