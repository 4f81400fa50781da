"""Faults that make a disk stall, fail or fill up, or that lose the tree."""

from __future__ import annotations

import errno
from collections.abc import Callable
from typing import Final

from coord.model.errors import StorageError
from tests.system.sim.engine.kernel import US_PER_S
from tests.system.sim.member import FREE_BYTES
from tests.system.sim.strike import Strike


def _stall(strike: Strike) -> None:
    """Delay one server's log writes until the fault ends."""
    member = strike.whom()
    strike.in_vain = member.writer is None
    if member.writer is not None:
        member.writer.stalled_until_us = strike.kernel.now_us + strike.length_us


def _error(strike: Strike) -> None:
    """Fail one server's next log commit, which may or may not have reached the disk.

    The server must exit. It is restarted after the fault's length.
    """
    member = strike.whom()
    if member.node is None:
        strike.in_vain = True
        return
    number = strike.stream.choice((errno.EIO, errno.ENOSPC))
    error = OSError(number, errno.errorcode[number])
    member.disk.fail_log(error, stays=bool(strike.stream.randrange(2)))
    member.may_give_up = True
    member.gave_up = lambda: strike.later(member.start)


def _tree_lost(strike: Strike) -> None:
    """Kill a server, and delete its tree or replace it with a copy. The restart must rebuild it."""
    member = strike.whom()
    member.process.crash()
    if member.disk.trees:
        member.reached("tree not trusted")
    if strike.stream.randrange(3):
        member.disk.replace_trees(device=strike.stream.randrange(1, 3))
    else:
        member.disk.remove_trees()
    strike.later(member.start)


def _full(strike: Strike) -> None:
    """Fill one server's disk so that the server refuses writes. Sometimes leave so little space
    that the server also releases its reserve, the space that it has preallocated for such an
    emergency."""
    member = strike.whom()
    if member.store is None:
        strike.in_vain = True
        return
    reserve = member.disk.reserve
    member.disk.free_bytes = reserve.size * strike.stream.choice((1, 3)) // 4

    def empty() -> None:
        member.disk.free_bytes = FREE_BYTES

    # The server measures its free space only periodically, so force a measurement.
    member.store.space.look()
    member.reached("full disk refused writes")
    strike.later(empty)


def _tree_error(strike: Strike) -> None:
    """Fail all tree commits and snapshot writes on one server.

    The server stops applying entries, and a leader steps down if the stall lasts long enough.
    """
    member = strike.whom()
    error = StorageError("tree: Input/output error")
    member.disk.fail_tree(error)
    member.disk.snapshot_error = error
    # Allow the server to exit, as it does if it has recorded a received snapshot in its log and
    # then cannot install the snapshot's tree.
    member.may_give_up = True

    def mend() -> None:
        member.disk.fail_tree(None)
        member.disk.snapshot_error = None
        member.start()

    strike.at(strike.length_us + strike.stream.randrange(2 * US_PER_S), mend)


def _flush_error(strike: Strike) -> None:
    """Fail commits to one server's current tree. Snapshots still work."""
    member = strike.whom()
    member.disk.fail_tree(StorageError("tree: Input/output error"))
    strike.later(lambda: member.disk.fail_tree(None))


TABLE: Final[dict[str, Callable[[Strike], None]]] = {
    "stall": _stall,
    "disk-error": _error,
    "disk-full": _full,
    "tree-error": _tree_error,
    "flush-error": _flush_error,
    "tree-lost": _tree_lost,
}
