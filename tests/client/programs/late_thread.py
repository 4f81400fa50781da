"""Uses the blocking client after the main thread has ended: late_thread.py HOSTS"""

from __future__ import annotations

import gc
import sys
import threading
from pathlib import Path

holds = []


def work():
    """Use each feature that needs further threads."""
    threading.main_thread().join()
    from coord_client import sync

    client = sync.connect(sys.argv[1]).start()
    client.update("/late/config", lambda _: b"1", default=b"")
    with client.live_config("/late/config", file="config.json") as config:
        assert config.value == 1
    assert Path("config.json").read_bytes() == b"1"
    partitioner = client.partitioner("/late/partitions", ["a"], "me")
    partitioner.run(lambda _: partitioner.stop())
    holds.append(client.lock("/late/lock").acquire())
    del client
    gc.collect()
    sys.stdout.write("done\n")


threading.Thread(target=work).start()
