"""The default ``ports.Host``. mypyc skips this module, so that tests can subclass ``NoHost``."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from coord.health.reports import ProcessDiagnostics
    from coord.raft.types import SnapshotMeta


class NoHost:
    """The ``Host`` of simulated and in-memory servers, which have no process of their own."""

    def after_timer(self) -> None:
        pass

    def on_new_leader(self) -> None:
        pass

    def on_snapshot_refused(self, meta: SnapshotMeta) -> None:
        pass

    def process_info(self) -> ProcessDiagnostics:
        return {}

    def refused_connections(self) -> int:
        return 0


NO_HOST: Final = NoHost()
