"""Compare a planned handover of `coord vip` with that of keepalived's VRRP. Needs root.

Two hosts, a client and one coord server share a bridge in network namespaces. The two products
take turns. The active host's process gets SIGTERM, and the client sends a datagram to the address
every millisecond. The handover ends when the other host receives one. The outage is the time since
the old host received its last one.

keepalived is measured with its default advertisement interval and with a short one, because its
backup waits for a fraction of that interval when the master resigns.
"""

from __future__ import annotations

import argparse
import contextlib
import functools
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from tests.agent.network import Network, can_create_namespaces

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

Start = Callable[[Any, Path], "subprocess.Popen[str]"]


def _wait_line(process: subprocess.Popen[str], text: str) -> subprocess.Popen[str]:
    assert process.stdout is not None
    if not any(text in line for line in process.stdout):
        raise RuntimeError(f"{process.args!r} exited before it printed {text!r}")
    return process


_OUTPUT: Final = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}


def _coord(host: Any, _directory: Path) -> subprocess.Popen[str]:
    process = host.coord("vip", f"{ADDRESS}/24", "eth0", "--identity", host.name, **_OUTPUT)
    return _wait_line(process, "waiting to be elected")


def _keepalived(interval_s: float, host: Any, directory: Path) -> subprocess.Popen[str]:
    base = directory / host.name
    config = base.with_suffix(".conf")
    config.write_text(KEEPALIVED.format(interval_s=interval_s, address=ADDRESS))
    files = ["-f", config, "-p", f"{base}.pid", "-r", f"{base}.vrrp.pid"]
    argv = ["keepalived", "--dont-fork", "--log-console", "--no-syslog", "--vrrp", *files]
    return _wait_line(host.start(*argv, **_OUTPUT), "Entering BACKUP STATE")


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


def main() -> None:
    """Print the median and range of each product's runs."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--runs", type=int, default=9)
    runs = max(1, parser.parse_args().runs)
    if not can_create_namespaces():
        sys.exit("this benchmark needs root, to create network namespaces")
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


if __name__ == "__main__":
    main()
