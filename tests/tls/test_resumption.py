"""A client that offers an earlier TLS session is verified like any other."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl

import pytest

from coord.app.tls import ServerTls
from coord.tls.stream import TlsStream
from coord_client._network.tls import tls_context
from tests.support.tls.pki import configured, crl
from tests.support.tls.serving import HOST, connect, is_served, listening


class Who(asyncio.Protocol):
    """Answers with the client's subject."""

    def connection_made(self, transport):
        self.data_received = lambda _: transport.write(transport.get_extra_info("subject").encode())


def visit(port, context, session):
    """The subject that the server sees, or None if it refuses; and the session to offer next."""
    with (
        contextlib.suppress(ConnectionError, ssl.SSLError),
        socket.create_connection((HOST, port), 60) as raw,
        context.wrap_socket(raw, server_hostname=HOST, session=session) as link,
    ):
        link.sendall(b"?")
        if subject := link.recv(100):
            assert not link.session_reused
            session = link.session
            link.unwrap()  # OpenSSL forgets the session of a connection that ends abruptly.
            return subject.decode(), session
    return None, None


@pytest.mark.slow
@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
@pytest.mark.parametrize(
    ("listener", "auth"),
    [("client", "required"), ("client", "optional"), ("http", "required"), ("peer", "required")],
)
async def test_a_client_that_offers_a_tls_session_keeps_its_identity_until_revoked(
    pki, listener, auth, version
):
    """A resumed TLS 1.2 connection would have no identity, and would be accepted after a
    revocation.
    """
    cert_dir, holder = pki.server(1), pki.server(2)
    tls = ServerTls(configured(cert_dir, client_auth=auth))
    context = tls_context(holder)
    context.maximum_version = version
    async with listening(tls, listener, Who) as port:
        sessions = [None]
        for _ in range(4):
            subject, session = await asyncio.to_thread(visit, port, context, sessions[-1])
            assert subject == "CN=server-2"
            sessions.append(session)
        (cert_dir / "ca.crl").write_bytes(crl(pki, holder))
        await tls.reload()
        for session in sessions:
            assert await asyncio.to_thread(visit, port, context, session) == (None, None)
    assert tls.status()["failures"][listener] == {"revoked": len(sessions)}


async def test_a_handshake_without_a_verified_chain_is_refused(pki, monkeypatch):
    """If OpenSSL ever resumes a session despite the settings, its client must be rejected."""
    monkeypatch.setattr(TlsStream, "verified_chain", lambda _: [])
    tls = ServerTls(configured(pki.server()))
    async with listening(tls, "client") as port:
        assert not await is_served(await connect(port, pki.client()))
    assert tls.status()["failures"]["client"] == {"no_certificate": 1}


async def test_a_session_is_not_resumed_if_a_reload_happens_in_the_middle_of_the_client_hello(pki):
    """The whole ClientHello must reach the second TLS context, which the reload has replaced."""
    cert_dir = pki.server()
    tls, context = ServerTls(configured(cert_dir)), tls_context(pki.client())
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    async with listening(tls, "client", Who) as port:
        _, session = await asyncio.to_thread(visit, port, context, None)
        incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        link = context.wrap_bio(incoming, outgoing, server_hostname=HOST, session=session)
        with pytest.raises(ssl.SSLWantReadError):
            link.do_handshake()
        reader, writer = await asyncio.open_connection(HOST, port)
        writer.write(outgoing.read(20))
        await asyncio.to_thread(visit, port, context, None)  # The server reads that part.
        pki.server()
        await tls.reload()
        while not link.version():
            writer.write(outgoing.read())
            incoming.write(await reader.read(65_536) or b"the server left")
            with contextlib.suppress(ssl.SSLWantReadError):
                link.do_handshake()
        assert not link.session_reused
        assert "CN=alice" in {
            it.info["subject"] for it in tls.acceptors["client"].certified if not it.is_closing()
        }
        writer.transport.abort()
