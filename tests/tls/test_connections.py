"""Handshakes and traffic between the client's and the server's TLS, over loopback sockets."""

from __future__ import annotations

import asyncio
import contextlib
import random
import ssl

import pytest

from coord.app.tls import ServerTls
from coord.tls import acceptor as accepting
from coord.tls.stream import dial
from coord_client._network import tls as client_tls
from coord_client._network.hosts import Host
from coord_client._network.tls import tls_context
from coord_client._network.transport import Link, TcpDialer
from tests.support.polling import until
from tests.support.tls.pki import Pki, configured

HOST = "127.0.0.1"


class Echo(asyncio.Protocol):
    """Answers "who" with the client's subject, and anything else with itself."""

    def connection_made(self, transport):
        self.transport = transport

    def data_received(self, data):
        subject = self.transport.get_extra_info("subject")
        self.transport.write(repr(subject).encode() if data == b"who" else data)


class Caller:
    """One connection of the client library's transport."""

    def __init__(self):
        self.link = Link(self)
        self.events = asyncio.Queue()

    def received(self, _link, data):
        self.events.put_nowait(data)

    def link_lost(self, _link, why):
        self.events.put_nowait(why)

    def flush_soon(self):
        pass

    async def ask(self, data=b"who"):
        self.link.write(data)
        return await self.events.get()


class Served:
    """An echo server behind a server's client acceptor."""

    def __init__(self, tls, port):
        self.tls, self.port, self.callers = tls, port, []
        self.acceptor = tls.acceptors["client"]

    async def connect(self, context):
        self.callers.append(Caller())
        await TcpDialer(context)(Host(HOST, self.port), self.callers[-1].link)
        return self.callers[-1]

    async def outcome(self, context, data=b"who"):
        """The reply, or the client's reason for having none."""
        try:
            return await (await self.connect(context)).ask(data)
        except OSError as error:
            return str(error)

    async def causes(self):
        await until(lambda: self.acceptor.failures.counts)
        return dict(self.acceptor.failures.counts)


@contextlib.asynccontextmanager
async def serving(directory, *run, **settings):
    """An echo server with the certificate in ``directory``. ``run`` takes the handshake steps."""
    tls = ServerTls(configured(directory, **settings))
    factory = tls.acceptors["client"].wrap(Echo, *run)
    async with await asyncio.get_running_loop().create_server(factory, HOST, 0) as server:
        served = Served(tls, server.sockets[0].getsockname()[1])
        yield served
        for caller in served.callers:
            caller.link.abort("done")
        tls.drop_pending()
        for _ in range(10):  # Both ends close their sockets in later iterations.
            await asyncio.sleep(0)


@pytest.mark.slow
async def test_a_large_upload_succeeds_while_the_servers_handshake_step_is_delayed(pki):
    """If the server kept reading meanwhile, it would drop the connection at HANDSHAKE_BYTES_MAX."""
    data = random.randbytes(4 * accepting.HANDSHAKE_BYTES_MAX)
    later = asyncio.get_running_loop().call_later

    async with serving(pki.server(), lambda steps: later(0.2, list, steps)) as served:
        caller = await served.connect(tls_context(pki.client()))
        echoed = await caller.ask(data)
        while isinstance(echoed, bytes) and len(echoed) < len(data):
            echoed += await caller.events.get()

    assert echoed == data


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["close", "abort"])
async def test_eof_received_is_called_when_the_client_closes_or_aborts(pki, monkeypatch, ending):
    """A takeover period starts at that moment, and a client that crashes sends no close_notify."""
    ended = []
    monkeypatch.setattr(Echo, "eof_received", lambda _: ended.append(True))
    async with serving(pki.server()) as served:
        stream, caller = await dial(HOST, served.port, tls_context(pki.client()), HOST), Caller()
        stream.attach(caller.link)
        assert await caller.ask(b"x") == b"x"
        assert not ended
        getattr(stream, ending)()
        await until(lambda: ended)


async def test_the_client_reports_that_it_connected_to_an_http_port():
    """The HTTP reply would otherwise be read as a frame of a gigabyte."""
    caller = Caller()
    caller.link.data_received(b"HTTP/1.0 400 Bad Request\r\n")
    assert "this is an HTTP port" in await caller.events.get()


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
async def test_large_messages_are_delivered_and_the_server_sees_the_clients_subject(pki, version):
    """The test enables the strict verification that Python 3.13 uses by default."""
    context = tls_context(pki.client())
    context.maximum_version = version
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    data = random.Random(1).randbytes(3_000_000)
    async with serving(pki.server()) as served:
        caller = await served.connect(context)
        assert await caller.ask() == b"'CN=alice'"
        echoed = await caller.ask(data)
        while len(echoed) < len(data):
            echoed += await caller.events.get()
    assert echoed == data


@pytest.mark.slow
@pytest.mark.parametrize(
    ("client", "said", "cause"),
    [
        (lambda pki: pki.client(age_days=40), "rejected our certificate: expired", "expired"),
        (lambda pki: pki.client(signer=Pki(None)), "our certificate: unknown CA", "unknown_ca"),
        (lambda pki: Pki(pki.directory).client(), "signed by an unknown CA", "unknown_ca"),
    ],
)
async def test_client_and_server_both_report_why_a_certificate_was_rejected(
    pki, client, said, cause
):
    """This needs the TLS alert to reach the other end, which asyncio's TLS transport does not
    ensure.
    """
    async with serving(pki.server()) as served:
        assert said in await served.outcome(tls_context(client(pki)))
        assert await served.causes() == {cause: 1}


async def test_client_and_server_both_report_a_wrong_host_name(pki):
    """The client's message includes the name that it used."""
    async with serving(pki.server()) as served:
        with pytest.raises(OSError, match=r"wrong name.*b\.example"):
            await dial(HOST, served.port, tls_context(pki.client()), "b.example")
        assert await served.causes() == {"wrong_name": 1}


async def test_a_client_without_a_certificate_is_rejected(pki):
    """Its request, sent before the server's rejection, never reaches the application."""
    directory = pki.server()
    async with serving(directory) as served:
        said = await served.outcome(tls_context(ca=directory / "ca.crt"))
        assert "requires a client certificate" in said
        assert await served.causes() == {"no_certificate": 1}


async def test_plaintext_on_a_tls_port_is_rejected_with_a_reason_and_logged_once(pki, caplog):
    async with serving(pki.server()) as served:
        for _ in range(3):
            assert "the server requires TLS" in await served.outcome(None, b"\x89CORD\r\n\x01")
        assert await served.causes() == {"plaintext": 3}
    assert caplog.text.count("sent plaintext to a TLS port") == 1


async def test_optional_tls_serves_both_and_counts_plaintext(pki):
    """The count tells an operator when a migration is complete."""
    directory = pki.server()
    async with serving(directory, mode="optional", client_auth="optional") as served:
        assert await served.outcome(None) == b"None"
        assert await served.outcome(tls_context(ca=directory / "ca.crt")) == b"''"
        assert await served.outcome(tls_context(pki.client())) == b"'CN=alice'"
        assert served.tls.status()["plaintext"]["client"] == 1
        served.callers[0].link.abort("done")
        await until(lambda: not served.tls.status()["plaintext"]["client"])


async def test_reload_keeps_connections_and_survives_bad_files(pki, monkeypatch):
    """A half-finished renewal is reported; a new CA then replaces the old at both ends."""
    monkeypatch.setattr(client_tls, "CHECK_INTERVAL_S", 0)
    context, stale = tls_context(pki.client()), tls_context(pki.client("bob"))
    other = Pki(pki.directory)
    async with serving(pki.server()) as served:
        opened = await served.connect(context)
        for name in ("server-1", "alice"):
            (pki.directory / name / "tls.key").write_bytes(other.ca.key_pem())
        await served.tls.reload()
        assert "is not the key of" in served.tls.status()["reload_error"]
        assert await served.outcome(context) == b"'CN=alice'"

        before = served.tls.status()["expires_ms"]
        other.server(days=60)
        other.client()
        await served.tls.reload()
        assert served.tls.status()["reload_error"] == ""
        assert round((served.tls.status()["expires_ms"] - before) / 86_400_000) == 30
        assert await served.outcome(context) == b"'CN=alice'"
        assert "unknown CA" in await served.outcome(stale)
        assert await opened.ask() == b"'CN=alice'"


@pytest.mark.slow
async def test_each_event_loop_iteration_starts_at_most_one_handshake(pki):
    """A burst of handshakes must not block other work."""
    context, loop = tls_context(pki.client()), asyncio.get_running_loop()
    iteration, started_in = [0], []

    def count():
        iteration[0] += 1
        if len(started_in) < 20:
            loop.call_soon(count)

    async with serving(pki.server()) as served:
        current = served.acceptor.contexts
        served.acceptor.contexts = lambda: started_in.append(iteration[0]) or current()
        count()
        dials = [dial(HOST, served.port, context, HOST) for _ in range(20)]
        for stream in await asyncio.gather(*dials):
            stream.abort()
    assert len(set(started_in)) == 20


async def test_the_oldest_connection_without_a_handshake_is_closed_at_the_pending_limit(pki):
    """Otherwise idle connections could lock out real clients."""
    async with serving(pki.server()) as served:
        served.acceptor.pending_max = lambda: 2
        silent = [await served.connect(None) for _ in range(2)]
        assert await served.outcome(tls_context(pki.client())) == b"'CN=alice'"
        assert "connection" in await silent[0].events.get()
        assert silent[1].events.empty()


async def test_close_notify_takes_effect_only_after_paused_reading_resumes(pki):
    """A client may end its session and disconnect while the server has postponed its requests."""
    seen = asyncio.Queue()

    class Busy(Echo):
        def data_received(self, data):
            self.transport.pause_reading()
            seen.put_nowait(self.transport)

        def connection_lost(self, exc):
            seen.put_nowait("closed")

    tls = ServerTls(configured(pki.server()))
    factory = tls.acceptors["client"].wrap(Busy)
    async with await asyncio.get_running_loop().create_server(factory, HOST, 0) as server:
        caller = await Served(tls, server.sockets[0].getsockname()[1]).connect(
            tls_context(pki.client())
        )
        caller.link.write(b"last request")
        caller.link._transport.close()
        transport = await seen.get()

        assert not transport.is_closing()
        transport.resume_reading()
        assert await seen.get() == "closed"
