"""The names and records that the registered services define. No I/O."""

# Much of dnspython has no annotations.
# mypy: allow-untyped-calls

from __future__ import annotations

import functools
import ipaddress
import itertools
import random
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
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

from coord.model.instances import WEIGHT_MAX
from coord_client.discovery import Instance, ServiceState

_PROTOCOLS: Final = frozenset({"_tcp", "_udp"})
_SOA_TIMERS_S: Final = (3_600, 600, 86_400)
"""The refresh, retry and expire timers. Only secondary servers use them, and there are none."""
_SRV_WEIGHT_MAX: Final = 65_535

_Endpoint = tuple[str, int]


class Record(NamedTuple):
    """A resource record. ``glue`` is an SRV target's address record, for the additional section."""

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
        resolved: Mapping[str, str] | None = None,
    ) -> None:
        """``resolved`` has the IP addresses of the instances' host names."""
        self._origin = origin
        self._own_addresses = own_addresses
        self._resolved = resolved or {}
        self._server = from_text("ns", origin)
        # Names that differ only in case are the same name in DNS.
        self._services: dict[str, list[ServiceState]] = {}
        for name, state in services.items():
            self._services.setdefault(name.lower(), []).append(state)
        contact = from_text("hostmaster", origin)
        soa = SOA(IN, RdataType.SOA, self._server, contact, serial % 2**32, *_SOA_TIMERS_S, ttl_s)
        self.soa: Final = Record(origin, soa)

    def lookup(
        self, name: Name, kind: RdataType, *, shuffle: bool = True
    ) -> Iterable[Record] | None:
        """The records of a name in the zone, or None if the name does not exist.

        A name exists if any name below it does: resolvers take NXDOMAIN to cover the whole subtree
        (RFC 8020). Records are built lazily, because the reply may have room for only a few.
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
                return self._service(name, kind, service[1:], "", shuffle=shuffle)
            case [*tag, service, "service"] if service in self._services:
                return self._service(name, kind, service, ".".join(tag), shuffle=shuffle)
            case [protocol, "service"] if protocol in _PROTOCOLS:
                return ()
        return None

    def _service(
        self, name: Name, kind: RdataType, service: str, tag: str, *, shuffle: bool
    ) -> Iterable[Record] | None:
        if service not in self._services:
            return None
        states = self._services[service]
        selections: list[tuple[str, ...]] = [()]
        if tag:
            tags = {it for state in states for each in listed(state) for it in each.tags}
            selections = [(each,) for each in sorted(tags) if each.lower() == tag]
            if not selections:
                return () if any(each.lower().endswith(f".{tag}") for each in tags) else None
        healthy = {
            each: None for state in states for it in selections for each in state.healthy(*it)
        }
        weights: Counter[_Endpoint] = Counter()
        for each in ServiceState(service, tuple(healthy)).available:
            weights[each.address, each.port] += each.weight
        order = list(weights)
        if shuffle:  # Shuffle by weight, because most clients use the first address.
            order.sort(key=lambda each: random.expovariate(weights[each]))
        if kind is RdataType.SRV:
            return self._locations(name, order, weights)
        return _addresses(name, [self._resolved.get(host, host) for host, _ in order], kind)

    def _locations(
        self, name: Name, order: list[_Endpoint], weights: Counter[_Endpoint]
    ) -> Iterator[Record]:
        # HAProxy divides SRV weights by 256 and rounds up, which would turn all small weights into
        # 1. Scale the weights up to preserve their ratios.
        scale = WEIGHT_MAX * min(1, WEIGHT_MAX / max(weights.values(), default=1))
        for host, port in order:
            label = _label(host)
            target = from_text(f"{label}.addr", self._origin) if label else from_text(host)
            glue = next(_addresses(target, [self._resolved.get(host, host)], RdataType.ANY), None)
            weight = min(round(weights[host, port] * scale), _SRV_WEIGHT_MAX)
            # The generic form keeps the target uncompressed, as RFC 2782 requires.
            data = SRV(IN, RdataType.SRV, 1, weight, port, target).to_generic()
            yield Record(name, data, glue)

    @functools.cached_property
    def _by_label(self) -> dict[str, str]:
        states = [state for group in self._services.values() for state in group]
        addresses = {each.address for state in states for each in listed(state)}
        return {label: address for address in addresses if (label := _label(address))}


def listed(state: ServiceState) -> Iterator[Instance]:
    """The registered instances and those retained after losing their sessions. The result may
    contain duplicates."""
    return itertools.chain(state.instances, *(state.retained or {}).values())


def host_names(services: Mapping[str, ServiceState]) -> set[str]:
    addresses = {each.address for state in services.values() for each in listed(state)}
    return {each for each in addresses if not _label(each)}


@functools.lru_cache(maxsize=16_384)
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
