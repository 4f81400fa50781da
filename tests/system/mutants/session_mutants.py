"""Bugs of liveness and of the gateway: who counts as alive, what is answered when, and to whom."""

from __future__ import annotations

from typing import Final

from tests.system.mutants.mutant import Edit, Mutant, one

_LIVENESS = "coord.node.gateway.sessions.liveness"
_LEADER = "coord.node.gateway.sessions.leader_expiry"
_EXPIRY = "coord.session.expiry"
_TRACKER = "coord.session.tracker"
_BATCHES = "coord.session.heartbeats"
_DISPATCH = "coord.node.gateway.dispatch"
_WRITER = "coord.node.gateway.writes.writer"
_ROUNDS = "coord.node.gateway.base.rounds"
_ATTACH = "coord.node.gateway.sessions.attach"
_ADMIN = "coord.node.admin.requests"

EXPIRY: Final = (
    Mutant(
        "deposed-leader-expires",
        (44,),
        "only who leads decides whose silence has lasted too long",
        (
            Edit(
                _LIVENESS,
                "self.expiry.deactivate()\n\n    def on_control",
                "self.expiry._unconfirmed.clear()\n\n    def on_control",
            ),
            Edit(
                _LEADER,
                "self._driver.accepts_proposals:\n            return\n        ends",
                "self._driver:\n            return\n        ends",
            ),
            Edit(
                _LEADER,
                "        if not self._driver.propose(proposals):\n",
                "        if not self._driver.is_leader:\n"
                "            for proposal in proposals:\n"
                "                self._driver._events.forwarder.forward(proposal)\n"
                "        elif not self._driver.propose(proposals):\n",
            ),
        ),
        "sessions",
        drill=True,
    ),
    one(
        "follower-contact-ignored",
        (45,),
        "contact through any node keeps a session alive",
        _LEADER,
        "pairs = [(session, ago_ms) for session, ago_ms in message.pairs]",
        "pairs: list[tuple[int, int]] = []",
        "sessions",
        drill=True,
    ),
    one(
        "ending-session-reassured",
        (44,),
        "nobody is told alive of a session that is about to end",
        _BATCHES,
        "pings = [token for session, token in contact.pings if session not in refused]",
        "pings = [token for _, token in contact.pings]",
        "late-pings",
    ),
    one(
        "ending-session-renewed",
        (44,),
        "contact of a session that is about to end is refused",
        _EXPIRY,
        "if tracker.is_handed_out(session)\n            or not",
        "if not",
        "late-pings",
    ),
    Mutant(
        "contact-confirmed-alone",
        (24, 44),
        "contact is acknowledged by a leader that a majority still follows, and an end is proposed"
        " a grace after the deadline",
        (
            Edit(
                _LEADER,
                "self._unconfirmed.append(_Unconfirmed(self._rounds.join(), peer, batch, refused))",
                "self._unconfirmed.append(_Unconfirmed(0, peer, batch, refused))\n"
                "        self.on_round_confirmed(0)",
            ),
            Edit(
                _EXPIRY,
                "self._tracker.overdue(now_ms, self._grace_ms, EXPIRIES_AT_ONCE)",
                "self._tracker.overdue(now_ms, 0, EXPIRIES_AT_ONCE)",
            ),
        ),
        "lonely-leaders",
    ),
    one(
        "attach-is-no-contact",
        (45,),
        "an attach starts the session's time-out anew",
        _LEADER,
        "if applied.kind in (commands.OPEN_SESSION, commands.ATTACH_SESSION):",
        "if applied.kind == commands.OPEN_SESSION:",
        "sessions",
    ),
    one(
        "contact-ends-watching",
        (46,),
        "a session that was heard is still watched",
        _TRACKER,
        "                self._queue(session, row)\n                continue\n",
        "                continue\n",
        "sessions",
    ),
)

ORDER: Final = (
    one(
        "local-read-as-linearizable",
        (21, 23),
        "a linearizable read asks a majority",
        _DISPATCH,
        "return bool(request.level == _LINEARIZABLE)",
        "return False",
        drill=True,
        focus="deadlines",
    ),
    one(
        "read-joins-started-round",
        (22, 23),
        "a read joins a round that has not begun",
        _ROUNDS,
        "return self.next_id\n",
        "return self.next_id - 1\n",
    ),
    one(
        "read-overtakes-write",
        (0,),
        "a session's read sees the session's earlier writes",
        _DISPATCH,
        "        if conn.in_flight:\n            return False\n",
        "",
        "pipelines",
    ),
    one(
        "write-overtakes-read",
        (0,),
        "a session's read does not see the session's later writes",
        _DISPATCH,
        "if conn.waiting or conn.pause_reasons:",
        "if conn.pause_reasons or (conn.waiting and kind not in WRITES):",
    ),
    one(
        "answer-to-another-write",
        (47, 49),
        "an answer goes to the write it belongs to",
        _WRITER,
        "        if in_flight[0][0] != applied.seq:\n            return False\n",
        "",
        "refusals",
    ),
    one(
        "forgotten-on-leader-change",
        (47,),
        "what the old leader has not done goes to the new one",
        "coord.node.node",
        "        if leader:\n            self.forwarder.resend()\n",
        "",
        "handovers",
    ),
    one(
        "connections-kept-across-install",
        (14, 47),
        "an installation sends every client to attach again",
        "coord.node.node",
        'self.gateway.abandon_all("draining", "this server has installed a snapshot; reconnect")',
        "self.gateway.replies.flush()",
        "installs",
    ),
    one(
        "fate-told-too-early",
        (10, 49),
        "a write's fate is told once its session has ended here",
        _ADMIN,
        'return ["not yet", 0, 0, []]',
        'return ["not applied", 0, 0, []]',
        "fates",
    ),
    one(
        "fate-off-by-one",
        (49,),
        "a write that was applied is not called not applied",
        _ADMIN,
        'if seq > ended["last_seq"]:',
        'if seq >= ended["last_seq"]:',
        "fates",
    ),
)

MEMBERS: Final = (
    Mutant(
        "wiped-voter-votes-at-once",
        (40,),
        "a member that lost its disk learns before it votes",
        (
            Edit(
                "coord.node.core.replacement",
                "role = MemberRole.LEARNER if learns else MemberRole.JOINING",
                "role = MemberRole.LEARNER if learns else MemberRole.VOTER",
            ),
            Edit(
                "coord.raft.membership",
                "same = current.members.get(member.id) == member.incarnation",
                "same = member.id in current.members",
            ),
        ),
        "wipes",
    ),
    one(
        "level-of-newest-member",
        (55,),
        "the feature level is one that every member knows",
        "coord.node.core.features",
        "            level = min(it.level for it in members.values())",
        "            level = max(it.level for it in members.values())",
        "upgrade",
    ),
    one(
        "unknown-member-level-ignored",
        (55,),
        "the level is not raised past a member that has not announced one",
        "coord.node.core.features",
        "_Support(0, holds=False)",
        "_Support(self._own.level, holds=False)",
        "half-upgrades",
    ),
    one(
        "hold-ignored",
        (55,),
        "a held level rises only on an operator's request",
        "coord.node.core.features",
        "is_held = bool(held_by) and not self._is_founding",
        "is_held = False",
        "held-upgrade",
    ),
    one(
        "serves-below-its-level",
        (0,),
        "a new leader raises a low level before any other command",
        "coord.node.core.features",
        "return [commands.raise_feature_level(it) for it in levels]",
        "return []",
    ),
)

MUTANTS: Final[tuple[Mutant, ...]] = (*EXPIRY, *ORDER, *MEMBERS)
