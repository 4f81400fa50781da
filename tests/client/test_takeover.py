"""``takeover_s`` with real processes and sockets.

``tests/system/sim/test_takeover.py`` checks the timing.
"""

from __future__ import annotations

import math
import subprocess
import sys
from pathlib import Path

import pytest

from coord.cli.data.post_mortem import explain_session
from coord.testing import Cluster
from coord_client import connect, sync
from coord_client.errors import MisuseError, OperationTimeoutError

PROGRAM = Path(__file__).parent / "programs" / "takeover.py"


@pytest.mark.integration
@pytest.mark.skipif(sys.platform == "win32", reason="needs fork")
@pytest.mark.parametrize("style", ["blocking", "asyncio", "uvloop", "abandoned"])
def test_session_ends_soon_after_its_process_is_killed(style):
    """A forked child that has inherited the file descriptors does not keep the session alive."""
    with Cluster(1) as cluster, sync.connect(cluster.hosts) as client:
        command = [sys.executable, PROGRAM, cluster.hosts, "/leader", style]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
            try:
                session, election = int(process.stdout.readline()), client.election("/leader", "b")
                with pytest.raises(OperationTimeoutError):
                    election.acquire(timeout_s=0.5)
            finally:
                process.kill()
            assert election.acquire(timeout_s=30).is_held
        report = "\n".join(explain_session(session, client.why_session(session)))
    assert "closed its connection to server 1, or crashed" in report


def test_simulated_crash_ends_a_session_early_only_with_takeover_s():
    """The test cluster must not simulate a faster takeover than the program has configured."""
    with (
        Cluster(1) as cluster,
        sync.connect(cluster.hosts, session_timeout_s=60) as plain,
        sync.connect(cluster.hosts, session_timeout_s=60, takeover_s=0.1) as fast,
        sync.connect(cluster.hosts) as observer,
    ):
        kept, lost = plain.lock("/plain").acquire(), fast.lock("/fast").acquire()
        cluster.crash(plain)
        cluster.crash(fast)
        assert observer.lock("/fast").acquire(timeout_s=30).token > lost.token
        assert lost.wait_lost(timeout_s=30)
        assert observer.lock("/plain").holder().token == kept.token
        cluster.heal()


@pytest.mark.parametrize("value", [True, False, 0, -1, 800, "1s", math.nan, math.inf])
def test_invalid_takeover_s_is_rejected(value):
    """The value 800 stands for a user who passes milliseconds."""
    with pytest.raises(MisuseError, match=r"takeover_s must be .* to 10, such as 0\.8"):
        connect("127.0.0.1:1", takeover_s=value)
