"""A server's log warns before its certificate expires."""

from __future__ import annotations

from types import SimpleNamespace

from coord.app import tls as module
from tests.support.tls.pki import configured


async def test_a_fresh_certificate_for_one_day_needs_no_renewal(pki, caplog):
    await module.ServerTls(configured(pki.server(days=1))).reload()
    assert "needs renewal" not in caplog.text


async def test_the_warning_is_logged_once_a_day(pki, caplog, monkeypatch):
    """Only `coord status` and `coord doctor` used to tell."""
    tls = module.ServerTls(configured(pki.server(days=730)))
    expires_s = tls.status()["expires_ms"] / 1_000

    async def logged(days_left):
        now_s = expires_s - days_left * 86_400
        monkeypatch.setattr(module, "time", SimpleNamespace(time=lambda: now_s))
        caplog.clear()
        await tls.reload()
        return [
            it.cause.partition(" on ")[0] for it in caplog.records if it.name == module.log.name
        ]

    assert await logged(15) == []
    assert await logged(13) == ["its certificate expires"]
    assert await logged(12.5) == []
    assert await logged(11.9) == ["its certificate expires"]
    assert await logged(-1) == ["its certificate expired"]
