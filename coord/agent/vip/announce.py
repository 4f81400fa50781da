"""Tell neighbours that an address has moved: gratuitous ARP and neighbour advertisements."""

from __future__ import annotations

import contextlib
import errno
import socket
import struct
import sys
from ipaddress import IPv4Address, IPv6Address
from pathlib import Path
from typing import Final

_ETH_P_IP: Final = 0x0800
_ETH_P_ARP: Final = 0x0806
_BROADCAST: Final = b"\xff" * 6


def arp_packets(address: IPv4Address, mac: bytes) -> list[bytes]:
    """A request (RFC 5227, section 2.3) and a reply: some devices honour only one of them."""
    head, sender = struct.pack("!HHBB", 1, _ETH_P_IP, 6, 4), mac + address.packed
    return [
        head + b"\0\1" + sender + bytes(6) + address.packed,
        head + b"\0\2" + sender + sender,
    ]


def advertisement(address: IPv6Address, mac: bytes, *, is_router: bool) -> bytes:
    """An unsolicited advertisement with the Override flag (RFC 4861, section 7.2.6)."""
    flags = 0x20 | (0x80 if is_router else 0)
    return struct.pack("!BBHB3x16sBB6s", 136, 0, 0, flags, address.packed, 2, 1, mac)


def _packet_socket() -> socket.socket:
    if sys.platform == "linux":
        return socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM)
    raise OSError(errno.EAFNOSUPPORT, "packet sockets need Linux")


class Announcer:
    """Raises PermissionError without CAP_NET_RAW."""

    def __init__(self, address: IPv4Address | IPv6Address) -> None:
        self._address = address
        if isinstance(address, IPv4Address):
            self._socket = _packet_socket()
        else:
            self._socket = socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6)
            self._socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
            self._socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_LOOP, 0)
        self._socket.setblocking(False)

    def send(self, device: str, index: int, mac: bytes) -> None:
        """Announce once. Raises OSError."""
        if isinstance(self._address, IPv4Address):
            for packet in arp_packets(self._address, mac):
                self._socket.sendto(packet, (device, _ETH_P_ARP, 0, 0, _BROADCAST))
            return
        is_router = False
        # Without the Router flag, hosts would drop this address as their default gateway.
        with contextlib.suppress(OSError):
            forwarding = Path("/proc/sys/net/ipv6/conf", device, "forwarding").read_bytes()
            is_router = forwarding.strip() != b"0"
        source = self._address.packed + struct.pack("I", index)
        self._socket.sendmsg(
            [advertisement(self._address, mac, is_router=is_router)],
            [(socket.IPPROTO_IPV6, socket.IPV6_PKTINFO, source)],
            0,
            ("ff02::1", 0, 0, index),
        )

    def close(self) -> None:
        """Close the socket."""
        self._socket.close()
