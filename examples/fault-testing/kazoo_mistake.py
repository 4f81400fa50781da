"""A kazoo leader with a classic mistake: it works on while it is cut off from the cluster.

Test it with: jepsen-lite run --app 'python kazoo_mistake.py'
"""

from __future__ import annotations

import os
import threading

from kazoo.client import KazooClient, KazooState

from coord_client import ExclusiveWork

must_stop = threading.Event()


def on_state(state: str) -> None:
    """This is the mistake: kazoo reports LOST only after it has reached a server again."""
    if state == KazooState.LOST:
        must_stop.set()


client = KazooClient(os.environ["COORD_HOSTS"], timeout=10)
client.add_listener(on_state)
client.start()
client.Lock("/examples/report").acquire()
if not must_stop.is_set():
    with ExclusiveWork("report"):
        while not must_stop.wait(1):
            print("writing the report")
client.stop()  # The supervisor starts the program again, with a new session.
