"""Revocation lists on a server's listeners and peer links."""

from __future__ import annotations

import asyncio

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding

from coord.app.tls import ServerTls
from coord.cli.common.ask import answer_of
from coord.health.diagnosis import diagnose
from coord.health.status_views import NodeView
from coord.model.errors import ConfigError
from coord.model.requests import STATUS
from coord.tls import authority
from coord.tls.failures import HandshakeError
from coord_client._network.tls import tls_context
from tests.support.tls.other_ca import Party, pem
from tests.support.tls.pki import DAY, Pki, configured, crl
from tests.support.tls.serving import HOST, Echo, connect, is_served, listening


@pytest.mark.slow
@pytest.mark.parametrize(("listener", "encoding"), [("client", "PEM"), ("peer", "DER")])
async def test_a_new_crl_disconnects_and_rejects_only_the_revoked_certificates(
    pki, listener, encoding
):
    """The CRL applies even while the server's key file cannot be loaded."""
    cert_dir, stolen, good = pki.server(1), pki.server(2), pki.server(3)
    tls = ServerTls(configured(cert_dir))
    async with listening(tls, listener) as port:
        connections = [await connect(port, stolen), await connect(port, good)]
        for reader, writer in connections:
            writer.write(b"x")
            assert await reader.read(1) == b"x"
        (cert_dir / "ca.crl").write_bytes(crl(pki, stolen, encoding=getattr(Encoding, encoding)))
        (cert_dir / "tls.key").write_text("")
        await tls.reload()
        connections += [await connect(port, stolen), await connect(port, good)]
        assert [await is_served(each) for each in connections] == [False, True, False, True]
    assert tls.status()["failures"][listener] == {"revoked": 1}


async def test_status_reports_a_revoked_client_certificate_and_advises_a_new_one(pki):
    cert_dir, eve = pki.server(), pki.client("eve")
    (cert_dir / "ca.crl").write_bytes(crl(pki, eve))
    async with listening(ServerTls(configured(cert_dir)), "client") as port:
        answer = await answer_of(f"{HOST}:{port}", STATUS, 60, tls=tls_context(eve))
    found = diagnose([NodeView.of(answer)])

    (reason,) = found.reasons
    assert reason.count(HOST) == 1
    assert "our certificate: it has been revoked" in reason
    assert "coord certs issue" in " ".join(found.advice)
    assert "start" not in " ".join(found.advice)


async def test_a_revoked_peer_is_disconnected_and_reconnecting_to_it_fails(pki):
    """There is no fallback to plaintext. The revoked server reports the error, and refuses to
    restart.
    """
    cert_dirs = pki.server(1), pki.server(2)
    one, two = (ServerTls(configured(cert_dirs[n - 1], n, mode="optional")) for n in (1, 2))
    async with listening(two, "peer") as port:
        reader = asyncio.StreamReader()
        await one.peers().connect(asyncio.StreamReaderProtocol(reader), HOST, port, 2)
        for cert_dir, tls in zip(cert_dirs, (one, two), strict=True):
            (cert_dir / "ca.crl").write_bytes(crl(pki, cert_dirs[1]))
            await tls.reload()
        assert await reader.read() == b""
        with pytest.raises(HandshakeError, match="CN=server-2 has been revoked"):
            await one.peers().connect(Echo(), HOST, port, 2)
    assert "has been revoked" in two.status()["reload_error"]
    with pytest.raises(ConfigError, match="has been revoked"):
        ServerTls(configured(cert_dirs[1], 2))


def _ca(subject, key, issuer, issuer_key, now):
    return (
        x509.CertificateBuilder(issuer, subject, key.public_key(), 7, now - DAY, now + 99 * DAY)
        .add_extension(x509.BasicConstraints(True, None), critical=True)
        .sign(issuer_key, hashes.SHA256())
    )


async def test_an_expired_crl_still_revokes_an_intermediate_ca(pki):
    """The server knows this CA only from the client's chain."""
    keys = [ec.generate_private_key(ec.SECP256R1()) for _ in range(2)]
    names = [x509.Name.from_rfc4514_string(f"CN={name}") for name in ("root", "middle")]
    root = _ca(names[0], keys[0], names[0], keys[0], pki.now)
    middle = Pki(pki.directory)
    middle.ca = authority.Identity(_ca(names[1], keys[1], names[0], keys[0], pki.now), keys[1])
    cert_dir, alice = pki.server(), pki.client(signer=middle)
    with (alice / "tls.crt").open("ab") as chain, (cert_dir / "ca.crt").open("ab") as trusted:
        chain.write(middle.ca.certificate_pem())
        trusted.write(root.public_bytes(Encoding.PEM))
    entry = x509.RevokedCertificateBuilder(7, pki.now - 3 * DAY).build()
    made = x509.CertificateRevocationListBuilder(names[0], pki.now - 2 * DAY, pki.now - DAY)
    made = made.add_revoked_certificate(entry).sign(keys[0], hashes.SHA256())
    tls = ServerTls(configured(cert_dir))
    async with listening(tls, "client") as port:
        assert await is_served(await connect(port, alice))
        (cert_dir / "ca.crl").write_bytes(made.public_bytes(Encoding.PEM))
        await tls.reload()
        assert not await is_served(await connect(port, alice))
        assert await is_served(await connect(port, pki.client("bob")))


async def test_a_client_is_rejected_if_a_ca_above_its_trusted_ca_is_revoked(pki):
    """The verified chain ends at the first CA in ca.crt, so the CAs above it need a
    separate check.
    """
    root, upper, lower = map(Party, ("root", "upper", "lower"))
    cert_dir, alice = pki.server(), pki.directory / "alice"
    lower.client(alice, pki)
    cas = pki.ca.certificate, root.certify(root), root.certify(upper, 7), upper.certify(lower)
    (cert_dir / "ca.crt").write_bytes(pem(*cas))
    tls = ServerTls(configured(cert_dir))
    async with listening(tls, "client") as port:
        assert await is_served(await connect(port, alice))
        (cert_dir / "ca.crl").write_bytes(pem(root.crl(7)))
        await tls.reload()
        assert not await is_served(await connect(port, alice))


@pytest.mark.slow
async def test_a_faulty_crl_file_keeps_the_previous_crls_on_reload_and_fails_at_startup(
    pki, tmp_path
):
    file, good = tmp_path / "lists.pem", crl(pki, pki.client())
    other = Pki(pki.directory)
    file.write_bytes(b"\xef\xbb\xbf# lists\r\n" + (crl(other) + good).replace(b"\n", b"\r\n"))
    config = configured(pki.server(), crl=str(file))
    tls = ServerTls(config)
    other.ca = pki.ca._replace(key=other.ca.key)
    for data, problem in (
        (b"", "no revocation list"),
        (good + good[:-40], "incomplete"),
        (good[:40] + good[48:], "damaged"),
        (crl(other), "did not sign"),
        (None, "cannot read"),
    ):
        file.unlink() if data is None else file.write_bytes(data)
        await tls.reload()
        assert problem in tls.status()["reload_error"]
        assert tls.status()["revoked"] == 1
        with pytest.raises(ConfigError, match=problem):
            ServerTls(config)
