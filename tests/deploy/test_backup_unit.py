"""The backup timer's command, against a server that requires TLS and logins."""

from __future__ import annotations

import re
import tempfile
from pathlib import Path

import pytest

from tests.support.cluster.commands import run_coord
from tests.support.cluster.processes import HOST, ServedNode

UNIT = (Path(__file__).parents[2] / "deploy/systemd/coord-backup.service").read_text("utf-8")


@pytest.mark.integration
def test_the_backup_needs_no_credentials_and_a_failed_run_deletes_no_backup(tmp_path):
    backups, server = tmp_path / "backups", ServedNode(1, tmp_path / "data", trusts_loopback=False)
    state = "/var/lib/" + re.search(r"StateDirectory=(.+)", UNIT)[1]
    words = re.search(r"ExecStart=\S+ (.+) \$OPTIONS", UNIT)[1].replace(state, str(backups)).split()
    run_coord("certs", "init", "--dir", tmp_path / "certs", "--server", f"1={HOST}")
    # tmp_path can be too long for a socket's address.
    with tempfile.TemporaryDirectory() as run:
        variables = dict(
            re.findall(r"(?m)^Environment=(\w+)=(.*)", UNIT.replace("/run/coord", run))
        )
        settings = {
            "COORD_TLS_DIR": str(tmp_path / "certs/server-1"),
            "COORD_AUTH_REQUIRED": "true",
            "COORD_LOCAL_SOCKET": f"{run}/coord.sock",
        }
        server.start(f"1={server.peer}", environment=settings)
        try:
            server.wait_ready()
            for number in range(3):
                assert run_coord("create", f"/{number}", "x", environment=variables).returncode == 0
                done = run_coord(*words, "--keep", "2", "--json", environment=variables)
                # cron would mail anything on the error stream.
                assert (done.returncode, done.stderr) == (0, "")
        finally:
            server.kill()
        kept = set(backups.iterdir())
        failed = run_coord(*words, "--keep", "1", "--json", "--timeout=1s", environment=variables)

    assert len(kept) == 2
    assert failed.returncode == 69
    assert failed.stderr
    assert set(backups.iterdir()) == kept
