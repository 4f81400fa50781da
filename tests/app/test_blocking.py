"""Logging to a blocked pipe, and health probes while the event loop is blocked."""

from __future__ import annotations

import http.client
import json
import logging
import os
import socket
import threading

import pytest

from coord.app import logs, loop_watchdog
from coord.app.supervision import Notifier
from coord.config.loader import load
from coord.server.output import QUEUE_BYTES_MAX, BackgroundOutput


@pytest.fixture
def piped():
    """A log handler that writes to a pipe, and the pipe's other end."""
    source, sink = os.pipe()
    handler = logs.LogHandler(BackgroundOutput(sink))
    handler.setFormatter(logs.JsonFormatter(1))
    with os.fdopen(source) as reader:
        yield handler, reader
        handler.flush()
    os.close(sink)


def warn(handler, message, **fields):
    """Pass a warning to the handler."""
    level = {"levelno": logging.WARNING, "levelname": "WARNING"}
    handler.handle(logging.makeLogRecord({"msg": message, **level, **fields}))


@pytest.mark.slow
def test_logging_to_a_full_pipe_drops_lines_and_reports_their_count(piped):
    """Neither logging nor the flush at exit waits for the reader, and the order is kept."""
    handler, reader = piped
    for number in range(200):
        warn(handler, f"line {number}", padding="x" * (QUEUE_BYTES_MAX // 100))
    handler.flush()

    written = dropped = 0
    while written + dropped < 200:
        line = json.loads(reader.readline())
        if "dropped" in line["event"]:
            dropped += line["count"]
        else:
            assert line["event"] == f"line {written + dropped}"
            written += 1
    assert written + dropped == 200
    assert 0 < dropped < 150


def test_a_repeated_log_message_is_rate_limited_and_ends_with_a_count(piped):
    """Other messages are not suppressed."""
    handler, reader = piped
    for number in range(500):
        warn(handler, "flood", number=number)
    warn(handler, "other")
    handler.flush()

    lines = [json.loads(reader.readline()) for _ in range(logs.FLOOD_LINES + 2)]
    assert [it["event"] for it in lines[-3:]] == ["flood", "other", "flood"]
    assert lines[-1]["number"] == 499
    assert logs.FLOOD_LINES + 1 + lines[-1]["similar_omitted"] == 500


@pytest.fixture
def watched(tmp_path, monkeypatch):
    """Starts a watchdog whose loop never runs, and returns the port of its probes."""
    monkeypatch.setattr(loop_watchdog, "POLL_S", 0.01)
    flags = {"node.id": 1, "node.dir": str(tmp_path), "cluster.initial": "1=127.0.0.1:1/[::1]:2"}
    config = load({key: (it, key) for key, it in flags.items()}, {}, None)
    started = []
    with socket.create_server(("127.0.0.1", 0)) as sock:

        def start(is_disk, **environment):
            notifier = Notifier(environment, 0)
            watchdog = loop_watchdog.LoopWatchdog(config, sock, dict, notifier, is_disk)
            started.append(watchdog)
            watchdog.start()
            return sock.getsockname()[1]

        yield start
        started[0].stop()
        for thread in threading.enumerate():
            if thread.name == "loop-watchdog":
                thread.join()


def probe(port, path, timeout_s=30):
    """The status and body of a GET."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=timeout_s)
    try:
        connection.request("GET", path)
        answer = connection.getresponse()
        return answer.status, json.load(answer)
    finally:
        connection.close()


def test_probes_name_the_disk_that_blocks_the_loop(watched, caplog):
    """The server is alive, because a restart would not help, but it is not ready."""
    port = watched(lambda: True)
    assert probe(port, "/livez")[0] == 200
    status, body = probe(port, "/readyz")
    assert (status, body["checks"][0]["check"]) == (503, "disk")
    assert "frozen" in body["checks"][0]["says"]
    assert caplog.messages == ["event loop is blocked"]


def test_livez_does_not_answer_if_the_loop_is_blocked_but_not_by_the_disk(watched):
    """The supervisor must restart such a server."""
    asked = threading.Event()
    port = watched(asked.set)
    assert asked.wait(30)
    with pytest.raises(TimeoutError):
        probe(port, "/livez", timeout_s=0.3)


@pytest.mark.parametrize("is_disk", [True, False])
def test_the_watchdog_reports_a_blocked_loop_in_the_systemd_status(watched, tmp_path, is_disk):
    """A blocked loop cannot replace its earlier "in quorum" status itself."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(tmp_path / "notify"))
        systemd.settimeout(60)
        watched(lambda: is_disk, NOTIFY_SOCKET=systemd.getsockname())

        assert systemd.recv(4_096).startswith(b"STATUS=not ready: the event loop is blocked")
