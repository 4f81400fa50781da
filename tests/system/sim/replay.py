"""Replays the committed log once, for all checkers that need to know what each revision did."""

from __future__ import annotations

import struct
from bisect import bisect_left, bisect_right
from dataclasses import dataclass, field
from typing import Final

from jepsen_lite.replay.codes import CHILDREN, DATA
from jepsen_lite.replay.log import Answer
from jepsen_lite.replay.znode import Identities, ModelChange, parent_path
from tests.system.sim.accounts_model import Accounts
from tests.system.sim.history import Committed, History, Login
from tests.system.sim.model import Model

RECURSIVE: Final = 2
SHOWN: Final = 6
"""The number of leading fields of a ModelChange that a watch event carries."""
OWNER_AT: Final = 44
"""The offset of the ephemeral owner in a packed Stat."""


@dataclass(slots=True)
class Replay:
    """The effects of the log, indexed for the checkers. Lists are in revision order."""

    answers: dict[int, Answer] = field(default_factory=dict)
    opened: dict[int, int] = field(default_factory=dict)
    """Session → index of the entry that opened it."""
    ended: dict[int, int] = field(default_factory=dict)
    timeouts_ms: dict[int, int] = field(default_factory=dict)
    """Session → the timeout that it was opened with."""
    term_starts: dict[int, int] = field(default_factory=dict)
    """Term → index of its first entry."""
    changes: list[tuple[int, ModelChange]] = field(default_factory=list)
    hidden_at: dict[str, int] = field(default_factory=dict)
    accounts: dict[int, Accounts] = field(default_factory=lambda: {0: Accounts()})
    """Each version of the accounts, by the index of the entry that made it."""
    writers: dict[int, Identities] = field(default_factory=dict)
    """Log index → the identities of the client that wrote the entry, as its command records
    them."""
    last: int = 0

    def accounts_at(self, revision: int) -> Accounts:
        """The accounts once ``revision`` was applied."""
        return self.accounts[max(index for index in self.accounts if index <= revision)]

    def proven_by(self, login: Login) -> Identities | None:
        """Return the identities that the reference model gives this login, or None if the model
        refuses the login."""
        return self.accounts_at(login.revision).login(login.scheme, login.credential)

    def is_open(self, session: int, revision: int) -> bool:
        """Whether the session was open once ``revision`` was applied."""
        opened = self.opened.get(session, 1 << 62)
        return opened <= revision < self.ended.get(session, 1 << 62)

    def heard_by(self, path: str, mode: int) -> Heard:
        """Return the events that a watch on ``path`` would receive from the whole log."""
        heard: list[tuple[int, tuple[object, ...]]] = []
        below = path if path == "/" else f"{path}/"
        for revision, change in self.changes:
            if change.hidden:
                continue
            if mode == RECURSIVE:
                if change.path == path or change.path.startswith(below):
                    heard.append((revision, change[:SHOWN]))
                continue
            if change.path == path:
                heard.append((revision, change[:SHOWN]))
            if change.kind != DATA and change.path != "/" and parent_path(change.path) == path:
                heard.append((revision, (CHILDREN, path, None, None, None, None)))
        return Heard(heard)


class Heard:
    """The events of one watch stream, by revision."""

    def __init__(self, events: list[tuple[int, tuple[object, ...]]]) -> None:
        self.at: dict[int, list[tuple[object, ...]]] = {}
        for revision, event in events:
            self.at.setdefault(revision, []).append(event)
        self.revisions = list(self.at)

    def before(self, revision: int) -> list[tuple[object, ...]] | None:
        """Return the events of the last revision before ``revision`` that has any, or None."""
        position = bisect_left(self.revisions, revision)
        return self.at[self.revisions[position - 1]] if position else None

    def after(self, revision: int) -> int:
        """Return the first revision after ``revision`` with an event, or 2**62 if there is none."""
        position = bisect_right(self.revisions, revision)
        return self.revisions[position] if position < len(self.revisions) else 1 << 62


def owner_of(stat: bytes) -> int:
    """Return the ephemeral owner in a packed Stat, or 0 if there is none."""
    owner: int = struct.unpack_from(">q", stat, OWNER_AT)[0]
    return owner


def replayed(log: list[Committed]) -> Replay:
    """Apply the log to the reference model and collect its effects."""
    model, replay = Model(), Replay()
    for entry in log:
        replay.term_starts.setdefault(entry.term, entry.index)
        before, accounts = len(model.sessions), model.tree.accounts
        answer = model.apply(entry.index, entry.kind, entry.payload)
        replay.last = entry.index
        replay.changes += [(entry.index, change) for change in model.tree.changes]
        if answer is None:
            continue
        replay.answers[entry.index] = answer
        replay.writers[entry.index] = model.tree.writer
        if model.tree.accounts is not accounts:
            replay.accounts[entry.index] = model.tree.accounts
        if len(model.sessions) > before:
            replay.opened[entry.index] = entry.index
            replay.timeouts_ms[entry.index] = answer.arguments[0]
    replay.ended = model.ended
    replay.hidden_at = model.tree.hidden_at
    return replay


def replay_of(history: History) -> Replay:
    """Return the replay of a history's log. It is cached until the log grows."""
    replay = history.replay
    if not isinstance(replay, Replay) or replay.last != len(history.log):
        replay = history.replay = replayed(history.log)
    return replay
