"""Look up this host's devices and its routes to the cluster, without contacting the cluster."""

from __future__ import annotations

import contextlib
import json
import re
import socket
import subprocess

from coord.agent.shell import find_program
from coord.model.errors import CoordError
from coord_client._network.hosts import parse_connect_string


def devices_to(hosts: str) -> set[str]:
    """Return the devices that lead to the servers, skipping local and unroutable servers."""
    devices: set[str] = set()
    try:
        servers, _ = parse_connect_string(hosts)
    except CoordError:
        return devices
    for host, port in servers:
        with contextlib.suppress(OSError, ValueError):
            address = str(socket.getaddrinfo(host, port)[0][4][0])
            devices.update(re.findall(r" dev (\S+)", _ip("route", "get", address)))
    return devices - {"lo"}


def devices_without_arp() -> set[str]:
    """Return the non-loopback devices without Ethernet ARP, such as tunnels."""
    with contextlib.suppress(OSError, ValueError):
        return {
            each["ifname"]
            for each in json.loads(_ip("-json", "link"))
            if "NOARP" in each["flags"] or each.get("link_type") not in {"ether", "loopback"}
        }
    return set()


def _ip(*arguments: str) -> str:
    command = [find_program("ip") or "ip", *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout
