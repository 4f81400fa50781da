"""A server's log warns before its certificate expires."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from coord.app import tls as module
from coord.tls.authority import Holder, Identity, issue
from tests.support.tls.other_ca import Party, pem
from tests.support.tls.pki import DAY, configured


async def test_a_fresh_certificate_for_one_day_needs_no_renewal(pki, caplog):
    await module.ServerTls(configured(pki.server(days=1))).reload()
    assert "needs renewal" not in caplog.text


async def test_the_expiry_warning_is_logged_once_a_day(pki, caplog, monkeypatch):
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


@pytest.mark.parametrize(("intermediate_days", "days_left"), [(5, 5), (50, 30)])
def test_an_expired_ca_that_no_handshake_needs_is_ignored(pki, intermediate_days, days_left):
    """Otherwise a server with an expired cross-signature would be reported as closed to new
    clients.
    """
    former, root, middle = Party("former"), Party("root"), Party("middle")
    intermediate = root.certify(middle, days=intermediate_days)
    own = issue(Identity(intermediate, middle.key), Holder.server([1], []), pki.now, 30 * DAY)
    expired = former.certify(root, days=-0.5), former.certify(former, days=-0.5)
    directory = pki.server()
    (directory / "ca.crt").write_bytes(pem(expired[1], root.certify(root, days=100)))
    (directory / "tls.crt").write_bytes(pem(own.certificate, intermediate, *expired))
    (directory / "tls.key").write_bytes(own.key_pem())

    status = module.ServerTls(configured(directory)).status()
    days = [
        (status[it] / 1_000 - pki.now.timestamp()) / 86_400
        for it in ("expires_ms", "ca_expires_ms")
    ]
    assert days == pytest.approx([days_left, 100], abs=0.1)
