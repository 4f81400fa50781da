"""``coord vip``: its input and lifetimes, and real addresses in network namespaces."""

from __future__ import annotations

import asyncio
import contextlib
import json
import signal
import subprocess
import sys
from dataclasses import replace
from ipaddress import ip_address

import pytest
from click.testing import CliRunner

from coord.agent.failover.election import Election
from coord.agent.vip import announce
from coord.agent.vip.settings import (
    EXPIRY_DELAY_S,
    LIFETIME_MAX_S,
    VipSettings,
    lifetime_for,
    parse_address,
)
from coord.cli.root import root
from coord.model.errors import ConfigError
from tests.support.namespaces import SERVER, Network, can_create_namespaces
from tests.support.polling import until


@pytest.mark.parametrize(
    "text",
    [
        *("192.0.2.10", "192.0.2.10/33", "web/24", "", "192.0.2.0/24", "192.0.2.255/24"),
        *("224.0.0.1/24", "127.0.0.2/8", "::/64", "fe80::1%eth0/64", "192.0.2.10/0"),
    ],
)
def test_unusable_address_is_rejected(text):
    with pytest.raises(ConfigError, match="invalid address"):
        parse_address(text)


def test_a_missing_device_is_not_reported_as_a_missing_address():
    """The last argument is the device, even if it is the only one."""
    result = CliRunner().invoke(root, ["vip", "192.0.2.10/24"])

    assert result.exit_code == 2
    assert "and then the device" in result.stderr


def test_several_addresses_need_a_path():
    """Hosts that list them in different orders would otherwise run two elections."""
    result = CliRunner().invoke(root, ["vip", "192.0.2.11/24", "192.0.2.10/24", "absent0"])

    assert result.exit_code == 2
    assert "need --path" in result.stderr
    assert "/vips/192.0.2.11" in result.stderr


def test_the_address_lifetime_ends_before_the_leadership_does():
    """The kernel accepts only whole seconds, and removes an expired address with a delay."""
    for tenths in range(400):
        lifetime_s = lifetime_for(tenths / 10)
        assert lifetime_s <= LIFETIME_MAX_S
        assert lifetime_s == 0 or lifetime_s + EXPIRY_DELAY_S <= tenths / 10
    assert [lifetime_for(each) for each in (2.9, 3, 6.7, 9.99)] == [0, 1, 4, 7]


def test_the_address_is_renewed_past_the_lease_only_with_on_outage_keep():
    """While the cluster is up, "keep" does not delay the removal of a killed host's address."""
    release = VipSettings(bindings=(), election=Election(path="/vip", identity="a"))
    keep = replace(release, keeps=True)
    quick = replace(release, election=replace(release.election, session_timeout_s=1))

    assert [each.lifetime_s(0.5) > 0 for each in (release, quick, keep)] == [False, False, True]
    for tenths in range(67, 101):
        assert keep.lifetime_s(tenths / 10) == lifetime_for(tenths / 10)
    for tenths in range(101):
        assert release.lifetime_s(tenths / 10 + 0.01) == lifetime_for(tenths / 10 + 0.01)


def test_only_gratuitous_arp_and_unsolicited_advertisements_indicate_a_new_holder():
    """An ordinary request or reply does not count, because a proxy can send one too."""
    mac, v4, v6 = bytes(range(6)), ip_address("192.0.2.10"), ip_address("2001:db8::10")
    request, reply = announce.arp_packets(v4, mac)
    unsolicited = announce.advertisement(v6, mac, is_router=False)

    assert announce.read_arp(request) == announce.read_arp(reply + bytes(18)) == (v4, mac)
    assert announce.read_arp(request[:-1] + b"\1") is None
    assert announce.read_advertisement(unsolicited) == (v6, mac)
    assert announce.read_advertisement(unsolicited[:4] + b"\x60" + unsolicited[5:]) is None
    for length in range(28):
        assert announce.read_arp(request[:length]) is None
        assert announce.read_advertisement(unsolicited[:length]) is None


def namespaces(test):
    """Mark a test that uses the ``network`` fixture."""
    return pytest.mark.integration(pytest.mark.needs("ip")(test))


@pytest.fixture(scope="module")
def network(tmp_path_factory):
    """Three hosts."""
    if not can_create_namespaces():
        pytest.skip("needs root: creates network namespaces")
    with contextlib.ExitStack() as stack:
        yield Network(tmp_path_factory.mktemp("vip"), stack, count=3)


class Agent:
    """A ``coord vip`` process."""

    def __init__(self, host, address, directory, *options, constants=None):
        self.host, self.address = host, address.partition("/")[0]
        self.log = directory / f"{host.name}-{self.address}"
        with self.log.open("w") as log:
            argv = ["vip", address, "eth0", "--json", "--identity", host.name, *options]
            self.process = host.coord(*argv, stdout=log, constants=constants)

    def events(self):
        """The names of its events so far."""
        return [json.loads(line)["event"] for line in self.log.read_text().split("\n")[:-1]]

    async def wait(self, event):
        """Wait for an event."""
        await until(lambda: event in self.events(), self.log.read_text)
        return self


async def _pair(hosts, *arguments, **options):
    leader = await Agent(hosts[0], *arguments, **options).wait("address_added")
    return leader, await Agent(hosts[1], *arguments, **options).wait("campaigning")


async def _moves(old, new):
    """Wait for the address to move, and check that it is never on both hosts."""

    def has_moved():
        is_there = new.host.has(new.address)
        assert not (is_there and old.host.has(old.address))
        return is_there

    await until(has_moved, lambda: old.log.read_text() + new.log.read_text())


@namespaces
async def test_address_is_gone_before_the_successor_is_elected(network, tmp_path):
    """One leader is killed, one frozen and one partitioned. They fail at the same time, so that the
    test waits for only one session timeout.
    """
    first, second, third = network.hosts
    fence = ("--fence-cmd", f'echo "$COORD_FENCE_IDENTITY" >>{tmp_path}/fenced')
    killed, frozen, _ = pairs = await asyncio.gather(
        _pair([first, second], "192.0.2.10/24", tmp_path, *fence),
        _pair([first, second], "2001:db8::10/64", tmp_path),
        _pair([third, second], "192.0.2.12/24", tmp_path),
    )
    killed[0].process.kill()
    frozen[0].process.send_signal(signal.SIGSTOP)
    network.connect(third, connected=False)

    await asyncio.gather(*(_moves(*pair) for pair in pairs))

    assert (tmp_path / "fenced").read_text() == f"{first.name}\n"
    frozen[0].process.send_signal(signal.SIGCONT)
    await frozen[0].wait("resigned")
    assert not first.has("2001:db8::10")
    network.connect(third, connected=True)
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
async def test_short_failover_time_keeps_the_address_on_one_host(network, tmp_path):
    """A watchdog removes the address if the process is killed or frozen."""
    first, second, third = network.hosts
    quick = ("--failover-time", "5s")
    killed, frozen, _ = pairs = await asyncio.gather(
        _pair([first, second], "192.0.2.40/24", tmp_path, *quick),
        _pair([first, second], "2001:db8::40/64", tmp_path, *quick),
        _pair([third, second], "192.0.2.42/24", tmp_path, *quick),
    )
    killed[0].process.kill()
    frozen[0].process.send_signal(signal.SIGSTOP)
    network.connect(third, connected=False)

    await asyncio.gather(*(_moves(*pair) for pair in pairs))

    network.connect(third, connected=True)
    for agent in (agent for pair in pairs for agent in pair):
        agent.process.kill()


@namespaces
async def test_an_address_kept_in_an_outage_is_removed_when_a_successor_announces_it(
    network, tmp_path
):
    """Without the cluster, the holder detects the successor by ARP or by a neighbour
    advertisement.
    """
    hosts, options = network.hosts[:2], ("--on-outage", "keep", "--failover-time", "5s")
    constants = {"coord.agent.failover.predecessor.RETURN_S": 4}
    pairs = await asyncio.gather(
        _pair(hosts, "192.0.2.50/24", tmp_path, *options, constants=constants),
        _pair(hosts, "2001:db8::50/64", tmp_path, *options, constants=constants),
    )
    for host in hosts:
        network.route_to_server(host, exists=False)
    for holder, _ in pairs:
        await holder.wait("keeping")  # Avoids most polls below, each of which starts a process.
        while await _has_holder(network, holder.address):
            pass
    network.route_to_server(hosts[1], exists=True)

    async def succeed(holder, standby):
        await standby.wait("awaiting")
        assert holder.host.has(holder.address)
        assert "address_removed" not in holder.events()

        await standby.wait("address_added")
        await holder.wait("address_removed")
        assert not holder.host.has(holder.address)
        assert f"{standby.host.mac} has announced {holder.address}" in holder.log.read_text()

    await asyncio.gather(*(succeed(*pair) for pair in pairs))
    network.route_to_server(hosts[0], exists=True)
    for agent in (agent for pair in pairs for agent in pair):
        agent.process.kill()


@namespaces
async def test_kept_address_is_restored_in_an_outage_unless_it_has_expired(network, tmp_path):
    """An address that expired while the process was frozen may be on another host by now."""
    host, role = network.hosts[0], tmp_path / "role"
    commands = ("--on-gain", f"echo gain >>{role}", "--on-standby", f"echo standby >>{role}")
    options = ("--on-outage", "keep", "--failover-time", "5s", *commands)
    agent = await Agent(host, "192.0.2.55/24", tmp_path, *options).wait("address_added")
    with contextlib.ExitStack() as stack:
        stack.callback(agent.process.kill)
        network.route_to_server(host, exists=False)
        stack.callback(network.route_to_server, host, exists=True)
        await agent.wait("keeping")
        while await _has_holder(network, agent.address):
            pass
        while "address_restored" not in agent.events():  # A renewal can overtake the deletion.
            host.ip("addr del 192.0.2.55/24 dev eth0")
            await until(lambda: host.has(agent.address), agent.log.read_text)
            await asyncio.sleep(0.1)

        agent.process.send_signal(signal.SIGSTOP)
        await until(lambda: not host.has(agent.address))
        agent.process.send_signal(signal.SIGCONT)
        await until(lambda: role.read_text() == "gain\nstandby\n", agent.log.read_text)
        assert not host.has(agent.address)


async def _has_holder(network, address):
    path = f"/vips/{address}"
    process = network.hub.coord("ls", path, stdout=subprocess.PIPE, text=True)
    return "holder" in (await asyncio.to_thread(process.communicate))[0]


@namespaces
async def test_reload_changes_an_address_group_in_place(network, tmp_path):
    """The first address stays through every reload, also one that names a missing device."""
    host, file, log = network.hosts[0], tmp_path / "agent.toml", tmp_path / "log"

    def write(*others):
        file.write_text(
            f"[[vip]]\naddress = {['192.0.2.60/24', *others]}\ndevice = 'eth0'\n"
            f"path = '/vips/192.0.2.60'\npriority = {100 + len(others)}\n"
            f"on_gain = 'echo gain $COORD_ADDRESSES >>{tmp_path}/calls'\n"
            f"on_loss = 'echo loss $COORD_ADDRESSES >>{tmp_path}/calls'\n"
        )

    write()
    with log.open("w") as stream:
        process = host.coord("agent", "--config", file, stderr=stream)
    await until(lambda: "ran the --on-gain command" in log.read_text(), log.read_text)
    for others, is_done in (
        (["2001:db8::60/64"], lambda: host.has("2001:db8::60")),
        (["192.0.2.61/24@eth9"], lambda: "no network device eth9" in log.read_text()),
        (["192.0.2.61/24"], lambda: host.has("192.0.2.61") and not host.has("2001:db8::60")),
    ):
        write(*others)
        process.send_signal(signal.SIGHUP)
        await until(is_done, log.read_text)
    assert "removed 192.0.2.60" not in log.read_text()
    process.terminate()

    assert process.wait() == 0
    assert not host.has("192.0.2.60")
    assert not host.has("192.0.2.61")
    calls = (tmp_path / "calls").read_text()
    assert calls == "gain 192.0.2.60/24\nloss 192.0.2.60/24 192.0.2.61/24\n"


@namespaces
async def test_a_reload_that_changes_the_election_path_warns_and_joins_the_new_election(
    network, tmp_path
):
    host, file, log = network.hosts[0], tmp_path / "agent.toml", tmp_path / "log"
    file.write_text("[[vip]]\ndevice = 'eth0'\naddress = '192.0.2.63/24'")
    with log.open("w") as stream:
        process = host.coord("agent", "--config", file, stderr=stream)
    await until(lambda: host.has("192.0.2.63"), log.read_text)

    file.write_text(
        "[[vip]]\ndevice = 'eth0'\naddress = ['192.0.2.62/24', '192.0.2.63/24']\npath = '/moved'"
    )
    process.send_signal(signal.SIGHUP)
    await until(lambda: host.has("192.0.2.62") and host.has("192.0.2.63"), log.read_text)
    process.terminate()

    assert process.wait() == 0
    assert "warning: the election for 192.0.2.63 has changed" in log.read_text()


@namespaces
async def test_the_status_shows_another_hosts_announcement(network, tmp_path, monkeypatch):
    """The status is not a failure, because the other host may no longer have the address."""
    monkeypatch.setenv("STATE_DIRECTORY", str(tmp_path))
    (host, other), file = network.hosts[:2], tmp_path / "agent.toml"
    file.write_text("[[vip]]\ndevice = 'eth0'\naddress = '192.0.2.64/24'\non_outage = 'keep'")

    def is_shown():
        done = CliRunner().invoke(root, ["agent", "status", "--config", str(file)])
        return done.exit_code == 0 and f"{other.mac} has announced 192.0.2.64" in done.stdout

    with contextlib.ExitStack() as stack:
        stack.callback(host.coord("agent", "--config", file).terminate)
        await until(lambda: host.has("192.0.2.64"))
        rival = Agent(other, "192.0.2.64/24", tmp_path, "--path", "/another")
        stack.callback(rival.process.terminate)
        await until(is_shown, rival.log.read_text)


@namespaces
async def test_periodic_announcements_correct_a_neighbours_arp_entry(network, tmp_path):
    """The entry is overwritten three times, so the initial announcement alone cannot pass
    the test.
    """
    host = network.hosts[0]
    once = {"coord.agent.vip.neighbours.GAPS_S": (0,)}
    agent = Agent(host, "192.0.2.70/24", tmp_path, "--announce-interval", "1s", constants=once)
    await agent.wait("address_added")
    for _ in range(3):
        network.hub.ip("neigh replace 192.0.2.70 lladdr 02:00:00:00:00:99 dev br0 nud stale")
        await until(lambda: network.hub.mac_of("192.0.2.70") == host.mac)
    agent.process.kill()


@namespaces
async def test_a_deleted_address_is_restored_with_a_warning(network, tmp_path):
    """An operator who deletes it by hand can see why it came back."""
    host = network.hosts[0]
    agent = Agent(host, "192.0.2.80/24", tmp_path, "--failover-time", "60s")
    await agent.wait("address_added")
    while "address_restored" not in agent.events():  # A renewal can overtake the deletion.
        host.ip("addr del 192.0.2.80/24 dev eth0")
        await until(lambda: host.has(agent.address))
        await asyncio.sleep(0.1)
    agent.process.kill()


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
async def test_addresses_configured_by_an_administrator_are_not_removed(network, tmp_path):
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
