"""Bugs in serving a read after its session's next write has been proposed."""

from __future__ import annotations

from typing import Final

from tests.system.mutants.mutant import Edit, Mutant, one

_PIPELINING: Final = "coord.node.gateway.pipelining"
_NODE: Final = "coord.node.node"

_ONLY_SAME_ZNODE_STOPS: Final = Edit(
    _NODE,
    "return self.gateway.dispatcher.pipelining.commands\n",
    """return {
            command
            for command, it in self.gateway.dispatcher.pipelining.commands.items()
            if any(getattr(read.request, "path", "").encode() in command for read in it.reads)
        }
""",
)
_SERVED_BEFORE_THE_REPLY: Final = Edit(
    "coord.node.gateway.results",
    "                conn = attached.get(applied.session)\n",
    """                conn = attached.get(applied.session)
                pipelining = self._dispatcher.pipelining
                for command, it in list(pipelining.commands.items()):
                    if it.conn is conn and it.seq == applied.seq:
                        self._replies.flush()
                        list(pipelining.serve_before(command))
                        self._replies.flush()
""",
)

MUTANTS: Final = (
    Mutant(
        "read-after-unrelated-write",
        (0,),
        "a read precedes its session's next write, even one to another znode",
        (_ONLY_SAME_ZNODE_STOPS, _SERVED_BEFORE_THE_REPLY),
        "overtaking",
        drill=True,
    ),
    one(
        "native-write-overtakes",
        (0,),
        "a native write overtakes a read only if its client has asked for pipelining",
        "coord.node.gateway.base.connection",
        "self.is_pipelined = codec.is_zookeeper",
        "self.is_pipelined = True",
    ),
    one(
        "resent-read-not-repaired",
        (0,),
        "a resent read does not see the session's later writes",
        "coord_client._session.session",
        "        note_later_writes(again)\n",
        "",
        "resent-reads",
    ),
    one(
        "overtaken-read-from-snapshot",
        (14,),
        "a read is not answered once a snapshot has skipped its place",
        _NODE,
        '        self.gateway.abandon_all("draining", "this server has installed',
        """        self.gateway.replies.flush()
        self._tree.reopen()
        for command in list(self.commands_after_reads()):
            list(self.serve_reads_before(command))
        self.gateway.abandon_all("draining", "this server has installed""",
        "skipped-reads",
    ),
    Mutant(
        "overtaken-watch-skips-snapshot",
        (14, 54),
        "the watch of an overtaken read misses no change that a snapshot contains",
        (
            Edit(
                _NODE,
                '        self.gateway.abandon_all("draining", "this server has installed',
                """        waiting = self.gateway.dispatcher.pipelining.commands
        kept = dict.fromkeys(it.conn for it in waiting.values())
        for command in list(waiting):
            list(self.serve_reads_before(command))
        others = [conn for conn in self.gateway.connections if conn not in kept]
        self.gateway.replies.abandon(others, "draining", "this server has installed""",
            ),
        ),
        "skipped-reads",
    ),
    one(
        "overtaken-read-sets-no-watch",
        (54,),
        "the watch of an overtaken read fires for the next change",
        _PIPELINING,
        "        frame = self._reads.serve(",
        """        if getattr(request, "watch", False):
            request = request._replace(watch=False)
        frame = self._reads.serve(""",
        "overtaking",
    ),
    one(
        "read-served-at-gap",
        (49,),
        "a write that is logged before its predecessor releases no read",
        _PIPELINING,
        "if conn.in_flight[0][0] != seq:",
        "if False:",
        "lost-forwards",
    ),
)
