"""Address and network matching for the ``ip`` ACL scheme (``10.0.0.0/8``, ``fd00::/8``).

Apply calls these functions, so they must be deterministic.
"""

from __future__ import annotations

from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from typing import Final

_KEPT: Final = 4_096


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
    among, found = _network(network), _address(address)
    return among is not None and found is not None and found in among


def is_network(text: str) -> bool:
    """Whether ``text`` is address or address/bits. Bits behind the prefix may be set."""
    return _network(text) is not None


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
def _network(text: str) -> IPv4Network | IPv6Network | None:
    address, slash, bits = text.partition("/")
    if "%" in address or (slash and not (bits.isascii() and bits.isdecimal())):
        return None
    try:
        return ip_network(text, strict=False)
    except ValueError:
        return None
