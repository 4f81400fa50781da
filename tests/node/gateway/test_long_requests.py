"""Long ACLs and multis are decoded, encoded, applied and read in steps."""

from __future__ import annotations

import pytest

from coord.model import acl as acls
from coord.model import acl_validation, authorization, commands
from coord.model import requests as rq
from coord.model.acl import ALL, OPEN, READ, Acl
from coord.model.authorization import redacted
from coord.model.errors import InvalidAclError, NoAuthError, NoNodeError, TooLargeError
from coord.model.limits import MIB
from coord.model.null_data import NULL_DATA
from coord.model.steps import to_end
from coord.node.gateway.auth import acls as auth
from coord.node.gateway.auth.audit import Audit
from coord.node.gateway.base.connection import Pause
from coord.node.gateway.reads import long_reads as queries
from coord.node.ports import Codec
from coord.protocol.native import requests as native
from coord.protocol.native import server as native_server
from coord.protocol.native.client import StreamPush, encode_request
from coord.protocol.native.server import NativeCodec
from coord.protocol.sniff import HELLO, VERSION
from coord.protocol.zookeeper.jute import packed_acl
from coord.protocol.zookeeper.server import ZooKeeperCodec
from coord.raft.types import EntryKind
from coord.store.apply import long_acls, long_commands, multi, state_machine
from coord.store.tables import write_behind, znode_record
from tests.support.node import zookeeper as zk
from tests.support.node.audit import Records
from tests.support.node.single import Single, create, get, put
from tests.support.node.stepping import (
    INHERIT,
    MEGABYTE,
    ONE_STEP,
    changes,
    count_calls,
    count_entries,
    growth,
    iterate,
)
from tests.support.node.zookeeper import VALUE, roomy_client
from tests.support.store.tree_fixtures import Log, contents, make_memory, slices_of
from tests.support.zookeeper import jute

pytestmark = pytest.mark.uncompiled
ACL = (*(Acl(ALL, "digest", f"user-{n}:x") for n in range(8_000)), *OPEN)
SECRET_ACL = tuple(Acl(ALL, "digest", f"user-{n}:hash") for n in range(8_000))


def in_slices(codec, data, measure):
    """The decoded items, and the most that ``measure()`` grew in one call."""
    items, most = [], 0
    while data or codec.is_busy:
        before = measure()
        items += codec.feed(data[: 256 * 1024])
        data, most = data[256 * 1024 :], max(most, measure() - before)
    return [(*it[:1], str(it[1]) if isinstance(it[1], Exception) else it[1:]) for it in items], most


@pytest.mark.slow
@pytest.mark.parametrize(
    "write",
    [
        rq.SetAcl("/a", ACL, -1),
        rq.Create("/a", b"", ACL, 0, 0),
        rq.Multi((put("/a", b""), rq.Create("/a", b"", ACL, 0, 0), rq.SetAcl("/a", ACL, -1))),
        rq.SetAcl("/a", (*ACL[:5], Acl(0, "digest", ""), *ACL), -1),
        rq.Multi((rq.SetAcl("/a", ACL[:20], -1),) * 500),
    ],
    ids=["set", "create", "multi", "invalid", "many"],
)
def test_a_long_native_acl_is_decoded_in_steps(monkeypatch, write):
    frames = [encode_request(n, it, n, 0) for n, it in enumerate((get("/"), write, write), 1)]
    data = b"".join((HELLO, bytes([VERSION]), *frames, encode_request(4, get("/"), 0, 0)))
    checked = count_calls(monkeypatch, native, "_acl_entry")

    items, most = in_slices(NativeCodec(in_slices=True), data, checked)

    assert items == in_slices(NativeCodec(), data, checked)[0]
    assert len(items) == 4
    assert most <= native.ACL_ENTRIES_AT_ONCE


@pytest.mark.parametrize(
    "request_",
    [
        zk.put("/a", VALUE),
        zk.create("/a", VALUE),
        zk.create("/a/.", VALUE),
        zk.put("no path", VALUE),
        zk.multi(zk.put("/a", VALUE), zk.delete("/a")),
        zk.Request(5, zk.put("/a", VALUE)[1][:-5]),
    ],
    ids=["set", "create", "bad name", "bad path", "multi", "truncated"],
)
def test_decoding_a_large_zookeeper_frame_in_slices_gives_the_same_requests(request_):
    data = jute.handshake() + jute.request(1, *request_[:2]) + jute.request(2, *zk.get("/")[:2])

    items, _ = in_slices(ZooKeeperCodec(20 * MIB, in_slices=True), data, int)

    assert items == in_slices(ZooKeeperCodec(20 * MIB), data, int)[0]
    assert len(items) == 3


@pytest.mark.parametrize(
    "write",
    [
        put("/a", VALUE),
        rq.Create("/a", NULL_DATA, ACL, 0, 0),
        rq.Multi((put("/a", NULL_DATA), put("/b", bytes(65_536)), put("/c", bytes(65_535)))),
        rq.Multi((rq.Delete("/a", -1), rq.Refuse(-8, "")) * 4_001),
    ],
    ids=["value", "acl", "values", "operations"],
)
def test_encoding_a_write_in_steps_gives_the_same_bytes(write):
    """The log format does not depend on the size of a write."""
    head = (7, 1, 300, 299, (("digest", "user:x"),))

    def steps():
        yield (yield from commands.encode_in_steps(write, *head))

    assert list(steps())[-1] == commands.encode_write(write, *head)


@pytest.mark.parametrize(("operations", "entries"), [(4_000, 3), (40, 1_000)])
def test_encoding_pauses_by_acl_entries_and_not_after_each_operation(operations, entries):
    """One step per operation would take 4,000 iterations of the event loop."""
    write = rq.Multi((rq.Create("/a", b"", ACL[:1] * entries, 0, 0),) * operations)
    pauses = len(list(commands.encode_in_steps(write, 1, 1, 1, 0, None)))
    assert operations * entries // commands.ACL_ENTRIES_AT_ONCE <= pauses < 30


def test_a_long_multi_is_encoded_in_steps_and_keeps_its_position(monkeypatch):
    """Encoding 20,000 operations at once would block the event loop for 30 ms."""
    monkeypatch.setattr(commands, "ENCODED_AT_ONCE", 100)
    single, encoded = (
        Single(step_ms=ONE_STEP),
        count_calls(monkeypatch, commands, "_fields"),
    )
    peer = zk.zoo(single)
    peer.send(zk.create("/a"), zk.multi(*[zk.put("/a", b"1")] * 1_200), zk.put("/a", b"2", 1_200))

    assert not encoded()
    assert 0 < max(growth(single, encoded)) < 400
    assert [it.err for it in peer.replies()] == [0, 0, 0]


@pytest.mark.parametrize(
    ("module", "name"), [(acl_validation, "is_valid_entry"), (znode_record, "_is_entry")]
)
def test_a_long_acl_is_resolved_and_applied_in_steps(monkeypatch, module, name):
    """Each of the two phases takes 20 ms for an ACL of 1 MiB."""
    single = Single(step_ms=ONE_STEP)
    peer, checked = single.client(), count_calls(monkeypatch, module, name)
    peer.send(rq.Create("/a", b"", (*ACL, ACL[0]), 0, 0))

    steps = growth(single, checked)

    assert 0 < max(steps) <= 2_000
    assert single.store.reader().acl("/a")[0] == ACL


def test_a_long_multi_cannot_bypass_the_permission_check_for_quotas():
    single = Single(step_ms=ONE_STEP)
    peer = zk.zoo(single)
    peer.ok(zk.create("/locked", acl=[(1, "world", "anyone")]))
    quota = [zk.create("/zookeeper/quota/locked", acl=[(1, "world", "anyone")])]

    peer.call(zk.multi(*quota, *[zk.put("/", b"")] * 1_200))

    assert single.store.reader().stat("/zookeeper/quota/locked") is None
    assert peer.call(quota[0]).err == NoAuthError.zookeeper_code


@pytest.mark.slow
@pytest.mark.parametrize(
    ("acl", "code"), [(ACL, 0), ((*ACL, Acl(1, "", "")), InvalidAclError.code), (ACL * 9, -114)]
)
def test_applying_a_long_acl_in_steps_gives_the_same_state(tmp_path, monkeypatch, acl, code):
    """Replicas may batch differently, so both paths must store the same records."""
    found = []
    for is_long in (long_acls.may_have_long_acl, lambda _payload: False):
        monkeypatch.setattr(state_machine, "may_have_long_acl", is_long)
        log = Log(make_memory(tmp_path))
        session = log.open_session()
        writes = (rq.Create("/a", b"", acl, 0, 0), rq.SetAcl("/a", acl[1:], -1), create("/b"))
        results = [log.apply(log.command(session, it)) for it in writes]
        found.append((results, log.machine.digest, contents(log.env)))

    assert found[0] == found[1]
    assert found[0][0][0].code == code


@pytest.mark.parametrize("acl", [ACL, (*ACL, Acl(1, "", ""))], ids=["valid", "invalid"])
def test_applying_a_multi_with_long_acls_in_steps_gives_the_same_state(
    tmp_path, monkeypatch, cold_acls, acl
):
    """The setACL is retried after the first ACL has been loaded. The last create has a different
    ACL.
    """
    found = []
    write = rq.Multi((rq.Create("/a", b"", ACL, 0, 0), rq.SetAcl("/a", acl[1:], -1), create("/b")))
    for entries in (long_acls.ENTRIES_AT_ONCE, 10**6):
        cold_acls()
        monkeypatch.setattr(multi, "ENTRIES_AT_ONCE", entries)
        log = Log(make_memory(tmp_path))
        found.append((log.apply(log.command(log.open_session(), write)), contents(log.env)))

    assert found[0] == found[1]
    assert (found[0][0].code == 0) == (acl is ACL)


def test_long_acls_in_a_multi_are_encoded_and_decoded_in_steps():
    """The size of a step counts ACL entries as well as operations."""
    write = rq.Multi((rq.Create("/a", b"", ACL, 0, 0), put("/a", b""), rq.SetAcl("/a", ACL, -1)))
    command = commands.encode_write(write, 1, 1, 1, 0, None)
    fields = commands.decode(bytes(commands.STAMP.size) + command)[2]

    for steps, result in (
        (lambda: commands.encode_in_steps(write, 1, 1, 1, 0, None), command),
        (lambda: long_commands.fields_in_steps(command), fields),
    ):
        assert to_end(steps()) == result
        assert len(list(steps())) >= 2 * len(ACL) // 2_000


def test_a_large_commit_is_merged_in_steps(tmp_path, monkeypatch):
    """In one step, the end of a session with 50,000 ephemeral znodes would take 55 ms."""
    found = []
    for records in (100, write_behind.MERGED_RECORDS):
        monkeypatch.setattr(write_behind, "MERGED_RECORDS", records)
        merges = count_calls(monkeypatch, write_behind.BehindTable, "merge_ahead")
        log = Log(make_memory(tmp_path))
        log.create("/old", b"1")
        reader = log.reader
        log.multi(put("/old", b"2"), *(create(f"/{n}") for n in range(300)))
        assert merges() == (records == 100)
        assert (reader.get("/old")[0], len(reader.children("/")[0])) == (b"2", 302)
        found.append((log.env.unflushed_bytes, log.machine.digest, contents(log.env)))

    assert found[0] == found[1]


@pytest.mark.parametrize("is_flushed", [False, True])
def test_a_large_value_is_read_for_one_client_per_step(is_flushed):
    """A client's later requests wait for its read."""
    single = Single(step_ms=ONE_STEP)
    peers, reader = [roomy_client(single) for _ in range(3)], single.client()
    peers[0].ok(zk.create("/a", VALUE))
    if is_flushed:
        single.store.machine.flush_tree()

    sent = [peer.send(zk.get("/a"), zk.exists("/a")) for peer in peers]
    pairs = list(zip(peers, sent, strict=True))
    (xid,) = reader.send(get("/a"))
    steps = growth(single, lambda: sum(bool(it.reply(xids[0])) for it, xids in pairs))

    assert max(steps) == 1
    assert reader.reply(xid).body[0] == VALUE
    for peer, xids in pairs:
        assert [it.xid for it in peer.replies()[-2:]] == xids
        assert peer.reply(xids[0]).reader().buffer() == VALUE


def test_a_queued_read_of_a_large_value_returns_the_value_written_meanwhile():
    """The watch is set together with the reply, so the client misses no change."""
    single = Single(step_ms=ONE_STEP)
    reader, writer = single.client(), roomy_client(single)
    writer.ok(zk.create("/a", VALUE))
    for _ in range(50):  # The read waits behind these jobs.
        single.node.scheduler.add(iter([None]), dict)
    (xid,) = reader.send(get("/a", watch=True))
    iterate(single)

    writer.send(zk.put("/a", b"new"))
    growth(single, int)

    assert reader.link.received[-1].xid == xid
    assert reader.reply(xid).body[0] == b"new"


def test_live_and_replayed_events_include_a_large_previous_value():
    """The previous value is read from the flushed tree."""
    single = Single(step_ms=ONE_STEP)
    writer, live, late = roomy_client(single), [single.client(), single.client()], single.client()
    start = writer.ok(zk.create("/a", VALUE)).zxid
    single.store.machine.flush_tree()
    for peer in live:
        peer.call(rq.Watch("/a", 1, True, None))

    writer.ok(zk.put("/a", b"new"))
    late.send(rq.Watch("/a", 1, True, (single.store.machine.history_id, start)))
    single.run()

    for peer in (*live, late):
        assert [(it.data, it.prev_data) for it in changes(peer)] == [(b"new", VALUE)]
        assert all(it.complete for it in peer.link.received if isinstance(it, StreamPush))


@pytest.mark.parametrize("disturbance", ["flush", "begin flush", "pin", "abort"])
def test_a_flush_pin_or_abort_between_steps_does_not_change_a_large_commit(
    tmp_path, monkeypatch, disturbance
):
    """A flush during the last steps, such as the one for ``mntr``, must not leave a wrong
    digest.
    """
    monkeypatch.setattr(write_behind, "MERGED_RECORDS", 100)

    def prepared():
        log = Log(make_memory(tmp_path))
        for path in ("/old", "/kept", "/gone"):
            log.create(path, b"1")
        log.delete("/gone")
        return log

    calm = prepared()
    multi = rq.Multi((put("/old", b"2"), *(create(f"/{n}") for n in range(300))))
    payload = commands.STAMP.pack(1, 1) + calm.command(0, multi)
    slices = slices_of(calm.machine.applied_index + 1, [(EntryKind.NORMAL, payload)])
    count = len(list(calm.machine.apply_steps(slices)))

    for last in range(count):  # Each run is disturbed after every step from ``last`` on.
        log = prepared()
        steps = log.machine.apply_steps(slices)
        for number, _ in enumerate(steps):
            if number >= last:
                disturb(log, disturbance, steps)
                assert (log.reader.get("/old")[0], log.reader.get("/0")) == (b"1", None)
        if disturbance == "abort":
            log.machine.apply(slices)

        assert log.machine.digest == calm.machine.digest
        assert log.machine.replicated_bytes == calm.machine.replicated_bytes
        assert contents(log.env) == contents(calm.env)


def disturb(log, how, steps):
    """What a server can do while a batch pauses."""
    if how == "flush":
        log.machine.flush_tree()
    elif how == "begin flush":
        log.machine.flush_step()
    elif how == "pin":
        pinned = log.reader.pin()
        assert pinned.children("/")[0] == ["kept", "old", "zookeeper"]
        pinned.close()
    else:
        steps.close()


def test_a_large_get_is_audited():
    """Large values use ``value_reply``, which the audit log's codec must implement too."""
    records = Records()
    single = Single(step_ms=ONE_STEP, audit=Audit(records, reads=True))
    peer = roomy_client(single)
    peer.ok(zk.create("/a", VALUE))

    assert peer.ok(zk.get("/a")).reader().buffer() == VALUE
    assert records.outline()[-1] == ("get", "/a", "allowed")
    methods = {name for name, it in vars(Codec).items() if callable(it) and name[0] != "_"}
    assert "value_reply" in methods
    assert methods <= set(dir(peer.conn.codec))


@pytest.mark.parametrize("is_inherited", [False, True])
def test_a_long_write_that_waited_for_the_window_sees_the_current_acls(is_inherited):
    """Another session changes the ACL after the write was encoded, and before it is proposed."""
    single = Single(step_ms=ONE_STEP)
    writer, flood = single.client() if is_inherited else zk.zoo(single), single.client()
    flood.call(create("/q"))
    later = (Acl(5, "world", "anyone"),)
    owner, others = single.client(), [single.client() for _ in range(3)]
    single.hands.disk_works = False
    for ahead in (flood, *others):  # They keep the window full until the new ACL is applied.
        ahead.send(put("/", MEGABYTE))
    single.pass_ms(30)
    if is_inherited:
        long = rq.Multi((rq.SetAcl("/", ACL, -1), create("/q/a")._replace(acl=INHERIT)))
        writer.send(long)
    else:
        quota = zk.create("/zookeeper/quota/q", acl=[(1, "world", "anyone")])
        writer.send(zk.multi(quota, *[zk.put("/", b"")] * 1_200))
    single.pass_ms(30)
    assert writer.conn.pause_reasons == Pause.WINDOW

    owner.send(rq.SetAcl("/q", later, -1))
    single.hands.disk_works = True
    single.run()

    assert not writer.conn.backlog
    if is_inherited:
        assert single.store.reader().acl("/q/a")[0] == later
    else:
        assert single.store.reader().stat("/zookeeper/quota/q") is None


@pytest.mark.parametrize("iterations", range(8))
def test_if_a_disconnect_drops_a_write_during_its_check_later_writes_are_dropped_too(iterations):
    single = Single(step_ms=ONE_STEP)
    peer = zk.zoo(single)
    peer.ok(zk.create("/q"))
    peer.send(zk.create("/zookeeper/quota/q", acl=[(1, "world", "anyone")]), zk.create("/after"))
    for _ in range(iterations):
        iterate(single)

    single.node.gateway.lost(peer.conn)
    single.pass_ms(200)

    reader = single.store.reader()
    assert reader.stat("/after") is None or reader.stat("/zookeeper/quota/q") is not None


def test_a_write_with_an_unresolved_long_acl_is_dropped_when_its_client_disconnects(monkeypatch):
    """Resolving the ACL in one step could take 760 ms. The next write is dropped too."""
    single, checked = (
        Single(step_ms=ONE_STEP),
        count_calls(monkeypatch, acl_validation, "is_valid_entry"),
    )
    peer = single.client()
    peer.send(rq.Create("/a", b"", ACL, 0, 0), create("/after"))

    single.node.gateway.lost(peer.conn)
    single.pass_ms(200)

    assert checked() == 0
    assert [single.store.reader().stat(path) for path in ("/a", "/after")] == [None, None]


@pytest.mark.slow
@pytest.mark.parametrize("entries", [60, 2_001])
def test_expansion_of_auth_entries_stops_at_the_write_size_limit(monkeypatch, entries):
    """Otherwise 30 ACLs of 2,001 entries for 32 identities would use 325 MB before they are
    rejected.
    """
    monkeypatch.setattr(auth, "WRITE_BYTES_MAX", 100_000)
    single, checked = (
        Single(step_ms=ONE_STEP),
        count_calls(monkeypatch, acl_validation, "Acl"),
    )
    peer = zk.zoo(single)
    peer.conn.log_in(tuple(("digest", f"user-{n}:x") for n in range(8)))
    acl = [(perms, "auth", "") for perms in range(entries)]

    reply = peer.call(zk.multi(*(zk.create(f"/{n}", acl=acl) for n in range(30))))

    assert reply.err == TooLargeError.zookeeper_code
    assert checked() <= 2 * 8 * 60 or checked() == 8 * entries
    assert single.store.reader().stat("/0") is None
    peer.ok(zk.create("/next"))


@pytest.fixture
def cold_acls():
    """A function that empties the caches of long ACLs."""
    return lambda: (acls._large.clear(), acls._indexes.clear())


@pytest.mark.parametrize("perms", [ALL, READ], ids=["whole", "redacted"])
def test_a_long_acl_is_decoded_indexed_and_sent_in_steps(monkeypatch, cold_acls, perms):
    """In one step, this work would take 50 ms."""
    single = Single(step_ms=ONE_STEP)
    peer, acl = single.client(), (*SECRET_ACL, Acl(perms, "world", "anyone"))
    peer.call(rq.Create("/a", b"", acl, 0, 0))
    cold_acls()
    counts = (
        count_calls(monkeypatch, acls, "_new"),
        count_entries(monkeypatch, acls, "_add_to_index"),
        count_entries(monkeypatch, authorization, "redacted"),
    )
    packed = count_entries(monkeypatch, native_server, "_pack")
    xid, _ = peer.send(rq.GetAcl("/a", 1), get("/"))

    steps = growth(single, lambda: sum(count() for count in counts))

    assert max(steps) < len(acl) // 3
    assert sum(steps) == len(acl) * (2 if perms == ALL else 3)
    assert packed() < 100 or perms == READ
    entries, stat = peer.reply(xid).body
    assert tuple(map(tuple, entries)) == (acl if perms == ALL else redacted(acl))
    assert stat == single.store.reader().stat("/a")
    assert [it.xid for it in peer.link.received[-2:]] == [xid, xid + 1]


@pytest.mark.parametrize("perms", [ALL, READ], ids=["whole", "redacted"])
def test_a_long_acl_is_encoded_in_steps_for_a_zookeeper_client(monkeypatch, perms):
    single = Single(step_ms=ONE_STEP)
    acl = (*SECRET_ACL, Acl(perms, "world", "anyone"))
    single.client().call(rq.Create("/a", b"", acl, 0, 0))

    peer, packed = zk.zoo(single), count_entries(monkeypatch, queries, "packed_acl")

    (xid,) = peer.send(zk.get_acl("/a"))

    assert 0 < max(growth(single, packed)) < len(acl) // 3
    expected = packed_acl(acl if perms == ALL else redacted(acl))
    assert peer.reply(xid).body == expected + single.store.reader().stat("/a")


@pytest.mark.parametrize(
    ("write", "code"),
    [
        (rq.SetAcl("/a", (*SECRET_ACL[1:], Acl(READ, "world", "anyone")), -1), 0),
        (rq.SetAcl("/a", acls.READ_ONLY, -1), 0),
        (rq.SetAcl("/a", SECRET_ACL[:1], -1), NoAuthError.code),
        (rq.Delete("/a", -1), NoNodeError.code),
    ],
    ids=["long", "short", "denied", "deleted"],
)
def test_get_acl_uses_the_new_acl_if_a_long_acl_changes_while_it_is_loaded(
    monkeypatch, write, code
):
    single = Single(step_ms=ONE_STEP)
    reader, writer = single.client(), single.client()
    writer.call(rq.Create("/a", b"", (*SECRET_ACL, *OPEN), 0, 0))

    def load_until_written(packed):
        while writer.reply(written) is None:
            yield
        return (yield from acls.load_in_steps(packed))

    monkeypatch.setattr(queries, "load_in_steps", load_until_written)
    (xid,) = reader.send(rq.GetAcl("/a", 1))
    (written,) = writer.send(write)
    for _ in range(500):
        iterate(single)

    reply = reader.reply(xid)
    assert (reply.code, reply.revision) == (code, writer.reply(written).revision)
    assert code or tuple(map(tuple, reply.body[0])) == redacted(write.acl)


def test_set_acl_loads_the_old_long_acl_in_steps(monkeypatch, cold_acls):
    """Apply checks the write's permission against the old ACL."""
    single = Single(step_ms=ONE_STEP)
    peer = single.client()
    peer.call(rq.Create("/a", b"", ACL, 0, 0))
    cold_acls()
    loaded = count_entries(monkeypatch, acls, "_add_to_index")
    (xid,) = peer.send(rq.SetAcl("/a", ACL[1:], -1))

    steps = growth(single, loaded)

    assert 0 < max(steps) < len(ACL) // 2
    assert peer.reply(xid).code == 0
