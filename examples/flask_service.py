"""A threaded Flask service with leader election, membership and live configuration.

    COORD_HOSTS=127.0.0.1:2181 gunicorn 'flask_service:create_app()' --workers 2 --threads 4
    coord create /examples/service/config '{"greeting": "hi"}'
    curl localhost:8000

It starts without a cluster, answers during an outage and recovers by itself. Each worker needs its
own client, created after the fork, so do not use gunicorn's --preload.
"""

from __future__ import annotations

import atexit
import os
import socket
import threading
from contextlib import ExitStack
from dataclasses import dataclass

from flask import Flask

from coord_client import sync
from coord_client.sync_recipes import SyncHold

HOSTS = os.environ.get("COORD_HOSTS", "127.0.0.1:2181")
ROOT = "/examples/service"


@dataclass(frozen=True)
class Settings:
    """The configuration. A value with unknown keys is logged and ignored."""

    greeting: str = "hello"


def create_app() -> Flask:
    """Run one client for the life of this worker process."""
    name = f"{socket.gethostname()}-{os.getpid()}"
    stack = ExitStack()
    atexit.register(stack.close)
    client = stack.enter_context(sync.connect(HOSTS, client_name=name, background=True))
    config = stack.enter_context(
        client.live_config(
            f"{ROOT}/config", convert=lambda raw: Settings(**raw), default=Settings()
        )
    )
    group = client.group(f"{ROOT}/members")
    stack.enter_context(group.join(name, background=True))
    view = stack.enter_context(group.view(background=True))
    latest: SyncHold | None = None

    def lead(leadership: SyncHold) -> None:
        nonlocal latest
        latest = leadership
        while leadership.is_held:
            with client.transaction() as txn:
                txn.add(leadership.guard())  # A former leader's write fails.
                txn.set(ROOT, f"{config.value.greeting} from {name}".encode())
            leadership.wait_lost(timeout_s=1)

    election = client.election(f"{ROOT}/leader", name)
    threading.Thread(target=election.run_forever, args=(lead,), daemon=True).start()
    app = Flask(__name__)

    @app.get("/")
    def status() -> dict[str, object]:
        """Answer from local state, without a request to the cluster."""
        return {
            "greeting": config.value.greeting,
            "stale": config.is_stale,
            "members": sorted(view.members),
            "token": latest.token if latest and latest.is_held else None,
        }

    return app
