"""Turns the staging table into the data directory of a new cluster's first server."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from coord.config import Config
from coord.migrate.reporting import Reporter, counted, shown
from coord.migrate.staging import CONFIG_PATH, Staging, Znode, decoded_acl, parent_of
from coord.migrate.transactions import CONTAINER_OWNER, TTL_OWNER
from coord.migrate.usability import warnings
from coord.migrate.users import Users
from coord.model.errors import CorruptionError, LimitError, RequestError
from coord.model.limits import IMPORTED_CLIENT, TTL_MS_MAX
from coord.model.znode import INT32_MAX, Stat, cversion_of
from coord.raft.types import Incarnation, Member, NodeId
from coord.store.datadir.load import Loader
from coord.store.datadir.restore_revision import START_REVISION_MAX, start_revision

_ZXID_MARGIN: Final = 2**24
"""The minimum gap between ZooKeeper's last zxid and coord's first revision, in case ZooKeeper
commits more after the copy. A correct clock gives a far higher first revision."""
_PASSWORD_SEED: Final = 0xB3415C00
_MULTIPLIER: Final = 0x5DEECE66D


@dataclass(frozen=True, slots=True)
class Installed:
    znodes: int
    ephemerals: int
    sessions: int
    session_timeout_ms_min: int | None
    source_zxid: int
    revision: int
    warnings: tuple[str, ...]
    users: dict[str, str]
    """The role of each created user."""


def session_password(session: int) -> bytes:
    """Derive a session's password as ZooKeeper does, from java.util.Random seeded by the id."""
    state, password = session ^ _PASSWORD_SEED ^ _MULTIPLIER, b""
    for _ in range(4):
        state = (state * _MULTIPLIER + 11) % 2**48
        password += (state >> 16).to_bytes(4, "little")
    return password


def install(
    staging: Staging,
    users: Users,
    loader: Loader,
    config: Config,
    wall_ms: int,
    reporter: Reporter,
    excluded: Sequence[bytes] = (),
    *,
    ignore_warnings: bool,
) -> Installed:
    """Write ``staging`` to the new data directory.

    Raises CorruptionError, StorageError, or LimitError if coord cannot store the data. Raises
    RequestError if applications could fail afterwards, unless ``ignore_warnings`` is set.
    """
    seen = max(staging.zxid, staging.election_zxid)
    floor = seen + _ZXID_MARGIN
    if floor > START_REVISION_MAX:
        raise LimitError(f"zxid {seen:#x} is above coord's range of revisions")
    for root in excluded:
        reporter.note(f"excluding {shown(root)}: {staging.delete_subtree(root):,} znodes")
    _drop_ownerless(staging, reporter)
    staging.add_system_znodes()
    refused = _add_sessions(staging, loader, config, reporter)
    counts = _add_znodes(staging, loader, reporter)
    problems = tuple(warnings(staging, users, config))
    for problem in problems:
        reporter.note(f"warning: {problem}")
    too_large = f"the data takes {loader.size:,} bytes: raise storage.quota_bytes"
    is_too_large = loader.size > config.storage.quota_bytes
    if counts["children"] != counts["znodes"] - 1:
        for path in staging.orphans():
            reporter.note(f"{shown(path)}: its parent {shown(parent_of(path))} is missing")
        raise CorruptionError("the source is not a consistent tree; nothing was imported")
    if refused := refused + counts["refused"]:
        if is_too_large:
            reporter.note(too_large)
        raise LimitError(
            f"cannot store {refused:,} of the source's znodes and sessions; nothing was imported."
            " Change them in ZooKeeper, or leave znodes out with --exclude"
        )
    if is_too_large:
        raise LimitError(too_large)
    if problems and not ignore_warnings:
        raise RequestError(
            "nothing was imported, because the warnings above name what could fail afterwards."
            " Resolve them, or accept them with --ignore-warnings"
        )
    members = {
        each.id: Member(
            NodeId(each.id),
            Incarnation(0),
            peer=each.peer,
            client=each.client,
            http=each.http,
            publish_client=config.zookeeper.publish_addresses == "true",
        )
        for each in config.cluster.initial
    }
    own = members.pop(config.node.id)
    start = start_revision(staging.zxid, 0, wall_ms, floor)
    reporter.progress("znodes to verify", counts["znodes"])
    revision = loader.finish(own, list(members.values()), start, os.urandom, users.edits)
    shortest_ms = min(staging.sessions.values(), default=None)
    return Installed(
        counts["znodes"],
        counts["ephemerals"],
        len(staging.sessions),
        shortest_ms,
        staging.zxid,
        revision,
        problems,
        users.roles,
    )


def ttl_of(owner: int) -> int:
    """The TTL in ms that an ephemeralOwner encodes, or 0. ZooKeeper 3.5.3 stored
    CONTAINER_OWNER + TTL there."""
    return next(
        (owner - mark for mark in (TTL_OWNER, CONTAINER_OWNER) if 0 < owner - mark <= TTL_MS_MAX), 0
    )


def _drop_ownerless(staging: Staging, reporter: Reporter) -> None:
    """Drop ephemeral znodes whose session has ended, because nothing else would delete them."""
    for owner in staging.owners():
        if owner not in staging.sessions and owner != CONTAINER_OWNER and not ttl_of(owner):
            for path in staging.owned_by(owner):
                reporter.note(f"{shown(path)}: left out: its session {owner % 2**64:#x} has ended")
                staging.delete(path)


def _add_sessions(staging: Staging, loader: Loader, config: Config, reporter: Reporter) -> int:
    """Add the sessions, and return how many have too long a timeout."""
    refused = 0
    for session, timeout_ms in staging.sessions.items():
        if timeout_ms > config.sessions.timeout_ms_max:
            refused += 1
            reporter.note(
                f"session {session % 2**64:#x}: its timeout of {timeout_ms} ms is above"
                f" sessions.timeout_ms_max, {config.sessions.timeout_ms_max}"
            )
        loader.add_session(session % 2**64, timeout_ms, session_password(session), IMPORTED_CLIENT)
    return refused


def _add_znodes(staging: Staging, loader: Loader, reporter: Reporter) -> Counter[str]:
    znodes = children = ephemerals = refused = 0
    for znode, count in counted(staging.by_key(), "znodes stored", reporter):
        znodes += 1
        children += count
        is_ephemeral = znode.owner in staging.sessions
        ephemerals += is_ephemeral
        try:
            _add(loader, znode, count, is_ephemeral=is_ephemeral)
        except (RequestError, UnicodeDecodeError) as error:
            refused += 1
            reporter.note(f"{shown(znode.path)}: {error}")
    return Counter(znodes=znodes, children=children, ephemerals=ephemerals, refused=refused)


def _add(loader: Loader, znode: Znode, children: int, *, is_ephemeral: bool) -> None:
    path, data, acl, czxid, mzxid, ctime, mtime, version, created, aversion, owner, pzxid = znode
    if path == CONFIG_PATH:
        data = b""  # This znode lists ZooKeeper's servers; coord publishes its own.
    if created == INT32_MAX:
        # ZooKeeper's sequence counter stops at INT32_MAX, so that suffix may already be in use.
        created += 1
    cversion = cversion_of(created, children)
    session = owner % 2**64 if is_ephemeral else 0
    size = len(data or b"")
    stat = Stat(
        czxid, mzxid, ctime, mtime, version, cversion, aversion, session, size, children, pzxid
    )
    is_container = owner == CONTAINER_OWNER
    ttl_ms = ttl_of(owner) if owner < 0 and not is_ephemeral else 0
    loader.add(
        path.decode(), data, decoded_acl(acl), stat, is_container=is_container, ttl_ms=ttl_ms
    )
