"""The client reaches servers whatever curve their certificate or key exchange uses."""

from __future__ import annotations

import ssl
from contextlib import suppress
from datetime import UTC, datetime

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from coord_client import tls_context


def self_signed(path, curve):
    """Write a certificate for the name zk, and its key."""
    key = ec.generate_private_key(curve)
    name = x509.Name.from_rfc4514_string("CN=zk")
    validity = datetime(2020, 1, 1, tzinfo=UTC), datetime(2120, 1, 1, tzinfo=UTC)
    certificate = (
        x509.CertificateBuilder(name, name, key.public_key(), 1, *validity)
        .add_extension(x509.SubjectAlternativeName([x509.DNSName("zk")]), critical=False)
        .sign(key, hashes.SHA384())
    )
    pem, plain = serialization.Encoding.PEM, serialization.NoEncryption()
    private = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, plain)
    path.write_bytes(certificate.public_bytes(pem) + private)
    return path


@pytest.mark.parametrize("version", ["TLSv1.2", "TLSv1.3"])
@pytest.mark.parametrize(
    "curve", [ec.SECP256R1(), ec.SECP384R1(), ec.SECP521R1()], ids=lambda it: it.name
)
def test_the_handshake_succeeds_with_a_server_that_supports_only_one_curve(
    tmp_path, version, curve
):
    """In TLS 1.2, the curves that the client offers also restrict the server's certificate."""
    identity = self_signed(tmp_path / "tls.pem", curve)
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain(identity)
    server.maximum_version = ssl.TLSVersion[version.replace(".", "_")]
    server.set_ecdh_curve(curve.name.replace("secp256r1", "prime256v1"))
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = tls_context(ca=identity).wrap_bio(down, up, server_hostname="zk")

    for end in (client, server.wrap_bio(up, down, server_side=True)) * 4:
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()

    assert client.version() == version
