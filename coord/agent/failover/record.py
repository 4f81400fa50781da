"""The znode that names the host on which a resource may be active.

A leader writes it before starting the resource and deletes it after stopping it. It is persistent,
so it remains for the next leader to find if the stop was not confirmed.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import math
import os
import socket
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

from coord.model import inherit_rules
from coord.model.acl import READ, WRITE, Acl
from coord.model.errors import NoNodeError, TransactionError
from coord.model.paths import join

if TYPE_CHECKING:
    from coord_client import Client
    from coord_client.recipes import Hold

SHARED: Final = (Acl(READ | WRITE, inherit_rules.SCHEME, inherit_rules.CREATORS),)
"""Lets every participant set a znode, although an election needs no WRITE on its path."""
NAME: Final = "active"


@dataclass(frozen=True, slots=True)
class Record:
    identity: str
    """The leader's identity. The default, ``HOST:PID``, is shortened to ``HOST``."""
    host: str
    instance: str
    """A hash of the machine, its network namespace and ``Resource.key``. Recreating the namespace
    can change the hash."""
    token: int = 0
    stop_failed: bool = False
    machine: str = ""
    """Like ``instance``, but without the namespace. It also omits the key if :meth:`local` got
    ``any_resource``. A stored record may lack this field."""
    revision: int = 0
    """The znode's mzxid. It is not part of the data."""

    @classmethod
    def local(cls, identity: str, resource_key: str, *, any_resource: bool = False) -> Record:
        """Build this host's record from values that a restarted agent can recognise as its own.

        With ``any_resource``, that works even if ``resource_key`` has changed.
        """
        host, machine_id, namespace = socket.gethostname(), [], []
        with contextlib.suppress(OSError):
            machine_id = [Path("/etc/machine-id").read_bytes().hex()]
        with contextlib.suppress(OSError):
            namespace = [str(Path("/proc/self/ns/net").readlink())]
        return cls(
            host if identity == f"{host}:{os.getpid()}" else identity,
            host,
            _digest(host, resource_key, *machine_id, *namespace),
            machine=_digest(host, "" if any_resource else resource_key, *machine_id),
        )

    def is_from(self, other: Record) -> bool:
        """Whether both records belong to the same candidate."""
        return self.identity == other.identity and self.shares_resource(other)

    def shares_resource(self, other: Record) -> bool:
        """Whether both records count as naming the same resource on the same machine."""
        return self.instance == other.instance or "" != self.machine == other.machine

    def encode(self) -> bytes:
        return json.dumps({name: getattr(self, name) for name in _FIELDS}).encode()


def _digest(*parts: str) -> str:
    return hashlib.sha256(json.dumps(parts).encode()).hexdigest()[:32]


_FIELDS: Final = {
    "identity": str,
    "host": str,
    "instance": str,
    "token": int,
    "stop_failed": bool,
    "machine": str,
}


async def read(client: Client, path: str) -> Record | None:
    """The record of the election at ``path``. Invalid data counts as an unknown host's record."""
    try:
        node = await client.get(join(path, NAME), timeout_s=math.inf)
    except NoNodeError:
        return None
    with contextlib.suppress(ValueError, TypeError, KeyError, RecursionError):
        data = {"machine": "", **json.loads(node.data)}
        is_valid = all(type(data[name]) is kind for name, kind in _FIELDS.items())
        if is_valid and (data["identity"] + data["host"]).isprintable():
            return Record(**{name: data[name] for name in _FIELDS}, revision=node.stat.mzxid)
    return Record("", "", "", revision=node.stat.mzxid)


async def write(client: Client, path: str, hold: Hold, own: Record) -> None:
    """Create or replace the record as the leader. Raises TransactionError."""
    znode, data = join(path, NAME), replace(own, token=hold.token).encode()
    try:
        await client.transaction().add(hold.guard()).set(znode, data).commit(math.inf)
    except TransactionError as error:
        if NoNodeError.code not in error.results:
            raise
        txn = client.transaction().add(hold.guard()).create(znode, data, acl=SHARED)
        await txn.commit(math.inf)


async def close(client: Client, path: str, record: Record, *, is_stopped: bool) -> None:
    """Delete ``record``, or note in it that the stop failed. Raises TransactionError."""
    znode = join(path, NAME)
    txn = client.transaction().compare(znode, "mzxid", "=", record.revision)
    if is_stopped:
        txn.delete(znode)
    else:
        txn.set(znode, replace(record, stop_failed=True).encode())
    await txn.commit(math.inf)
