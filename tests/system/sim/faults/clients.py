"""Faults that disconnect, pause or kill clients, and queries for the results of their writes."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from coord.model import requests as rq
from coord.protocol.native.client import Reply
from tests.system.sim.engine.kernel import US_PER_MS
from tests.system.sim.engine.peers import host_name
from tests.system.sim.faults.networks import cut
from tests.system.sim.history import Fate
from tests.system.sim.strike import Strike

CLIENTS_LEFT_MIN: Final = 2
NUMBERS_ASKED: Final = 4
"""``_fates`` asks about a session's last write and this many writes before it."""
SESSIONS_ASKED: Final = 12
"""``_fates`` chooses among this many of the most recently opened sessions."""


def _vanish(strike: Strike) -> None:
    """Kill a client permanently, provided that at least two others remain."""
    left = strike.cluster.active()
    strike.in_vain = len(left) <= CLIENTS_LEFT_MIN
    if not strike.in_vain:
        strike.stream.choice(left).vanish()


def _clients(strike: Strike) -> None:
    """Disconnect one client, pause it for up to four session timeouts, or block what it sends."""
    client = strike.stream.choice(strike.cluster.active())
    draw = strike.stream.randrange(3)
    if draw == 0:
        client.hang_up()
    elif draw == 1:
        client.process.pause()
        long_us = 4 * strike.cluster.plan.session_timeout_ms * US_PER_MS
        strike.at(strike.stream.randrange(long_us), client.process.resume)
    else:
        cut(strike, [(client.process.name, host_name(node)) for node in strike.ids()])


def _mute(strike: Strike) -> None:
    """Block all traffic to one client. Its requests still reach the servers."""
    name = strike.stream.choice(strike.cluster.active()).process.name
    cut(strike, [(host_name(node), name) for node in strike.ids()])


def _absent(strike: Strike) -> None:
    """Cut the links between one client and all servers, in both directions."""
    name = strike.stream.choice(strike.cluster.active()).process.name
    nodes = [host_name(node) for node in strike.ids()]
    cut(strike, [pair for node in nodes for pair in ((name, node), (node, name))])


def _fates(strike: Strike) -> None:
    """Ask random servers for the results of a session's last writes and of its next, unsent one.

    The session may be open or ended. ``operator``, the simulated admin client, authenticates with
    the session's secret.
    """
    history, operator = strike.cluster.history, strike.cluster.operator
    known = [life for life in history.sessions.values() if life.secret][-SESSIONS_ASKED:]
    running = [member.id for member in strike.cluster.running()]
    if not known or not running:
        strike.in_vain = True
        return
    life = strike.stream.choice(known)
    last = max((op.seq for op in history.ops if op.session == life.session), default=0)
    for seq in range(max(1, last - NUMBERS_ASKED), last + 2):
        told = partial(_told, strike, life.session, seq)
        asked: dict[str, object] = {"session": life.session, "seq": seq, "secret": life.secret}
        operator.ask(strike.stream.choice(running), rq.RESULT_OF, asked, told)


def _told(strike: Strike, session: int, seq: int, reply: Reply) -> None:
    outcome, code, revision, body = reply.body
    told = Fate(session, seq, outcome, code, revision, tuple(body))
    strike.cluster.history.fates.append(told)


TABLE: Final[dict[str, Callable[[Strike], None]]] = {
    "clients": _clients,
    "vanish": _vanish,
    "mute": _mute,
    "absent": _absent,
    "fates": _fates,
}
