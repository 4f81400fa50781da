"""What a server knows about its own addresses and connections, as reported in its status.

A failed connection has many possible causes, which a server often cannot tell apart. The diagnosis
therefore shows these facts for both ends.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from coord.model.networks import is_everywhere
from coord.model.text import servers_listed


@dataclass(frozen=True, slots=True)
class Contact:
    """A peer that a server has dialled successfully, as that peer describes itself."""

    id: int
    client: str
    has_data: bool


@dataclass(frozen=True, slots=True)
class ServerNetwork:
    """Where a server listens, what it advertises, and whom it reaches."""

    server: int
    peer: str
    """The address that the peer listener is bound to. Unlike the configured address, it shows
    whether a host name has resolved to a loopback address."""
    advertise_peer: str
    client: str
    advertise_client: str
    reaches: tuple[Contact, ...]

    @classmethod
    def of(cls, fields: Mapping[str, Any]) -> ServerNetwork:
        """Read the ``network`` field of a status. Unknown keys are ignored."""
        return cls(
            fields["server"],
            fields["peer"],
            fields["advertise_peer"],
            fields["client"],
            fields["advertise_client"],
            tuple(Contact(it["id"], it["client"], it["has_data"]) for it in fields["reaches"]),
        )

    def describe(self) -> str:
        reached = [contact.id for contact in self.reaches]
        return (
            f"server {self.server} listens for peers on {self.peer} (node.peer), advertises"
            f" {self.advertise_peer}, and reaches"
            f" {servers_listed(reached) if reached else 'no other server'}"
        )


class Advertiser(Protocol):
    """A member with the addresses that it advertises."""

    @property
    def id(self) -> int:
        """The member's server id."""

    @property
    def peer(self) -> str:
        """The address at which servers are told to connect to it."""

    @property
    def client(self) -> str:
        """The address at which clients are told to connect to it."""


def shared_addresses(members: Sequence[Advertiser]) -> list[str]:
    """Describe the addresses that members share by mistake, as with a copied configuration.

    Such a cluster may work for now, because servers fall back to ``cluster.initial``. But clients
    and new members are sent to the wrong server.
    """
    peers = {member.id: member.peer for member in members}
    clients = {member.id: member.client for member in members}
    hosts = {_host(address) for address in peers.values()}
    if len(set(clients.values())) == 1 and _host(members[0].client) not in hosts:
        clients = {}  # All members may share a load balancer's address, or a loopback address.
    found = []
    for kind, addresses in (("peer", peers), ("client", clients)):
        users: dict[str, list[int]] = {}
        for server, address in sorted(addresses.items()):
            users.setdefault(address, []).append(server)
        for address, ids in users.items():
            # Ignore a wildcard address: that member has not advertised its own yet.
            if len(ids) > 1 and address and not is_everywhere(address):
                found.append(f"{servers_listed(ids)} advertise the same {kind} address, {address}")
    return found


def _host(address: str) -> str:
    return address.rpartition(":")[0]
