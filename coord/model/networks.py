"""Address and network matching for the ``ip`` ACL scheme (``10.0.0.0/8``, ``fd00::/8``).

Apply calls these functions, so they must be deterministic.
"""

from __future__ import annotations

import re
from functools import lru_cache
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from typing import Final

Network = tuple[int, int, int]
"""IP version, number of host bits, and the address without them."""

_KEPT: Final = 4_096
_OCTET: Final = "(25[0-5]|2[0-4][0-9]|1[0-9][0-9]|[1-9]?[0-9])"
_PLAIN_IPV4: Final = re.compile(r"\.".join([_OCTET] * 4) + "(?:/(3[0-2]|[12]?[0-9]))?")
"""Several times faster than ``ip_network``, which matters in an ACL of 40,000 addresses."""


def ip_of(host: str) -> str | None:
    """The canonical form of ``host``, or None if it is not an IP address.

    IPv6 brackets are optional. An IPv4-mapped address is converted to IPv4.
    """
    found = _address(host.strip("[]"))
    return None if found is None else str(found)


def is_loopback(host: str) -> bool:
    """Whether ``host`` is a loopback address."""
    found = _address(host.strip("[]"))
    return found is not None and found.is_loopback


def contains(network: str, address: str) -> bool:
    """Whether ``address`` is in ``network``. False if either is invalid."""
    among, found = network_of(network), _address(address)
    if among is None or found is None:
        return False
    return found.version == among[0] and int(found) >> among[1] == among[2]


def networks_around(address: str) -> list[Network]:
    """Every network that contains ``address``."""
    found = _address(address)
    if found is None:
        return []
    return [(found.version, bits, int(found) >> bits) for bits in range(found.max_prefixlen + 1)]


def is_network(text: str) -> bool:
    """Whether ``text`` is address or address/bits. Bits behind the prefix may be set."""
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


@lru_cache(_KEPT)
def network_of(text: str) -> Network | None:
    """The network that address or address/bits names. None if it is invalid."""
    if plain := _PLAIN_IPV4.fullmatch(text):
        a, b, c, d, length = plain.groups("32")
        host_bits = 32 - int(length)
        return 4, host_bits, (int(a) << 24 | int(b) << 16 | int(c) << 8 | int(d)) >> host_bits
    address, slash, bits = text.partition("/")
    if "%" in address or (slash and not (bits.isascii() and bits.isdecimal())):
        return None
    try:
        found = ip_network(text, strict=False)
    except ValueError:
        return None
    host_bits = found.max_prefixlen - found.prefixlen
    return found.version, host_bits, int(found.network_address) >> host_bits
