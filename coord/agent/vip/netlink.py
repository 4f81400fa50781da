"""Read and change the addresses of network devices, with pyroute2."""

from __future__ import annotations

import asyncio
import errno
import fcntl
import os
import socket
import struct
from collections.abc import Awaitable, Callable, Iterable
from ipaddress import ip_interface
from typing import Any, Final, NamedTuple

from pyroute2 import AsyncIPRoute, NetlinkError

from coord.agent.vip.settings import Address, Binding
from coord_client._holds.work import finish

_SIOCGIFFLAGS: Final = 0x8913
_SIOCGIFHWADDR: Final = 0x8927
_SIOCGIFINDEX: Final = 0x8933
_IFF_UP_AND_RUNNING: Final = 0x1 | 0x40
_IFF_NOARP: Final = 0x80
_ARPHRD_ETHER: Final = 1
_IFA_F_NODAD: Final = 0x2
_IFA_F_NOPREFIXROUTE: Final = 0x200
_FOREVER: Final = 0xFFFFFFFF


class State(NamedTuple):
    """The kernel's state of a device and one address."""

    number: int
    """The interface index."""
    mac: bytes | None
    """The MAC address, or None if the device is not Ethernet or has ARP turned off."""
    lifetime_s: int | None
    """What remains of the address's lifetime; None if the address is absent."""
    has_subnet: bool
    """Whether the device has a permanent address in the same subnet."""


class Devices:
    """The host's network devices. Methods raise OSError. A cancelled call still waits for the
    kernel's reply."""

    def __init__(self) -> None:
        self._route = AsyncIPRoute(strict_check=True, groups=0)
        self._turn = asyncio.Lock()

    async def states(self, bindings: Iterable[Binding]) -> dict[Binding, State]:
        """Read each binding's state. Devices are found by name, as they may have been recreated."""
        found: dict[Binding, State] = {}
        dumps: dict[tuple[int, int], dict[Address, int]] = {}
        for binding in bindings:
            address, device = binding
            (index,) = _ask(device, _SIOCGIFINDEX, "i")
            (flags,) = _ask(device, _SIOCGIFFLAGS, "H")
            link_type, mac = _ask(device, _SIOCGIFHWADDR, "H6s")
            if (index, address.version) not in dumps:
                dumps[index, address.version] = await self._lifetimes(index, address.version)
            present = dumps[index, address.version].items()
            found[binding] = State(
                index,
                mac if link_type == _ARPHRD_ETHER and not flags & _IFF_NOARP else None,
                max((s for each, s in present if each.ip == address.ip), default=None),
                any(s == _FOREVER and each.network == address.network for each, s in present),
            )
        return found

    async def _lifetimes(self, index: int, version: int) -> dict[Address, int]:
        family = socket.AF_INET if version == 4 else socket.AF_INET6

        async def dump() -> list[Any]:
            found = await self._route.addr("dump", index=index, family=family)
            return [each async for each in found]

        lifetimes = {}
        for each in await self._call(dump):
            address = each.get("IFA_LOCAL") or each.get("IFA_ADDRESS")
            lifetime_s = each.get("IFA_CACHEINFO")["ifa_valid"]
            lifetimes[ip_interface((address, each["prefixlen"]))] = lifetime_s
        return lifetimes

    def is_up(self, device: str) -> bool:
        (flags,) = _ask(device, _SIOCGIFFLAGS, "H")
        return bool(flags & _IFF_UP_AND_RUNNING == _IFF_UP_AND_RUNNING)

    async def check_permission(self, state: State) -> None:
        """Test for CAP_NET_ADMIN by sending an empty change."""
        await self._call(lambda: self._route.link("set", index=state.number))

    async def put(self, address: Address, state: State, lifetime_s: int) -> None:
        options = {"valid_lft": lifetime_s, "preferred_lft": lifetime_s}
        if address.version == 6:
            # NODAD skips duplicate address detection, which would delay a handover by a second.
            # NOPREFIXROUTE keeps an existing subnet route from getting this address's lifetime.
            # A preferred_lft of 0 makes outgoing connections avoid the address. They would break
            # when it moves.
            flags = _IFA_F_NODAD | (_IFA_F_NOPREFIXROUTE if state.has_subnet else 0)
            options |= {"preferred_lft": 0, "flags": flags}
        command = "add" if state.lifetime_s is None else "replace"
        await self._change(command, address, state, **options)

    async def remove(self, address: Address, state: State) -> None:
        try:
            await self._change("del", address, state)
        except OSError as error:
            if error.errno != errno.EADDRNOTAVAIL:
                raise

    def close(self) -> None:
        self._route.close()

    async def _change(self, command: str, address: Address, state: State, **options: int) -> None:
        which = {"address": str(address.ip), "prefixlen": address.network.prefixlen}
        await self._call(lambda: self._route.addr(command, index=state.number, **which, **options))

    async def _call(self, request: Callable[[], Awaitable[Any]]) -> Any:
        try:
            async with self._turn:
                return await finish(asyncio.ensure_future(request()))
        except NetlinkError as error:
            raise OSError(error.code, os.strerror(error.code)) from None


def _ask(device: str, request: int, layout: str) -> tuple[Any, ...]:
    """Query a device with a netdevice(7) ioctl. pyroute2 is too slow for polling."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            reply = fcntl.ioctl(probe, request, struct.pack("16s24x", device.encode()))
        except OSError as error:
            raise OSError(error.errno, error.strerror, device) from None
    return struct.unpack_from(layout, reply, 16)
