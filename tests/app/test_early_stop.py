"""A server that still waits for its cluster stops as promptly as one that serves."""

from __future__ import annotations

import os

import pytest

from tests.support.cluster.processes import ServedNode
from tests.support.polling import until

HUNG_LOOKUP = """
import socket, sys, threading

real = socket.getaddrinfo

def getaddrinfo(host, *arguments, **options):
    if host == "hung.invalid":
        print("the lookup hangs", file=sys.stderr, flush=True)
        threading.Event().wait()
    return real(host, *arguments, **options)

socket.getaddrinfo = getaddrinfo
"""


@pytest.mark.integration
async def test_sigterm_during_bootstrap_does_not_wait_for_a_name_server(tmp_path):
    (tmp_path / "sitecustomize.py").write_text(HUNG_LOOKUP)
    path = os.pathsep.join(filter(None, [str(tmp_path), os.environ.get("PYTHONPATH")]))
    node = ServedNode(1, tmp_path / "node")
    initial = f"1={node.peer},2=hung.invalid:1"
    node.start(initial, "--insecure-peers", environment={"PYTHONPATH": path})
    try:
        await until(lambda: "the lookup hangs" in node.log(), node.log)
        node.stop()
    finally:
        node.kill()
