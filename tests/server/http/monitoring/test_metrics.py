"""The Prometheus metrics are well formed, documented and correct."""

from __future__ import annotations

import re
from contextlib import closing
from dataclasses import replace
from pathlib import Path

from prometheus_client.parser import text_string_to_metric_families

from coord.app.tls import ServerTls
from coord.model import requests as rq
from coord.node.access import NodeAccess
from coord.node.gateway.auth.audit import Audit
from coord.node.no_host import NoHost
from coord.server.audit_file import AuditFile
from coord.server.http.monitoring.metrics import METRICS, make_exposition
from tests.server.http.conftest import House
from tests.support.node.single import Single, create
from tests.support.tls.pki import Pki, configured, crl

ROOT = Path(__file__).parents[4]
DOCS = ROOT / "docs" / "reference" / "metrics.md"
ALERTS = ROOT / "deploy" / "prometheus" / "alerts.yml"


def samples(single: Single) -> dict[tuple[str, ...], float]:
    """(name, label values…) → value."""
    text = make_exposition(NodeAccess(single.node))().decode()
    return {
        (sample.name, *sample.labels.values()): sample.value
        for family in text_string_to_metric_families(text)
        for sample in family.samples
    }


def test_every_metric_is_exported_and_documented() -> None:
    told = {name for name, *_ in samples(Single())}
    page = DOCS.read_text(encoding="utf-8")

    assert {metric.name for metric in METRICS} <= told
    deprecated = {metric.name for metric in METRICS if metric.help.startswith("Deprecated")}
    for name in told - deprecated | {"coord_peer_reachable", "coord_peer_lag_entries"}:
        assert f"`{name}`" in page, name


def test_every_documented_metric_is_exported(tmp_path: Path) -> None:
    """Metrics without samples count too. ``coord_log_write_seconds`` needs a ``MeasuredLogWriter``,
    which this server lacks.
    """
    rows = re.findall(r"(?m)^\| (`coord_(?!agent_).*?) \|", DOCS.read_text(encoding="utf-8"))
    documented = {
        re.sub(r"_(bucket|count|sum)$", "", name)
        for row in rows
        for name in re.findall(r"`(coord_\w+)`", row)
    }
    node, tls = Single().node, ServerTls(configured(Pki(tmp_path).server()))
    node.settings = replace(node.settings, network_status=lambda: {"tls": tls.status()})
    with closing(AuditFile(tmp_path / "audit.log", 1)) as sink:
        node.gateway.audit = Audit(sink, reads=False)
        text = make_exposition(NodeAccess(node))().decode()
    told = set(re.findall(r"^# HELP (coord_\w+) (?!Deprecated)", text, re.MULTILINE))
    assert documented == told | {"coord_log_write_seconds"}


def test_revoked_certificates_are_counted(tmp_path):
    """An alert compares this number between servers."""
    pki, single = Pki(tmp_path), Single()
    cert_dir = pki.server()
    (cert_dir / "ca.crl").write_bytes(crl(pki, pki.client("eve"), pki.client("mallory")))
    tls = ServerTls(configured(cert_dir))
    single.node.settings = replace(
        single.node.settings, network_status=lambda: {"tls": tls.status()}
    )
    assert samples(single)["coord_tls_revoked_certificates",] == 2


def test_the_use_of_limits_and_of_the_disk_is_reported(monkeypatch):
    process = {
        "usage": {"quota": [90, 100]},
        "open_files": [5, 1_024],
        "volume_bytes": 4_000,
        "headroom_bytes": 300,
    }
    monkeypatch.setattr(NoHost, "process_info", lambda _host: process)
    single = Single()
    single.client()
    told = samples(single)

    assert (told["coord_limit_used", "quota"], told["coord_limit_max", "quota"]) == (90, 100)
    assert told["coord_limit_max", "open_files"] == 1_024
    assert told["coord_limit_used", "sessions"] == 1
    assert (told["coord_disk_size_bytes",], told["coord_disk_headroom_bytes",]) == (4_000, 300)


def test_alert_rules_use_only_documented_metrics() -> None:
    """A rule about a metric that does not exist never fires."""
    page = DOCS.read_text(encoding="utf-8")
    asked = set(re.findall(r"coord_[a-z_]+", ALERTS.read_text(encoding="utf-8")))

    assert asked
    assert not {name for name in asked if f"`{name}`" not in page}


def test_request_entry_and_session_metrics_increase_when_a_new_client_writes() -> None:
    single = Single()
    before = samples(single)
    client = single.client()
    client.call(create("/counted"))
    after = samples(single)

    assert after["coord_requests_total",] > before["coord_requests_total",]
    assert after["coord_applied_entries_total",] > before["coord_applied_entries_total",]
    assert after["coord_sessions",] == before["coord_sessions",] + 1


def test_operations_are_counted_by_kind_and_timed() -> None:
    """Failed requests count too. Only a sample of the requests is timed."""
    single = Single()
    client = single.client()
    for path in ("/a", "/a", "/b"):
        single.pass_ms(100)  # One request a tick is timed.
        client.call(create(path))
    told = samples(single)
    assert told["coord_operations_total", "create"] == 3
    assert told["coord_operation_seconds_count", "create"] == 3
    assert told["coord_operation_seconds_bucket", "+Inf", "create"] == 3
    assert told["coord_proposed_entries_total",] >= 3


def test_a_write_delayed_by_a_stalled_disk_is_counted_as_slow() -> None:
    single = Single()
    client = single.client()
    single.pass_ms(100)
    single.hands.disk_works = False
    client.send(create("/slow"))
    single.pass_ms(900)
    single.hands.disk_works = True
    single.pass_ms(100)
    told = samples(single)
    assert told["coord_slow_operations_total", "create"] == 1
    assert told["coord_operation_seconds_bucket", "0.5", "create"] == 0
    assert told["coord_operation_seconds_bucket", "1.0", "create"] == 1


def test_elections_and_session_changes_are_counted_by_reason() -> None:
    single = Single()
    client = single.client()
    client.call(rq.Close())
    told = samples(single)
    assert told["coord_elections_total", "start"] == 1
    assert told["coord_session_changes_total", "opened"] == 1
    assert told["coord_session_changes_total", "closed"] == 1
    assert told["coord_session_changes_total", "expired"] == 0


def test_coord_ready_drops_to_zero_for_a_failed_readiness_check() -> None:
    single = Single()
    assert samples(single)["coord_ready", "digest"] == 1
    single.node.digests.alarm = True
    told = samples(single)
    assert (told["coord_ready", "digest"], told["coord_digest_alarm",]) == (0, 1)


async def test_the_http_port_serves_metrics_in_the_prometheus_text_format(house: House) -> None:
    text = ""
    for _ in range(2):
        async with house.client.get(house.url("/metrics")) as answer:
            assert answer.headers["Content-Type"].startswith("text/plain; version=")
            text = await answer.text()
    assert "coord_is_leader 1.0" in text
    assert 'coord_http_answers_total{method="GET",status="200"} 1.0' in text
