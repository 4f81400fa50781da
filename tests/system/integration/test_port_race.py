"""Two servers that start together can both bind a port, but only one can listen on it."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.support.cluster.processes import HOST, READY_WITHIN_S, free_port

SERVE_WITH_A_RIVAL = """
import socket, sys
from coord.app import binding
from coord.cli.server.serve import serve_command

bind, rivals = binding.bind, []

def bind_and_lose(address, purpose, node_id):
    made = bind(address, purpose, node_id)
    if purpose == sys.argv[1]:
        rivals.append(socket.create_server(made.getsockname()))
    return made

binding.bind = bind_and_lose
serve_command(sys.argv[2:])
"""


@pytest.mark.parametrize("purpose", ["peer", "client", "HTTP"])
def test_the_server_that_loses_the_port_stops(tmp_path, purpose):
    """It must neither run on without listening nor start a node that it then abandons."""
    ports = {name: free_port() for name in ("peer", "client", "HTTP")}
    flags = ["--id", "1", "--dir", str(tmp_path), "--initial", f"1={HOST}:{ports['peer']}"]
    for name, port in ports.items():
        flags += ["--set", f"node.{name.lower()}={HOST}:{port}"]
    command = [sys.executable, "-c", SERVE_WITH_A_RIVAL, purpose, *flags]

    done = subprocess.run(
        command, capture_output=True, text=True, check=False, timeout=READY_WITHIN_S
    )

    assert done.returncode == 69, done.stderr
    assert " serving " not in done.stderr
    assert f"port {ports[purpose]} ({purpose} address" in done.stderr
