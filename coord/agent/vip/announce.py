"""Send and receive announcements of an address: gratuitous ARP and neighbour advertisements."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import socket
import struct
import sys
from collections.abc import Callable
from ipaddress import IPv4Address, IPv6Address
from pathlib import Path
from typing import Final, NamedTuple

_ETH_P_IP: Final = 0x0800
_ETH_P_ARP: Final = 0x0806
_BROADCAST: Final = b"\xff" * 6
_ARP_HEAD: Final = struct.pack("!HHBB", 1, _ETH_P_IP, 6, 4)
_ADVERTISEMENT: Final = 136
_SOLICITED: Final = 0x40
_ICMP6_FILTER: Final = 1
_READS_MAX: Final = 64


def arp_packets(address: IPv4Address, mac: bytes) -> list[bytes]:
    """Build a request (RFC 5227, section 2.3) and a reply, as some devices honour only one."""
    head, sender = _ARP_HEAD, mac + address.packed
    return [
        head + b"\0\1" + sender + bytes(6) + address.packed,
        head + b"\0\2" + sender + sender,
    ]


def advertisement(address: IPv6Address, mac: bytes, *, is_router: bool) -> bytes:
    """An unsolicited advertisement with the Override flag (RFC 4861, section 7.2.6)."""
    flags = 0x20 | (0x80 if is_router else 0)
    return struct.pack("!BBHB3x16sBB6s", _ADVERTISEMENT, 0, 0, flags, address.packed, 2, 1, mac)


def read_arp(packet: bytes) -> tuple[IPv4Address, bytes] | None:
    if len(packet) < 28 or packet[:6] != _ARP_HEAD or packet[14:18] != packet[24:28]:
        return None
    return IPv4Address(packet[14:18]), packet[8:14]


def read_advertisement(packet: bytes) -> tuple[IPv6Address, bytes] | None:
    if len(packet) < 24 or packet[0] != _ADVERTISEMENT or packet[4] & _SOLICITED:
        return None
    options = packet[24:]
    while len(options) >= 8 and options[1]:
        if options[0] == 2:
            return IPv6Address(packet[8:24]), options[2:8]
        options = options[8 * options[1] :]
    return None


def _packet_socket(protocol: int = 0) -> socket.socket:
    if sys.platform == "linux":
        return socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(protocol))
    raise OSError(errno.EAFNOSUPPORT, "packet sockets need Linux")


class Announcer:
    """Sends announcements. Raises PermissionError without CAP_NET_RAW."""

    def __init__(self, version: int) -> None:
        if version == 4:
            self._socket = _packet_socket()
        else:
            self._socket = socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6)
            self._socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
            self._socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_LOOP, 0)
        self._socket.setblocking(False)

    def send(self, address: IPv4Address | IPv6Address, device: str, index: int, mac: bytes) -> None:
        """Announce once. Raises OSError."""
        if isinstance(address, IPv4Address):
            for packet in arp_packets(address, mac):
                self._socket.sendto(packet, (device, _ETH_P_ARP, 0, 0, _BROADCAST))
            return
        is_router = False
        # A router must set the Router flag, or hosts would drop it as their default gateway.
        with contextlib.suppress(OSError):
            forwarding = Path("/proc/sys/net/ipv6/conf", device, "forwarding").read_bytes()
            is_router = forwarding.strip() != b"0"
        source = address.packed + struct.pack("I", index)
        self._socket.sendmsg(
            [advertisement(address, mac, is_router=is_router)],
            [(socket.IPPROTO_IPV6, socket.IPV6_PKTINFO, source)],
            0,
            ("ff02::1", 0, 0, index),
        )

    def close(self) -> None:
        self._socket.close()


class Announcement(NamedTuple):
    address: IPv4Address | IPv6Address
    mac: bytes
    device: str
    """The local device that received it."""


class Listener:
    """Calls ``on_heard`` for announcements of one IP version on any device. Raises OSError."""

    def __init__(self, version: int, on_heard: Callable[[Announcement], None]) -> None:
        self._on_heard = on_heard
        self._receive = self._receive_arp if version == 4 else self._receive_advertisement
        if version == 4:
            self._socket = _packet_socket(_ETH_P_ARP)
        else:
            self._socket = socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6)
            blocked = [0xFFFFFFFF] * 8
            blocked[_ADVERTISEMENT // 32] ^= 1 << _ADVERTISEMENT % 32
            self._socket.setsockopt(
                socket.IPPROTO_ICMPV6, _ICMP6_FILTER, struct.pack("8I", *blocked)
            )
            for option in (socket.IPV6_RECVPKTINFO, socket.IPV6_RECVHOPLIMIT):
                self._socket.setsockopt(socket.IPPROTO_IPV6, option, 1)
        self._socket.setblocking(False)
        asyncio.get_running_loop().add_reader(self._socket, self._read)

    def _read(self) -> None:
        with contextlib.suppress(OSError):
            for _ in range(_READS_MAX):
                if (heard := self._receive()) is not None:
                    self._on_heard(heard)

    def _receive_arp(self) -> Announcement | None:
        packet, source = self._socket.recvfrom(64)
        found = read_arp(packet)
        return found and Announcement(*found, source[0])

    def _receive_advertisement(self) -> Announcement | None:
        packet, ancillary, _, _ = self._socket.recvmsg(1_500, 128)
        details = {kind: data for _, kind, data in ancillary}
        found = read_advertisement(packet)
        # A packet with a hop limit below 255 may have crossed a router (RFC 4861, section 7.1.2).
        if found is None or details.get(socket.IPV6_HOPLIMIT) != struct.pack("i", 255):
            return None
        (index,) = struct.unpack_from("I", details[socket.IPV6_PKTINFO], 16)
        return Announcement(*found, socket.if_indextoname(index))

    def close(self) -> None:
        asyncio.get_running_loop().remove_reader(self._socket)
        self._socket.close()
