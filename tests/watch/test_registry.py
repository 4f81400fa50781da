"""One test for each watch rule in ``coord/watch/registry.py``."""

from __future__ import annotations

import pytest

from coord.model.errors import LimitError, NoWatcherError
from coord.model.events import Change, ChangeKind, WatchEvent
from coord.watch import kinds
from coord.watch.registry import Counts, StreamMode, WatchRegistry
from tests.watch.strategies import change, match

CREATED, DELETED = ChangeKind.CREATED, ChangeKind.DELETED
DATA, CHILDREN, ACL = ChangeKind.DATA, ChangeKind.CHILDREN, ChangeKind.ACL


def heard(registry: WatchRegistry, *changes: Change) -> dict[object, list[tuple[int, int, str]]]:
    """Owner → (watch id, kind, path) in order."""
    return {
        owner: [(watch_id, event.kind, event.path) for watch_id, event in events]
        for owner, events in match(registry, list(changes))
    }


# --- one-shot watches -----------------------------------------------------------------------------


def test_data_watch_fires_once() -> None:
    registry = WatchRegistry()
    registry.add_once("c", "/a", "data")
    assert heard(registry, change(DATA, "/a", 1)) == {"c": [(0, DATA, "/a")]}
    assert heard(registry, change(DATA, "/a", 2)) == {}
    assert registry.counts() == Counts(0, 0, 0)


def test_data_watch_fires_when_its_znode_is_deleted() -> None:
    registry = WatchRegistry()
    registry.add_once("c", "/a", "data")
    assert heard(registry, change(DELETED, "/a", 1)) == {"c": [(0, DELETED, "/a")]}


def test_exist_watch_fires_when_its_znode_is_created() -> None:
    registry = WatchRegistry()
    registry.add_once("c", "/a", "exist")
    assert heard(registry, change(CREATED, "/a", 1)) == {"c": [(0, CREATED, "/a")]}


def test_data_and_exist_watches_on_one_path_count_and_fire_as_one_watch() -> None:
    registry = WatchRegistry()
    registry.add_once("c", "/a", "exist")
    registry.add_once("c", "/a", "data")
    assert registry.count_of("c") == 1
    assert heard(registry, change(DATA, "/a", 1), change(DATA, "/a", 2)) == {"c": [(0, DATA, "/a")]}


@pytest.mark.parametrize("kind", [CREATED, DELETED])
def test_child_watch_fires_once_when_a_child_is_created_or_deleted(kind: ChangeKind) -> None:
    registry = WatchRegistry()
    registry.add_once("c", "/a", "child")
    assert heard(registry, change(kind, "/a/b", 1)) == {"c": [(0, CHILDREN, "/a")]}
    assert heard(registry, change(kind, "/a/b", 2)) == {}


def test_child_watch_on_the_root_fires_only_for_top_level_znodes() -> None:
    registry = WatchRegistry()
    registry.add_once("c", "/", "child")
    assert heard(registry, change(CREATED, "/a/b", 1)) == {}
    assert heard(registry, change(CREATED, "/a", 1)) == {"c": [(0, CHILDREN, "/")]}


def test_child_watch_ignores_data_changes_of_its_znode_and_its_children() -> None:
    registry = WatchRegistry()
    registry.add_once("c", "/a", "child")
    assert heard(registry, change(DATA, "/a", 1), change(DATA, "/a/b", 2)) == {}
    assert registry.child.has("c", "/a")


def test_child_watch_fires_when_its_znode_is_deleted() -> None:
    registry = WatchRegistry()
    registry.add_once("c", "/a", "child")
    assert heard(registry, change(DELETED, "/a", 1)) == {"c": [(0, DELETED, "/a")]}


def test_a_connection_with_data_and_child_watches_gets_one_deleted_event() -> None:
    registry = WatchRegistry()
    for owner in ("both", "child"):
        registry.add_once(owner, "/a", "child")
    registry.add_once("both", "/a", "data")
    assert heard(registry, change(DELETED, "/a", 1)) == {
        "both": [(0, DELETED, "/a")],
        "child": [(0, DELETED, "/a")],
    }
    assert registry.counts() == Counts(0, 0, 0)


@pytest.mark.parametrize("kind", [CREATED, DELETED])
def test_a_znodes_event_comes_before_its_parents_children_event(kind: ChangeKind) -> None:
    registry = WatchRegistry()
    registry.add_once("c", "/a", "child")
    registry.add_once("c", "/a/b", "exist")
    assert heard(registry, change(kind, "/a/b", 1)) == {
        "c": [(0, kind, "/a/b"), (0, CHILDREN, "/a")]
    }


def test_acl_changes_fire_nothing() -> None:
    registry = WatchRegistry()
    registry.add_once("c", "/a", "data")
    registry.add_stream("c", 1, "/a", StreamMode.PERSISTENT)
    registry.add_stream("c", 2, "/", StreamMode.RECURSIVE)
    assert heard(registry, change(ACL, "/a", 1)) == {}


# --- streams --------------------------------------------------------------------------------------


def test_persistent_stream_reports_every_change_of_its_znode_and_its_child_list() -> None:
    registry = WatchRegistry()
    registry.add_stream("c", 9, "/a", StreamMode.PERSISTENT)
    assert heard(
        registry,
        change(CREATED, "/a", 1),
        change(CREATED, "/a/b", 2),
        change(DATA, "/a/b", 3),
        change(CREATED, "/a/b/c", 4),
        change(DATA, "/a", 5),
        change(DELETED, "/a/b", 6),
        change(DELETED, "/a", 7),
    ) == {
        "c": [
            (9, CREATED, "/a"),
            (9, CHILDREN, "/a"),
            (9, DATA, "/a"),
            (9, CHILDREN, "/a"),
            (9, DELETED, "/a"),
        ]
    }
    assert registry.count_of("c") == 1


def test_recursive_stream_reports_changes_in_its_subtree_but_no_children_events() -> None:
    registry = WatchRegistry()
    registry.add_stream("c", 9, "/a", StreamMode.RECURSIVE)
    assert heard(
        registry,
        change(CREATED, "/a", 1),
        change(CREATED, "/a/b/c", 2),
        change(DELETED, "/a/b/c", 3),
        change(DATA, "/ab", 4),
        change(DATA, "/", 5),
    ) == {"c": [(9, CREATED, "/a"), (9, CREATED, "/a/b/c"), (9, DELETED, "/a/b/c")]}


def test_recursive_stream_on_the_root_reports_every_change() -> None:
    registry = WatchRegistry()
    registry.add_stream("c", 9, "/", StreamMode.RECURSIVE)
    assert heard(registry, change(DATA, "/", 1), change(CREATED, "/a/b", 2)) == {
        "c": [(9, DATA, "/"), (9, CREATED, "/a/b")]
    }


def test_one_shot_stream_ends_with_its_first_event() -> None:
    registry = WatchRegistry()
    registry.add_stream("c", 9, "/a", StreamMode.ONE_SHOT, with_values=True)
    assert heard(registry, change(CREATED, "/a/b", 1), change(DATA, "/a", 2)) == {
        "c": [(9, CHILDREN, "/a")]
    }
    assert registry.count_of("c") == 0


def test_overlapping_watches_of_one_connection_each_get_the_event() -> None:
    registry = WatchRegistry()
    registry.add_once("c", "/a", "data")
    registry.add_stream("c", 1, "/a", StreamMode.PERSISTENT)
    registry.add_stream("c", 2, "/", StreamMode.RECURSIVE)
    assert heard(registry, change(DATA, "/a", 1)) == {
        "c": [(0, DATA, "/a"), (1, DATA, "/a"), (2, DATA, "/a")]
    }


def test_events_of_several_watches_of_one_connection_are_in_revision_order() -> None:
    registry = WatchRegistry()
    registry.add_stream("c", 1, "/b", StreamMode.PERSISTENT)
    registry.add_stream("c", 2, "/a", StreamMode.PERSISTENT)
    batch = [change(DATA, path, number) for number, path in enumerate(["/a", "/b", "/a"], 1)]
    ((_, events),) = match(registry, batch)
    assert [event.revision for _, event in events] == [1, 2, 3]


def test_a_stream_records_the_revision_of_its_last_event() -> None:
    """The revision determines whether the stream needs a bookmark."""
    registry = WatchRegistry()
    stream = registry.add_stream("c", 1, "/a", StreamMode.PERSISTENT)
    assert stream.revision == 0
    match(registry, [change(DATA, "/a", 7), change(DATA, "/b", 8)])
    assert stream.revision == 7


def test_all_watchers_of_a_path_share_one_event_object() -> None:
    registry = WatchRegistry()
    for owner in range(5_000):
        registry.add_once(owner, "/a", "data")
        registry.add_stream(owner, 1, "/a", StreamMode.PERSISTENT)
    matches = match(registry, [change(DATA, "/a", 1)])
    assert [owner for owner, _ in matches] == list(range(5_000))
    events = {id(event) for _, events in matches for _, event in events}
    assert len(events) == 1
    assert isinstance(matches[0][1][0][1], WatchEvent)


# --- closing and bounds ---------------------------------------------------------------------------


def test_a_removed_watch_does_not_fire_and_removing_it_again_raises_no_watcher() -> None:
    registry = WatchRegistry()
    registry.add_once("c", "/a", "data")
    registry.add_once("c", "/a", "child")
    registry.add_stream("c", 1, "/a", StreamMode.RECURSIVE)
    kinds.remove(registry, "c", "/a", kinds.DATA)
    kinds.remove(registry, "c", "/a", kinds.CHILD)
    registry.remove_stream("c", 1)
    assert heard(registry, change(DELETED, "/a", 1)) == {}
    assert registry.counts() == Counts(0, 0, 0)
    with pytest.raises(NoWatcherError):
        kinds.remove(registry, "c", "/a", kinds.DATA)
    with pytest.raises(NoWatcherError):
        registry.remove_stream("c", 1)


def test_dropping_a_connection_removes_only_its_watches_and_is_idempotent() -> None:
    registry = WatchRegistry()
    for owner in ("c", "d"):
        registry.add_once(owner, "/a", "data")
        registry.add_once(owner, "/a", "child")
        registry.add_stream(owner, 1, "/a", StreamMode.PERSISTENT)
        registry.add_stream(owner, 2, "/a", StreamMode.RECURSIVE)
    registry.drop_some("c", 100)
    registry.drop_some("c", 100)
    assert [registry.count_of(owner) for owner in "cd"] == [0, 4]
    assert heard(registry, change(DATA, "/a", 1)) == {
        "d": [(0, DATA, "/a"), (1, DATA, "/a"), (2, DATA, "/a")]
    }


def test_a_connection_at_its_watch_limit_cannot_add_a_new_watch() -> None:
    """It may repeat an existing watch, and other connections are unaffected."""
    registry = WatchRegistry(watches_max=2)
    registry.add_once("c", "/a", "data")
    registry.add_stream("c", 1, "/a", StreamMode.PERSISTENT)
    registry.add_once("c", "/a", "data")
    with pytest.raises(LimitError):
        registry.add_once("c", "/a", "child")
    with pytest.raises(LimitError):
        registry.add_stream("c", 2, "/a", StreamMode.PERSISTENT)
    registry.add_once("d", "/a", "data")
    registry.remove_stream("c", 1)
    registry.add_once("c", "/b", "child")
    assert registry.counts() == Counts(owners=2, paths=2, watches=3)


def test_a_refused_first_watch_does_not_register_its_connection() -> None:
    registry = WatchRegistry(watches_max=0)
    with pytest.raises(LimitError):
        registry.add_once("c", "/a", "data")
    assert registry.counts().owners == 0


def test_a_duplicate_or_zero_stream_id_raises_an_assertion_error() -> None:
    """Id 0 is reserved for one-shot watches."""
    registry = WatchRegistry()
    registry.add_stream("c", 1, "/a", StreamMode.PERSISTENT)
    with pytest.raises(AssertionError):
        registry.add_stream("c", 1, "/b", StreamMode.PERSISTENT)
    with pytest.raises(AssertionError):
        registry.add_stream("c", 0, "/b", StreamMode.PERSISTENT)


def test_the_registry_lists_and_counts_its_watched_paths_and_streams() -> None:
    registry = WatchRegistry()
    registry.add_once("c", "/b", "data")
    registry.add_once("c", "/b", "child")
    registry.add_stream("c", 1, "/a", StreamMode.PERSISTENT)
    registry.add_stream("d", 1, "/c", StreamMode.PERSISTENT)
    assert registry.paths_of("c") == ["/a", "/b"]
    assert registry.paths_of("nobody") == []
    assert [stream.path for stream in registry.streams()] == ["/a", "/c"]
    assert not registry.data.has("nobody", "/b")
    assert registry.counts() == Counts(owners=2, paths=3, watches=4)
