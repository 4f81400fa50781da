"""OpenTelemetry can be set up before or after a client. ``test_runtimes`` checks the spans."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from coord.testing import Cluster

PROGRAM = Path(__file__).parent / "programs" / "telemetry_order.py"


@pytest.mark.integration
@pytest.mark.parametrize("steps", ["providers lead", "import lead providers", "lead providers"])
def test_metrics_are_correct_in_any_order_of_opentelemetry_setup_and_connect(steps):
    """A late import must still record metrics, and late providers must not count -1 clients or
    leaders.
    """
    with Cluster(1) as cluster:
        command = [sys.executable, PROGRAM, cluster.hosts, *steps.split()]
        outcome = subprocess.run(
            command,
            env={**os.environ, "PYTHONPATH": str(Path(__file__).parents[2])},
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
    assert (outcome.returncode, outcome.stdout, outcome.stderr) == (0, "done\n", "")
