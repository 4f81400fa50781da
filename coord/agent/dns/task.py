"""The DNS task: serve the zone of the live catalog."""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import os
import re
from collections import Counter
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NoReturn

from dns.flags import TC
from dns.name import from_text
from dns.rcode import Rcode

from coord.agent.dns.listener import listening
from coord.agent.dns.services import Services, Snapshot
from coord.agent.dns.wire import reply_to
from coord.agent.dns.zone import Zone
from coord.agent.shell import RETRY_S
from coord.agent.state import state_path
from coord.agent.tasks import (
    Metric,
    Report,
    Status,
    connection_environment,
    instance_metrics,
    retained_note,
)
from coord.model.errors import ConfigError
from coord_client import Client, ConnectionState
from coord_client.discovery import SERVICES_ROOT
from coord_client.discovery.retention import RETAIN_S
from coord_client.recipes.hold import first_of

PORT: Final = 8_600

_DOMAIN: Final = re.compile(r"(?:[A-Za-z0-9_-]{1,63}\.)+")
_DOMAIN_CHARACTERS_MAX: Final = 180
"""This limit keeps ``NAME.service.DOMAIN`` within the 253 characters of a DNS name."""
_TTL_S_MAX: Final = 2**31 - 1


@dataclass(frozen=True, slots=True)
class DnsSettings:
    listen: tuple[str, ...] = (f"127.0.0.1:{PORT}",)
    domain: str = "coord"
    ttl_s: float = 5
    root: str = SERVICES_ROOT
    retain_s: float = RETAIN_S
    state_file: Path | None = None
    """Where the last known services are saved. None means a file in the state directory."""

    def __post_init__(self) -> None:
        if not self.endpoints:
            raise ConfigError("--listen needs at least one address")
        domain = self.domain.removesuffix(".")
        if not _DOMAIN.fullmatch(f"{domain}.") or len(domain) > _DOMAIN_CHARACTERS_MAX:
            raise ConfigError(
                f"--domain {self.domain!r} is invalid: give a name such as coord.example.com, of at"
                f" most {_DOMAIN_CHARACTERS_MAX} characters"
            )
        if self.ttl_s % 1 or not 0 <= self.ttl_s <= _TTL_S_MAX:
            raise ConfigError(f"--ttl must be a whole number of seconds from 0 to {_TTL_S_MAX}")

    @property
    def endpoints(self) -> list[tuple[str, int]]:
        return list(dict.fromkeys(map(_endpoint, self.listen)))


def _endpoint(text: str) -> tuple[str, int]:
    found = re.fullmatch(r"(\[.+\]|[^:]+):([0-9]{1,5})", text)
    address, port = (found[1], int(found[2])) if found else (text, PORT)
    with contextlib.suppress(ValueError):
        if 0 < port < 65_536:
            address = "127.0.0.1" if address == "localhost" else address.strip("[]")
            return str(ipaddress.ip_address(address)), port
    raise ConfigError(
        f"--listen {text!r} is invalid: give an IP address and a port, such as 127.0.0.1:{PORT} or"
        f" [::1]:{PORT}"
    )


async def run(client: Client, settings: DnsSettings, report: Report) -> None:
    """Answer queries until cancelled. Raises NoAuthError, or ConfigError if ``coord dns`` cannot
    listen at the start."""
    hosts = connection_environment().get("COORD_HOSTS")
    file = settings.state_file or (state_path("dns", hosts, settings.root) if hosts else None)
    services = Services(client, report, root=settings.root, retain_s=settings.retain_s, file=file)
    server = _Server(services, settings, report)
    report.on_status(server.status)
    report.on_reload(server.take)
    async with services.following(), contextlib.AsyncExitStack() as stack:
        stack.callback(client.on_state(server.on_state))
        stack.push_async_callback(server.listen_on, [])
        # Under ``coord agent``, a failed bind is retried instead of ending the task.
        if not report.is_supervised and (problem := await server.listen_on(settings.endpoints)):
            raise ConfigError(problem)
        await first_of(services.maintain(), server.follow_settings())


def _show(address: str, port: int) -> str:
    return f"[{address}]:{port}" if ":" in address else f"{address}:{port}"


class _Server:
    def __init__(self, services: Services, settings: DnsSettings, report: Report) -> None:
        self._services = services
        self._report = report
        self._settings = settings
        self._origin = from_text(settings.domain)
        self._changed = asyncio.Event()
        self._listeners: dict[tuple[str, int], contextlib.AsyncExitStack] = {}
        self._problem = ""
        self._is_connected = True
        self._zone: Zone | None = None
        self._zone_of: Snapshot | None = None
        self._replies = Counter({Rcode.NOERROR: 0})
        self._truncated = 0

    def take(self, new: DnsSettings) -> bool:
        old = self._settings
        if (new.root, new.retain_s, new.state_file) != (old.root, old.retain_s, old.state_file):
            return False
        self._settings, self._origin, self._zone_of = new, from_text(new.domain), None
        self._changed.set()
        return True

    async def follow_settings(self) -> NoReturn:
        """Listen on the configured addresses, and retry those that cannot be bound."""
        while True:
            self._changed.clear()
            problem = await self.listen_on(self._settings.endpoints)
            if problem and problem != self._problem:
                self._report.warning("listen_failed", f"{problem}; retrying")
            self._problem = problem
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(RETRY_S if problem else None):
                    await self._changed.wait()

    async def listen_on(self, endpoints: list[tuple[str, int]]) -> str:
        """Listen on exactly ``endpoints``. Return the first bind error, or an empty string."""
        for endpoint in self._listeners.keys() - set(endpoints):
            await self._listeners.pop(endpoint).aclose()
        problem, domain = "", self._settings.domain
        for address, port in [each for each in endpoints if each not in self._listeners]:
            stack = contextlib.AsyncExitStack()
            try:
                await stack.enter_async_context(listening(address, port, self._answer))
            except OSError as error:
                reason = os.strerror(error.errno) if error.errno else error
                problem = problem or f"cannot listen on {_show(address, port)}: {reason}"
                continue
            self._listeners[address, port] = stack
            text = f"answering for {domain} on {_show(address, port)} (UDP and TCP)"
            self._report("listening", text, address=address, port=port, domain=domain)
        return problem

    def on_state(self, state: ConnectionState) -> None:
        if not self._services.catalog.revision or state is ConnectionState.CLOSED:
            return
        was_connected, self._is_connected = self._is_connected, state is ConnectionState.CONNECTED
        if self._is_connected and not was_connected:
            self._report("reconnected", "reconnected to the cluster")
        elif was_connected and not self._is_connected:
            text = "lost the connection to the cluster; answering from the last known state"
            self._report.warning("disconnected", text)

    def _answer(self, query: bytes, is_tcp: bool) -> bytes | None:
        snapshot, ttl_s = self._services.snapshot, int(self._settings.ttl_s)
        if snapshot is not None and snapshot is not self._zone_of:
            own = [ipaddress.ip_address(each) for each, _ in self._settings.endpoints]
            self._zone_of = snapshot
            self._zone = Zone(
                self._origin,
                snapshot.services,
                ttl_s=ttl_s,
                serial=snapshot.revision,
                own_addresses=[str(each) for each in own if not each.is_unspecified],
                resolved=snapshot.resolved,
            )
        reply = reply_to(query, self._origin, self._zone, ttl_s=ttl_s, is_tcp=is_tcp)
        if reply is not None:
            flags = int.from_bytes(reply[2:4])
            self._replies[Rcode(flags & 0xF)] += 1
            self._truncated += bool(flags & TC)
        return reply

    def status(self) -> Status:
        snapshot = self._services.snapshot
        services = snapshot.services if snapshot else {}
        metrics = [
            Metric("dns_truncated_total", self._truncated),
            *(
                Metric("dns_replies_total", n, {"code": code.name})
                for code, n in self._replies.items()
            ),
        ]
        for name, state in services.items():
            retained = (state.retained or {}).get("", ())
            metrics += instance_metrics(name, len(state.available), len(retained))
        where = ", ".join(_show(*each) for each in self._listeners)
        summary = f"{len(services)} service{'' if len(services) == 1 else 's'} on {where}"
        if self._problem:
            return Status("failing", self._problem, False, metrics)
        if snapshot is None:
            return Status("waiting", "no services have been loaded yet", False, metrics)
        if self._services.catalog.is_stale:
            return Status("stale", f"{summary}, from the last known state", False, metrics)
        return Status("serving", summary + retained_note(metrics), True, metrics)
