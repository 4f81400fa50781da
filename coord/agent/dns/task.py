"""The DNS task: serve the zone of the live catalog."""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import math
import os
import re
import time
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from dns.name import from_text

from coord.agent.dns.listener import listening
from coord.agent.dns.wire import reply_to
from coord.agent.dns.zone import Zone
from coord.agent.tasks import Report
from coord.model.errors import ConfigError
from coord_client import Client, ConnectionState
from coord_client.discovery import SERVICES_ROOT, Catalog, ServiceState

PORT: Final = 8_600
RECOVERY_S: Final = 30.0
"""After an outage, instances that it also cut off have this long to register again."""

_DOMAIN: Final = re.compile(r"(?:[A-Za-z0-9_-]{1,63}\.)+")
_DOMAIN_CHARACTERS_MAX: Final = 180
"""Leaves room for the longest service name."""
_TTL_S_MAX: Final = 2**31 - 1


@dataclass(frozen=True, slots=True)
class DnsSettings:
    """The options of ``coord dns``."""

    listen: tuple[str, ...] = (f"127.0.0.1:{PORT}",)
    domain: str = "coord"
    ttl_s: float = 5
    root: str = SERVICES_ROOT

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
        """The addresses and ports of ``listen``."""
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
    """Answer queries until cancelled. Raises ConfigError if it cannot listen, or NoAuthError."""
    catalog = Catalog(client, root=settings.root)
    responder = _Responder(catalog, settings, report)
    async with contextlib.AsyncExitStack() as stack:
        stack.callback(catalog.on_change(responder.on_change))
        stack.push_async_callback((await catalog.start(wait=False)).close)
        stack.callback(client.on_state(responder.on_state))
        for address, port in settings.endpoints:
            where = f"[{address}]:{port}" if ":" in address else f"{address}:{port}"
            try:
                await stack.enter_async_context(listening(address, port, responder.answer))
            except OSError as error:
                reason = os.strerror(error.errno) if error.errno else error
                raise ConfigError(f"cannot listen on {where}: {reason}") from error
            text = f"answering for {settings.domain} on {where} (UDP and TCP)"
            report("listening", text, address=address, port=port, domain=settings.domain)
        services = await catalog.wait_for(0, math.inf)
        text = f"loaded the services under {settings.root}: {len(services)} found"
        report("loaded", text, services=len(services))
        await asyncio.Event().wait()


class _Responder:
    def __init__(self, catalog: Catalog, settings: DnsSettings, report: Report) -> None:
        self._catalog = catalog
        self._report = report
        self._origin = from_text(settings.domain)
        self._ttl_s = int(settings.ttl_s)
        self._addresses = [
            each for each, _ in settings.endpoints if not ipaddress.ip_address(each).is_unspecified
        ]
        self._recovered_at = 0.0
        self._state: tuple[int, Mapping[str, ServiceState]] = (0, {})
        self._latest: tuple[object, Zone | None] = (None, None)

    def on_state(self, state: ConnectionState) -> None:
        if not self._catalog.revision or state is ConnectionState.CLOSED:
            return
        was_connected = self._recovered_at < math.inf
        if state is ConnectionState.CONNECTED and not was_connected:
            self._recovered_at = time.monotonic() + RECOVERY_S
            self._report("reconnected", "reconnected to the cluster")
        elif state is not ConnectionState.CONNECTED and was_connected:
            self._recovered_at = math.inf
            text = "lost the connection to the cluster; answering from the last known state"
            self._report.warning("disconnected", text)

    def on_change(self, services: Mapping[str, ServiceState]) -> None:
        self._state = self._catalog.revision, services

    def answer(self, query: bytes, is_tcp: bool) -> bytes | None:
        # This also runs in a thread, so each attribute is read once and replaced whole.
        (revision, services), (built_for, zone) = self._state, self._latest
        with_lost = time.monotonic() < self._recovered_at
        if revision and built_for != (revision, with_lost):
            zone = Zone(
                self._origin,
                services,
                ttl_s=self._ttl_s,
                serial=revision,
                own_addresses=self._addresses,
                with_lost=with_lost,
            )
            self._latest = (revision, with_lost), zone
        return reply_to(query, self._origin, zone, ttl_s=self._ttl_s, is_tcp=is_tcp)
