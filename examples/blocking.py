"""Increment a counter under a lock with the blocking client: python blocking.py [HOSTS]"""

from __future__ import annotations

import sys

from coord_client import exit_on_sigterm, sync


def main(hosts: str = "127.0.0.1:2181") -> None:
    """Count the runs of this program, one at a time across machines."""
    with sync.connect(hosts, client_name="blocking example") as client:
        with client.lock("/examples/lock") as hold:
            stat = client.exists("/examples/runs")
            runs = int(client.get("/examples/runs").data) if stat else 0
            with client.transaction() as txn:
                txn.add(hold.guard())
                txn.put("/examples/runs", b"%d" % (runs + 1))
        print(f"run {runs + 1}, with token {hold.token}")


if __name__ == "__main__":
    exit_on_sigterm()
    main(*sys.argv[1:])
