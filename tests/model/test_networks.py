"""Addresses and networks of scheme ip."""

from __future__ import annotations

from ipaddress import ip_network

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from coord.model.acl import identities_of_address
from coord.model.networks import contains, ip_of, is_network, parse_network


@pytest.mark.parametrize(
    ("address", "host"),
    [
        ("10.0.0.1:5", "10.0.0.1"),
        ("::1:5", "::1"),
        ("[fd00::1]:5", "fd00::1"),
        ("[::ffff:10.0.0.1]:5", "10.0.0.1"),
        ("fe80::1%eth0:5", "fe80::1"),
        ("host:5", None),
        ("10.0.0:5", None),
        ("", None),
        (":5", None),
    ],
)
def test_the_ip_identity_comes_from_a_literal_address_and_never_from_a_name(
    address: str, host: str | None
) -> None:
    assert ip_of(address.rpartition(":")[0]) == host
    assert identities_of_address(address) == (() if host is None else (("ip", host),))


@pytest.mark.parametrize(
    "text",
    [
        *("", "x", "10.0.0", "10.0.0.256", "10.0.0.1/", "10.0.0.1/33", "10.0.0.1/-1", "10.0.0.1/x"),
        *("10.0.0.0/255.0.0.0", "10.0.0.1/8/8", "::/129", "fe80::1%eth0", "10.0.0.1/٣"),
        *("10.0.0.01", "10.0.0.٣", "10.0.0.1\n"),
    ],
)
def test_is_network_rejects_malformed_text(text: str) -> None:
    """ZooKeeper's rule: an address, or an address and a number of bits."""
    assert not is_network(text)
    assert not contains(text, "10.0.0.1")


@pytest.mark.parametrize(
    ("network", "inside", "outside"),
    [
        ("10.0.0.1", "10.0.0.1", "10.0.0.2"),
        ("10.0.0.1/8", "10.255.0.1", "11.0.0.1"),
        ("10.0.0.128/25", "10.0.0.255", "10.0.0.127"),
        ("0.0.0.0/0", "1.2.3.4", "::1"),
        ("fd00::/8", "fdff::1", "fe00::1"),
        ("::1", "0:0:0:0:0:0:0:1", "::2"),
    ],
)
def test_contains_compares_only_the_prefix_bits(network: str, inside: str, outside: str) -> None:
    assert is_network(network)
    assert contains(network, inside)
    assert not contains(network, outside)


def _by_ipaddress(text):
    address, slash, bits = text.partition("/")
    if "%" in address or (slash and not (bits.isascii() and bits.isdecimal())):
        return None
    try:
        found = ip_network(text, strict=False)
    except ValueError:
        return None
    host_bits = found.max_prefixlen - found.prefixlen
    return found.version, host_bits, int(found.network_address) >> host_bits


_OCTETS = st.sampled_from(["0", "1", "10", "255", "1", "7", "256", "01", ""])
_DOTTED = st.lists(_OCTETS, min_size=3, max_size=5).map(".".join)
_GROUPS = st.sampled_from(["", "", "0", "1", "fFfF", "00a", "00001", "g", "1%a"]) | _DOTTED
_ADDRESSES = _DOTTED | st.lists(_GROUPS, max_size=10).map(":".join) | st.ip_addresses().map(str)


@given(_ADDRESSES, st.sampled_from(["", "/", "/0", "/008", "/32", "/33", "/128", "/129", "/+1"]))
@example("1:2:3:4:5:6:7::", "")
@example("::2:3:4:5:6:7:8", "/64")
@example("1::2:3:4:5:6:7:8", "")
@example("::ffff:1.2.3.4", "/120")
@example("1:2:3:4:5:6:1.2.3.4", "")
def test_networks_are_parsed_as_by_ipaddress(address, prefix):
    """Replicas use the result to apply writes, so it must not depend on the C library or the
    release.
    """
    assert parse_network(address + prefix) == _by_ipaddress(address + prefix)
