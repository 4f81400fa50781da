"""Shared wording for messages that advise an operator to give up a server's data.

A server cannot know that its peers still hold the data. If all servers have the same problem, they
all give the same advice, and following it could lose every copy. The advice therefore tells the
operator to confirm first that a majority holds the data, and what to do otherwise. It also keeps
the old files. ``tests/test_advice.py`` checks these safeguards.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Final

RESTORE: Final = (
    "keep every data directory, and create a new cluster from the newest data or a backup with"
    " `coord restore` (see docs/operations/recovery.md)"
)
"""What to do if no majority holds the data."""

COPY_AGAIN: Final = (
    "If the directory is a copy, keep the original, run `coord compact` on it, and copy it again"
)
"""What to do about a copy that has no snapshot, since a copied tree is never used."""

RESTORE_BACKUP: Final = (
    "create a new cluster from a backup with `coord restore` (see docs/operations/recovery.md)"
)
"""What to do if the only member of a cluster cannot use its data."""

NO_SNAPSHOT: Final = "no snapshot reaches the log, so a copy of this directory cannot start"
TAKE_SNAPSHOT: Final = "to take one, start the server where it is, or run `coord compact`"

FREE_SPACE: Final = (
    "enlarge the disk, or free space outside the data directory or in its quarantine/"
)
"""What to do about a full disk. Files that the server uses must not be deleted."""


def if_majority_holds_data(action: str) -> str:
    """Advise ``action``, which gives up one copy of the data but deletes no files."""
    return (
        "first confirm with `coord status` that a healthy majority of the voters holds the data."
        f" If so, {action}. Otherwise {RESTORE}"
    )


def rejoin_empty(directory: object = "DIR") -> str:
    """Advise that a server give up the data in ``directory`` and copy its peers' data.

    ``--join`` prevents an empty cluster from forming if every server follows this advice.
    """
    return if_majority_holds_data(
        f"stop that server, move its data aside with `coord set-aside --dir {directory}`, and start"
        " it with --join"
    )


def replace_unreadable(directory: object = "DIR") -> str:
    """Advise on a stopped server that cannot start because it cannot read its data."""
    return (
        "Make the file readable for the server's user. If the disk cannot read it, repair or change"
        f" the disk, and replace the server: {rejoin_empty(directory)}"
    )


TWO_CLUSTERS: Final = (
    (
        "choose the cluster to keep, and stop every server of the other now: see 'Two clusters' in"
        " docs/operations/recovery.md"
    ),
    f"before each of those servers starts again, {rejoin_empty()}",
)
"""What to do if the servers form two clusters. Both give this advice, so it favours neither."""

UNCONFIRMED_RESTORE: Final = (
    (
        "to give up the restored server's data, start the other servers if they are stopped, and"
        " check that `coord status` shows a leader and a healthy majority of the voters. Only then"
        " stop the restored server, move its data aside with `coord set-aside --dir DIR`, and start"
        " it with --join"
    ),
    (
        "to confirm the restore and lose the writes that it lacks, stop all servers, run"
        " `coord restore DIR --dir DIR --replace --confirm` on the restored one, and continue with"
        " step 3 of 'Restore a cluster' in docs/operations/recovery.md"
    ),
)
"""The two ways out for a restored server that waits because its peers may hold newer data."""
UNCONFIRMED_SUFFIX: Final = "".join(f". {it[0].upper()}{it[1:]}" for it in UNCONFIRMED_RESTORE)
"""The same advice as sentences, to append to a message about the wait."""
RESTORED_PREFIX: Final = "restored: "
IMPORTED_PREFIX: Final = "imported: "
IMPORT_CONFLICT_PREFIX: Final = "not serving imported data"


class WaitCause(Enum):
    """Why a server with restored or imported data does not serve yet.

    A server reports why it waits as text, and a prefix or suffix of that text identifies the cause.
    The commands of the previous release match these prefixes and suffixes, so they must not change.
    """

    FIRST_START = auto()
    """The timed wait before the server first serves this data. It needs no operator action."""
    IMPORT_CONFLICT = auto()
    UNCONFIRMED_RESTORE = auto()

    @classmethod
    def read(cls, reason: str) -> WaitCause | None:
        if reason.startswith((RESTORED_PREFIX, IMPORTED_PREFIX)):
            return cls.FIRST_START
        if reason.startswith(IMPORT_CONFLICT_PREFIX):
            return cls.IMPORT_CONFLICT
        return cls.UNCONFIRMED_RESTORE if reason.endswith(UNCONFIRMED_SUFFIX) else None
