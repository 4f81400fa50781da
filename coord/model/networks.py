"""Address and network matching for the ``ip`` ACL scheme (``10.0.0.0/8``, ``fd00::/8``).

The state machine uses this matching, so it must be deterministic.
"""

from __future__ import annotations

import re
from functools import lru_cache
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Final

Network = tuple[int, int, int]
"""IP version, number of host bits, and the address shifted right by that number."""

LOCAL_SOCKET: Final = "unix:0"
"""The "host:port" of every client of a server's Unix socket. No TCP client can have it."""

_KEPT: Final = 4_096
_OCTET: Final = "(25[0-5]|2[0-4][0-9]|1[0-9][0-9]|[1-9]?[0-9])"
_IPV4: Final = re.compile(r"\.".join([_OCTET] * 4))
# Possessive quantifiers would be quicker, but they are buggy in Debian 12's Python 3.11.2.
_GROUPS: Final = "((?:[0-9A-Fa-f]{1,4}(?::[0-9A-Fa-f]{1,4}){0,7})?)"
_IPV6: Final = re.compile(f"{_GROUPS}(?:::{_GROUPS})?")
_IPV6_GROUPS: Final = 8


def ip_of(host: str) -> str | None:
    """The canonical form of ``host``, or None if it is not an IP address.

    IPv6 brackets are optional. An IPv4-mapped address is converted to IPv4.
    """
    found = _address(host.strip("[]"))
    return None if found is None else str(found)


def is_loopback(host: str) -> bool:
    found = _address(host.strip("[]"))
    return found is not None and found.is_loopback


def contains(network: str, address: str) -> bool:
    """Whether ``address`` is in ``network``. False if either is invalid."""
    among, found = network_of(network), _address(address)
    if among is None or found is None:
        return False
    return found.version == among[0] and int(found) >> among[1] == among[2]


def networks_around(address: str) -> list[Network]:
    found = _address(address)
    if found is None:
        return []
    return [(found.version, bits, int(found) >> bits) for bits in range(found.max_prefixlen + 1)]


def is_network(text: str) -> bool:
    """Whether ``text`` is a valid ``address`` or ``address/bits``. Host bits may be set."""
    return network_of(text) is not None


def is_everywhere(address: str) -> bool:
    """Whether "host:port" is a wildcard address, which is usable only for listening."""
    found = _address(address.rpartition(":")[0].strip("[]"))
    return found is not None and found.is_unspecified


@lru_cache(_KEPT)
def _address(text: str) -> IPv4Address | IPv6Address | None:
    try:
        found = ip_address(text.partition("%")[0])
    except ValueError:
        return None
    if isinstance(found, IPv6Address) and found.ipv4_mapped is not None:
        return found.ipv4_mapped
    return found


def parse_network(text: str) -> Network | None:
    """Parse ``address`` or ``address/bits``. None if it is invalid.

    ``ipaddress.ip_network`` is too slow: an ACL of 65,000 networks would take most of a second.
    """
    address, slash, prefix = text.partition("/")
    version, bits, number = (6, 128, _ipv6(address)) if ":" in address else (4, 32, _ipv4(address))
    if number is None or (slash and not (prefix.isascii() and prefix.isdecimal())):
        return None
    try:
        host_bits = bits - int(prefix) if slash else 0
    except ValueError:  # The prefix has thousands of digits.
        return None
    return (version, host_bits, number >> host_bits) if host_bits >= 0 else None


network_of: Final = lru_cache(_KEPT)(parse_network)


def _ipv4(text: str) -> int | None:
    found = _IPV4.fullmatch(text)
    if found is None:
        return None
    a, b, c, d = found.groups()
    return int(a) << 24 | int(b) << 16 | int(c) << 8 | int(d)


def _ipv6(text: str) -> int | None:
    if "." in text:
        head, _, dotted = text.rpartition(":")
        low = _ipv4(dotted)
        return None if low is None else _ipv6(f"{head}:{low >> 16:x}:{low & 0xFFFF:x}")
    found = _IPV6.fullmatch(text)
    if found is None:
        return None
    before, after = found.groups()
    high = before.split(":") if before else []
    rest = after.split(":") if after else []
    zeros = _IPV6_GROUPS - len(high) - len(rest)
    if zeros != 0 if after is None else zeros < 1:
        return None
    number = 0
    for group in high:
        number = number << 16 | int(group, 16)
    number <<= 16 * zeros
    for group in rest:
        number = number << 16 | int(group, 16)
    return number
