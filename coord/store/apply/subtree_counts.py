"""Counts subtrees in the background, so that creating a quota does not stop apply for a scan.

A count reads a pinned view, and the changes applied since then are added to it. It is only a cache:
a server that has none, for example after a restart, scans during apply and gets the same numbers.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable
from typing import Final

from coord.model.events import Change
from coord.model.paths import QUOTA
from coord.model.znode import Stat
from coord.store.apply import quotas
from coord.store.apply.tree import Tree
from coord.store.tables.schema import PathKeys, Tables
from coord.store.tables.write_behind import WriteBehind

COUNTS_MAX: Final = 4
KEPT_MS: Final = 60_000
"""Log time for which a complete count waits for its write."""


class _Count:
    def __init__(self, env: WriteBehind, tables: Tables, root: str) -> None:
        self.root = root
        self.view = env.pinned()
        self.steps: Generator[None, None, tuple[int, int]] | None = quotas.count_subtree(
            self.view, tables, PathKeys(), root.encode()
        )
        self.nodes = self.size = 0
        self.used_ms = 0


class SubtreeCounts:
    """The counts of one state machine."""

    def __init__(self, env: WriteBehind, tables: Tables) -> None:
        self._env = env
        self._tables = tables
        self.by_path: dict[str, _Count] = {}
        """By the path of the zookeeper_stats znode."""
        self.has_work = False

    def is_complete(self, path: str) -> bool:
        """Whether creating the znode ``path`` needs no scan."""
        return path in self.by_path and self.by_path[path].steps is None

    def on_applied(self, changes: list[Change], log_ms: int, wanted: list[str]) -> None:
        """Add a committed batch to the counts, and start those that it has asked for."""
        for path, count in list(self.by_path.items()):
            nodes, size = _growth(count.root, changes)
            count.nodes += nodes
            count.size += size
            if count.steps is not None or not count.used_ms:
                count.used_ms = log_ms
            if log_ms - count.used_ms > KEPT_MS or any(it.path == path for it in changes):
                self._drop(path)
        for path in wanted:
            root = path.removeprefix(QUOTA).removesuffix(quotas.STATS_SUFFIX)
            # Below /zookeeper, values change without an event.
            if path not in self.by_path and not root.startswith("/zookeeper"):
                if len(self.by_path) == COUNTS_MAX:
                    self._drop(next(iter(self.by_path)))
                self.by_path[path] = _Count(self._env, self._tables, root)
                self.has_work = True

    def step(self) -> None:
        """Advance the oldest incomplete count. Raises CorruptionError."""
        path = next((it for it in self.by_path if not self.is_complete(it)), None)
        if path is None:
            self.has_work = False
        else:
            self._advance(path)

    def measure(self, tree: Tree, path: str) -> Generator[None, None, None]:
        """``quotas.measure_ahead``, from a count if there is one."""
        count = self.by_path.get(path)
        if count is None:
            yield from quotas.measure_ahead(tree, path)
            return
        while count.steps is not None:
            self._advance(path)
            yield
        nodes, size = _growth(count.root, tree.changes)
        tree.measured = (count.root.encode(), count.nodes + nodes, count.size + size)

    def _advance(self, path: str) -> None:
        count = self.by_path[path]
        assert count.steps is not None, "the count is incomplete"
        try:
            next(count.steps)
        except StopIteration as end:
            count.nodes += end.value[0]
            count.size += end.value[1]
            count.steps = None
            count.view.close()
        except BaseException:
            self._drop(path)  # The generator has ended, and apply may be retried.
            raise

    def _drop(self, path: str) -> None:
        self.by_path.pop(path).view.close()


def _growth(root: str, changes: Iterable[Change]) -> tuple[int, int]:
    """The znodes and bytes that the changes add to a subtree."""
    nodes = size = 0
    below = root + "/"
    for change in changes:
        if change.path == root or change.path.startswith(below):
            if change.stat is not None:
                nodes += 1
                size += Stat.unpack(change.stat).data_length
            if change.prev_stat is not None:
                nodes -= 1
                size -= Stat.unpack(change.prev_stat).data_length
    return nodes, size
