"""Result types of the client."""

from __future__ import annotations

from typing import Any, NamedTuple

from coord.model.events import ChangeKind
from coord.model.znode import Stat


class Node(NamedTuple):
    """A znode, as :meth:`Client.get` returns it."""

    path: str
    """The znode's path, without the client's chroot."""
    data: bytes
    """The znode's value."""
    stat: Stat
    """The znode's metadata."""
    revision: int
    """The revision of the tree at which the znode was read or written."""


class Created(NamedTuple):
    """A znode, as :meth:`Client.create` returns it."""

    path: str
    """The new znode's path, including the number that a sequential mode has appended."""
    stat: Stat
    """The znode's metadata."""


class ListedNode(NamedTuple):
    """One znode of a listing."""

    path: str
    """The znode's path, without the client's chroot."""
    data: bytes | None
    """The znode's value, or None if values were not requested."""
    stat: Stat
    """The znode's metadata."""


class WatchChange(NamedTuple):
    """One change. ``data`` and ``prev_data`` are None unless the watch requested values."""

    kind: ChangeKind
    """What happened to the znode."""
    path: str
    """The znode's path, without the client's chroot."""
    stat: Stat | None
    """The metadata after the change; None for DELETED and CHILDREN."""
    data: bytes | None
    """The value after the change; None for DELETED and CHILDREN."""
    prev_stat: Stat | None
    """The metadata before the change; None for CREATED and CHILDREN."""
    prev_data: bytes | None
    """The value before the change; None for CREATED and CHILDREN."""


class WatchBatch(NamedTuple):
    """The watched changes of one revision. A transaction is never split across batches.

    If the stream could not resume from history, ``changes`` is empty and ``listing`` replaces any
    cached state. As in :class:`Listing`, entries may be newer than ``revision``.
    """

    revision: int
    """The revision of the changes or of the listing."""
    changes: tuple[WatchChange, ...]
    """The changes, in the order in which they were applied."""
    listing: tuple[ListedNode, ...] | None
    """The watched znodes, or None if the batch holds changes."""


class Listing(NamedTuple):
    """A subtree, or a znode and its children.

    A listing of more than about 10,000 znodes or 1 MiB is read in pages, so an entry may be newer
    than ``revision``.
    """

    revision: int
    """The revision after which the accompanying watch stream begins."""
    nodes: tuple[ListedNode, ...]
    """The listed znodes, starting with the requested one."""


class Digest(NamedTuple):
    """The hexadecimal checksum of a server's state at ``revision``."""

    revision: int
    """The revision that the server had applied."""
    digest: str
    """The checksum. Servers at the same revision must have the same one."""
    samples: dict[int, str]
    """The checksums at sampled revisions, for comparing servers."""


class Members(NamedTuple):
    """The cluster's members."""

    members: list[dict[str, Any]]
    """A description of each member."""
    is_joint: bool
    """Whether a change is in progress that needs a majority of both the old and the new voters."""
    waiting: list[dict[str, Any]]
    """The servers that are waiting to join."""


class LogRun(NamedTuple):
    """Consecutive log entries of one term and kind."""

    first: int
    """The log index of the first entry."""
    term: int
    """The Raft term of the entries."""
    kind: int
    """The Raft entry type, as an integer."""
    payloads: tuple[bytes, ...]
    """The encoded content of each entry, with account records removed."""
