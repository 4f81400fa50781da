"""Serve the agent's status on a Unix socket, and its metrics over HTTP."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import json
import os
import re
import socket
import zlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from coord.agent.tasks import Metric, Status

if TYPE_CHECKING:
    from prometheus_client import Metric as Family

    from coord.agent.supervisor import Supervised

TIMEOUT_S: Final = 5.0
DEREGISTER: Final = b"deregister\n"
RESIGN: Final = b"resign\n"
_CONNECTIONS_MAX: Final = 64
"""The connection limit of each listener. It is low, to leave file descriptors for the tasks."""

FAMILIES: Final[dict[str, tuple[str, tuple[str, ...]]]] = {
    "connected": ("Whether the agent is connected to the cluster.", ()),
    "cron_active_runs": ("Runs that are active on this host.", ("task",)),
    "cron_last_run_ok": ("Whether the last run on this host succeeded.", ("task",)),
    "cron_next_run_timestamp_seconds": ("When the next run is due.", ("task",)),
    "dns_replies_total": ("Replies, by response code.", ("task", "code")),
    "dns_truncated_total": ("Replies that were cut to the client's size.", ("task",)),
    "election_active": ("Whether this host runs the elected resource.", ("task",)),
    "election_priority": ("This host's priority.", ("task",)),
    "events_total": ("Events that the task has logged.", ("task", "event", "level")),
    "instance_healthy": ("Whether the instance's checks pass.", ("task",)),
    "instance_registered": ("Whether the instance is registered.", ("task",)),
    "instances_available": ("Instances that get new requests.", ("task", "service")),
    "instances_retained": ("Lost instances that are still listed.", ("task", "service")),
    "last_reload_ok": ("Whether the last reload worked.", ()),
    "render_last_success_timestamp_seconds": (
        "When the template was last rendered without an error.",
        ("task",),
    ),
    "task_failures_total": ("How often the task has failed.", ("task",)),
    "task_ok": ("Whether the task is doing its job.", ("task",)),
    "task_state": ("The task's current state.", ("task", "state")),
    "vip_held": ("Whether this host holds the address.", ("task", "address", "device")),
}
"""Each metric's help and labels. docs/reference/metrics.md is generated from this table."""

_Handler = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


def kind_of(name: str) -> str:
    return "counter" if name.endswith("_total") else "gauge"


def status_metrics(status: Status) -> Iterator[Metric]:
    """Yield the metrics that a task has whether or not it has started."""
    yield Metric("task_ok", status.ok)
    yield Metric("task_state", 1, {"state": status.state})


def task_metrics(task: Supervised) -> Iterator[Metric]:
    status = task.status
    yield from status_metrics(status)
    failures = task.events["task_failed", "warning"]
    yield Metric("task_failures_total", failures)
    for (event, level), count in task.events.items():
        labels = {"event": event, "level": level}
        yield Metric("events_total", count, labels)
    yield from status.metrics


def exposition(metrics: Sequence[Metric]) -> bytes:
    import prometheus_client  # noqa: PLC0415 - Most agents serve no metrics.

    families: dict[str, Family] = {}
    for each in metrics:
        name = f"coord_agent_{each.name}"
        if name not in families:
            kind, text = kind_of(name), FAMILIES[each.name][0]
            families[name] = prometheus_client.Metric(name.removesuffix("_total"), text, kind)
        families[name].add_sample(name, dict(each.labels), float(each.value))

    class Collector:
        def collect(self) -> list[Family]:
            return list(families.values())

    return prometheus_client.generate_latest(Collector())


@contextlib.asynccontextmanager
async def serving_metrics(
    address: str, port: int, collect: Callable[[], Awaitable[Sequence[Metric]]]
) -> AsyncIterator[None]:
    """Answer ``GET /metrics`` until the block ends. Raises OSError."""

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        found = re.match(rb"(GET|HEAD) /metrics[ ?]", await reader.readuntil(b"\r\n\r\n"))
        body = exposition(await collect()) if found else b"The metrics are at /metrics.\n"
        head = (
            f"HTTP/1.1 {'200 OK' if found else '404 Not Found'}\r\n"
            "Content-Type: text/plain; version=0.0.4; charset=utf-8\r\n"
            f"Content-Length: {len(body)}\r\nConnection: close\r\n\r\n"
        )
        writer.write(head.encode() + (b"" if found and found[1] == b"HEAD" else body))

    start = functools.partial(asyncio.start_server, host=address, port=port)
    async with _serving(start, respond):
        yield


@contextlib.asynccontextmanager
async def serving_status(
    directory: Path,
    describe: Callable[[], Awaitable[dict[str, Any]]],
    on_request: Callable[[bytes], None],
) -> AsyncIterator[None]:
    """Send ``describe()`` as JSON to each client of a new socket. Raises OSError.

    A client may then send up to two requests, one per line. The server sends the status without
    waiting for a request, because most clients send none.
    """

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(json.dumps(await describe()).encode())
        writer.write_eof()
        await writer.drain()
        for _ in (DEREGISTER, RESIGN):
            on_request(await reader.readuntil())

    # Use a prefix per host. In a shared home directory, other hosts' sockets would otherwise be
    # deleted as abandoned.
    prefix = f"agent-{zlib.crc32(os.fsencode(socket.gethostname())):08x}"
    path = directory / f"{prefix}{os.urandom(4).hex()}.sock"
    await asyncio.to_thread(_tidy, directory, prefix)
    try:
        async with _serving(functools.partial(asyncio.start_unix_server, path=path), respond):
            path.chmod(0o600)
            yield
    finally:
        with contextlib.suppress(OSError):
            path.unlink()


def _tidy(directory: Path, prefix: str) -> None:
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    for path in directory.glob(f"{prefix}*.sock"):
        with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX) as probe:
            probe.setblocking(False)
            try:
                probe.connect(str(path))
            except ConnectionRefusedError:
                path.unlink()


def ask_agents(directory: Path, request: bytes = b"") -> Iterator[dict[str, Any]]:
    """Yield the status of each agent that answers on a socket in ``directory``. The status is read
    before ``request`` is sent. Raises OSError."""
    with contextlib.suppress(FileNotFoundError):
        for path in sorted(directory.iterdir()):
            if path.match("agent-*.sock") and (reply := _ask(path, request)):
                yield json.loads(reply)


def _ask(path: Path, request: bytes) -> bytes:
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(TIMEOUT_S)
        try:
            connection.connect(str(path))
            with connection.makefile("rb") as stream:
                status = stream.read()
                if request:
                    # The agent may have stopped or timed out since it sent its status.
                    with contextlib.suppress(ConnectionError):
                        connection.sendall(request)
                return status
        except (ConnectionError, FileNotFoundError):
            return b""  # The socket is stale or belongs to another host.
        except TimeoutError:
            raise TimeoutError(0, f"no answer within {TIMEOUT_S:g} s", str(path)) from None


@contextlib.asynccontextmanager
async def _serving(
    start: Callable[..., Awaitable[asyncio.Server]], respond: _Handler
) -> AsyncIterator[None]:
    active: dict[asyncio.Task[None], asyncio.StreamWriter] = {}

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.transport.set_write_buffer_limits(0)  # Make drain() send everything.
        with contextlib.suppress(OSError, EOFError, asyncio.LimitOverrunError):
            async with asyncio.timeout(TIMEOUT_S):
                await respond(reader, writer)
                await writer.drain()

    def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if len(active) >= _CONNECTIONS_MAX:
            writer.transport.abort()
            return
        task = asyncio.create_task(serve(reader, writer))
        active[task] = writer
        task.add_done_callback(lambda done: active.pop(done).transport.abort())

    server = await start(accept)
    try:
        yield
    finally:
        server.close()
        for task in active:
            task.cancel()
        await asyncio.gather(*active, return_exceptions=True)
