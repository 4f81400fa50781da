"""The steps of docs/guide/keepalived.md, with keepalived and HAProxy in network namespaces."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import socket
import subprocess
import threading

import pytest

from tests.support.namespaces import SERVER, Network, can_create_namespaces
from tests.support.polling import until

ADDRESS = "192.0.2.100"
OUTAGE_S = float(os.environ.get("COORD_TEST_OUTAGE_S", "10"))
"""Longer than any lifetime that the address has."""
KEEPALIVED = """
vrrp_script haproxy {{
    script "/bin/kill -0 {pid}"
    interval 2
    fall 3
}}
vrrp_instance web {{
    interface eth0
    virtual_router_id 51
    priority {priority}
    advert_int 1
    virtual_ipaddress {{
        192.0.2.100/24
    }}
    track_script {{
        haproxy
    }}
}}
"""
DIRECTOR = """
vrrp_instance web {{
    interface eth0
    virtual_router_id 51
    version 3
    advert_int 0.2
    virtual_ipaddress {{
        192.0.2.100/24
    }}
    notify_backup "/usr/bin/touch {demoted}"
}}
virtual_server fwmark 1 {{
}}
"""
"""The test runs only keepalived's VRRP process, so the kernel needs no LVS."""
HAPROXY = """
defaults
    mode http
    timeout client 1h
    timeout server 1h
    timeout connect 1h
frontend web
    bind :80
    http-request return status 200 content-type text/plain string {name}
"""


class Traffic(threading.Thread):
    """Requests on new connections. ``answers`` has the name of each host, or the error."""

    def __init__(self, client):
        super().__init__(daemon=True)
        self.client, self.answers, self.stop = client, [], threading.Event()

    def run(self):
        """Send requests until ``stop`` is set."""
        while not self.stop.wait(0.02):
            with self.client.socket(socket.AF_INET, socket.SOCK_STREAM) as connection:
                try:
                    connection.settimeout(5)
                    connection.connect((ADDRESS, 80))
                    connection.sendall(b"GET / HTTP/1.0\r\n\r\n")
                    with connection.makefile(newline="") as reply:
                        self.answers.append(reply.read().rpartition("\r\n")[2])
                except OSError as error:
                    self.answers.append(repr(error))

    async def reaches(self, host):
        """Wait until new requests keep going to ``host``."""
        start = len(self.answers)
        await until(lambda: self.answers[start:][-10:] == [host.name] * 10, lambda: self.answers)


def _start_load_balancer(host, directory, priority):
    host.file = (directory / host.name).with_suffix
    host.file(".cfg").write_text(HAPROXY.format(name=host.name))
    haproxy = host.start("haproxy", "-f", host.file(".cfg"))
    host.file(".conf").write_text(KEEPALIVED.format(pid=haproxy.pid, priority=priority))
    host.vrrp = host.keepalived(host.file(".conf"), stderr=subprocess.DEVNULL)


def _translate(host):
    file = host.file(".toml")
    translate = ("config", "from-keepalived", host.file(".conf"), "--hosts", SERVER, "-o", file)
    assert host.coord(*translate).wait() == 0
    with file.open("a") as stream:
        stream.write(f"identity = '{host.name}'\n")  # The namespaces share a host name.
    assert host.coord("agent", "--check", "--config", file).wait() == 0


def _stop(process):
    process.terminate()
    process.wait()


async def _start_agent(host, text):
    with host.file(".log").open("w") as stream:
        host.agent = host.coord("agent", "--config", host.file(".toml"), stderr=stream)
    await _logged(host, text)


async def _logged(host, text):
    log = host.file(".log")
    await until(lambda: text in log.read_text(), log.read_text)


@pytest.mark.integration
@pytest.mark.needs("ip", "keepalived", "haproxy")
@pytest.mark.timeout(600)
async def test_no_request_is_lost_through_a_reload_and_an_outage(tmp_path):
    """The pair moves to coord under traffic first, and back to keepalived at the end."""
    if not can_create_namespaces():
        pytest.skip("needs root: creates network namespaces")
    with contextlib.ExitStack() as stack:
        network = Network(tmp_path, stack)
        master, backup = network.hosts
        _start_load_balancer(master, tmp_path, 150)
        _start_load_balancer(backup, tmp_path, 100)
        traffic = Traffic(network.hub)
        traffic.start()
        stack.callback(traffic.join)
        stack.callback(traffic.stop.set)
        # keepalived elects its master meanwhile.
        await asyncio.gather(*(asyncio.to_thread(_translate, host) for host in network.hosts))
        await traffic.reaches(master)

        _stop(backup.vrrp)
        _stop(master.vrrp)
        await _start_agent(master, "added")
        await _start_agent(backup, "waiting to be elected")
        await traffic.reaches(master)
        start = len(traffic.answers)

        for host in network.hosts:
            file = host.file(".toml")
            file.write_text(file.read_text().replace("fall = 3", "fall = 4\non_gain = 'true'"))
            host.agent.send_signal(signal.SIGHUP)
            await _logged(host, "1 updated")
        network.kill_server()
        await _logged(master, "not confirmed")
        await asyncio.sleep(OUTAGE_S)
        master.agent.send_signal(signal.SIGHUP)
        await _logged(master, "1 unchanged")
        returns = master.file(".log").read_text().count("again")
        await asyncio.to_thread(network.start_server)
        await until(lambda: master.file(".log").read_text().count("again") > returns)
        await traffic.reaches(master)

        assert set(traffic.answers[start:]) == {master.name}
        assert "removed" not in master.file(".log").read_text()
        assert not backup.has(ADDRESS)

        _stop(backup.agent)
        _stop(master.agent)
        for host in (master, backup):
            host.keepalived(host.file(".conf"), stderr=subprocess.DEVNULL)
            await traffic.reaches(master)
        assert backup.name not in traffic.answers[start:]


@pytest.mark.integration
@pytest.mark.needs("ip", "keepalived")
async def test_a_director_holds_the_address_from_the_reload_until_keepalived_stops(tmp_path):
    """The agent starts while VRRP is still running on the LVS director. It must neither demote the
    master nor back off between attempts to add the address.
    """
    if not can_create_namespaces():
        pytest.skip("needs root: creates network namespaces")
    with contextlib.ExitStack() as stack:
        (host,) = Network(tmp_path, stack, count=1).hosts
        host.file = (tmp_path / host.name).with_suffix
        config, tables, demoted = map(host.file, (".conf", ".toml", ".demoted"))
        config.write_text(DIRECTOR.format(demoted=demoted))
        keepalived = host.keepalived(config, stderr=subprocess.DEVNULL)
        _translate(host)
        # The main PID file stands in for that of the checker process, which needs LVS.
        for name in ("/run/keepalived.pid", "/run/checkers.pid"):
            tables.write_text(tables.read_text().replace(name, f"{config}.pid"))
        await until(lambda: host.has(ADDRESS))
        demoted.unlink(missing_ok=True)

        await _start_agent(host, "already configured")
        config.write_text("virtual_server fwmark 1 {\n}\n")
        keepalived.send_signal(signal.SIGHUP)
        await _logged(host, "added")
        assert host.has(ADDRESS)
        assert not demoted.exists()
        assert "restarting" not in host.file(".log").read_text()

        _stop(keepalived)
        await until(demoted.exists)
        assert not host.has(ADDRESS)
