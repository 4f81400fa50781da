"""The leader spaces out large writes, and keeps each session's commands in order."""

from __future__ import annotations

import pytest

from coord.model import commands
from coord.model.limits import MIB
from coord.node.core.proposals import SPACING_MS_MAX, Proposals
from tests.node.single import Hands, Single, create, put


def write(session, seq, size=1):
    """A command."""
    return commands.encode_write(put("/a", bytes(size)), session, 1, seq, 0, None)


class Leader:
    """A queue whose large write has just entered the log, at index 1."""

    def __init__(self, *waiting, is_contended=True):
        self.hands, self.index = Hands(), 0
        self.queue = Proposals(self.hands)
        self.queue.is_contended = lambda _session: is_contended
        self.queue.add([write(9, 1, MIB)])
        self.propose()
        self.queue.add(list(waiting))

    def propose(self, after_ms=0):
        """(session, seq) of the next run."""
        self.hands.now_ms += after_ms
        run = self.queue.next_run()
        self.index += len(run)
        self.queue.proposed(run, self.index)
        decoded = (commands.decode(commands.STAMP.pack(0, 0) + it)[2] for it in run)
        return [(fields[1], fields[3]) for fields in decoded]


def test_only_other_sessions_pass_a_large_write():
    """A small write waited for a large one from each of three servers."""
    leader = Leader(write(1, 1), write(1, 2, MIB), write(1, 3), write(2, 1, MIB), write(2**62, 1))

    assert leader.propose() == [(1, 1), (2**62, 1)]
    assert leader.propose(SPACING_MS_MAX - 1) == []
    assert leader.propose(1) == [(1, 2), (1, 3)]
    assert leader.propose(SPACING_MS_MAX) == [(2, 1)]


def test_the_gap_is_as_long_as_the_last_large_write_took():
    """A fast cluster does not wait for the upper limit."""
    leader = Leader(write(1, 1, MIB))
    leader.hands.now_ms += 10
    leader.queue.on_applied(1)

    assert [leader.propose(9), leader.propose(1)] == [[], [(1, 1)]]


def test_a_large_write_does_not_pass_another():
    """Each would start a new gap, and the first would never be proposed."""
    leader = Leader(write(1, 1, MIB), write(2, 1, MIB))
    leader.queue.is_contended = lambda session: session != 2

    assert [leader.propose(), leader.propose(SPACING_MS_MAX)] == [[], [(1, 1)]]


def test_without_small_writes_there_is_no_gap():
    """Each flush still copies only one large value."""
    leader = Leader(write(1, 1, MIB), write(2, 1, MIB), is_contended=False)

    assert [leader.propose(), leader.propose()] == [[(1, 1)], [(2, 1)]]


@pytest.mark.parametrize(
    "other", [commands.close_session(1, 1, 2, 0), commands.end_all_sessions(), b"", b"\xc1"]
)
def test_other_commands_keep_their_place(other):
    """A close that passed its session's write would discard it."""
    waiting = [write(1, 1, MIB), other, write(2, 1)]

    assert Leader(*waiting).queue.next_run() == waiting


def test_a_server_applies_forwarded_large_writes_after_a_later_small_one():
    """Nothing but the passing of time is needed to propose the rest."""
    single = Single()
    *large, small = [single.client() for _ in range(4)]
    first = small.call(create("/a")).revision
    value = put("/a", bytes(1_000_000))
    single.node.driver.propose(
        [
            commands.encode_write(value, it.conn.session, it.conn.generation, 1, 0, None)
            for it in large
        ]
    )

    assert small.call(put("/a", b"x")).revision == first + 2
    single.pass_ms(3 * SPACING_MS_MAX)
    assert single.store.machine.applied_index == first + 4
