"""Hold the address with a kernel lifetime that ends before the session can expire.

The kernel then removes the address even if this process is killed or frozen.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import ipaddress
import math
import re
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

from coord.agent.failover.candidate import POLL_S, Candidate, Election, Resource, ResourceError
from coord.agent.jobs.guardian import now
from coord.agent.vip.announce import Announcer
from coord.model.errors import ConfigError

if TYPE_CHECKING:
    from coord.agent.tasks import Report
    from coord.agent.vip.netlink import Device, State
    from coord_client import Client
    from coord_client.recipes import Hold

Address = ipaddress.IPv4Interface | ipaddress.IPv6Interface

EXPIRY_DELAY_S: Final = 2.0
"""How late the kernel may remove an address. It looks at most once a second, and its timers may
fire an eighth of their duration late."""
LIFETIME_MAX_S: Final = 8
"""An address with a longer lifetime was configured by someone else."""
_ANNOUNCE_GAPS_S: Final = (0.05, 0.2, 0.75, 1, 1, 1, 1)
"""Announcements can be lost, and a switch port that has just come up may drop them."""


def lifetime_for(remaining_s: float) -> int:
    """The lifetime for a leadership that is certain for ``remaining_s``; 0 if none is safe."""
    return max(0, math.floor(min(remaining_s - EXPIRY_DELAY_S, LIFETIME_MAX_S)))


def parse_address(text: str) -> Address:
    """Parse ADDRESS/PREFIX. Raises ConfigError."""
    try:
        address = ipaddress.ip_interface(text)
    except ValueError:
        address = None
    if address is None or "/" not in text or "%" in text:
        raise ConfigError(f"invalid address {text!r}: give ADDRESS/PREFIX, such as 192.0.2.10/24")
    ip, network = address.ip, address.network
    if ip.is_multicast or ip.is_unspecified or ip.is_loopback or not network.prefixlen:
        raise ConfigError(f"invalid address {text}: it is not a unicast address in a subnet")
    ends = {network.network_address, network.broadcast_address}
    if ip.version == 4 and network.prefixlen < 31 and ip in ends:
        raise ConfigError(f"invalid address {text}: it is the network or broadcast address")
    return address


@dataclass(frozen=True, slots=True)
class VipSettings:
    """Raises ConfigError."""

    address: Address
    device: str
    election: Election

    def __post_init__(self) -> None:
        if not re.fullmatch(r"[!-~]{1,15}", self.device) or {"/", ":"} & set(self.device):
            raise ConfigError(f"invalid device name {self.device!r}: give one such as eth0")


async def run(client: Client, settings: VipSettings, report: Report) -> int:
    """Hold the address whenever this host is healthy and elected."""
    if sys.platform == "linux":
        return await _run(client, settings, report)
    raise ConfigError("virtual IP addresses need Linux")


async def _run(client: Client, settings: VipSettings, report: Report) -> int:
    from coord.agent.vip.netlink import Device  # noqa: PLC0415 - pyroute2 exists only on Linux

    with contextlib.ExitStack() as stack:
        try:
            device = stack.enter_context(
                contextlib.closing(Device(settings.device, settings.address))
            )
            state = await device.state()
            await device.check_permission(state)
            announcer = stack.enter_context(contextlib.closing(Announcer(settings.address.ip)))
        except OSError as error:
            raise ConfigError(_explain(error, settings.device)) from None
        if _is_foreign(state):
            raise ConfigError(
                f"{settings.address.ip} is already configured on {settings.device}; remove it from"
                " this host's network configuration"
            )
        resource = _Vip(settings, device, announcer, report)
        return await Candidate(client, settings.election, resource, report).run()


def _explain(error: OSError, device: str) -> str:
    if isinstance(error, PermissionError):
        return (
            f"no permission to change {device}: run as root or with CAP_NET_ADMIN and CAP_NET_RAW"
        )
    if error.errno == errno.ENODEV:
        return f"there is no network device {device}; 'ip link' lists the devices"
    return f"cannot use {device}: {error.strerror}"


def _is_foreign(state: State) -> bool:
    return state.lifetime_s is not None and state.lifetime_s > LIFETIME_MAX_S


def _horizon(hold: Hold) -> float:
    """The time by which an address that is renewed now must be gone."""
    return now() + min(hold.remaining_s, LIFETIME_MAX_S + EXPIRY_DELAY_S)


class _Vip(Resource):
    margin_s = EXPIRY_DELAY_S + 1

    def __init__(
        self, settings: VipSettings, device: Device, announcer: Announcer, report: Report
    ) -> None:
        self.key = str(settings.address.ip)
        self._settings = settings
        self._device = device
        self._announcer = announcer
        self._report = report
        self._fields = {"address": str(settings.address), "device": settings.device}
        self._not_ours = f"{self.key} is on {settings.device}, but this process did not add it"
        self._gone_by: float | None = None
        """When the kernel will have removed the address; None if this process has not added it."""

    async def problem(self) -> str | None:
        name = self._settings.device
        try:
            if not self._device.is_up():
                return f"{name} is down or has no carrier"
            is_there = not self._gone_by and (await self._device.state()).lifetime_s is not None
        except OSError as error:
            return _explain(error, name)
        # This process may have added the address meanwhile.
        return self._not_ours if is_there and self._gone_by is None else None

    async def serve(self, hold: Hold) -> None:
        address, name = self._settings.address, self._settings.device
        try:
            if (state := await self._device.state()).lifetime_s is not None:
                raise ResourceError(self._not_ours)
            self._protect_secondaries()
            await self._renew(hold, state)
            self._announce(state)
            self._report("address_added", f"added {address} to {name}", **self._fields)
            await self._maintain(hold)
        except OSError as error:
            raise ResourceError(f"cannot add {address} to {name}: {error.strerror}") from None

    async def _maintain(self, hold: Hold) -> None:
        gaps, renewed_to = list(_ANNOUNCE_GAPS_S), 0.0
        while True:
            must_announce = bool(gaps)
            await asyncio.sleep(gaps.pop(0) if gaps else POLL_S / 2)
            # Each renewal wakes every program that watches addresses, so skip useless ones.
            if not must_announce and _horizon(hold) < renewed_to + 0.5:
                continue
            renewed_to = _horizon(hold)
            state = await self._device.state()
            if _is_foreign(state):
                # Resigning would put the address on two hosts.
                text = f"{self.key} was reconfigured by someone else and will not be removed"
                self._report.warning("address_reconfigured", text, **self._fields)
                while _is_foreign(state := await self._device.state()):  # noqa: ASYNC110
                    await asyncio.sleep(POLL_S)
            if state.lifetime_s is None:
                gaps, must_announce = list(_ANNOUNCE_GAPS_S), True
            await self._renew(hold, state)
            if must_announce:
                self._announce(state)

    async def _renew(self, hold: Hold, state: State) -> None:
        """A pause before the kernel gets the request extends the lifetime, so check again."""
        while lifetime_s := lifetime_for(hold.remaining_s):
            self._gone_by = now() + lifetime_s + EXPIRY_DELAY_S
            await self._device.put(state, lifetime_s)
            if lifetime_for(hold.remaining_s) >= lifetime_s:
                return
            state = state._replace(lifetime_s=lifetime_s)
        raise ResourceError("the leadership was lost or is about to expire")

    def _announce(self, state: State) -> None:
        try:
            if state.mac is not None:
                self._announcer.send(self._settings.device, state.number, state.mac)
        except OSError as error:
            self._report.warning("announce_failed", f"cannot announce {self.key}: {error.strerror}")

    def _protect_secondaries(self) -> None:
        """By default, Linux removes all addresses of an IPv4 subnet along with the oldest one."""
        setting = Path("/proc/sys/net/ipv4/conf", self._settings.device, "promote_secondaries")
        try:
            if self._settings.address.version == 4 and setting.read_bytes().strip() == b"0":
                setting.write_bytes(b"1")
        except OSError as error:
            self._report.warning("sysctl_failed", f"cannot set {setting} to 1: {error.strerror}")

    async def stop(self) -> bool:
        if self._gone_by is None:
            return True
        address, name = self._settings.address, self._settings.device
        try:
            state = await self._device.state()
            if state.lifetime_s is not None and not _is_foreign(state):
                await self._device.remove(state)
            if not _is_foreign(state):
                self._report("address_removed", f"removed {address} from {name}", **self._fields)
        except OSError as error:
            text = f"cannot remove {address}, waiting for it to expire: {error.strerror}"
            self._report.warning("remove_failed", text, **self._fields)
            await asyncio.sleep(self._gone_by - now())
        self._gone_by = None
        return True
