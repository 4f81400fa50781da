"""``coord import zookeeper --follow``: keep the copy current until the operator cuts over."""

from __future__ import annotations

import os
import signal
import sys
import threading
import time
from contextlib import suppress
from typing import Final

from coord.migrate.reporting import Reporter
from coord.migrate.scan import Scanned, Scope, scan, scan_until_consistent
from coord.migrate.staging import Staging
from coord.migrate.wire import Connection, Ensemble, connected
from coord.model.errors import ConnectionLostError

_PAUSE_S_MIN: Final = 1.0
_PAUSE_S_MAX: Final = 3.0
"""The longest pause between scans. No pings are sent during a pause, so the pause must be shorter
than ZooKeeper's default minimum session timeout of 4 seconds."""


def follow(source: Ensemble, scope: Scope, staging: Staging, reporter: Reporter) -> Scanned:
    """Scan repeatedly until Enter or SIGUSR1 requests the cutover. If a few more scans do not make
    the copy consistent, keep scanning until the next request."""
    cutover = threading.Event()
    previous = signal.signal(
        signal.SIGUSR1, lambda *_: threading.Thread(target=cutover.set).start()
    )
    if sys.stdin is not None:
        threading.Thread(target=_read_lines, args=(cutover,), daemon=True).start()
    try:
        with connected(source) as connection:
            scan(connection, scope, staging, reporter)
        reporter.note(
            f"following {source} with {len(staging):,} znodes copied. To cut over, stop the"
            f" applications, then press Enter or run: kill -USR1 {os.getpid()}"
        )
        while True:
            try:
                with connected(source) as connection:
                    return _until_cutover(connection, scope, staging, reporter, cutover)
            except ConnectionLostError as error:
                reporter.note(f"{error}; retrying")
                threading.Event().wait(_PAUSE_S_MAX)
    finally:
        signal.signal(signal.SIGUSR1, previous)


def _until_cutover(
    connection: Connection,
    scope: Scope,
    staging: Staging,
    reporter: Reporter,
    cutover: threading.Event,
) -> Scanned:
    scanned, pause_s = None, 0.0
    while True:
        is_cutover = cutover.wait(pause_s)
        began_s = time.monotonic()
        if scanned is None or connection.sync() != scanned.first_zxid:
            reader = scan_until_consistent if is_cutover else scan
            scanned = reader(connection, scope, staging, reporter)
            if scanned.changed:
                reporter.note(f"zxid {staging.zxid:#x}: {scanned.changed:,} znodes changed")
        if is_cutover and scanned.is_consistent:
            return scanned
        if is_cutover:
            cutover.clear()
            reporter.note("not cutting over: znodes are still changing. Stop the applications")
        pause_s = min(max(time.monotonic() - began_s, _PAUSE_S_MIN), _PAUSE_S_MAX)


def _read_lines(cutover: threading.Event) -> None:
    """Set ``cutover`` on Enter. EOF does not count, because services and nohup have no input."""
    with suppress(OSError, ValueError):
        descriptor = sys.stdin.fileno()
        # Use os.read: a daemon thread that holds sys.stdin's lock aborts the interpreter at exit.
        while typed := os.read(descriptor, 1_024):
            if b"\n" in typed:
                cutover.set()
