"""SIGTERM stops a command that is a container's first process.

The kernel drops a signal for which that process has no handler, so every command must
install one for SIGTERM.
"""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from coord_client import sync
from tests.support.namespaces import can_create_namespaces
from tests.support.polling import wait_until

pytestmark = pytest.mark.integration


@contextmanager
def terminated_after_block(status, folder, *arguments):
    if not can_create_namespaces():
        pytest.skip("needs permission to create namespaces")
    container = ["unshare", "--pid", "--kill-child", "--mount-proc"]
    command = [*container, sys.executable, "-m", "coord", *arguments]
    environment = os.environ | {"XDG_STATE_HOME": str(folder)}
    with subprocess.Popen(command, cwd=folder, env=environment) as outer:
        try:
            yield
            first = Path(f"/proc/{outer.pid}/task/{outer.pid}/children").read_text()
            os.kill(int(first), signal.SIGTERM)
            assert outer.wait(60) == status
        finally:
            outer.kill()


@pytest.mark.parametrize(
    ("arguments", "status"),
    [(["mirror", "pull", "/app", "."], 143), (["render", "template", "file"], 0)],
    ids=["default", "own handler"],
)
def test_sigterm_stops_a_command_at_work(coord_cluster, tmp_path, arguments, status):
    with sync.connect(coord_cluster.hosts) as client:
        client.create("/app/file", b"text", make_parents=True)
    (tmp_path / "template").write_text("{{ get('/app/file') }}")
    with terminated_after_block(status, tmp_path, *arguments, "--hosts", coord_cluster.hosts):
        wait_until((tmp_path / "file").exists, within_s=60)


def test_sigterm_stops_a_command_that_is_still_connecting(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        silent.settimeout(60)
        hosts = f"127.0.0.1:{silent.getsockname()[1]}"
        with terminated_after_block(
            143, tmp_path, "watch", "/", "--hosts", hosts, "--timeout", "1h"
        ):
            silent.accept()[0].close()
