"""Gets SIGTERM while a scheduled run computes under gevent: green_sigterm.py HOSTS"""

from __future__ import annotations

import importlib
import signal
import sys

(HOSTS,) = sys.argv[1:]
importlib.import_module("gevent.monkey").patch_all()

from coord_client import exit_on_sigterm, sync  # noqa: E402


def work(run):
    """Python runs the handler in the current greenlet. A later run's signal kills the process."""
    signal.raise_signal(signal.SIGTERM)
    client.transaction().add(run.guard()).commit()
    sys.stdout.write("done\n")


exit_on_sigterm()
with sync.connect(HOSTS) as client:
    client.scheduler("/sigterm", every_s=1).run_forever(work)
