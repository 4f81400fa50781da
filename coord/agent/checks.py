"""TCP, HTTP and command health checks."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import functools
import math
import os
import re
import socket
import ssl
import subprocess
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, Self
from urllib.parse import quote, unquote, urlsplit

from coord.agent.shell import SHELL, kill_group, lists_processes, shell_environment
from coord.model.errors import BadArgumentsError, ConfigError
from coord.model.instances import parse_endpoint
from coord.model.text import printable
from coord_client._holds.work import finish

INTERVAL_S: Final = 2.0
TIMEOUT_S: Final = 2.0
RISE: Final = 2
FALL: Final = 3
STATUSES: Final = frozenset(range(200, 400))
_TARGETS: Final = ("tcp", "http", "cmd")
_HEADER: Final = re.compile(r"([\w!#$%&'*+.^`|~-]+): *([\t -~]*)", re.ASCII)
_OUTPUT_BYTES_MAX: Final = 4_096
_OUTPUT_CHARACTERS_SHOWN: Final = 200
_BODY_BYTES_MAX: Final = 1 << 20
_PROMPT_REASONS: Final = 3
_REPEAT_AFTER_CHECKS: Final = 10
"""The rate limit for an unhealthy target whose failure reason keeps changing. The first
``_PROMPT_REASONS`` reasons are reported at once. Later reports are at least this many checks
apart."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Check:
    """A health check: exactly one of ``tcp``, ``http`` and ``cmd``. Raises ConfigError."""

    tcp: str | None = None
    """``HOST:PORT``, which must accept a connection."""
    http: str | None = None
    """A URL whose GET must return one of ``statuses``. Redirects are not followed."""
    cmd: str | None = None
    """A shell command, which must exit with status 0."""
    interval_s: float = INTERVAL_S
    timeout_s: float = TIMEOUT_S
    rise: int = RISE
    """Consecutive passes that make the target healthy. It starts unhealthy."""
    fall: int = FALL
    """Consecutive failures that make the target unhealthy."""
    headers: tuple[str, ...] = ()
    """``Name: value`` lines for ``http``. Each replaces a default header of its name."""
    statuses: frozenset[int] = STATUSES
    others: tuple[Check, ...] = ()
    """Checks that run concurrently and must pass too. Their interval, rise and fall are unused."""

    def __post_init__(self) -> None:
        targets: list[object] = [
            each for each in (self.tcp, self.http, self.cmd) if each is not None
        ]
        if len(targets) != 1:
            raise ConfigError("a health check needs exactly one of tcp, http and cmd")
        # Errors about the target begin with the option's name, which the agent uses to find the
        # line in its configuration file.
        option = f"--check-{next(it for it in _TARGETS if getattr(self, it) is not None)}"
        if not isinstance(targets[0], str) or not targets[0].strip() or "\0" in targets[0]:
            raise ConfigError(f"{option} must not be empty or contain a NUL character")
        if self.cmd is not None and self.cmd.startswith("-"):
            raise ConfigError(
                f"{option} must not start with '-': each value is a whole shell command, such as"
                " 'pg_isready -q'"
            )
        # The error omits the header, which may hold a secret.
        if not all(map(_HEADER.fullmatch, self.headers)):
            raise ConfigError("--check-header must be 'Name: value', in printable ASCII")
        for name, seconds in (("interval", self.interval_s), ("timeout", self.timeout_s)):
            if type(seconds) not in {int, float} or not 0 < seconds < math.inf:
                raise ConfigError(f"the check's {name} must be a duration greater than zero")
        for name, count in (("rise", self.rise), ("fall", self.fall)):
            if type(count) is not int or count < 1:
                raise ConfigError(f"the check's {name} must be a whole number of at least 1")
        try:
            if self.tcp is not None:
                parse_endpoint(self.tcp)
            elif self.http is not None:
                _parse_url(self.http, self.headers)
        except (BadArgumentsError, ValueError) as error:
            raise ConfigError(f"{option}: {error}") from None


def parse_statuses(text: str) -> frozenset[int]:
    """Parse a list such as ``200,204,300-399``. Raises ConfigError."""
    statuses: set[int] = set()
    for part in text.split(","):
        found = re.fullmatch(r"\s*([2-5][0-9]{2})(?:\s*-\s*([2-5][0-9]{2}))?\s*", part)
        if not found or not (more := range(int(found[1]), int(found[2] or found[1]) + 1)):
            rule = "give statuses from 200 to 599, such as 200,204,300-399"
            raise ConfigError(f"invalid --check-status {text!r}: {rule}")
        statuses.update(more)
    return frozenset(statuses)


def _parse_url(url: str, headers: tuple[str, ...]) -> tuple[str, int, bool, bytes]:
    """Return the host, the port, whether to use TLS, and the request. Raises ValueError."""
    parts = urlsplit(url)
    if parts.scheme not in {"http", "https"} or not parts.hostname or parts.port == 0:
        raise ValueError("give a URL such as http://127.0.0.1:8080/health")
    is_tls = parts.scheme == "https"
    target = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
    lines = [
        f"Host: {parts.netloc.rpartition('@')[2].encode('idna').decode()}",
        "User-Agent: coord-check",
        "Accept: */*",
        "Connection: close",
    ]
    if parts.username is not None:
        login = unquote(f"{parts.username}:{parts.password or ''}").encode()
        lines.append(f"Authorization: Basic {base64.b64encode(login).decode()}")
    given = {each.partition(":")[0].lower() for each in headers}
    lines = [each for each in lines if each.partition(":")[0].lower() not in given]
    start = f"GET {quote(target, safe='%/:=&?~+!$,;@()*[]')} HTTP/1.1"
    request = "\r\n".join([start, *lines, *headers, "", ""]).encode()
    return parts.hostname, parts.port or (443 if is_tls else 80), is_tls, request


async def probe(check: Check) -> str | None:
    """Run the check once. Return None if it passed, otherwise the reason on one line."""
    checks = (check, *check.others)
    kinds = [_kind(each) for each in checks]
    # Targets may hold passwords, so checks of one kind are told apart by their position.
    names = [
        f"{kind} check" + (f" {kinds[: index + 1].count(kind)}" if kinds.count(kind) > 1 else "")
        for index, kind in enumerate(kinds)
    ]
    async with asyncio.TaskGroup() as group:
        probes = [group.create_task(_probe_in_turn(each)) for each in checks]
    results = zip(names, (each.result() for each in probes), strict=True)
    failures = [f"{name}: {failure}" for name, failure in results if failure is not None]
    return printable("; ".join(failures)) or None


def _kind(check: Check) -> str:
    return "TCP" if check.tcp else "HTTP" if check.http else "command"


@functools.lru_cache(maxsize=1)
def _listing_turn(_loop: asyncio.AbstractEventLoop) -> asyncio.Lock:
    return asyncio.Lock()


async def _probe_in_turn(check: Check) -> str | None:
    """Run a check. Commands that use ps, pgrep or pkill take turns, because two concurrent
    `pgrep -f` commands would find each other."""
    async with contextlib.AsyncExitStack() as stack:
        if lists_processes(check.cmd or ""):
            # Limit the wait, or hung checks would delay this one by the sum of their timeouts.
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(check.timeout_s):
                    await stack.enter_async_context(_listing_turn(asyncio.get_running_loop()))
        return await _probe_one(check)


async def _probe_one(check: Check) -> str | None:
    deadline = asyncio.get_running_loop().time() + check.timeout_s
    failure: str | None
    try:
        if check.http is not None:
            failure = await _probe_http(check.http, check, deadline)
        else:
            async with asyncio.timeout_at(deadline):
                failure = await (
                    _probe_tcp(check.tcp) if check.tcp else _probe_cmd(check.cmd or "")
                )
    except TimeoutError:
        failure = f"timed out after {check.timeout_s:g} s"
    except (ssl.SSLError, socket.gaierror, ValueError) as error:
        failure = str(error)
    except OSError as error:
        failure = os.strerror(error.errno) if error.errno else str(error)
    return failure


async def _probe_tcp(endpoint: str) -> None:
    loop = asyncio.get_running_loop()
    transport, _ = await loop.create_connection(asyncio.Protocol, *parse_endpoint(endpoint))
    transport.close()


@functools.cache
def _tls_context() -> ssl.SSLContext:
    return ssl.create_default_context()


async def _probe_http(url: str, check: Check, deadline: float) -> str | None:
    host, port, is_tls, request = _parse_url(url, check.headers)
    async with asyncio.timeout_at(deadline):
        context = _tls_context() if is_tls else None
        reader, writer = await asyncio.open_connection(host, port, ssl=context)
    try:
        async with asyncio.timeout_at(deadline):
            writer.write(request)
            status = await _read_status(reader)
        if status is None:
            return "the server sent no HTTP response"
        # Read the body: closing with unread data resets the connection, which servers log as an
        # error.
        with contextlib.suppress(OSError):
            async with asyncio.timeout_at(deadline):
                unread = _BODY_BYTES_MAX
                while unread > 0 and (data := await reader.read(unread)):
                    unread -= len(data)
        return None if status in check.statuses else f"status {status}"
    finally:
        writer.transport.abort()


async def _read_status(reader: asyncio.StreamReader) -> int | None:
    while found := re.match(rb"HTTP/1\.\d (\d{3})\b", await reader.readline()):
        if int(found[1]) >= 200:
            return int(found[1])
        while (await reader.readline()).strip():
            pass
    return None


class _Command(asyncio.SubprocessProtocol):
    def __init__(self) -> None:
        self.output = b""
        self.exited = asyncio.Event()
        self.closed = asyncio.Event()

    def pipe_data_received(self, fd: int, data: bytes) -> None:  # noqa: ARG002
        self.output = (self.output + data)[-_OUTPUT_BYTES_MAX:]

    def process_exited(self) -> None:
        self.exited.set()

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002
        self.closed.set()


async def _probe_cmd(command: str) -> str | None:
    process = _Command()
    starting = asyncio.create_task(
        asyncio.get_running_loop().subprocess_exec(
            lambda: process,
            *SHELL,
            env=shell_environment(command),
            stdin=subprocess.DEVNULL,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
    )

    async def clean_up() -> None:
        transport, _ = await starting
        # Kill the group even after a normal exit, or the check's children would remain.
        kill_group(transport.get_pid())
        # Limit the wait: a child that left the process group can keep the pipe open for ever.
        with contextlib.closing(transport), contextlib.suppress(TimeoutError):
            async with asyncio.timeout(0.5):
                await process.closed.wait()

    try:
        # If the start were cancelled, asyncio would kill the shell but not its children.
        transport, _ = await asyncio.shield(starting)
        await process.exited.wait()
    finally:
        await finish(asyncio.create_task(clean_up()))
    status = transport.get_returncode()
    if status == 0:
        return None
    reason = f"killed by signal {-status}" if status and status < 0 else f"exit status {status}"
    last_line = process.output.decode(errors="replace").strip().rpartition("\n")[2]
    return f"{reason}: {last_line[:_OUTPUT_CHARACTERS_SHOWN]}" if last_line else reason


class Health:
    """A target's health, derived from check results. See ``Check.rise`` and ``Check.fall``."""

    def __init__(self, rise: int, fall: int) -> None:
        self._rise, self._fall = rise, fall
        self.healthy = False
        self.failure = ""
        self._contrary = 0
        """Consecutive results that contradict ``healthy``."""
        self._reported = ""
        self._reasons = 0
        self._unreported = 0

    def retune(self, rise: int, fall: int) -> None:
        self._rise, self._fall, self._contrary = rise, fall, 0

    def record(self, failure: str | None) -> bool:
        """Add a result (None is a pass). Return whether there is a change to report: a new state,
        or a new reason for being unhealthy. New reasons are rate-limited."""
        self.failure = failure or self.failure
        self._contrary = 0 if (failure is None) == self.healthy else self._contrary + 1
        self._unreported += 1
        if self._contrary >= (self._fall if self.healthy else self._rise):
            self.healthy, self._contrary, self._reasons = not self.healthy, 0, 0
        elif (
            self.healthy
            or failure in {None, self._reported}
            or (self._reasons >= _PROMPT_REASONS and self._unreported < _REPEAT_AFTER_CHECKS)
        ):
            return False
        self._reported, self._unreported = self.failure, 0
        self._reasons += 1
        return True


class Monitor:
    """Runs a check periodically inside ``async with``. A check of None always passes.

    ``on_change(healthy, failure)`` is called when a result makes the target healthy or unhealthy.
    It is also called, at a limited rate, when an unhealthy target fails for a new reason.
    ``failure`` is empty when ``healthy`` is true.
    ``on_tolerated(failure)`` is called for a failed check that leaves the target healthy.
    """

    def __init__(
        self,
        check: Check | None,
        on_change: Callable[[bool, str], object] | None = None,
        on_tolerated: Callable[[str], object] | None = None,
    ) -> None:
        self._on_tolerated = on_tolerated
        self._check = check
        self._on_change = on_change
        self._health = Health(check.rise, check.fall) if check else Health(1, 1)
        self._health.healthy = check is None
        self._changed = asyncio.Event()
        self._replaced = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    @property
    def healthy(self) -> bool:
        return self._health.healthy

    @property
    def failure(self) -> str:
        """Why the check last failed, or "" if no failure is recorded. A pass does not clear it."""
        return self._health.failure

    def replace(self, check: Check | None) -> None:
        """Switch to ``check``. The state is kept until the new check's results change it."""
        if check != self._check:
            self._check = check
            self._health.retune(*((check.rise, check.fall) if check else (1, 1)))
            self._replaced.set()

    def restart(self) -> None:
        """If there is a check, forget its results and rerun it without waiting for the interval."""
        if self._check is not None:
            self._health = Health(self._check.rise, self._check.fall)
            self._replaced.set()

    async def wait_healthy(self) -> None:
        while not self.healthy:
            await self.wait_changed()

    async def wait_unhealthy(self) -> None:
        while self.healthy:
            await self.wait_changed()

    async def wait_changed(self) -> None:
        """Wait for a change that ``on_change`` reports. Re-raises any exception from a callback."""
        if self._task is None or not self._task.done():
            await self._changed.wait()
        if self._task is not None and self._task.done():
            self._task.result()

    async def __aenter__(self) -> Self:
        self._task = asyncio.create_task(self._run())
        self._task.add_done_callback(lambda _: self._changed.set())
        return self

    async def __aexit__(self, *_: object) -> None:
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait([self._task])

    async def _run(self) -> None:
        loop = asyncio.get_running_loop()
        while True:
            self._replaced.clear()
            check = self._check
            due = loop.time() + check.interval_s if check else None
            failure = await probe(check) if check else None
            if not self._replaced.is_set():
                self._record(failure)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout_at(due):
                    await self._replaced.wait()

    def _record(self, failure: str | None) -> None:
        health = self._health
        if health.record(failure):
            self._changed.set()
            self._changed.clear()
            if self._on_change is not None:
                self._on_change(health.healthy, "" if health.healthy else health.failure)
        elif failure is not None and health.healthy and self._on_tolerated is not None:
            self._on_tolerated(failure)
