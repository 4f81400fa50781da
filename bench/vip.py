"""Compare `coord vip` with keepalived's VRRP. Needs root.

Two hosts, a client and one coord server share a bridge in network namespaces.

By default it measures a planned handover, and the products take turns. The active host's process
gets SIGTERM, and the client sends a datagram to the address every millisecond. The handover ends
when the other host receives one. The outage is the time since the old host received its last one.
keepalived is measured with its default advertisement interval and with a short one, because its
backup waits for a fraction of that interval when the master resigns.

With --faults, all products run at once, each with its own address, so that one fault hits them at
the same moment. The client sends a datagram to each address every 20 ms. The gap is the longest
time in which none arrived, from the fault until after its repair.
"""

from __future__ import annotations

import argparse
import contextlib
import functools
import os
import random
import signal
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from tests.support.namespaces import Network, can_create_namespaces

ADDRESS: Final = "192.0.2.100"
HANG_S: Final = 60.0
KEEPALIVED: Final = """\
global_defs {{
    vrrp_version 3
}}
vrrp_instance bench {{
    state BACKUP
    nopreempt
    interface eth0
    virtual_router_id 51
    priority 100
    advert_int {interval_s}
    virtual_ipaddress {{
        {address}/24
    }}
}}
"""
FAULT_S: Final = 20.0
REPAIRED_S: Final = 7.0
FAULTS: Final = ("host dies", "process is killed", "partition", "outage of coord")
SETUPS: Final = {
    "192.0.2.101": "",
    "192.0.2.102": "--failover-time 3s",
    "192.0.2.103": "--failover-time 3s --on-outage keep",
}
"""The options of `coord vip` for each of its addresses. keepalived has ADDRESS."""

Start = Callable[[Any, Path], "subprocess.Popen[str]"]


def _wait_line(process: subprocess.Popen[str], text: str) -> subprocess.Popen[str]:
    assert process.stdout is not None
    if not any(text in line for line in process.stdout):
        raise RuntimeError(f"{process.args!r} exited before it printed {text!r}")
    return process


_OUTPUT: Final = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}


def _coord(
    host: Any, _directory: Path, address: str = ADDRESS, options: str = ""
) -> subprocess.Popen[str]:
    argv = ["vip", f"{address}/24", "eth0", "--identity", host.name, *options.split()]
    process = host.coord(*argv, **_OUTPUT)
    return _wait_line(process, "waiting to be elected")


def _keepalived(interval_s: float, host: Any, directory: Path) -> subprocess.Popen[str]:
    config = directory / f"{host.name}.conf"
    config.write_text(KEEPALIVED.format(interval_s=interval_s, address=ADDRESS))
    return _wait_line(host.keepalived(config, **_OUTPUT), "Entering BACKUP STATE")


def _wait_reached(network: Any, host: Any) -> tuple[float, float]:
    """Returns the time until ``host`` is reached, and the part in which no host was."""
    began = last = time.monotonic()
    while (reached := network.reaches(ADDRESS, 0.001)) is not host:
        if time.monotonic() - began > HANG_S:
            raise RuntimeError(f"{ADDRESS} did not move to {host.name}")
        if reached is not None:
            last = time.monotonic()
            time.sleep(0.001)
    return time.monotonic() - began, time.monotonic() - last


def _hand_over(network: Any, start: Start, directory: Path) -> tuple[float, float]:
    old, new = network.hosts
    processes = [start(old, directory)]
    try:
        _wait_reached(network, old)
        processes.append(start(new, directory))
        time.sleep(1.5)  # The standby joins the queue, or hears the master.
        if network.reaches(ADDRESS, 1) is not old or new.has(ADDRESS):
            raise RuntimeError("the address moved before the handover")
        processes[0].terminate()
        return _wait_reached(network, new)
    finally:
        for process in processes:
            process.terminate()
            process.communicate()


def _summary(seconds: tuple[float, ...]) -> str:
    low, median, high = (1_000 * f(seconds) for f in (min, statistics.median, max))
    return f"{median:.0f} ({low:.0f} to {high:.0f})"


def _observe(network: Any, repair: Callable[[], object]) -> dict[str, tuple[float, float]]:
    """For each address, the gap and the time for which both hosts had it."""
    addresses = [ADDRESS, *SETUPS]
    began = previous = time.monotonic()
    last = dict.fromkeys(addresses, began)
    gaps, twice = dict.fromkeys(addresses, 0.0), dict.fromkeys(addresses, 0.0)
    repairing = threading.Timer(FAULT_S, repair)
    repairing.start()
    while (now := time.monotonic()) < began + FAULT_S + REPAIRED_S or repairing.is_alive():
        arrived = network.deliveries(addresses)
        for each in addresses:
            gaps[each] = max(gaps[each], now - last[each])
            last[each] = now if each in arrived else last[each]
            twice[each] += (now - previous) * all(host.has(each) for host in network.hosts)
        previous = now
        time.sleep(0.02)
    return {each: (gaps[each], twice[each]) for each in addresses}


def _suffer(fault: str) -> dict[str, tuple[float, float]]:
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        network: Any = Network(directory, stack)  # type: ignore[no-untyped-call]
        old, new = network.hosts
        processes = {}
        for host in (old, new):
            processes[host] = [_keepalived(1, host, directory)]
            processes[host] += [_coord(host, directory, *each) for each in SETUPS.items()]
            _wait_reached(network, old)
        # The announcements end, and the fault falls anywhere between two heartbeats.
        time.sleep(6 + random.uniform(0, 10 / 3))
        if any(network.reaches(each, 1) is not old for each in (ADDRESS, *SETUPS)):
            raise RuntimeError("an address moved before the fault")
        if fault == "outage of coord":
            network.kill_server()
            return _observe(network, network.start_server)
        if fault == "partition":
            network.connect(old, connected=False)
            return _observe(network, lambda: network.connect(old, connected=True))
        if fault == "host dies":
            old.ip("link delete eth0")
        os.killpg(processes[old][0].pid, signal.SIGKILL)
        for process in processes[old]:
            process.kill()
        return _observe(network, lambda: None)


def _compare_faults(runs: int) -> None:
    results: dict[str, list[dict[str, tuple[float, float]]]] = {each: [] for each in FAULTS}
    for run in range(runs):
        for fault in FAULTS:
            load = os.getloadavg()[0]
            print(f"run {run + 1} of {runs}: {fault}; load average {load:.1f}", file=sys.stderr)
            results[fault].append(_suffer(fault))
    names = {ADDRESS: "keepalived, advert_int 1"} | {a: f"coord vip {o}" for a, o in SETUPS.items()}
    for index, title in enumerate(("Gap", "Time on two hosts")):
        print(f"\n{title} in ms: median and range of {runs} runs\n")
        print(f"| Product | {' | '.join(FAULTS)} |\n{'|---' * (len(FAULTS) + 1)}|")
        for address, name in names.items():
            cells = (_summary(tuple(r[address][index] for r in results[f])) for f in FAULTS)
            print(f"| {name.strip()} | {' | '.join(cells)} |")


def _compare_handovers(runs: int) -> None:
    products: dict[str, Start] = {
        "coord vip": _coord,
        "keepalived, advert_int 1": functools.partial(_keepalived, 1),
        "keepalived, advert_int 0.1": functools.partial(_keepalived, 0.1),
    }
    results: dict[str, list[tuple[float, float]]] = {name: [] for name in products}
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        network = Network(directory, stack)  # type: ignore[no-untyped-call]
        for run in range(runs):
            print(f"run {run + 1} of {runs}", file=sys.stderr)
            for name, start in products.items():
                results[name].append(_hand_over(network, start, directory))
    print(f"Median and range of {runs} runs\n")
    print("| Product | Handover, ms | Outage, ms |\n|---|---|---|")
    for name, pairs in results.items():
        print(f"| {name} | {' | '.join(map(_summary, zip(*pairs, strict=True)))} |")


def main() -> None:
    """Print the median and range of each product's runs."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--runs", type=int, default=9)
    parser.add_argument("--faults", action="store_true", help="measure faults, not a handover")
    arguments = parser.parse_args()
    if not can_create_namespaces():
        sys.exit("this benchmark needs root, to create network namespaces")
    (_compare_faults if arguments.faults else _compare_handovers)(max(1, arguments.runs))


if __name__ == "__main__":
    main()
