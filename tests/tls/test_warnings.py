"""A secured cluster warns about expiring client certificates, and gives no false warnings."""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
import time
from contextlib import closing
from http.client import HTTPSConnection
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from kazoo.client import KazooClient

from coord_client import sync, tls_context
from tests.support.cluster.processes import HOST, Cluster, free_port

pytestmark = pytest.mark.integration
ALERTS = Path(__file__).parents[2] / "deploy" / "prometheus" / "alerts.yml"


class Secured(Cluster):
    def serve(self, pki, sockets, mode):
        self.socket, self.http = f"unix:{sockets}/1", {it: free_port() for it in self.nodes}
        for number, node in self.nodes.items():
            settings = (
                f"tls.dir={pki.server(number, days=1)}",
                f"tls.clients={mode}",
                f"node.http={HOST}:{self.http[number]}",
                f"local.socket={sockets}/{number}",
                "local.trust_loopback=false",
            )
            node.start(self.initial, *(f"--set={it}" for it in settings))
        for node in self.nodes.values():
            node.wait_ready()

    def coord(self, *words, hosts=None):
        command = [sys.executable, "-m", "coord", *words, "--json", "--hosts", hosts or self.socket]
        return json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=False).stdout)

    def findings(self, *options, hosts=None):
        """The doctor's findings about certificates and credentials. Others depend on the
        machine.
        """
        results = self.coord("doctor", *options, hosts=hosts)["results"]
        ours = [it for it in results if it["check"] in ("certificates", "credentials")]
        return sorted(it["message"].partition(" at ")[0] for it in ours if it["level"] != "ok")

    def get(self, path, directory, **headers):
        context = tls_context(directory)
        with closing(HTTPSConnection(HOST, self.http[2], context=context, timeout=60)) as http:
            http.request("GET", path, headers=headers)
            return http.getresponse().read().decode()


@pytest.fixture
def cluster(tmp_path, pki, request):
    with tempfile.TemporaryDirectory() as sockets, closing(Secured(tmp_path)) as made:
        made.serve(pki, sockets, getattr(request, "param", "required"))
        yield made


def without_subject(pki, directory, serial):
    old = x509.load_pem_x509_certificate((directory / "tls.crt").read_bytes())
    validity = old.not_valid_before_utc, old.not_valid_after_utc
    builder = x509.CertificateBuilder(
        old.issuer, x509.Name([]), old.public_key(), serial, *validity, list(old.extensions)
    ).add_extension(x509.SubjectAlternativeName([x509.DNSName("a.example")]), critical=True)
    new = builder.sign(pki.ca.key, hashes.SHA256())
    (directory / "tls.crt").write_bytes(new.public_bytes(serialization.Encoding.PEM))
    return directory


def check_alerts(metrics, expected, directory):
    """Apply the rules to the TLS and token metrics of a scrape. promtool's clock starts at 0."""
    series = [{"series": 'up{job="coord"}', "values": "1"}]
    for line in metrics.splitlines():
        if line.startswith(("coord_tls_", "coord_token_")):
            name, _, labels = line.split()[0].rstrip("}").partition("{")
            value = float(line.split()[1]) - time.time() * ("timestamp" in name)
            series.append({"series": f'{name}{{job="coord",{labels}}}', "values": f"{value:.0f}"})
    samples = [{"labels": f'{{alertname="{it}"}}', "value": 1} for it in expected]
    query = {"expr": "count by (alertname) (ALERTS)", "eval_time": "1m", "exp_samples": samples}
    test = {"interval": "1m", "input_series": series, "promql_expr_test": [query]}
    (directory / "test.yml").write_text(json.dumps({"rule_files": [str(ALERTS)], "tests": [test]}))
    subprocess.run(["promtool", "test", "rules", directory / "test.yml"], check=True)


@pytest.mark.parametrize("cluster", ["required", "optional"], indirect=True)
def test_commands_on_the_local_socket_are_not_taken_for_plaintext_clients(cluster):
    status = cluster.coord("status")
    assert [it["node"] for it in status["nodes"]] == [1, 2, 3]
    assert status["warnings"] == cluster.findings() == []
    is_optional = status["nodes"][0]["tls"]["modes"]["client"] == "optional"
    assert cluster.coord("digest")["unread"] == ([] if is_optional else [2, 3])
    for node in cluster.nodes.values():
        assert "sent plaintext" not in node.log_file.read_text()


@pytest.mark.needs("promtool")
def test_only_expiring_credentials_are_reported_and_only_operators_see_their_subjects(cluster, pki):
    daily, host = pki.client("daily", days=1), cluster[2].client
    cluster.coord("user", "add", "app", "--certificate", "CN=app")
    native, http = (cluster.coord("token", "create", "app", "--ttl", it) for it in ("20d", "1d"))
    with sync.connect(host, tls=tls_context(daily), auth=[("token", native["token"])]):
        assert "coord_token_lifetime_seconds 1.728e+06" in cluster.get("/metrics", daily)
        cluster.get("/v1/status", daily, Authorization=f"Bearer {http['token']}")
        metrics = cluster.get("/metrics", daily)
        assert "coord_token_lifetime_seconds 86400" in metrics
        check_alerts(metrics, [], pki.directory)
        assert cluster.findings() == []

        old = {it: pki.client(it, age_days=729, days=730) for it in ("http", "kazoo", "native")}
        cluster.get("/metrics", without_subject(pki, old["http"], 0xAB))
        files = {"ca": "ca.crt", "certfile": "tls.crt", "keyfile": "tls.key"}
        paths = {key: str(old["kazoo"] / name) for key, name in files.items()}
        with closing(KazooClient(host, use_ssl=True, **paths)) as kazoo:
            kazoo.start(60)
            kazoo.stop()
        with sync.connect(host, tls=tls_context(old["native"])):
            names = "CN=kazoo", "CN=native", "with serial number AB"
            assert cluster.findings() == [f"the client certificate {it} expires" for it in names]
            public = cluster.findings("--tls-dir", daily, hosts=cluster[1].client)
            assert public == ["a client certificate expires"]
            metrics = cluster.get("/metrics", daily)
    assert "CN=" not in metrics
    check_alerts(metrics, ["CoordCertificateExpiryImminent"], pki.directory)
