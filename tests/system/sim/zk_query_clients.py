"""ZooKeeper clients that accept a read-only server, or that check and remove their watches."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from jepsen_lite.replay.codes import NOT_READ_ONLY
from tests.support.zookeeper.wire import NO_PASSWORD
from tests.system.sim.history import UNKNOWN_REVISION, Asked, Op, Outcome
from tests.system.sim.zk_client import ZkClient
from tests.system.sim.zk_watches import KINDS

if TYPE_CHECKING:
    from tests.system.sim.programs import Intent

MADE_UP: Final = 1 << 62
"""The bit that marks a session id as unreplicated, issued by a server without a quorum."""
KEEPS: Final = 0.3
"""The probability that a client presents its MADE_UP session id again when it reconnects, instead
of asking for a new session. No server stores such a session."""
TAKES_BACK: Final = 0.3


class ReadOnlyClient(ZkClient):
    """A client that accepts read-only mode and checks that a server without a quorum refuses
    writes.

    Requests to such a server do not keep the session alive and do not appear in the log.
    """

    _is_cut_off = False
    """Whether the connected server has no quorum."""

    @property
    def _is_made_up(self) -> bool:
        return bool(self.session & MADE_UP)

    @property
    def _has_linearizable_reads(self) -> bool:
        return self.history.linearizable_reads and not self._is_cut_off

    def _hello(self, session: int, password: bytes, *, read_only: bool) -> bytes:
        del read_only
        self._is_cut_off = False
        if self._is_made_up and self._stream.random() >= KEEPS:
            session, password = 0, NO_PASSWORD
            self._forget_session()
        return super()._hello(session, password, read_only=True)

    def _forget_session(self) -> None:
        """Drop the session but keep the last zxid, so that the client never reads older state."""
        zxid = self._zxid
        self._reset_session()
        self._zxid = zxid

    def _welcomed(self, session: int, password: bytes, timeout_ms: int, *, read_only: bool) -> None:
        self._is_cut_off = read_only
        if not read_only:
            super()._welcomed(session, password, timeout_ms, read_only=False)
            return
        if not self.session and session & MADE_UP:
            self.session = session
        elif session != self.session:
            self._breach("attach", f"to {session} instead of {self.session}")
        self._password = password
        self._go_on()

    def _confirmed(self, sent_us: int) -> None:
        if not self._is_cut_off:
            super()._confirmed(sent_us)

    def _settle(self, op: Op, zxid: int, err: int, body: Any) -> None:
        if not self._is_cut_off:
            if err == NOT_READ_ONLY:
                self._breach("read-only", f"{op} was refused by a node that has a quorum")
            super()._settle(op, zxid, err, body)
            return
        if not (op.is_write or op.kind == "sync"):
            self.history.reached["read without a quorum"] += 1
            super()._settle(op, zxid, err, body)
            return
        op.code, op.revision = err, UNKNOWN_REVISION
        self._finish(op, Outcome.FAIL)
        if op.kind == "close" and not err:
            self.history.gone(self.session, self._now())
            self._forget_session()
            self.hang_up()
        elif err != NOT_READ_ONLY:
            self._breach("read-only", f"{op} was answered by a node without a quorum")


class AskingClient(ZkClient):
    """Also sends checkWatches and removeWatches requests."""

    def _send(self, intent: Intent) -> None:
        super()._send(intent)
        if self._stream.random() < TAKES_BACK:
            self._ask()

    def _ask(self) -> None:
        """Check or remove a watch of a random kind, which may not exist, on a watched path."""
        paths = self._watches.paths()
        if not paths:
            return
        path, kind = self._stream.choice(paths), self._stream.choice(tuple(KINDS))
        name = self._stream.choice(("checkWatches", "removeWatches"))
        asked = Asked(self._xid + 1, name, path, kind)
        self._request(name, {"path": path, "kind": kind}, None, asked)
