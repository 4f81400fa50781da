"""The names and records that the registered services define. No I/O."""

# Much of dnspython has no annotations.
# mypy: allow-untyped-calls

from __future__ import annotations

import ipaddress
import random
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from typing import Final, NamedTuple

from dns.name import Name, from_text
from dns.rdata import Rdata
from dns.rdataclass import IN
from dns.rdatatype import RdataType
from dns.rdtypes.ANY.NS import NS
from dns.rdtypes.ANY.SOA import SOA
from dns.rdtypes.IN.A import A
from dns.rdtypes.IN.AAAA import AAAA
from dns.rdtypes.IN.SRV import SRV

from coord_client.discovery import Instance, ServiceState

_PROTOCOLS: Final = frozenset({"_tcp", "_udp"})
_SOA_TIMERS_S: Final = (3_600, 600, 86_400)
"""Refresh, retry and expire. Only secondary servers use them, and there are none."""


class Record(NamedTuple):
    """A resource record. ``glue`` is its target's address, for the additional section."""

    name: Name
    data: Rdata
    glue: Record | None = None


class Zone:
    """One immutable version of the zone."""

    def __init__(
        self,
        origin: Name,
        services: Mapping[str, ServiceState],
        *,
        ttl_s: int,
        serial: int = 1,
        own_addresses: Sequence[str] = (),
        with_lost: bool = False,
    ) -> None:
        """``with_lost`` serves a service's lost instances while it has no registered ones."""
        self._origin = origin
        self._own_addresses = own_addresses
        self._server = from_text("ns", origin)
        # Names that differ only in case are the same name in DNS.
        self._instances: dict[str, list[Instance]] = {}
        self._lost: dict[str, list[Instance]] = {}
        for name, state in services.items():
            self._instances.setdefault(name.lower(), []).extend(state.instances)
            self._lost.setdefault(name.lower(), []).extend(state.lost if with_lost else ())
        contact = from_text("hostmaster", origin)
        soa = SOA(IN, RdataType.SOA, self._server, contact, serial % 2**32, *_SOA_TIMERS_S, ttl_s)
        self.soa: Final = Record(origin, soa)

    def lookup(self, name: Name, kind: RdataType) -> Iterable[Record] | None:
        """The records of a name in the zone, or None if the name does not exist.

        A name exists if any name below it does: resolvers take NXDOMAIN to cover the whole subtree
        (RFC 8020). Records are built as they are read, because a UDP reply holds few of them.
        """
        labels = [each.lower().decode("latin-1") for each in name.relativize(self._origin).labels]
        match labels:
            case []:
                server = Record(name, NS(IN, RdataType.NS, self._server))
                return _of_kind([self.soa, server], kind)
            case ["ns"]:
                return _addresses(name, self._own_addresses, kind)
            case ["addr"] | ["service"]:
                return ()
            case [label, "addr"] if label in self._by_label:
                return _addresses(name, [self._by_label[label]], kind)
            case [service, protocol, "service"] if protocol in _PROTOCOLS and service[0] == "_":
                return self._service(name, kind, service[1:], "")
            case [*tag, service, "service"] if service in self._instances:
                return self._service(name, kind, service, ".".join(tag))
            case [protocol, "service"] if protocol in _PROTOCOLS:
                return ()
        return None

    def _service(
        self, name: Name, kind: RdataType, service: str, tag: str
    ) -> Iterable[Record] | None:
        if service not in self._instances:
            return None
        found, lost = self._instances[service], self._lost[service]
        if tag:
            tags = {each.lower() for instance in (*found, *lost) for each in instance.tags}
            if tag not in tags:
                return () if any(each.endswith(f".{tag}") for each in tags) else None
            found, lost = _tagged(found, tag), _tagged(lost, tag)
        available = ServiceState(service, tuple(found), tuple(lost)).available
        # Most clients use the first address, so its probability follows the weights.
        order = sorted(available, key=lambda each: random.expovariate(each.weight))
        if kind is RdataType.SRV:
            return self._locations(name, order)
        return _addresses(name, [each.address for each in order], kind)

    def _locations(self, name: Name, instances: list[Instance]) -> Iterator[Record]:
        for each in {(each.address, each.port): each for each in instances}.values():
            if label := _label(each.address):
                target = from_text(f"{label}.addr", self._origin)
                glue = next(_addresses(target, [each.address], RdataType.ANY))
            else:
                target, glue = from_text(each.address), None
            # The generic form keeps the target uncompressed, as RFC 2782 requires.
            data = SRV(IN, RdataType.SRV, 1, each.weight, each.port, target).to_generic()
            yield Record(name, data, glue)

    @cached_property
    def _by_label(self) -> dict[str, str]:
        groups = (*self._instances.values(), *self._lost.values())
        addresses = {each.address for group in groups for each in group}
        return {label: address for address in addresses if (label := _label(address))}


def _tagged(instances: list[Instance], tag: str) -> list[Instance]:
    return [each for each in instances if tag in map(str.lower, each.tags)]


def _label(address: str) -> str | None:
    """An IP address in hexadecimal; None for a host name."""
    try:
        return ipaddress.ip_address(address).packed.hex()
    except ValueError:
        return None


def _of_kind(records: Iterable[Record], kind: RdataType) -> Iterator[Record]:
    return (each for each in records if kind in {each.data.rdtype, RdataType.ANY})


def _addresses(name: Name, addresses: Iterable[str], kind: RdataType) -> Iterator[Record]:
    for address in dict.fromkeys(addresses):
        rdtype, build = (RdataType.AAAA, AAAA) if ":" in address else (RdataType.A, A)
        if kind in {rdtype, RdataType.ANY} and _label(address):
            yield Record(name, build(IN, rdtype, address))
