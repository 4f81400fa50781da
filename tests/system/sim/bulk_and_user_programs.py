"""Two simulated clients: ``Bulk`` sends large requests, and ``User`` logs in.
The module ``rare_paths`` lowers the server's size thresholds, so modest requests count as large."""

from __future__ import annotations

import random
from typing import Final

from coord.model import requests as rq
from coord.model.null_data import NULL_DATA
from coord.model.znode import CreateMode
from tests.system.sim.history import History, Op
from tests.system.sim.programs import (
    ANY,
    EPHEMERALS,
    LINEARIZABLE,
    SESSION,
    Intent,
    children,
    close,
    create,
    delete,
    exists,
    get,
    multi,
    page,
    set_data,
)

WIDE: Final = "/wide"
NAMES: Final = ("a", "m" * 481, "n" * 2_000)
"""Names of znodes below WIDE. A name of more than 480 bytes is stored differently."""
GROUP: Final = 9
"""The number of znodes in one transaction. It exceeds the thresholds, as lowered by ``rare_paths``,
above which the server applies a transaction or lists children in several steps."""
TEAM_PATHS: Final = ("/team", "/team/a", "/team/b")
USERS: Final = ("ann", "bob")


def setup(programs: tuple[str, ...]) -> list[Intent]:
    """Return the requests that create the znodes needed by ``Bulk`` and ``User``, if ``programs``
    contains "bulk" or "user" respectively."""
    paths = {"bulk": (WIDE,), "user": TEAM_PATHS}
    return [create(path) for name in paths if name in programs for path in paths[name]]


class Bulk:
    """Creates, changes, lists and deletes groups of ephemeral znodes, and closes its session.

    ``entry_bytes`` is the size limit of a log entry. Unless it is 0, the client also writes null
    data, long names, and values that are too large for one entry.
    """

    def __init__(self, name: str, stream: random.Random, entry_bytes: int) -> None:
        self._name = name
        self._stream = stream
        self._entry_bytes = entry_bytes
        self._groups: list[list[str]] = []
        """The groups of znodes that probably exist. A transaction on a missing group fails
        harmlessly."""
        self._made = 0
        self._closing = False

    def next(self) -> Intent | None:
        """Return a listing, a request on a znode below WIDE, or a change of a whole group."""
        if self._closing:
            return None
        stream = self._stream
        draw = stream.random()
        if self._entry_bytes and draw < 0.25:
            return self._wide()
        if self._groups and draw < 0.5:
            return children(EPHEMERALS, stream.choice((LINEARIZABLE, SESSION)))
        if self._groups and draw < 0.55:
            return page(EPHEMERALS, stream.choice(("", self._name)), GROUP // 2)
        return self._change()

    def _change(self) -> Intent:
        draw = self._stream.random()
        if not self._groups or (len(self._groups) == 1 and draw < 0.3):
            self._made += 1
            paths = [f"{EPHEMERALS}/{self._name}-{at}-{self._made}" for at in range(GROUP)]
            self._groups.append(paths)
            return multi(*(create(path, mode=CreateMode.EPHEMERAL) for path in paths))
        if draw < 0.55:
            value = self._stream.randbytes(self._stream.choice((1, 1 + self._entry_bytes // 4)))
            last = rq.Check(self._groups[0][0], self._stream.choice((ANY, ANY, 0)))
            return multi(*(set_data(path, value) for path in self._groups[0]), last)
        if draw < 0.75:
            return multi(*map(delete, self._groups.pop(0)))
        self._closing = True
        return close()

    def _wide(self) -> Intent:
        choice = self._stream.choice
        path, other = (f"{WIDE}/{choice(NAMES)}" for _ in range(2))
        large = self._stream.randbytes(2 * self._entry_bytes)
        value = choice((NULL_DATA, large, large))
        return choice(
            (
                create(path, value, choice((CreateMode.PERSISTENT, CreateMode.EPHEMERAL))),
                create(path, value),
                set_data(path, value),
                multi(set_data(path, value), set_data(other, value)),
                delete(path),
                get(path),
                children(WIDE),
            )
        )

    def answered(self, op: Op) -> None:
        """Forget the groups after a close, which deletes the session's ephemeral znodes."""
        if op.kind == "close":
            self._closing = False
            self._groups.clear()


class User:
    """Logs in on every connection, and sends requests that its roles may or may not allow."""

    def __init__(self, name: str, stream: random.Random, history: History) -> None:
        self._name = name
        self._stream = stream
        self._history = history
        self._written = 0
        self._closing = False

    def login(self) -> tuple[str, str]:
        """Choose a (scheme, credential), usually one of the two that the simulated administrator
        created most recently."""
        known = [("digest", f"{USERS[0]}:guess")]
        for request in self._history.account_requests:
            asked = request.arguments
            if request.token:
                known.append(("token", request.token))
            elif "password" in asked and not request.code:
                known.append(("digest", f"{asked['name']}:{asked['password']}"))
        return self._stream.choice(known[-2:] if self._stream.random() < 0.7 else known)

    def next(self) -> Intent | None:
        """Return a random operation. Some close the session, which forces a new login."""
        if self._closing:
            return None
        stream = self._stream
        self._written += 1
        value = f"{self._name}/{self._written}".encode()
        parent, other = (stream.choices(TEAM_PATHS[1:], (3, 1))[0] for _ in range(2))
        path = f"{parent}/{stream.randrange(2)}"
        intent = stream.choice(
            (
                create(path, value),
                delete(path),
                set_data(parent, value),
                set_data(path, value),
                multi(rq.Check(other, ANY), set_data(parent, value)),
                multi(set_data(parent, value), set_data(other, value)),
                get(parent),
                get(path, SESSION),
                exists(path),
                children(parent),
                close(),
            )
        )
        self._closing = intent.kind == "close"
        return intent

    def answered(self, op: Op) -> None:
        if op.kind == "close":
            self._closing = False
