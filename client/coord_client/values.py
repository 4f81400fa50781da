"""Result types of the client. Paths are relative to the chroot."""

from __future__ import annotations

from typing import Any, NamedTuple

from coord.model.events import ChangeKind
from coord.model.znode import Stat


class Node(NamedTuple):
    """A znode as read at ``revision``. ``data`` is None only in listings without values."""

    path: str
    data: bytes
    stat: Stat
    revision: int


class Created(NamedTuple):
    """The result of a create. ``path`` includes the sequence suffix, if any."""

    path: str
    stat: Stat


class ListedNode(NamedTuple):
    """One znode of a listing. ``data`` is None unless values were requested."""

    path: str
    data: bytes | None
    stat: Stat


class WatchChange(NamedTuple):
    """One change. The optional fields are None unless the watch requested values.

    ``prev_stat`` and ``prev_data`` describe the znode before the change.
    """

    kind: ChangeKind
    path: str
    stat: Stat | None
    data: bytes | None
    prev_stat: Stat | None
    prev_data: bytes | None


class WatchBatch(NamedTuple):
    """The watched changes of one revision. A transaction is never split across batches.

    ``listing`` is set if the stream could not resume from history. It then holds the complete state
    at ``revision``, which replaces any cached state, and ``changes`` is empty.
    """

    revision: int
    changes: tuple[WatchChange, ...]
    listing: tuple[ListedNode, ...] | None


class Listing(NamedTuple):
    """A subtree, or a znode and its children, at one revision."""

    revision: int
    nodes: tuple[ListedNode, ...]


class Digest(NamedTuple):
    """The hexadecimal checksum of a server's state at ``revision``.

    ``samples`` holds checksums at fixed revisions, for comparing servers.
    """

    revision: int
    digest: str
    samples: dict[int, str]


class Members(NamedTuple):
    """The cluster's members. ``waiting`` lists servers that have asked to join."""

    members: list[dict[str, Any]]
    is_joint: bool
    waiting: list[dict[str, Any]]


class LogRun(NamedTuple):
    """Consecutive log entries of one term and kind, the first with index ``first``."""

    first: int
    term: int
    kind: int
    payloads: tuple[bytes, ...]
