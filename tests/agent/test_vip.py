"""``coord vip``: its input and lifetimes, and real addresses in network namespaces."""

from __future__ import annotations

import asyncio
import contextlib
import json
import signal
import subprocess
import sys

import pytest

from coord.agent.vip.settings import EXPIRY_DELAY_S, LIFETIME_MAX_S, lifetime_for, parse_address
from coord.model.errors import ConfigError
from tests.agent.network import SERVER, Network, can_create_namespaces
from tests.polling import until


@pytest.mark.parametrize(
    "text",
    [
        *("192.0.2.10", "192.0.2.10/33", "web/24", "", "192.0.2.0/24", "192.0.2.255/24"),
        *("224.0.0.1/24", "127.0.0.2/8", "::/64", "fe80::1%eth0/64", "192.0.2.10/0"),
    ],
)
def test_unusable_address_is_rejected(text):
    """The error comes before anything is changed."""
    with pytest.raises(ConfigError, match="invalid address"):
        parse_address(text)


def test_lifetime_ends_before_the_leadership():
    """The kernel takes whole seconds and removes an address late."""
    for tenths in range(400):
        lifetime_s = lifetime_for(tenths / 10)
        assert lifetime_s <= LIFETIME_MAX_S
        assert lifetime_s == 0 or lifetime_s + EXPIRY_DELAY_S <= tenths / 10
    assert [lifetime_for(each) for each in (2.9, 3, 6.7, 9.99)] == [0, 1, 4, 7]


def namespaces(test):
    """Mark a test that uses the ``network`` fixture."""
    return pytest.mark.long(pytest.mark.integration(pytest.mark.needs("ip")(test)))


@pytest.fixture(scope="module")
def network(tmp_path_factory):
    """Three hosts."""
    if not can_create_namespaces():
        pytest.skip("needs root: creates network namespaces")
    with contextlib.ExitStack() as stack:
        yield Network(tmp_path_factory.mktemp("vip"), stack, count=3)


class Agent:
    """A ``coord vip`` process."""

    def __init__(self, host, address, directory, *options):
        self.host, self.address = host, address.partition("/")[0]
        self.log = directory / f"{host.name}-{self.address}"
        with self.log.open("w") as log:
            argv = ["vip", address, "eth0", "--json", "--identity", host.name, *options]
            self.process = host.coord(*argv, stdout=log)

    def events(self):
        """The names of its events so far."""
        return [json.loads(line)["event"] for line in self.log.read_text().split("\n")[:-1]]

    async def wait(self, event):
        """Wait for an event."""
        await until(lambda: event in self.events(), self.log.read_text)
        return self


async def _pair(hosts, address, directory, *options):
    leader = await Agent(hosts[0], address, directory, *options).wait("address_added")
    return leader, await Agent(hosts[1], address, directory, *options).wait("campaigning")


async def _moves(old, new):
    """Wait for the address to move, and check that it is never on both hosts."""

    def has_moved():
        is_there = new.host.has(new.address)
        assert not (is_there and old.host.has(old.address))
        return is_there

    await until(has_moved, lambda: old.log.read_text() + new.log.read_text())


@namespaces
async def test_address_is_gone_before_the_successor_is_elected(network, tmp_path):
    """The leaders are killed, frozen and cut off at once, to wait for only one session timeout."""
    first, second, third = network.hosts
    fence = ("--fence-cmd", f'echo "$COORD_FENCE_IDENTITY" >>{tmp_path}/fenced')
    killed, frozen, _ = pairs = await asyncio.gather(
        _pair([first, second], "192.0.2.10/24", tmp_path, *fence),
        _pair([first, second], "2001:db8::10/64", tmp_path),
        _pair([third, second], "192.0.2.12/24", tmp_path),
    )
    killed[0].process.kill()
    frozen[0].process.send_signal(signal.SIGSTOP)
    network.hub.ip(f"link set {third.name} nomaster")  # The carrier stays up.

    await asyncio.gather(*(_moves(*pair) for pair in pairs))

    assert (tmp_path / "fenced").read_text() == f"{first.name}\n"
    frozen[0].process.send_signal(signal.SIGCONT)
    await frozen[0].wait("resigned")
    assert not first.has("2001:db8::10")
    network.hub.ip(f"link set {third.name} master br0")
    for agent in (agent for pair in pairs for agent in pair):
        agent.process.kill()


@namespaces
@pytest.mark.parametrize("address", ["192.0.2.20/24", "2001:db8::20/64"])
async def test_planned_moves_update_neighbours_without_fencing(network, tmp_path, address):
    """A handover, a failing check and SIGTERM each move the address."""
    hosts, ip = network.hosts[:2], address.partition("/")[0]

    async def start(host, event):
        check = ("--check-cmd", f"! test -e {tmp_path}/sick-{host.name}", "--interval", "100ms")
        return await Agent(host, address, tmp_path, *check, "--fence-cmd", "false").wait(event)

    async def moves(old, new):
        await _moves(old, new)
        # No traffic is sent here, so only an announcement can change the entry.
        await until(lambda: network.hub.mac_of(ip) == new.host.mac)

    first, second = await start(hosts[0], "address_added"), await start(hosts[1], "campaigning")
    await until(lambda: network.reaches(ip) is first.host)
    handover = network.hub.coord("handover", f"/vips/{ip}", "--to", second.host.name)
    await moves(first, second)
    assert handover.wait() == 0
    (tmp_path / f"sick-{second.host.name}").touch()
    await moves(second, first)
    (tmp_path / f"sick-{second.host.name}").unlink()
    first.process.terminate()
    await moves(first, second)

    await until(lambda: network.reaches(ip) is second.host)
    second.process.terminate()
    assert first.process.wait() == second.process.wait() == 0
    assert not second.host.has(ip)
    assert "fencing" not in first.events() + second.events()


@namespaces
async def test_address_is_removed_without_a_carrier(network, tmp_path):
    """The host still reaches the cluster through another device, and campaigns again later."""
    host = network.hosts[0]
    host.ip("link add name eth1 up type veth peer name far", "link set far up")
    process = host.coord("vip", "203.0.113.1/24", "eth1")
    await until(lambda: host.has("203.0.113.1"))
    host.ip("link set far down")
    await until(lambda: not host.has("203.0.113.1"))
    host.ip("link set far up")
    await until(lambda: host.has("203.0.113.1"))
    process.kill()


@namespaces
async def test_administrators_addresses_stay(network, tmp_path):
    """One was added to the subnet after the virtual address; the other was made permanent."""
    host = network.hosts[0]
    older, pinned = agents = [Agent(host, f"198.51.100.{n}/28", tmp_path) for n in (1, 17)]
    for agent in agents:
        await agent.wait("address_added")
    host.ip("addr add 198.51.100.2/28 dev eth0")
    while "address_reconfigured" not in pinned.events():  # A renewal can overtake the change.
        host.ip("addr replace 198.51.100.17/28 dev eth0")
        await asyncio.sleep(0.1)
    for agent in agents:
        agent.process.terminate()
        assert agent.process.wait() == 0

    assert not host.has(older.address)
    assert host.has("198.51.100.2")
    assert host.has(pinned.address)


@namespaces
@pytest.mark.parametrize(
    ("prefix", "arguments", "message"),
    [
        ("", "192.0.2.30/24 eth9", "there is no network device eth9"),
        ("", "192.0.2.2/32 eth0", "192.0.2.2 is already configured on eth0"),
        ("setpriv --bounding-set -net_admin", "192.0.2.30/24 eth0", "CAP_NET_ADMIN"),
    ],
)
def test_startup_errors(network, prefix, arguments, message):
    """A standby reports them at once, instead of when it is needed."""
    host = network.hosts[0]
    argv = [sys.executable, "-m", "coord", "vip", "--hosts", SERVER, *arguments.split()]
    process = host.start(*prefix.split(), *argv, stderr=subprocess.PIPE, text=True)

    assert message in process.stderr.read()
    assert process.wait() == 78
    assert host.has("192.0.2.2")
