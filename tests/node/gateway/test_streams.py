"""Watch streams: resuming, bookmarks, and ListWatch listings."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from coord.model import requests as rq
from coord.model.acl import ALL, READ, Acl
from coord.model.errors import NoAuthError, TooLargeError
from coord.node.gateway.watches import streams
from coord.protocol.native.client import OneShotPush, StreamPush
from coord.store.query.history import JournalReader
from coord.store.query.reader import TreeReader
from coord.store.tables.journal_rows import ChangeRow, Row
from tests.support.node.single import Peer, Single, create, put
from tests.support.node.stepping import ONE_STEP

if TYPE_CHECKING:
    from collections.abc import Iterator

    from coord.model.events import Change


def test_a_resumed_one_shot_watch_fires_once_for_the_first_missed_or_next_change() -> None:
    single = Single()
    writer, reader = single.client(), single.client()
    seen = writer.call(create("/a")).revision
    writer.call(rq.Multi((create("/a/b"), put("/a", b"1"))))
    now = writer.call(put("/a", b"2")).revision

    for revision in (seen, now):
        reader.call(rq.Watch("/a", 0, True, (single.store.machine.history_id, revision)))
    for value in (b"3", b"4"):
        writer.call(put("/a", value))

    pushes = [message for message in reader.link.received if isinstance(message, StreamPush)]
    assert [[change.kind for change in push.changes] for push in pushes] == [[4], [], [3]]
    assert pushes[-1].changes[0].data == b"3"


@pytest.mark.uncompiled
def test_a_too_large_listing_is_rejected_without_reading_its_values(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A subtree can hold gigabytes. Values do not count towards the limit if they are not
    requested.
    """
    client = Single().client()
    client.call(create("/a"))
    for name in "bcd":
        client.call(create(f"/a/{name}", bytes(900_000)))

    def unwanted(reader: TreeReader, record: bytes) -> bytes:
        raise AssertionError("data were read")

    monkeypatch.setattr(TreeReader, "_data", unwanted)
    for recursive in (True, False):
        assert client.call(rq.ListWatch("/a", recursive, True)).code == TooLargeError.code
        listed = client.call(rq.ListWatch("/a", recursive, False))
        assert [(path, data) for path, data, _ in listed.body[2]] == [
            ("/a", None), ("/a/b", None), ("/a/c", None), ("/a/d", None),
        ]  # fmt: skip


def test_list_watch_denies_an_unreadable_directory_and_skips_it_in_a_recursive_listing() -> None:
    single = Single()
    client, stranger = single.client(), single.client()
    client.call(create("/a"))
    client.call(rq.Create("/a/closed", b"", (Acl(ALL & ~READ, "world", "anyone"),), 0, 0))
    client.call(create("/a/closed/b"))
    client.call(create("/a/closed/b/c"))
    client.call(create("/a/open"))

    listed = stranger.call(rq.ListWatch("/a", True, True))
    told = {path for path, _, _ in listed.body[2]}
    assert told == {"/a", "/a/open"}
    for recursive in (True, False):
        refused = stranger.call(rq.ListWatch("/a/closed", recursive, True))
        assert refused.code == NoAuthError.code


def busy(single: Single, changes: int) -> tuple[int, int]:
    """Change /busy ``changes`` times, and return the history id and the revision before that."""
    writer = single.client()
    seen = writer.call(create("/busy")).revision
    for _ in range(changes // 200):
        writer.send(*(put("/busy", b"") for _ in range(200)), acked=writer.seq)
        single.run()
    assert single.node.reader.revision >= seen + changes
    return single.store.machine.history_id, seen


def told(peer: Peer) -> list[StreamPush]:
    """Return the stream messages that a client has received."""
    return [message for message in peer.link.received if isinstance(message, StreamPush)]


@pytest.mark.slow
@pytest.mark.uncompiled
def test_many_resumed_streams_share_one_read_of_the_history(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """One slice is read per loop iteration. Reading the history for each client would stall the
    server for longer than an election timeout.
    """
    single = Single()
    seen = busy(single, 1_000)
    peers = [single.client() for _ in range(50)]
    single.hands.step_ms = ONE_STEP
    read = 0
    changes_after = TreeReader.changes_after

    def counted(reader: TreeReader, *arguments) -> Iterator[Change]:
        nonlocal read
        for change in changes_after(reader, *arguments):
            read += 1
            yield change

    monkeypatch.setattr(TreeReader, "changes_after", counted)
    for number, peer in enumerate(peers):  # Each resumes one revision later.
        path = "/busy" if number == 25 else "/quiet"
        peer.send(rq.Watch(path, 1, False, (seen[0], seen[1] + number)))
    assert read == 0
    while single.hands.soon:
        before, heard = read, sum(len(told(peer)) for peer in peers)
        single.hands.soon.popleft()()
        assert read - before <= 300
        assert sum(len(told(peer)) for peer in peers) - heard <= 300

    assert 1_000 <= read <= 1_100
    assert len([push for push in told(peers[25]) if push.changes]) == 1_000 - 25
    assert {told(peer)[-1].revision for peer in peers} == {single.node.reader.revision}


def test_a_replay_sends_a_bookmark_after_a_slice_without_matching_changes() -> None:
    """A client that is disconnected during the replay can then resume from a later revision."""
    single = Single()
    seen = busy(single, 1_000)
    peer = single.client()
    single.hands.step_ms = ONE_STEP
    peer.send(rq.Watch("/quiet", 1, False, seen))
    single.hands.soon.popleft()()
    single.node.gateway.lost(peer.conn)
    single.run()

    (bookmark,) = told(peer)
    assert bookmark.complete
    assert not bookmark.changes
    assert seen[1] < bookmark.revision < single.node.reader.revision


@pytest.mark.uncompiled
def test_events_of_deleted_directories_are_authorized_without_reading_history(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Reading the history for each directory would take seconds if a transaction deletes
    hundreds.
    """
    single = Single()
    writer, watcher = single.client(), single.client()
    names = ["/a", "/b", "/c"]
    for name in names:
        writer.call(create(name))
        writer.call(create(f"{name}/x"))
        watcher.call(rq.Children(name, True, 1, "", 0, 0))
    writer.call(rq.SetAcl("/b", (Acl(ALL - READ, "world", "anyone"),), -1))
    looks: list[int] = []
    changes = JournalReader.changes

    def counted(journal: JournalReader, row: Row) -> list[ChangeRow]:
        looks.append(row.revision)
        return changes(journal, row)

    monkeypatch.setattr(JournalReader, "changes", counted)
    gone = [path for name in names for path in (f"{name}/x", name)]
    writer.call(rq.Multi(tuple(rq.Delete(path, -1) for path in gone)))
    single.run()

    assert not looks
    pushes = [message for message in watcher.link.received if isinstance(message, OneShotPush)]
    assert [push.path for push in pushes] == ["/a", "/c"]


@pytest.mark.uncompiled
def test_streams_are_checked_for_due_bookmarks_in_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    """Busy streams count towards a step, and streams may close between steps."""
    single, count = Single(), streams.BOOKMARKS_AT_ONCE
    registry, idle_streams = single.node.registry, streams.idle_streams
    peers = [single.client() for _ in range(3)]
    busy, idle, gone = (peer.conn for peer in peers)
    for watch_id in range(1, count + 2):
        registry.add_stream(busy, watch_id, "/a", 1).revision = 1_000
        registry.add_stream(idle, watch_id, "/a", 1)
    registry.add_stream(gone, 1, "/a", 1)
    examined = []
    monkeypatch.setattr(
        streams,
        "idle_streams",
        lambda some, at: examined.append(len(some)) or idle_streams(some, at),
    )

    single.hands.step_ms = ONE_STEP
    single.node.gateway.streams.bookmark()
    assert examined == [count]
    for conn in (busy, idle, gone):
        registry.remove_stream(conn, 1)
    single.pass_ms(100)

    assert examined == [count, count, 1]
    assert [len(told(peer)) for peer in peers] == [0, count, 0]


def test_a_stream_that_matches_only_unreadable_changes_gets_bookmarks() -> None:
    """Without bookmarks, its resume revision would be compacted while the client is connected."""
    single = Single()
    writer, hidden, shown = (single.client() for _ in range(3))
    writer.call(create("/a"))
    writer.call(rq.Create("/a/closed", b"", (Acl(ALL & ~READ, "world", "anyone"),), 0, 0))
    hidden.call(rq.Watch("/a", 2, False, None))
    writer.call(create("/b"))
    shown.call(rq.Watch("/b", 2, False, None))

    revisions = []
    for _ in range(2):
        revisions.append(writer.call(rq.Multi((put("/a/closed", b""), put("/b", b"")))).revision)
        single.node.gateway.streams.bookmark()
        single.run()

    assert [(push.revision, len(push.changes)) for push in told(hidden)] == [
        (revision, 0) for revision in revisions
    ]
    assert [len(push.changes) for push in told(shown)] == [1, 1]
