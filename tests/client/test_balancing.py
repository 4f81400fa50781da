"""Clients spread evenly over the servers, however the connect string names them."""

from __future__ import annotations

import asyncio
from collections import Counter

import pytest

from coord.testing import Cluster
from coord_client import Client, errors, sync
from coord_client._network import survey
from coord_client._network.hosts import Host, join_hosts, shuffled
from coord_client._network.resolver import Resolver
from coord_client._network.transport import TcpDialer

NAMES = {"a": "1", "alias": "1", "b": "2", "c": "3", "bc": "23", "all": "123", "down": "9"}
"""Each name resolves to these one-digit addresses, which are server ids."""


@pytest.fixture(scope="module")
def real():
    """Three servers."""
    with Cluster() as cluster:
        yield cluster


@pytest.fixture(autouse=True)
def _names(monkeypatch):
    async def addresses(_self, host, _timeout_s):
        return list(NAMES.get(host.name, [host.name]))

    monkeypatch.setattr(Resolver, "addresses", addresses)


@pytest.mark.slow
@pytest.mark.parametrize(
    "hosts", ["all", "a,a,a,b,c", "a,alias,b,c", "a,bc", "a,all", "down,a,b,c"]
)
async def test_each_server_gets_the_same_number_of_clients(real, hosts, monkeypatch):
    """The six clients' random numbers are evenly spaced, so the shares are exact."""
    monkeypatch.setattr(survey, "GRACE_S", 10)  # A server that answers late gets no share.

    class Dialer(TcpDialer):
        async def _connect(self, address, host, link):
            if int(address) not in real.servers:
                raise ConnectionRefusedError
            ip, port = real.servers[int(address)].split(":")
            await super()._connect(ip, Host(host.name, int(port)), link)

    async def server_of(spread):
        async with Client(hosts, dial=Dialer(), spread=lambda: spread) as client:
            return (await client.admin.status())["node"]

    servers = await asyncio.gather(*(server_of((n + 0.5) / 6) for n in range(6)))
    assert Counter(servers) == {1: 2, 2: 2, 3: 2}


async def test_addresses_of_a_host_name_are_dialed_round_robin_in_random_order():
    """Dialing another name in between does not skip an address."""
    dialed = []

    class Dialer(TcpDialer):
        async def _connect(self, address, *_):
            dialed.append(address)

    orders = set()
    for _ in range(64):
        dialer = Dialer()
        for name in ["bc", "a"] * 3:
            await dialer(Host(name, 1), None)
        orders.add("".join(dialed[-6::2]))
    assert orders == {"232", "323"}


def test_every_order_of_shuffled_hosts_is_equally_likely():
    """This spreads the clients of a failed server over all the other servers."""
    orders = Counter("".join(shuffled("abcda", (n + 0.5) / 48)) for n in range(48))
    assert list(orders.values()) == [2] * 24


def test_hosts_can_be_a_list(real):
    """Any entry may have the chroot suffix."""
    assert join_hosts(["h1/app ", "h2:1", "h3/app/"]) == "h1,h2:1,h3/app"
    with sync.connect(list(real.servers.values())) as client:
        assert client.exists("/")


@pytest.mark.parametrize("hosts", [[], None, b"h1", [("h1", 2181)], ["h1/a", "h2/b"]])
def test_invalid_host_lists_are_refused(hosts):
    with pytest.raises(errors.MisuseError, match="hosts"):
        Client(hosts)
