"""The checker of ZooKeeper-style watches accepts correct events and names each broken rule."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from jepsen_lite.replay.codes import CHILDREN, CREATED, DATA, DELETED, NO_NODE, NO_WATCHER
from tests.system.sim.checkers import watches
from tests.system.sim.handmade import Handmade
from tests.system.sim.history import Asked, Fired, Replied, Transcript

READ = 99
"""The xid of a read that sets no watch."""


def _log() -> Handmade:
    """Revisions 2 and 3 create /t and /t/a, 4 and 5 set /t/a, 6 creates /t/b, 7 deletes /t/a, and 8
    creates /x."""
    made = Handmade()
    made.open_session()
    made.create("/t")
    made.create("/t/a")
    made.set("/t/a", b"1")
    made.set("/t/a", b"2")
    made.create("/t/b")
    made.delete("/t/a")
    made.create("/x")
    return made


def _items(made: Handmade, *items: Any) -> list[Any]:
    transcript = Transcript("c1", list(items))
    made.history.transcripts.append(transcript)
    return transcript.items


def _armed(made: Handmade) -> list[Any]:
    """A transcript in which data, exist and child watches fire once, and /t/a is watched again."""
    return _items(
        made,
        Asked(1, "get", "/t/a"),
        Replied(1, 0, 3),
        Asked(2, "children", "/t"),
        Replied(2, 0, 3),
        Asked(3, "exists", "/x"),
        Replied(3, NO_NODE, 3),
        Fired(DATA, "/t/a", 4),
        Replied(READ, 0, 5),
        Fired(CHILDREN, "/t", 6),
        Asked(4, "get", "/t/a"),
        Replied(4, 0, 6),
        Asked(5, "children", "/t/a"),
        Replied(5, 0, 6),
        Fired(DELETED, "/t/a", 7),
        Fired(CREATED, "/x", 8),
        Replied(READ, 0, 8),
    )


def _standing(made: Handmade) -> list[Any]:
    """Record a persistent and a recursive watch on /t, each on its own connection. Return the
    transcript of the recursive one."""
    _items(
        made,
        Asked(1, "add_watch", "/t", 1),
        Replied(1, 0, 3),
        Fired(CHILDREN, "/t", 6),
        Fired(CHILDREN, "/t", 7),
        Replied(READ, 0, 8),
    )
    return _items(
        made,
        Asked(1, "add_watch", "/t", 2),
        Replied(1, 0, 3),
        Fired(DATA, "/t/a", 4),
        Replied(READ, 0, 4),
        Fired(DATA, "/t/a", 5),
        Fired(CREATED, "/t/b", 6),
        Fired(DELETED, "/t/a", 7),
        Replied(READ, 0, 8),
    )


def _set_again(made: Handmade) -> list[Any]:
    """A transcript of a client that has seen revision 5 and restores its watches at revision 8."""
    armed = (
        ("data", "/t/a"),
        ("data", "/t/b"),
        ("data", "/t"),
        ("exist", "/x"),
        ("exist", "/y"),
        ("child", "/t"),
        ("child", "/x"),
        ("persistent", "/t"),
    )
    return _items(
        made,
        Asked(-8, "set_watches", since=5, armed=armed),
        Fired(DELETED, "/t/a", -1),
        Fired(DATA, "/t/b", -1),
        Fired(CREATED, "/x", -1),
        Fired(CHILDREN, "/t", -1),
        Replied(-8, 0, 8),
        Replied(READ, 0, 8),
    )


@pytest.mark.parametrize("told", [_armed, _standing, _set_again])
def test_correct_events_of_one_shot_persistent_and_restored_watches_pass(
    told: Callable[[Handmade], list[Any]],
) -> None:
    made = _log()
    told(made)

    assert watches.check(made.history) == []


def test_no_event_is_expected_after_a_get_of_a_missing_znode() -> None:
    """Such a ``get`` sets no watch."""
    made = _log()
    _items(made, Asked(1, "get", "/x"), Replied(1, NO_NODE, 3), Replied(READ, 0, 8))

    assert watches.check(made.history) == []


def _again(items: list[Any]) -> None:
    items.insert(8, Fired(DATA, "/t/a", 5))


def _skips_the_first(items: list[Any]) -> None:
    items[6:8] = [Fired(DATA, "/t/a", 5)]


def _after_the_reply(items: list[Any]) -> None:
    items[6], items[7] = items[7], items[6]


def _child_forgotten(items: list[Any]) -> None:
    items.remove(Fired(CHILDREN, "/t", 6))


def _creation_forgotten(items: list[Any]) -> None:
    items.remove(Fired(CREATED, "/x", 8))


def _never_happened(items: list[Any]) -> None:
    items.insert(9, Fired(DATA, "/t", 6))


def _of_another_revision(items: list[Any]) -> None:
    items[6] = Fired(DATA, "/t/a", 6)


def _told_twice_of_the_end(items: list[Any]) -> None:
    """Repeat the deletion event. A single event must serve both the data and the child watch."""
    items.insert(14, Fired(DELETED, "/t/a", 7))


@pytest.mark.parametrize(
    ("spoil", "rule"),
    [
        (_again, "once"),
        (_skips_the_first, "reliable"),
        (_after_the_reply, "newer-state"),
        (_child_forgotten, "newer-state"),
        (_creation_forgotten, "newer-state"),
        (_never_happened, "filter"),
        (_of_another_revision, "filter"),
        (_told_twice_of_the_end, "once"),
    ],
)
def test_repeated_missing_late_or_invented_one_shot_event_is_reported(
    spoil: Callable[[list[Any]], None], rule: str
) -> None:
    made = _log()

    spoil(_armed(made))

    found = watches.check(made.history)
    assert any(problem.startswith(f"watches/{rule}: ") for problem in found), found


def _gap(items: list[Any]) -> None:
    del items[4]


def _not_in_time(items: list[Any]) -> None:
    items[2], items[3] = items[3], items[2]


def _double(items: list[Any]) -> None:
    items.insert(3, items[2])


def _misses_depth(items: list[Any]) -> None:
    items[2:7] = []


def _hears_of_children(items: list[Any]) -> None:
    items.insert(5, Fired(CHILDREN, "/t", 6))


@pytest.mark.parametrize(
    ("spoil", "rule"),
    [
        (_gap, "reliable"),
        (_not_in_time, "newer-state"),
        (_double, "unique"),
        (_misses_depth, "newer-state"),
        (_hears_of_children, "once"),
    ],
)
def test_missing_late_repeated_or_unwanted_recursive_watch_event_is_reported(
    spoil: Callable[[list[Any]], None], rule: str
) -> None:
    made = _log()

    spoil(_standing(made))

    found = watches.check(made.history)
    assert any(problem.startswith(f"watches/{rule}: ") for problem in found), found


@pytest.mark.parametrize(
    "spoil",
    [
        lambda items: items.remove(Fired(DATA, "/t/b", -1)),
        lambda items: items.remove(Fired(DELETED, "/t/a", -1)),
        lambda items: items.remove(Fired(CREATED, "/x", -1)),
        lambda items: items.remove(Fired(CHILDREN, "/t", -1)),
        lambda items: items.insert(1, Fired(DATA, "/t", -1)),
        lambda items: items.insert(1, Fired(CHILDREN, "/x", -1)),
        lambda items: items.insert(1, Fired(CREATED, "/y", -1)),
    ],
)
def test_restored_watch_that_omits_or_invents_a_change_is_reported(
    spoil: Callable[[list[Any]], None],
) -> None:
    made = _log()

    spoil(_set_again(made))

    found = watches.check(made.history)
    assert any(problem.startswith("watches/rearmed: ") for problem in found), found


def test_restored_watch_that_misses_the_next_change_is_reported() -> None:
    made = _log()
    items = _items(made, Asked(-8, "set_watches", since=3, armed=(("data", "/t/a"),)))
    items += [Replied(-8, 0, 3), Replied(READ, 0, 8)]

    found = watches.check(made.history)
    assert any(problem.startswith("watches/newer-state: ") for problem in found), found


CHILD, NODE, ANY, STANDING = 1, 2, 3, 4
"""The watcher types of ``checkWatches`` and ``removeWatches``."""


def _taken_back(made: Handmade) -> list[Any]:
    """A transcript that checks and removes a data watch and removes a persistent watch, while a
    child watch stays armed."""
    return _items(
        made,
        Asked(1, "get", "/t/a"),
        Replied(1, 0, 3),
        Asked(2, "children", "/t"),
        Replied(2, 0, 3),
        Asked(3, "add_watch", "/x", 1),
        Replied(3, 0, 3),
        Asked(4, "checkWatches", "/t/a", NODE),
        Replied(4, 0, 3),
        Asked(5, "checkWatches", "/t/a", CHILD),
        Replied(5, NO_WATCHER, 3),
        Asked(6, "removeWatches", "/t/a", ANY),
        Replied(6, 0, 3),
        Asked(7, "removeWatches", "/t/a", NODE),
        Replied(7, NO_WATCHER, 4),
        Fired(CHILDREN, "/t", 6),
        Asked(8, "removeWatches", "/x", STANDING),
        Replied(8, 0, 7),
        Replied(READ, 0, 8),
    )


def test_no_event_is_expected_from_a_removed_watch() -> None:
    made = _log()
    _taken_back(made)

    assert watches.check(made.history) == []


@pytest.mark.parametrize(
    ("position", "item", "rule"),
    [
        (7, Replied(4, NO_WATCHER, 3), "removed"),
        (9, Replied(5, 0, 3), "removed"),
        (11, Replied(6, NO_WATCHER, 3), "removed"),
        (13, Replied(7, 0, 4), "removed"),
        (12, Fired(DATA, "/t/a", 4), "once"),
        (17, Fired(CREATED, "/x", 8), "once"),
    ],
)
def test_wrong_check_or_remove_watches_reply_or_event_after_removal_is_reported(
    position: int, item: Any, rule: str
) -> None:
    made = _log()
    items = _taken_back(made)

    if isinstance(item, Fired):
        items.insert(position, item)
    else:
        items[position] = item

    found = watches.check(made.history)
    assert any(problem.startswith(f"watches/{rule}: ") for problem in found), found


def test_no_event_is_expected_when_a_watch_on_a_built_in_znode_is_restored() -> None:
    """The znodes / and /zookeeper exist although no log entry created them."""
    made = _log()
    _items(
        made,
        Asked(-8, "set_watches", since=3, armed=(("child", "/zookeeper"), ("data", "/"))),
        Replied(-8, 0, 8),
    )

    assert watches.check(made.history) == []
