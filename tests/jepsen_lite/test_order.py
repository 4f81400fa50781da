"""The order checker, which replays the committed log and compares it with the clients' calls."""

from __future__ import annotations

import struct
from collections.abc import Callable
from copy import deepcopy
from dataclasses import replace
from typing import Any

import msgpack
import pytest

from coord.raft.types import Member, MemberRole, Membership
from jepsen_lite.checkers import order
from jepsen_lite.checkers.order import plain
from jepsen_lite.explanation import explain
from jepsen_lite.history import NEVER, UNKNOWN_REVISION, Call, History, LogBatch, Op, Outcome, Part
from jepsen_lite.replay.codes import (
    ATTACH_SESSION,
    CLOSE_SESSION,
    COMPARE,
    CREATE,
    DELETE,
    EXPIRE_SESSION,
    GUARD,
    MULTI,
    OPEN_SESSION,
    REAP_NODE,
    SET,
    SET_ACL,
)
from jepsen_lite.replay.log import Model
from jepsen_lite.replay.reserved import published

ACL = [[31, "world", "anyone"]]
NAMES = {CREATE: "create", DELETE: "delete", SET: "set", SET_ACL: "set_acl", MULTI: "multi"}
NAMES[CLOSE_SESSION] = "close"


class Service:
    """A correct service with two clients, and the calls that they record. Each request takes a
    tick.
    """

    def __init__(self) -> None:
        self.model = Model()
        self.payloads: list[bytes] = []
        self.calls: list[Call] = []
        self.now = 0
        self.seqs: dict[int, int] = {}
        self.one = self.open()
        self.two = self.open()

    def enter(self, kind: int, session: int, seq: int, *args: Any, generation: int = 0) -> Any:
        """Append an entry to the log and apply it."""
        fields = (kind, session, generation, seq, 0, None, *args)
        self.payloads.append(struct.pack(">QQ", 7_000, 3) + msgpack.packb(fields))
        return self.model.apply(len(self.payloads), 0, self.payloads[-1])

    def open(self) -> int:
        """A new session."""
        session: int = self.enter(OPEN_SESSION, 0, 0, 4_000, b"", "", "").session
        self.seqs[session] = 0
        return session

    def write(self, session: int, kind: int, *args: Any) -> Call:
        """A write that is answered."""
        seq = self.seqs[session] = self.seqs[session] + 1
        answer = self.enter(kind, session, seq, *args, generation=1)
        call = self._call(session, NAMES[kind], args, answer.code, answer.body)
        call.seq, call.revision = seq, answer.index
        if kind == MULTI:
            call.args = [[order.PARTS[part], *plain(rest)] for part, *rest in args[0]]
            call.body = [[code, *plain(rest)] for code, *rest in answer.body]
        if answer.code:
            call.body, call.revision = [], UNKNOWN_REVISION
        return call

    def read(self, session: int, kind: str, path: str) -> Call:
        """A read that is answered."""
        code, body = self.model.tree.read(kind, path)
        call = self._call(session, kind, (path,), code, body)
        call.revision = self.model.index
        return call

    def _call(self, session: int, kind: str, args: Any, code: int, body: Any) -> Call:
        self.now += 10
        call = Call(session, 0, kind, plain(args), self.now, self.now + 5, Outcome.OK, code)
        call.body, call.op = plain(body), len(self.calls)
        self.calls.append(call)
        return call

    def history(self) -> History:
        """The recorded calls, and the same log from two nodes."""
        history = History(calls=self.calls)
        for node in ("n1", "n2"):
            history.log.append(LogBatch(node, 1, 1, 0, list(self.payloads)))
        return history


def _served() -> Service:
    """Every kind of request: 0 to 17."""
    service = Service()
    one, two = service.one, service.two
    service.write(one, CREATE, "/a", b"0", ACL, 0, 0)
    service.read(two, "get", "/a")
    service.write(one, SET, "/a", b"\xff1", -1)
    service.read(two, "get", "/a")
    service.write(two, SET, "/a", b"2", 7)  # 4: refused
    service.write(two, CREATE, "/a/s-", b"", ACL, 2, 0)
    service.write(one, CREATE, "/a/e", b"", ACL, 1, 0)  # 6: ephemeral
    service.read(two, "children", "/a")
    multi = ((COMPARE, "/a", "version", "=", 1), (SET, "/a", b"3", 1), (DELETE, "/a/e", -1))
    service.write(two, MULTI, multi)  # 8
    service.write(two, MULTI, ((SET, "/a", b"9", -1), (DELETE, "/none", -1)))  # 9: refused
    service.read(one, "exists", "/a")
    service.write(one, SET_ACL, "/a", ACL, -1)
    service.write(one, CREATE, "/h", b"", ACL, 1, 0)  # 12: a holder's record
    guarded = ((GUARD, "/h", service.model.index), (SET, "/a", b"4", -1))
    service.write(one, MULTI, guarded)
    service.read(two, "sync", "/")
    service.enter(REAP_NODE, 0, 0, "/a/s-0000000000", -5, 0)
    service.write(one, CLOSE_SESSION)  # 15
    service.read(two, "exists", "/h")
    service.write(two, DELETE, "/a/s-0000000000", 0)
    return service


def _rules(history: History) -> set[str]:
    judgement = order.check(history)
    return {finding.rule for finding in judgement.findings} or {judgement.verdict.value}


CALLER = [[1, "inherit", "caller"]]
CREATORS = [[13, "inherit", "creators"]]


@pytest.mark.parametrize(
    ("sent", "logged", "verdict"),
    [
        (CALLER, CALLER, "valid"),
        (CREATORS, CREATORS, "valid"),
        (CALLER, ACL, "valid"),
        (CALLER, [[0, "inherit", "caller"]], "valid"),
        (CALLER, CREATORS, "garbled"),
        (CALLER, [[3, "inherit", "caller"]], "garbled"),
        (ACL, CALLER, "garbled"),
    ],
)
@pytest.mark.parametrize("is_single", [False, True])
def test_an_inherit_rule_is_logged_as_sent_or_as_the_parents_acl(sent, logged, verdict, is_single):
    service, create = Service(), (CREATE, "/a", b"", logged, 0, 0)
    if is_single:
        service.write(service.one, *create).args[2] = sent
    else:
        service.write(service.one, MULTI, (create,)).args[0][3] = sent

    assert _rules(service.history()) == {verdict}


def test_a_create_cannot_inherit_from_a_parent_that_its_transaction_creates() -> None:
    service = Service()
    both = ((CREATE, "/a", b"", CREATORS, 0, 0), (CREATE, "/a/b", b"", CALLER, 0, 0))
    call = service.write(service.one, MULTI, both)
    assert _rules(service.history()) == {"valid"}

    call.code, call.revision = 0, service.model.index

    assert _rules(service.history()) == {"answer"}


def test_a_correct_history_with_every_kind_of_request_is_valid() -> None:
    assert _rules(_served().history()) == {"valid"}


def _set(at: int, **changes: Any) -> Callable[[Service], None]:
    def falsify(service: Service) -> None:
        service.calls[at] = replace(service.calls[at], **changes)

    return falsify


def _drop_entry(at: int) -> Callable[[Service], None]:
    def falsify(service: Service) -> None:
        del service.payloads[at]

    return falsify


def _twice(service: Service) -> None:
    """An increment counted twice: the second entry has a number that nobody used."""
    service.enter(SET, service.two, service.seqs[service.two] + 1, "/a", b"7", -1, generation=1)


def _expired(service: Service) -> None:
    service.enter(EXPIRE_SESSION, service.two, 0, {}, generation=1)
    service.write(service.two, SET, "/a", b"8", -1).code = 0


def _attached_twice(service: Service) -> None:
    """A write of an old generation must not count."""
    service.enter(ATTACH_SESSION, service.two, 0, b"n", 4_000, "", False)
    call = service.write(service.two, SET, "/a", b"8", -1)
    call.code, call.body, call.revision = 0, [[0] * 11], len(service.payloads)


def _forged_stat(at: int, position: int, field: int) -> Callable[[Service], None]:
    def falsify(service: Service) -> None:
        service.calls[at].body[position][field] += 1

    return falsify


STALE_READ: dict[str, Any] = {"invoke_ns": 1_000, "complete_ns": 1_001}

BAD = {
    "lost-write": (
        _drop_entry(4),
        {"lost", "read", "answer", "revision", "unasked", "later-write"},
    ),
    "lost-last": (_drop_entry(-1), {"lost"}),
    "failed-write-happened": (_set(2, outcome=Outcome.FAIL), {"phantom"}),
    "wrong-revision": (_set(2, revision=9), {"revision", "stale", "session-order"}),
    "wrong-code": (_set(4, code=0), {"answer"}),
    "refusal-made-up": (_set(5, code=-110, body=[]), {"answer"}),
    "other-data": (_set(2, args=["/a", "x", -1]), {"garbled"}),
    "other-path": (_set(17, args=["/z", 0]), {"garbled"}),
    "other-kind": (_set(17, kind="set"), {"garbled"}),
    "other-part": (_set(8, args=[["delete", "/a", -1]]), {"garbled"}),
    "stale-value": (_set(3, body=["0", [0] * 11]), {"read"}),
    "value-from-nowhere": (_set(1, body=["7", [0] * 11]), {"read"}),
    "missing-node": (_set(1, code=-101, body=[]), {"read"}),
    "ghost-node": (_set(16, code=0, body=[[0] * 11]), {"read"}),
    "torn-children": (_set(7, body=[["e"], [0] * 11]), {"read"}),
    "forged-version": (_forged_stat(2, 0, 4), {"answer"}),
    "forged-cversion": (_forged_stat(10, 0, 5), {"read"}),
    "forged-owner": (_forged_stat(6, 1, 7), {"answer"}),
    "forged-mzxid": (_forged_stat(3, 1, 1), {"read"}),
    "wrong-name": (_set(5, body=["/a/s-0000000009", [0] * 11]), {"answer"}),
    "future-read": (_set(3, revision=99), {"read", "stale", "session-order", "later-write"}),
    "stale-read": (_set(1, **STALE_READ), {"stale", "session-order"}),
    "stale-write": (_set(2, **STALE_READ), {"stale", "session-order", "later-write"}),
    "write-counted-twice": (_twice, {"unasked"}),
    "write-after-expiry": (_expired, {"lost"}),
    "write-of-old-generation": (_attached_twice, {"lost"}),
}


@pytest.mark.parametrize("name", BAD)
def test_each_falsified_history_is_reported_only_under_the_expected_rules(name: str) -> None:
    falsify, expected = BAD[name]
    service = _served()
    falsify(service)

    assert _rules(service.history()) & expected == _rules(service.history())


SENTENCES = {
    "lost-last": """session 2's delete of "/a/s-0000000000" was answered, but the committed log"""
    " never applies it",
    "failed-write-happened": """client w's set of "/a" was reported as failed, but is"""
    " log entry 4",
    "wrong-revision": """client w's set of "/a" returned revision 9, but is log entry 4""",
    "other-part": """session 2's transaction on "/a" was logged as a different request,"""
    " in entry 8",
    "wrong-code": """session 2's set of "/a" returned success, but the committed log gives"""
    " BadVersion at revision 5",
    "forged-version": """client w's set of "/a" returned version 2, but the committed log gives"""
    " version 1 at revision 4",
    "value-from-nowhere": """session 2's get of "/a" returned "7", but the committed log gives"""
    ' "0" at revision 3',
    "stale-write": """client w's set of "/a" returned revision 4, but should have returned at"""
    """ least 16: session 2's delete of "/a/s-0000000000" had already returned revision 15""",
    "write-counted-twice": "log entry 16 is a write that session 2 never sent",
}


@pytest.mark.parametrize("name", SENTENCES)
def test_bad_history_is_explained(name):
    """Calls of a run belong to no operation, so the timeline shows the calls themselves."""
    service = _served()
    BAD[name][0](service)
    history = service.history()
    history.calls = [replace(call, op=-1, id=at) for at, call in enumerate(history.calls)]
    history.add(Op("w", "write", None, 1, 0, 1, session=service.one))
    judgement = order.check(history)
    del judgement.findings[1:]

    explanation = explain(history, [judgement.to_json()])

    assert judgement.findings[0].sentence == SENTENCES[name]
    assert len(explanation.rows) == {"stale-write": 2, "write-counted-twice": 0}.get(name, 1)


def test_long_replies_are_shown_where_they_differ():
    """If the middle were always cut out, the wrong reply would look like the right one."""
    service, padding = Service(), "x" * 100
    service.write(service.one, CREATE, "/a", f"{padding}<A>{padding}".encode(), ACL, 0, 0)
    service.read(service.two, "get", "/a").body[0] = f"{padding}<B>{padding}"

    (finding,) = order.check(service.history()).findings

    assert "<B>" in finding.sentence.partition("<A>")[0]
    assert "<A>" in finding.sentence


def test_there_are_at_least_twenty_falsified_histories() -> None:
    """Every other checker has the same minimum."""
    assert len(BAD) >= 20


def test_an_unanswered_write_is_valid_whether_or_not_it_is_in_the_log() -> None:
    service = _served()
    service.calls[2] = replace(
        service.calls[2], outcome=Outcome.INFO, complete_ns=NEVER, revision=UNKNOWN_REVISION
    )
    call = Call(service.two, 99, "set", ["/a", "q", -1], 1, NEVER, Outcome.INFO)
    service.calls.append(call)

    assert _rules(service.history()) == {"valid"}


@pytest.mark.parametrize("at", [0, 99])
@pytest.mark.parametrize("successor", [Outcome.OK, Outcome.INFO])
def test_the_sequence_number_of_an_abandoned_write_may_be_reused(
    at: int, successor: Outcome
) -> None:
    """A client reuses the number once it is certain that the write had no effect. The two calls may
    be recorded in either order.
    """
    service = _served()
    service.calls[2].outcome = successor
    abandoned = replace(service.calls[2], args=["/a", "q", -1], outcome=Outcome.INFO)
    service.calls.insert(at, abandoned)
    assert _rules(service.history()) == {"valid"}

    abandoned.outcome = Outcome.OK
    assert _rules(service.history()) == {"lost" if successor is Outcome.OK else "garbled"}


def test_a_later_page_is_not_compared_with_the_whole_listing() -> None:
    """The last page has no flag for more results, so it looks like a complete listing."""
    service = _served()
    page = service.calls[7]
    page.args, page.revision = ["/a", "e"], UNKNOWN_REVISION
    page.body = [page.body[0][1:], page.body[1], False]
    assert _rules(service.history()) == {"valid"}


@pytest.mark.parametrize("publishes", [True, False])
@pytest.mark.parametrize("election_port", [0, 3888])
def test_both_membership_formats_are_replayed(publishes: bool, election_port: int) -> None:
    """Servers that listen on a wildcard address, as in a namespace or container, use the extended
    format.
    """
    first = Member(1, 7, MemberRole.VOTER, "n1:7000", "n1:1", "")
    first = replace(first, publish_client=publishes, election_port=election_port)
    observer = Member(2, 8, MemberRole.LEARNER, "n2:7000", "n2:1", "")
    lines = [
        f"server.1=n1:7000:{election_port or 7001}:participant" + ";n1:1" * publishes,
        "server.2=n2:7000:7001:observer" + ";n2:1" * publishes,
    ]
    assert published(Membership((first, observer)).encode()).decode().splitlines() == lines


def test_local_reads_may_lag() -> None:
    """A read at a local level may be old, but not older than its session has seen."""
    service = _served()
    service.calls[1] = replace(service.calls[1], level=2, session=0, **STALE_READ)
    assert _rules(service.history()) == {"valid"}

    service.calls[1] = replace(service.calls[1], session=service.two)
    assert _rules(service.history()) == {"session-order"}


def test_different_entries_at_one_index_on_two_nodes_violate_agreement() -> None:
    history = _served().history()
    history.log[1].payloads[3] += b"\x00"

    assert _rules(history) == {"agreement"}


def test_a_server_that_changes_its_log_is_named_once() -> None:
    """This can happen after a power loss. The message must not begin with "servers n1 and n1"."""
    history = _served().history()
    batch = history.log[0]
    history.log = [
        batch,
        LogBatch(batch.node, batch.first, batch.term + 1, batch.kind, batch.payloads),
    ]

    (finding,) = order.check(history).findings
    assert finding.sentence.startswith("server n1 committed two different entries at log index 1,")


def test_a_short_log_shows_lost_writes_only_if_it_is_complete() -> None:
    history = _served().history()
    for batch in history.log:
        del batch.payloads[8:]
    assert _rules(history) == {"lost", "read"}

    history.incomplete = {Part.LOG}
    assert _rules(history) == {"unknown"}


def test_an_unrecorded_write_is_a_violation_only_if_the_calls_are_complete() -> None:
    history = _served().history()
    del history.calls[2]
    assert _rules(history) == {"unasked"}

    history.incomplete = {Part.OPERATIONS}
    assert _rules(history) == {"unknown"}


def test_a_wrong_reply_is_found_in_an_incomplete_history() -> None:
    history = _served().history()
    history.incomplete = set(Part)
    history.calls[1].body[0] = "never written"

    assert _rules(history) == {"read"}


def test_a_decreasing_term_in_the_log_is_a_violation() -> None:
    history = _served().history()
    batch = history.log[0]
    history.log = [
        LogBatch("n1", 1, 2, 0, batch.payloads[:4]),
        LogBatch("n1", 5, 1, 0, batch.payloads[4:]),
    ]

    assert _rules(history) == {"log"}


@pytest.mark.parametrize(
    "spoil",
    [
        pytest.param(lambda h: h.log.clear(), id="no-log"),
        pytest.param(lambda h: h.calls.clear(), id="no-requests"),
        pytest.param(lambda h: setattr(h, "log", [h.log[0]._replace(first=2)]), id="cut"),
        pytest.param(
            lambda h: setattr(h, "log", [h.log[0]._replace(payloads=[b"\x01" * 40])]), id="garbage"
        ),
        pytest.param(lambda h: setattr(h, "log", [h.log[0]._replace(payloads=[b""])]), id="empty"),
        pytest.param(lambda h: setattr(h.calls[3], "code", -102), id="acl"),
    ],
)
def test_a_history_that_cannot_be_replayed_is_unknown(spoil: Callable[[History], None]) -> None:
    history = _served().history()
    spoil(history)

    assert _rules(history) == {"unknown"}


def test_failed_transaction_restores_child_lists():
    """The transaction deletes and recreates the parent before it fails."""
    service = Service()
    for path in ("/a", "/a/b"):
        service.write(service.one, CREATE, path, b"", ACL, 0, 0)
    before = deepcopy(service.model.tree.nodes)
    deletes = [(DELETE, path, -1) for path in ("/a/b", "/a")]
    creates = [
        (CREATE, path, b"", ACL, mode, 0) for path, mode in (("/a", 0), ("/a/", 2), ("/", 2))
    ]

    assert service.write(service.one, MULTI, (*deletes, *creates, (DELETE, "/none", -1))).code
    assert service.model.tree.nodes == before


@pytest.mark.parametrize("change", [{"kind": "stat"}, {"revision": UNKNOWN_REVISION}])
def test_call_that_cannot_be_compared_is_unknown(change):
    history = _served().history()
    history.calls[1] = replace(history.calls[1], **change)

    assert order.check(history).verdict.value == "unknown"


def test_a_read_without_a_pzxid_is_still_compared_on_its_other_fields():
    """The pzxid of a resent read may be unknown."""
    service = Service()
    service.write(service.one, CREATE, "/a", b"0", ACL, 0, 0)
    stat = service.read(service.one, "get", "/a").body[1]
    stat[-1] = None
    assert _rules(service.history()) == {"valid"}

    stat[1] += 1

    assert _rules(service.history()) == {"read"}


@pytest.mark.parametrize("outcome", [Outcome.OK, Outcome.INFO])
@pytest.mark.parametrize("client", ["native", "kazoo"])
def test_a_read_must_not_see_a_later_write_of_its_session(client, outcome):
    service = Service()
    service.write(service.two, CREATE, "/a", b"0", ACL, 0, 0)
    service.calls.clear()
    write = service.write(service.one, SET, "/a", b"1", -1)
    read = service.read(service.one, "get", "/a")
    write.outcome, write.seq = outcome, int(client == "native")
    history = service.history()
    history.meta["client"] = client
    assert _rules(history) == {"valid"}

    read.invoke_ns = write.invoke_ns - 1

    assert _rules(history) == {"later-write"}
