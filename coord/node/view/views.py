"""Creates views of the tree, and provides the few reads that need no ACL check."""

from __future__ import annotations

from typing import TYPE_CHECKING, TypeVar

from coord.model import authorization
from coord.model.acl import WRITE
from coord.model.paths import CONFIG
from coord.model.steps import Steps
from coord.node.view.changes import Changes, Directory
from coord.node.view.past import PATHS_MAX, Past
from coord.node.view.revision_times import history_reach
from coord.node.view.view import View
from coord.store.query.ephemerals import owned_in_steps

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from coord.model.authorization import Who
    from coord.model.znode import CreateMode
    from coord.node.gateway.base.tree import CurrentTree

__all__ = ["PATHS_MAX", "Changes", "Directory", "Past", "ReportView", "View", "Views"]

_Result = TypeVar("_Result")


class Views:
    def __init__(self, tree: CurrentTree, operators: authorization.Operators) -> None:
        self._tree = tree
        self._operators = operators

    def of(self, who: Who) -> View:
        """The view of a client with these identities. Prefer ``read`` for work that can yield."""
        return View(self._tree, who)

    def read(
        self, caller: Callable[[], Who], query: Callable[[View], Steps[_Result]]
    ) -> Steps[_Result]:
        """Run ``query`` on a client's view. Repeat it if the identities that ``caller`` returns
        have changed meanwhile."""
        return authorization.with_current_grants(caller, lambda who: query(View(self._tree, who)))

    def report(
        self, caller: Callable[[], Who], address: str, query: Callable[[ReportView], Steps[_Result]]
    ) -> Steps[_Result]:
        """As ``read``, for a report about sessions or requests."""
        return authorization.with_current_grants(
            caller, lambda who: query(self.for_report(who, address))
        )

    def for_report(self, who: Who, address: str) -> ReportView:
        """Return a view for reports. Unlike other views, it bypasses ACLs for any operator."""
        return ReportView(self._tree, self._operators.session_viewer(who, address))

    def past(self, revision: int) -> Past:
        """The tree at a past revision. Clients can share it, each reading through a ``View``."""
        return Past(self._tree, revision)

    def changes(self) -> Changes:
        """A collector of recent changes that several clients can share."""
        return Changes(self._tree)

    # --- what no ACL governs --------------------------------------------------------------------

    @property
    def revision(self) -> int:
        return self._tree.reader.revision

    @property
    def floor(self) -> int:
        """History is retained for the revisions above this one."""
        return self._tree.reader.floor

    @property
    def installs(self) -> int:
        """How many times a snapshot has replaced the tree."""
        return self._tree.installs

    def history_reach(self) -> dict[str, int | None] | None:
        """The oldest revision and time that a revert accepts. This reads the disk."""
        return history_reach(self._tree.reader.journal(), self.revision)

    def type_of(self, path: str, stat: bytes) -> tuple[CreateMode, int] | None:
        """The mode and TTL of a znode, or None if it has been deleted. ``stat`` must be its packed
        Stat, from an authorized read."""
        return self._tree.reader.type_of(path, stat)

    def config(self) -> tuple[bytes, bytes]:
        """The value and packed Stat of /zookeeper/config. As in ZooKeeper, the four-letter word
        ``conf`` and a reconfig need no READ permission on it."""
        found = self._tree.reader.get(CONFIG)
        return found or (b"", b"")

    def require_config_write(self, who: Who) -> None:
        found = self._tree.reader.acl(CONFIG)
        assert found is not None, "reserved nodes exist"
        authorization.require(CONFIG, found[0], WRITE, who)


class ReportView:
    """Filters the paths in a report. It returns no value, Stat or ACL."""

    def __init__(self, tree: CurrentTree, viewer: Who) -> None:
        self._tree = tree
        self._viewer = viewer
        self.is_operator = authorization.is_superuser(viewer)
        self.may_see_clients = authorization.may_see_clients(viewer)

    def listable(self, paths: Sequence[str]) -> Steps[list[str]]:
        """Keep the paths that the client could find by listing. Operators see all."""
        return authorization.visible_paths_in_steps(self._tree.get, paths, self._viewer)

    def listable_now(self, paths: Sequence[str]) -> list[str]:
        """``listable`` without yielding. It leaves out the paths that it has no time to check."""
        return authorization.visible_paths(self._tree.reader, paths, self._viewer)

    def readable(self, paths: Sequence[str]) -> Steps[list[str]]:
        """Filter paths from other clients' requests, keeping those that this client may see."""
        return authorization.visible_requested_paths(self._tree.get, paths, self._viewer)

    def ephemerals(self, session: int) -> Steps[list[str]]:
        """Read up to EPHEMERALS_LISTED_MAX of a session's ephemeral paths, and keep the listable
        ones."""
        return (yield from self.listable((yield from owned_in_steps(self._tree.get, session))))

    def ephemerals_now(
        self, sessions: Iterable[int], room: int
    ) -> tuple[tuple[int, tuple[str, ...]], ...]:
        """Return (session, paths of its ephemeral znodes) pairs, filtered by ``listable_now``. At
        most ``room`` paths are examined in total."""
        owned = []
        for session in sessions:
            paths = self._tree.reader.owners(session, room)
            room -= len(paths)
            owned.append((session, paths))
            if not room:
                break
        # One call for all sessions, so that a shared parent's ACL is checked once.
        is_shown = set(self.listable_now([it for _, paths in owned for it in paths])).__contains__
        return tuple([(session, tuple(filter(is_shown, paths))) for session, paths in owned])
