"""Send steady traffic to the demo and print who answered in each second: python traffic.py PORT"""

from __future__ import annotations

import argparse
import contextlib
import http.client
import os
import socket
import sys
import time
from collections import Counter

START_S = 120


def ask(port: int) -> str:
    """Return the name of the web server that answered, or "FAILED"."""
    with (
        contextlib.suppress(OSError, http.client.HTTPException),
        contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=10)) as site,
    ):
        site.request("GET", "/")
        response = site.getresponse()
        if response.status == 200:
            return response.read().decode().partition(" ")[0]
    return "FAILED"


def one_second(port: int) -> Counter[str]:
    """Count the answers to about 50 requests."""
    answers: Counter[str] = Counter()
    end = time.monotonic() + 1
    while time.monotonic() < end:
        answers[ask(port)] += 1
        time.sleep(0.02)
    return answers


def main() -> None:
    """Print the traffic until stopped, or do one of the checks that run.sh needs."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ports", type=int, nargs="+")
    parser.add_argument("--check-free", action="store_true", help="fail if a port is in use")
    parser.add_argument("--wait-servers", type=int, metavar="N", help="exit when N have answered")
    options = parser.parse_args()
    if options.check_free:
        for port in options.ports:
            try:
                socket.create_server(("127.0.0.1", port)).close()
            except OSError as error:
                sys.exit(f"port {port}: {os.strerror(error.errno or 0)}; set PORT or WEB_PORT")
    elif options.wait_servers:
        answering = (one_second(options.ports[0]).keys() - {"FAILED"} for _ in range(START_S))
        if not any(len(names) >= options.wait_servers for names in answering):
            sys.exit(f"the web servers did not start within {START_S} s")
    else:
        failed = 0
        while True:
            answers = one_second(options.ports[0])
            failed += answers.pop("FAILED", 0)
            counts = "  ".join(f"{name} {count:2}" for name, count in sorted(answers.items()))
            print(f"{time.strftime('%X')}  {counts}  (failed so far: {failed})", flush=True)


if __name__ == "__main__":
    main()
