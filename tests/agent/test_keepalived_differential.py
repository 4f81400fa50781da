"""Host pairs go through the same faults under keepalived and under the coord agent.

Each pair runs twice at the same time, in two networks: once with keepalived, and once with the
agent and the translated configuration. After each step, both must have the addresses on the same
hosts, and each host's last notify script must have set the same role.
"""

from __future__ import annotations

import asyncio
import contextlib
import string
import time

import pytest

from tests.support.namespaces import SERVER, Network, can_create_namespaces
from tests.support.polling import until

SILENCE_S = 4.0
"""keepalived's backup takes over after three advertisements and a fraction of a fourth."""
NOTIFY = """#!/bin/sh
# The agent does not tell FAULT and STOP from BACKUP, and the translator reports that.
case "$*" in *MASTER*) role=MASTER;; *) role=BACKUP;; esac
echo $role >> $(dirname $0)/roles
echo $role > $(dirname $0)/$2.role
"""
GLOBAL = """
global_defs {
    script_user root
}
"""
PREEMPT = """
vrrp_script service {
    script "/usr/bin/test ! -e $directory/broken"
    interval 1
    fall 2
}
vrrp_instance web {
    state $state
    interface eth0
    virtual_router_id 51
    priority $priority
    virtual_ipaddress {
        192.0.2.100/24
    }
    track_script {
        service
    }
    notify $directory/notify
}
"""
NOPREEMPT = """
vrrp_instance database {
    state BACKUP
    nopreempt
    interface eth0
    virtual_router_id 51
    priority $priority
    virtual_ipaddress {
        192.0.2.100/24
    }
    notify_master "$directory/notify MASTER"
    notify_backup "$directory/notify BACKUP"
    notify_fault "$directory/notify FAULT"
    notify_stop "$directory/notify STOP"
}
"""
SYNC_GROUP = """
vrrp_sync_group gateway {
    group {
        outside
        inside
    }
    notify $directory/notify
}
vrrp_instance outside {
    state $state
    interface eth0
    virtual_router_id 51
    priority $priority
    virtual_ipaddress {
        192.0.2.100/24
    }
    track_interface {
        uplink
    }
}
vrrp_instance inside {
    state $state
    interface eth0
    virtual_router_id 52
    priority $priority
    virtual_ipaddress {
        192.0.2.101/24
    }
}
"""
# A step is a method of Pair, the host that it applies to, and the hosts that are then masters.
# Host a has the higher priority.
PAIRS = {
    "preempt": (
        PREEMPT,
        [
            ("start", "a", "a"),
            ("start", "b", "a"),
            ("break_service", "a", "b"),
            ("break_service", "b", ""),
            ("repair_service", "b", "b"),
            ("repair_service", "a", "a"),
            ("cut_off", "a", "ab"),
            ("reconnect", "a", "a"),
        ],
    ),
    "nopreempt": (
        NOPREEMPT,
        [
            ("start", "b", "b"),
            ("start", "a", "b"),
            ("cut_off", "b", "ab"),
            ("reconnect", "b", "a"),
            ("stop", "a", "b"),
            ("start", "a", "b"),
        ],
    ),
    "sync-group": (
        SYNC_GROUP,
        [
            ("start", "b", "b"),
            ("start", "a", "a"),
            ("unplug_uplink", "a", "b"),
            ("plug_uplink", "a", "a"),
            ("unplug", "a", "b"),
            ("plug", "a", "a"),
        ],
    ),
}
# The device, the address and the other lines of each kind of instance.
KINDS = {
    "preempt": ("eth0", "192.0.2.100/24", ""),
    "nopreempt": ("eth0", "192.0.2.101/24", "nopreempt"),
    "ipv6": ("eth0", "2001:db8::100/64", ""),
    "unicast": ("cloud", "10.0.1.100/24", "unicast_peer {\n10.0.1.$peer\n}"),
    "grouped": ("eth0", "192.0.2.102/24", ""),
    "grouped-unicast": ("cloud", "10.0.1.101/24", "unicast_peer {\n10.0.1.$peer\n}"),
    "no-arp": ("tunnel", "10.0.2.100/24", ""),
    "other-device": ("eth0", "10.0.3.100/32 dev uplink", ""),
    "no-address": ("eth0", "", ""),
}
EVERY_KIND = "vrrp_sync_group g {\ngroup {\ngrouped\ngrouped-unicast\n}\n}\n" + "".join(
    f"vrrp_instance {name} {{\ninterface {device}\nvirtual_router_id {number}\npriority $priority\n"
    f"virtual_ipaddress {{\n{address}\n}}\n{more}\nnotify $directory/notify\n}}\n"
    for number, (name, (device, address, more)) in enumerate(KINDS.items(), 1)
)


class Pair:
    """Two hosts with keepalived's configuration, and the faults."""

    def __init__(self, directory, stack, config):
        directory.mkdir()
        self.name = directory.name
        self.network = Network(directory, stack)
        self.hosts = dict(zip("ab", self.network.hosts, strict=True))
        self.addresses = [it for it in ("192.0.2.100", "192.0.2.101") if it in config]
        for device in ("cloud", "tunnel"):
            other_end = f"name {device} netns {self.hosts['b'].pid}"
            self.hosts["a"].ip(f"link add name {device} type veth peer {other_end}")
        for name, state, priority, own, peer in (
            ("a", "MASTER", 150, 1, 2),
            ("b", "BACKUP", 100, 2, 1),
        ):
            host = self.hosts[name]
            host.directory = work_dir = directory / name
            work_dir.mkdir()
            values = {"directory": work_dir, "state": state, "priority": priority, "peer": peer}
            (work_dir / "conf").write_text(string.Template(GLOBAL + config).substitute(values))
            (work_dir / "notify").write_text(NOTIFY)
            (work_dir / "notify").chmod(0o755)
            (work_dir / "roles").touch()
            host.log = stack.enter_context((work_dir / "log").open("a"))
            host.ip("link add name uplink up type veth peer name modem", "link set modem up")
            # With one MAC address at both ends, a link passes packets without ARP.
            host.ip(
                f"addr add 10.0.1.{own}/24 dev cloud",
                f"addr add 10.0.2.{own}/24 dev tunnel",
                "link set cloud address 02:00:00:00:01:00 up",
                "link set tunnel address 02:00:00:00:02:00 arp off up",
            )
            # Give the host a separate host name, state directory and /sys.
            setup = f'hostname {name} && mount -t sysfs sysfs /sys && exec "$@"'
            host.prefix += ["unshare", "--uts", "--mount", "sh", "-c", setup, "sh"]
            host.prefix += ["env", f"STATE_DIRECTORY={work_dir}"]

    def observe(self):
        """For each host, its addresses and the role that its last notify script set."""
        return {
            name: (
                [address for address in self.addresses if host.has(address)],
                "".join((host.directory / "roles").read_text().split()[-1:]),
            )
            for name, host in self.hosts.items()
        }

    def start(self, host):
        host.daemon = host.keepalived(host.directory / "conf", stderr=host.log)

    def stop(self, host):
        host.daemon.terminate()
        host.daemon.wait()

    def break_service(self, host):
        (host.directory / "broken").touch()

    def repair_service(self, host):
        (host.directory / "broken").unlink()

    def cut_off(self, host):
        self.network.connect(host, connected=False)

    def reconnect(self, host):
        self.network.connect(host, connected=True)

    def unplug(self, host):
        self.network.hub.ip(f"link set {host.name} down")

    def plug(self, host):
        self.network.hub.ip(f"link set {host.name} up")

    def unplug_uplink(self, host):
        host.ip("link set modem down")

    def plug_uplink(self, host):
        host.ip("link set modem up")


class TranslatedPair(Pair):
    """The same hosts, with the agent in keepalived's place."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        command = ("config", "from-keepalived", "conf", "--hosts", SERVER, "-o", "agent.toml")
        running = [host.coord(*command, cwd=host.directory) for host in self.hosts.values()]
        assert [each.wait() for each in running] == [0, 0]

    def start(self, host):
        file = host.directory / "agent.toml"
        host.daemon = host.coord("agent", "--config", file, stderr=host.log)


async def _take_step(pair, action, name, expected, *, is_quiet):
    """Apply one step. If no address should move, keep checking for as long as a failover takes."""

    def describe():
        return f"{pair.name} after {action} {name}: {pair.observe()}, not {expected}"

    roles = pair.hosts[name].directory / "roles"
    before = roles.read_text()
    await asyncio.to_thread(getattr(pair, action), pair.hosts[name])
    if action == "start":
        await until(lambda: roles.read_text() != before, lambda: f"no script ran: {describe()}")
    await until(lambda: pair.observe() == expected, describe)
    deadline = time.monotonic() + SILENCE_S
    while is_quiet and time.monotonic() < deadline:
        await asyncio.sleep(0.02)
        assert pair.observe() == expected, describe()


async def _compare(pairs, steps):
    expected, previous = {"a": ([], ""), "b": ([], "")}, ""
    started = set()
    for action, name, masters in steps:
        started.add(name)
        for each in started:
            expected[each] = (pairs[0].addresses, "MASTER") if each in masters else ([], "BACKUP")
        async with asyncio.TaskGroup() as tasks:
            for pair in pairs:
                step = _take_step(pair, action, name, expected, is_quiet=masters == previous)
                tasks.create_task(step)
        assert [pair.observe() for pair in pairs] == [expected] * 2, (pairs[1].name, action, name)
        previous = masters


@pytest.mark.integration
@pytest.mark.needs("ip", "keepalived")
@pytest.mark.timeout(600)
async def test_the_agent_fails_over_like_keepalived(tmp_path_factory):
    """Each step lists the expected masters, so that the two cannot agree by doing nothing."""
    if not can_create_namespaces():
        pytest.skip("needs root: creates network namespaces")
    with contextlib.ExitStack() as stack:
        pairs, directory = {}, tmp_path_factory.mktemp("pairs")
        for kind, (config, _) in PAIRS.items():
            original = Pair(directory / f"keepalived-{kind}", stack, config)
            original.network.kill_server()
            pairs[kind] = original, TranslatedPair(directory / f"agent-{kind}", stack, config)
        async with asyncio.TaskGroup() as tasks:  # Most of their time is spent waiting.
            for kind, (_, steps) in PAIRS.items():
                tasks.create_task(_compare(pairs[kind], steps))


async def _wait_only_master(pair, master, hosts="ab"):
    def wrong():
        return [
            (type(pair).__name__, name, kind)
            for name in hosts
            for kind, (_, address, _) in KINDS.items()
            if not (file := pair.hosts[name].directory / f"{kind}.role").exists()
            or file.read_text() != ("MASTER\n" if name == master else "BACKUP\n")
            or (address and pair.hosts[name].has(address.partition("/")[0]) != (name == master))
        ]

    await until(lambda: not wrong(), wrong)


@pytest.mark.integration
@pytest.mark.needs("ip", "keepalived")
@pytest.mark.timeout(600)
async def test_one_master_remains_when_the_holder_loses_only_the_cluster(tmp_path):
    """VRRP does not notice this fault. The agent fails over, so the old holder must step down."""
    if not can_create_namespaces():
        pytest.skip("needs root: creates network namespaces")
    with contextlib.ExitStack() as stack:
        original = Pair(tmp_path / "keepalived", stack, EVERY_KIND)
        original.network.kill_server()
        translated = TranslatedPair(tmp_path / "agent", stack, EVERY_KIND)
        pairs = original, translated
        for name, started in ("a", "a"), ("b", "ab"):
            for pair in pairs:
                # After the translation, which cannot see what a cloud's network drops.
                pair.hosts[name].ip("link set cloud arp off")
                pair.start(pair.hosts[name])
            for pair in pairs:
                await _wait_only_master(pair, "a", started)

        for pair in pairs:
            pair.network.route_to_server(pair.hosts["a"], exists=False)
        await _wait_only_master(translated, "b")
        await _wait_only_master(original, "a")
