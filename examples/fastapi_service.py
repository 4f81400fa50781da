"""A FastAPI service with leader election, membership and live configuration.

    export COORD_HOSTS=127.0.0.1:2181,127.0.0.1:2182,127.0.0.1:2183
    uvicorn fastapi_service:app --workers 2
    coord create /examples/service/config '{"greeting": "hi"}'
    curl localhost:8000

It starts without a cluster, answers during an outage and recovers by itself.
"""

from __future__ import annotations

import asyncio
import logging
import os
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI
from pydantic import BaseModel

from coord_client import ConnectionState, Group, Hold, LeaderElection, LiveConfig, connect

HOSTS = os.environ.get("COORD_HOSTS", "127.0.0.1:2181,127.0.0.1:2182,127.0.0.1:2183")
ROOT = "/examples/service"
log = logging.getLogger(__name__)


class Settings(BaseModel):
    """The configuration. A value that fails validation is logged and ignored."""

    greeting: str = "hello"


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    """Run one client for the life of this worker process."""
    name = f"{socket.gethostname()}-{os.getpid()}"
    client = connect(HOSTS, client_name=name, background=True)
    group = Group(client, f"{ROOT}/members")
    config = LiveConfig(client, f"{ROOT}/config", Settings.model_validate_json, default=Settings())

    async def lead(leadership: Hold) -> None:
        app.state.leadership = leadership
        while True:
            report = f"{config.require().greeting} from {name}"
            async with client.transaction() as txn:
                txn.add(leadership.guard())  # A former leader's write fails.
                txn.put(ROOT, report.encode(), make_parents=True)
            await asyncio.sleep(1)

    async def campaign() -> None:
        while client.state is not ConnectionState.CLOSED:
            try:
                await LeaderElection(client, f"{ROOT}/leader", name).run_forever(lead)
                return
            except Exception:  # For example, an ACL is wrong until an operator repairs it.
                log.exception("the campaign failed")
                await asyncio.sleep(5)

    async with (
        client,
        config,
        await group.join(name, background=True),
        group.view(background=True) as view,
    ):
        app.state.config, app.state.view, app.state.leadership = config, view, None
        task = asyncio.create_task(campaign())
        yield
        await client.close()  # This stops the leader while its configuration is still open.
        task.cancel()


app = FastAPI(lifespan=lifespan)


@app.get("/")
async def status() -> dict[str, object]:
    """Answer from local state, without a request to the cluster."""
    leadership = app.state.leadership
    return {
        "greeting": app.state.config.value.greeting,
        "stale": app.state.config.is_stale or not app.state.config.is_loaded,
        "members": sorted(app.state.view.members),
        "token": leadership.token if leadership and leadership.is_held else None,
    }
