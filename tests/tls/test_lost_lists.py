"""Revocations stay in force after their CRL file is lost, until their CA withdraws them."""

from __future__ import annotations

import pytest
from cryptography import x509

from coord.app.tls import ServerTls
from coord.model.errors import ConfigError
from coord.store.datadir.files import REVOKED_FILE
from coord.tls import authority, revocation
from tests.support.tls.other_ca import Party, pem
from tests.support.tls.pki import DAY, Pki, configured, crl
from tests.support.tls.serving import connect, is_served, listening


class Server:
    """A server whose files a test changes. It always trusts its own CA."""

    def __init__(self, pki):
        self.pki, self.directory = pki, pki.server()
        self.tls = ServerTls(configured(self.directory))

    async def install(self, lists, *cas):
        """Write ca.crl, or remove it if ``lists`` is None, and trust ``cas``."""
        (self.directory / "ca.crt").write_bytes(pem(self.pki.ca.certificate, *cas))
        file = self.directory / "ca.crl"
        file.unlink() if lists is None else file.write_bytes(lists)
        await self.tls.reload()

    async def admits(self, *names):
        """Which of the clients are served. A restart must not change that, or the status."""
        found = []
        for tls in (self.tls, ServerTls(configured(self.directory))):
            async with listening(tls, "client") as port:
                cert_dirs = [self.pki.directory / name for name in names]
                served = [it.name for it in cert_dirs if await is_served(await connect(port, it))]
            found.append((served, {**tls.status(), "failures": None}))
        assert found[0] == found[1]
        return found[0][0]

    @property
    def warnings(self):
        return " ".join(self.tls.status()["revocation_warnings"])


@pytest.fixture
def server(pki):
    """A server without CRLs."""
    return Server(pki)


@pytest.mark.slow
@pytest.mark.parametrize("loss", ["removed", "older", "other CA", "outdated directory"])
async def test_a_revocation_missing_from_ca_crl_stays_in_force_with_a_warning(pki, server, loss):
    """Copying the server's saved CRLs to ca.crl, as the warning advises, clears the warning."""
    eve, old, _ = pki.client("eve"), pki.client("old"), pki.client("bob")
    other, older = Pki(pki.directory / "other"), crl(pki, old)
    await server.install(crl(pki, old, eve))
    replacement = {
        "removed": None,
        "older": older,
        "other CA": crl(other, other.client()),
        "outdated directory": pem(authority.revoke(pki.ca, [], {1}, pki.now + DAY)),
    }
    await server.install(replacement[loss], other.ca.certificate)
    assert await server.admits("eve", "old", "bob") == ["bob"]
    assert f"ca.crl lacks {1 if loss == 'older' else 2} earlier revocation" in server.warnings

    await server.install((server.directory / REVOKED_FILE).read_bytes(), other.ca.certificate)
    assert await server.admits("eve", "old", "bob") == ["bob"]
    assert not server.warnings


@pytest.mark.slow
@pytest.mark.parametrize("has_key_ids", [True, False])
@pytest.mark.parametrize("name", ["old", "new"])
async def test_revocations_stay_with_their_ca_when_it_is_replaced_or_rekeyed(
    pki, server, name, has_key_ids
):
    """The new CA reuses serial numbers. If it has the same name, the old CRL must not prevent a
    restart.
    """
    old, new = Party("old"), Party(name)
    roots = old.certify(old), new.certify(new)
    old.client(pki.directory / "eve", pki, 5)
    new.client(pki.directory / "bob", pki, 5)
    new.client(pki.directory / "mallory", pki, 6)
    # Only the lists vary: OpenSSL needs identifiers in certificates to choose between two keys.
    old.has_key_ids = new.has_key_ids = has_key_ids
    await server.install(pem(old.crl(5, age_days=2)), roots[0])

    await server.install(pem(new.crl(6)), *roots)
    assert await server.admits("eve", "bob", "mallory") == ["bob"]
    assert "lacks 1 earlier revocation" in server.warnings

    for lists in pem(old.crl(5), new.crl(6)), pem(new.crl(6)):
        await server.install(lists, roots[1])
        assert await server.admits("bob", "mallory") == ["bob"]
        assert not server.warnings

    await server.install(pem(new.crl(6)), roots[0])
    assert await server.admits("eve") == []


async def test_a_rekeyed_ca_can_revoke_certificates_that_its_old_key_issued(pki, server):
    """`openssl ca` does so when it keeps its database."""
    old, new = Party("ca"), Party("ca")
    old.client(pki.directory / "eve", pki, 5)
    await server.install(pem(new.crl(5, age_days=0)), old.certify(old), new.certify(new))
    assert await server.admits("eve") == []


async def test_a_crl_with_a_trusted_issuer_name_but_an_unknown_key_causes_a_warning(pki, server):
    """It may be left over from before the CA was re-keyed, or belong to another CA."""
    old, new = Party("ca"), Party("ca")
    await server.install(pem(old.crl(5)), new.certify(new))
    assert "CN=ca did not sign" in server.warnings
    await server.install(pem(new.crl()), new.certify(new))
    assert not server.warnings


@pytest.mark.slow
async def test_only_a_later_crl_of_the_same_scope_withdraws_a_revocation(pki, server, caplog):
    """CAs drop expired certificates in the same way, which must not cause a lasting warning."""
    ca = Party("ca")
    root = ca.certify(ca)
    ca.client(pki.directory / "eve", pki, 5)
    ca.client(pki.directory / "bob", pki, 6)
    await server.install(pem(ca.crl(5, age_days=3)), root)

    released = (6, x509.CRLReason(x509.ReasonFlags.remove_from_crl))
    for lists in ca.crl(age_days=4), ca.crl(released, extension=x509.DeltaCRLIndicator(1)):
        await server.install(pem(lists), root)
        assert await server.admits("eve", "bob") == ["bob"]

    await server.install(pem(ca.crl()), root)
    assert await server.admits("eve") == ["eve"]
    assert not server.warnings
    assert "drops earlier revocations" in caplog.text


@pytest.mark.slow
async def test_an_indirect_crl_revokes_certificates_of_another_ca(pki, server):
    """The issuer in one entry also applies to those that follow."""
    ca, publisher = Party("ca"), Party("publisher")
    for serial, name in enumerate(("bob", "eve", "mallory"), 1):
        ca.client(pki.directory / name, pki, serial)
    indirect = x509.IssuingDistributionPoint(None, None, False, False, None, True, False)
    issuer = x509.CertificateIssuer([x509.DirectoryName(ca.name)])
    await server.install(pem(publisher.crl(1, (2, issuer), 3, extension=indirect)), ca.certify(ca))
    assert await server.admits("bob", "eve", "mallory") == ["bob"]


@pytest.mark.slow
async def test_revoked_digest_depends_only_on_the_revoked_entries(pki, server):
    """`coord status` compares it between servers."""
    ca = Party("ca")
    await server.install(pem(ca.crl()), ca.certify(ca))

    def digest(*lists):
        (server.directory / "ca.crl").write_bytes(pem(*lists))
        return ServerTls(configured(server.directory)).status()["revoked_digest"]

    assert digest(ca.crl(1, 2)) == digest(ca.crl(2, age_days=2), ca.crl(2, 1))
    assert digest(ca.crl(1, 2)) != digest(ca.crl(1, 3))


async def test_errors_in_saving_or_loading_the_servers_copy_of_the_crls_are_reported(pki, server):
    """A failed save delays no revocation and is retried. A damaged copy prevents startup."""
    copy = server.directory / REVOKED_FILE
    copy.mkdir()
    await server.install(crl(pki, pki.client("eve")))
    assert server.tls.status()["revoked"] == 1
    assert "cannot save" in server.warnings

    copy.rmdir()
    await server.tls.reload()
    assert not server.warnings
    copy.write_bytes(copy.read_bytes()[:100])
    with pytest.raises(ConfigError, match=f"{REVOKED_FILE} is damaged"):
        ServerTls(configured(server.directory))


async def test_handshakes_do_not_check_a_crls_signature_again(pki, server, monkeypatch):
    """With 100,000 entries, each client with a reused serial number would block the loop
    for 50 ms.
    """
    old, new = Party("ca"), Party("ca")
    new.client(pki.directory / "bob", pki, 5)
    await server.install(pem(old.crl(5, age_days=2)), old.certify(old), new.certify(new))
    async with listening(server.tls, "client") as port:
        assert await is_served(await connect(port, pki.directory / "bob"))
        monkeypatch.setattr(revocation, "has_signed", lambda *_: True)
        assert await is_served(await connect(port, pki.directory / "bob"))


async def test_the_startup_error_for_a_damaged_crl_points_to_the_saved_copy(pki, server):
    """The operator can start the server with that copy."""
    await server.install(crl(pki, pki.client("eve")))
    (server.directory / "ca.crl").write_text("junk")
    with pytest.raises(ConfigError, match=f"last good lists are in .*{REVOKED_FILE}"):
        ServerTls(configured(server.directory))
