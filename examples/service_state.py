"""Leader election, membership and live configuration for the Flask and Django examples.

Nothing connects at import, so a server may import this module before it forks its workers.
"""

from __future__ import annotations

import logging
import os
import socket
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass

from coord_client import sync

HOSTS = os.environ.get("COORD_HOSTS", "127.0.0.1:2181,127.0.0.1:2182,127.0.0.1:2183")
ROOT = "/examples/service"
log = logging.getLogger(__name__)


@dataclass(frozen=True)
class Settings:
    """The configuration. A value with unknown keys is logged and ignored."""

    greeting: str = "hello"


@dataclass
class State:
    """What one worker process knows."""

    name: str
    client: sync.SyncClient
    config: sync.SyncLiveConfig[Settings]
    view: sync.SyncGroupView
    leadership: sync.SyncHold | None = None
    """The most recent leadership, which may have been lost."""

    def campaign(self) -> None:
        """Take part in the election until the client closes."""
        while self.client.state is not sync.ConnectionState.CLOSED:
            try:
                self.client.election(f"{ROOT}/leader", self.name).run_forever(self.lead)
                return
            except Exception:  # For example, an ACL is wrong until an operator repairs it.
                log.exception("the campaign failed")
                time.sleep(5)

    def lead(self, leadership: sync.SyncHold) -> None:
        """Do the leader's work until the leadership is lost."""
        self.leadership = leadership
        while leadership.is_held:
            report = f"{self.config.require().greeting} from {self.name}"
            with self.client.transaction() as txn:
                txn.add(leadership.guard())  # A former leader's write fails.
                txn.put(ROOT, report.encode(), make_parents=True)
            leadership.wait_lost(timeout_s=1)

    def describe(self) -> dict[str, object]:
        """Answer from local state, without a request to the cluster."""
        hold = self.leadership
        return {
            "greeting": self.config.value.greeting,
            "stale": self.config.is_stale or not self.config.is_loaded,
            "members": sorted(self.view.members),
            "token": hold.token if hold and hold.is_held else None,
        }


@sync.per_process
def state() -> Iterator[State]:
    """Run one client from the first call in a process until that process exits."""
    name = f"{socket.gethostname()}-{os.getpid()}"
    with sync.connect(HOSTS, client_name=name, background=True) as client:
        group = client.group(f"{ROOT}/members")
        config = client.live_config(
            f"{ROOT}/config", convert=lambda raw: Settings(**raw), default=Settings()
        )
        with config, group.join(name, background=True), group.view(background=True) as view:
            worker = State(name, client, config, view)
            threading.Thread(target=worker.campaign, daemon=True).start()
            yield worker
            client.close()  # The leader finishes its step before the next one starts.
