"""``coord pod offer`` serves a backup, and may run for longer than its certificate is valid."""

from __future__ import annotations

import ssl
import subprocess
import sys

import pytest

from coord.cli.pod import offer
from coord.model.errors import StorageError
from coord_client._network.tls import tls_context
from tests.support.cluster.processes import free_port
from tests.support.polling import wait_until
from tests.support.tls.pki import Pki


@pytest.mark.integration
def test_pod_offer_reloads_renewed_certificates(tmp_path):
    certs, port = Pki(tmp_path).server(), free_port()
    (tmp_path / "backup").write_text("data")

    def is_served(tls):
        tls.check_hostname = False
        try:
            offer.fetch(f"127.0.0.1:{port}", "backup", tmp_path / "copy", tls, "coord")
        except StorageError:
            return False
        return True

    command = [sys.executable, "-m", "coord", "pod", "offer", tmp_path, "backup"]
    options = ["--host", "127.0.0.1", "--port", str(port), "--tls-dir", certs]
    with subprocess.Popen([*command, *options]) as process:
        try:
            old = ssl.create_default_context(cafile=certs / "ca.crt")
            old.load_cert_chain(certs / "tls.crt", certs / "tls.key")
            wait_until(lambda: is_served(old), within_s=60, every_s=0.2)
            Pki(tmp_path).server()
            wait_until(lambda: is_served(tls_context(certs)), within_s=20, every_s=0.2)
            old.load_verify_locations(certs / "ca.crt")
            assert not is_served(old)
            assert not is_served(tls_context(ca=certs / "ca.crt"))
        finally:
            process.terminate()
