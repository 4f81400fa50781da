"""Read and change one address of one network device, with pyroute2."""

from __future__ import annotations

import asyncio
import errno
import fcntl
import os
import socket
import struct
from collections.abc import Awaitable, Callable
from ipaddress import IPv4Interface, IPv6Interface, ip_interface
from typing import Any, Final, NamedTuple

from pyroute2 import AsyncIPRoute, NetlinkError

from coord.agent.jobs.holding import finish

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
    """The device, and the address on it."""

    number: int
    """The interface index."""
    mac: bytes | None
    """None if the device has no neighbours to notify."""
    lifetime_s: int | None
    """What remains of the address's lifetime; None if the address is absent."""
    has_subnet: bool
    """Whether the device has a permanent address in the same subnet."""


class Device:
    """The methods raise OSError. Cancellation waits for the kernel's reply."""

    def __init__(self, name: str, address: IPv4Interface | IPv6Interface) -> None:
        self._name = name
        self._address = address
        self._route = AsyncIPRoute(strict_check=True, groups=0)
        self._turn = asyncio.Lock()

    async def state(self) -> State:
        """Look the device up by name, because it may have been created again."""
        (index,) = self._ask(_SIOCGIFINDEX, "i")
        (flags,) = self._ask(_SIOCGIFFLAGS, "H")
        link_type, mac = self._ask(_SIOCGIFHWADDR, "H6s")
        family = socket.AF_INET if self._address.version == 4 else socket.AF_INET6

        async def dump() -> list[Any]:
            found = await self._route.addr("dump", index=index, family=family)
            return [each async for each in found]

        lifetimes = {}
        for each in await self._call(dump):
            address = each.get("IFA_LOCAL") or each.get("IFA_ADDRESS")
            lifetime_s = each.get("IFA_CACHEINFO")["ifa_valid"]
            lifetimes[ip_interface((address, each["prefixlen"]))] = lifetime_s
        has_arp = link_type == _ARPHRD_ETHER and not flags & _IFF_NOARP
        return State(
            index,
            mac if has_arp else None,
            max((s for each, s in lifetimes.items() if each.ip == self._address.ip), default=None),
            any(e.network == self._address.network and s == _FOREVER for e, s in lifetimes.items()),
        )

    def is_up(self) -> bool:
        """Whether the device is up and has a carrier."""
        (flags,) = self._ask(_SIOCGIFFLAGS, "H")
        return bool(flags & _IFF_UP_AND_RUNNING == _IFF_UP_AND_RUNNING)

    async def check_permission(self, state: State) -> None:
        """Send a change that changes nothing: it needs CAP_NET_ADMIN all the same."""
        await self._call(lambda: self._route.link("set", index=state.number))

    async def put(self, state: State, lifetime_s: int) -> None:
        """Add the address, or set its lifetime if ``state`` says that it exists."""
        options = {"valid_lft": lifetime_s, "preferred_lft": lifetime_s}
        if self._address.version == 6:
            # Duplicate address detection would delay a handover by a second. A deprecated address
            # is not chosen as the source of outgoing connections, which would break when it moves.
            # The subnet's route must not get the lifetime of this address.
            flags = _IFA_F_NODAD | (_IFA_F_NOPREFIXROUTE if state.has_subnet else 0)
            options |= {"preferred_lft": 0, "flags": flags}
        await self._change("add" if state.lifetime_s is None else "replace", state, **options)

    async def remove(self, state: State) -> None:
        """Remove the address, unless it has just expired."""
        try:
            await self._change("del", state)
        except OSError as error:
            if error.errno != errno.EADDRNOTAVAIL:
                raise

    def close(self) -> None:
        """Close the netlink socket."""
        self._route.close()

    def _ask(self, request: int, layout: str) -> tuple[Any, ...]:
        """See netdevice(7). The device is polled, and pyroute2 is slow to decode a whole link."""
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
            reply = fcntl.ioctl(probe, request, struct.pack("16s24x", self._name.encode()))
        return struct.unpack_from(layout, reply, 16)

    async def _change(self, command: str, state: State, **options: int) -> None:
        address = {"address": str(self._address.ip), "prefixlen": self._address.network.prefixlen}
        await self._call(
            lambda: self._route.addr(command, index=state.number, **address, **options)
        )

    async def _call(self, request: Callable[[], Awaitable[Any]]) -> Any:
        try:
            async with self._turn:
                return await finish(asyncio.ensure_future(request()))
        except NetlinkError as error:
            raise OSError(error.code, os.strerror(error.code)) from None
