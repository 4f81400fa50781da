"""A TLS connection that breaks during a request is not a failure of the server."""

from __future__ import annotations

import asyncio
import logging
import os
import socket
import ssl

import pytest

from coord.server.http.app import HttpServer
from coord.server.http.context.calls import Call
from coord.tls.acceptor import Acceptor
from tests.support.node.single import Single
from tests.support.tls.pki import Pki


@pytest.mark.uncompiled
async def test_a_bad_tls_record_in_a_body_logs_no_error(tmp_path, monkeypatch, caplog):
    files = Pki(tmp_path).server()
    ours = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    ours.load_cert_chain(files / "tls.crt", files / "tls.key")
    theirs = ssl.create_default_context(cafile=files / "ca.crt")
    theirs.check_hostname = False
    acceptor = Acceptor("http", lambda: (ours, ours), lambda _: {}, allow_plaintext=False)
    began, ended, read = asyncio.Event(), asyncio.Event(), Call._read

    async def observed(call):
        began.set()
        try:
            return await read(call)
        finally:
            ended.set()

    monkeypatch.setattr(Call, "_read", observed)
    server = HttpServer(Single().node)
    with socket.create_server(("127.0.0.1", 0)) as sock:
        await server.start(sock, acceptor.wrap)
        async with asyncio.timeout(30):
            _, writer = await asyncio.open_connection(*sock.getsockname(), ssl=theirs)
            writer.write(
                b"POST /v1/nodes/x HTTP/1.1\r\nHost: 127.0.0.1\r\n"
                b"Content-Type: application/json\r\nContent-Length: 100\r\n\r\n"
            )
            await began.wait()
            os.write(writer.get_extra_info("socket").fileno(), b"\x17\x03\x03\x00\x20" + bytes(32))
            await ended.wait()
        writer.transport.abort()
        await server.stop()
    assert [it.exc_info for it in caplog.records if it.levelno >= logging.ERROR] == []
