"""jepsen-lite's reference model, with the rules that its workloads never reach.

This file adds TTLs and containers, invalid arguments, ``ip`` ACLs and the superuser, the limit on
unacknowledged writes, the results of ended sessions, and history. Like the model that it extends,
it imports nothing from ``coord.store``.
"""

from __future__ import annotations

import copy
import re
from typing import NamedTuple

import msgpack

from coord.model import commands, errors, requests
from coord.model.events import Change, ChangeKind
from coord.model.null_data import NULL_DATA
from coord.model.znode import CreateMode
from jepsen_lite.replay import codes, log
from jepsen_lite.replay.reserved import ALWAYS
from jepsen_lite.replay.tree import Tree, _RefusedError
from jepsen_lite.replay.znode import permits

OPEN_ACL = ((31, "world", "anyone"),)
NETWORKS = {"10.0.0.1": "10.0.0.0/24"}
"""For a session's host, the network in the tests' ACLs that contains it."""


class HistoryEntry(NamedTuple):
    """Unlike its ``change``, an entry has the znode's ``data`` after an ACL change too."""

    change: Change
    session: int
    data: bytes | None


class StoreTree(Tree):
    """The znodes, and every change that was ever made to them."""

    def __init__(self):
        super().__init__()
        self._permits = self._permits_writer
        self.log_ms = 0
        self.session = 0
        self.address = ""
        """The address of the session that wrote the current entry."""
        self.history = []
        self.lifetimes = {}
        """By path: (whether it is a container, its TTL or 0, the log time of its last write)."""

    def _permits_writer(self, acl, wanted, who):
        network = NETWORKS.get(self.address.rpartition(":")[0])
        return ("super", "") in who or permits(acl, wanted, (*who, ("ip", network)))

    def _valid(self, acl):
        if not acl:
            raise _RefusedError(errors.InvalidAclError.code)
        return acl if self.level >= 2 else tuple(dict.fromkeys(acl))

    def _create(self, session, path, data, acl, mode, ttl_ms):
        is_container = mode in (CreateMode.CONTAINER, requests.SEQUENTIAL_CONTAINER)
        if mode == requests.SEQUENTIAL_CONTAINER:
            mode = CreateMode.PERSISTENT_SEQUENTIAL
        has_ttl = CreateMode(mode).has_ttl
        if has_ttl and ttl_ms <= 0:
            raise _RefusedError(errors.BadArgumentsError.code)
        acl = self._valid(acl)
        if path == "/" and mode not in codes.SEQUENTIAL_MODES:
            raise _RefusedError(codes.NODE_EXISTS)  # No parent's ACL can refuse this first.
        data = NULL_DATA if data is None else data
        path, stat = super()._create(session, path, data, acl, mode, ttl_ms)
        self.lifetimes[path] = (is_container, ttl_ms if has_ttl else 0, self.log_ms)
        return path, stat

    def _delete(self, session, path, version):
        if path in ALWAYS:
            raise _RefusedError(errors.BadArgumentsError.code)
        return super()._delete(session, path, version)

    def _set(self, session, path, data, version):
        body = super()._set(session, path, NULL_DATA if data is None else data, version)
        if path in self.lifetimes:
            self.lifetimes[path] = (*self.lifetimes[path][:2], self.log_ms)
        return body

    def _set_acl(self, session, path, acl, version):
        before = copy.copy(self.nodes.get(path))
        body = super()._set_acl(session, path, self._valid(acl), version)
        self._changed(ChangeKind.ACL, path, self.nodes[path], before.stat(), None)
        return body

    def _multi(self, session, operations):
        length, lifetimes = len(self.history), dict(self.lifetimes)
        code, body = super()._multi(session, operations)
        if code:
            del self.history[length:]
            self.lifetimes = lifetimes
            body = (tuple(code for (code,) in body),)
        return code, body

    def _changed(self, kind, path, node, prev_stat, prev_data):
        super()._changed(kind, path, node, prev_stat, prev_data)
        stat, data = self.changes[-1].stat, self.changes[-1].data
        acl = b"" if node.acl in (None, OPEN_ACL) else msgpack.packb(node.acl)
        shown = None if kind == ChangeKind.ACL else data
        change = Change(kind, path, self._index, stat, shown, prev_stat, prev_data, acl)
        self.history.append(HistoryEntry(change, self.session, data))
        if kind == ChangeKind.DELETED:
            del self.lifetimes[path]

    def amend(self, path, data):
        """Quota accounting keeps any hard limits that a client wrote into the statistics."""
        limits = sorted(re.findall(rb"\w+HardLimit=-?\d+", self.nodes[path].data))
        is_new = self.nodes[path].czxid == self._index and self.changes[-1].path == path
        super().amend(path, data + b"=;" + b";".join(limits) if limits and not is_new else data)

    def end_session(self, session):
        """History lists a session's ephemeral znodes in the order of their paths."""
        self.owned[session] = dict.fromkeys(sorted(self.owned[session]))
        super().end_session(session)

    def reapable(self, log_ms):
        """The paths that the leader may delete at ``log_ms``."""
        return {
            path
            for path, (is_container, ttl_ms, written_ms) in self.lifetimes.items()
            if not self.nodes[path].children
            and ((is_container and self.nodes[path].created) or 0 < ttl_ms <= log_ms - written_ms)
        }

    def reap(self, path, mzxid, pzxid):
        return path in self.reapable(self.log_ms) and super().reap(path, mzxid, pzxid)


class StoreModel(log.Model):
    """What the state machine should hold after each entry, given its ``ApplyLimits``."""

    def __init__(self, limits):
        super().__init__()
        self.tree = StoreTree()
        self.limits = limits
        self.addresses = {}
        self.retained = {}
        """Ended sessions whose results are still kept: (the session, the log time of its end)."""
        self.floor = 0
        """History is kept above this revision."""

    def append(self, entry_kind, payload):
        """Apply the next entry. For a command, return (kind, session, generation, seq, code, body).

        Of an error's body, only a transaction's codes are predicted.
        """
        tree, result = self.tree, None
        tree.session = 0
        if entry_kind == codes.NORMAL_ENTRY:
            _, log_ms, (_, tree.session, generation, *_) = commands.decode(payload)
            tree.log_ms = max(tree.log_ms, log_ms)
            tree.address = self.addresses.get(tree.session, "")
            sessions = len(self.sessions)
            answer = self.apply(self.index + 1, entry_kind, payload)
            result = self._result(answer, generation, sessions - len(self.sessions))
        else:
            self.apply(self.index + 1, entry_kind, payload)
        self._forget()
        return result

    def _result(self, answer, generation, ended):
        """Complete the answers to the commands that no client sends."""
        code, body, arguments = answer.code, answer.body, answer.arguments
        row = self.sessions.get(answer.session)
        match answer.kind:
            case codes.OPEN_SESSION:
                self.addresses[answer.session] = arguments[2]
                generation, body = 1, (arguments[1],)
            case codes.ATTACH_SESSION if row:
                generation, body = row.generation, (arguments[0], row.last_seq)
            case codes.EXPIRE_SESSION if not answer.executed:
                code = codes.SESSION_MOVED if row else codes.SESSION_EXPIRED
            case codes.REAP_NODE if not answer.executed:
                code = codes.BAD_VERSION if arguments[0] in self.tree.nodes else codes.NO_NODE
            case codes.END_ALL_SESSIONS:
                body = (ended,)
            case codes.RAISE_FEATURE_LEVEL:
                body = arguments
        return answer.kind, answer.session, generation, answer.seq, code, body

    def _sequenced(self, kind, session, generation, seq, acked, args):
        row = self.sessions.get(session)
        if row and (generation, seq) == (row.generation, row.last_seq + 1):
            acked = min(acked, row.last_seq)
            if row.last_seq - max(acked, row.acked) >= self.limits.writes_in_flight:
                return log.Answer(self.index, kind, session, seq, errors.LimitError.code, (), False)
        answer = super()._sequenced(kind, session, generation, seq, acked, args)
        if kind == codes.CLOSE_SESSION and answer.executed:
            row.results[seq] = (self.index, codes.OK, ())
        return answer

    def _attach(self, session, args):
        if session in self.sessions and args[0] != self.sessions[session].nonce:
            self.addresses[session] = args[2]
        return super()._attach(session, args)

    def _end_session(self, session):
        self.retained[session] = (self.sessions[session], self.tree.log_ms)
        super()._end_session(session)

    def _forget(self):
        """Old results are dropped every 64 entries, and old history every 1,024."""
        if self.index % 1024 == 0:
            self.floor = max(self.floor, (self.index - self.limits.history_entries) // 64 * 64)
        if self.index % 64 == 0:
            oldest_ms = self.tree.log_ms - self.limits.results_after_end_ms
            self.retained = {k: it for k, it in self.retained.items() if it[1] > oldest_ms}
