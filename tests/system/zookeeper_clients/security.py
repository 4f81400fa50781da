"""The ways to secure the servers, and what each client then needs to connect."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path
from typing import Any, Final

from coord.tls.authority import Holder
from coord_client import connect, tls_context
from tests.support.cluster.processes import READY_WITHIN_S
from tests.support.tls.pki import Pki
from tests.support.zookeeper.ensembles import NODES, SUPER_PASSWORD, digest_id

OPEN: Final = "open"
LOGIN: Final = "login"
TLS_AND_LOGIN: Final = "tls+login"

USER: Final = "app"
PASSWORD: Final = "secret"

NETTY_JARS: Final = ("netty-codec", "netty-resolver", "netty-transport-native-unix-common")
"""The Java client needs these for TLS, and the manifest of Debian's jar leaves them out."""


class Security:
    """Settings for one of these modes. The servers refuse a client that does not use them.

    The client's certificate belongs to no user, so it does not replace the login.
    """

    def __init__(self, mode: str, directory: Path) -> None:
        self.is_open = mode == OPEN
        self.server_settings: dict[str, str] = {}
        self.kazoo_options: dict[str, Any] = {}
        self.java_flags: list[str] = []
        self.worker_environment = dict(os.environ)
        self._certificates: Path | None = None
        if not self.is_open:
            self._require_login(directory / "jaas.conf")
        if mode == TLS_AND_LOGIN:
            self._require_tls(Pki(directory))

    def _require_login(self, jaas: Path) -> None:
        self.server_settings["COORD_AUTH_REQUIRED"] = "true"
        sasl = {"mechanism": "DIGEST-MD5", "username": USER, "password": PASSWORD}
        self.kazoo_options["sasl_options"] = sasl
        jaas.write_text(
            "Client { org.apache.zookeeper.server.auth.DigestLoginModule required"
            f' username="{USER}" password="{PASSWORD}"; }};',
            encoding="ascii",
        )
        self.java_flags.append(f"-Djava.security.auth.login.config={jaas}")
        self.worker_environment["LAB_LOGIN"] = f"{USER}:{PASSWORD}"
        self.worker_environment["LAB_EVE"] = digest_id("eve", "pass")

    def _require_tls(self, pki: Pki) -> None:
        self.server_settings["COORD_TLS_DIR"] = str(pki.write("servers", Holder.server(NODES, [])))
        self._certificates = pki.client("client")
        ca, certificate, key, both = (
            self._certificates / name for name in ("ca.crt", "tls.crt", "tls.key", "tls.pem")
        )
        both.write_bytes(key.read_bytes() + certificate.read_bytes())
        self.kazoo_options |= {"use_ssl": True, "ca": ca, "certfile": certificate, "keyfile": key}
        self.java_flags += [
            "-Dzookeeper.client.secure=true",
            "-Dzookeeper.clientCnxnSocket=org.apache.zookeeper.ClientCnxnSocketNetty",
            f"-Dzookeeper.ssl.keyStore.location={both}",
            f"-Dzookeeper.ssl.trustStore.location={ca}",
            "-Dzookeeper.ssl.trustStore.type=PEM",
        ]
        self.worker_environment["LAB_TLS_DIR"] = str(self._certificates)

    async def add_user(self, hosts: str) -> None:
        """Create the clients' user, whom only ACLs limit, as on ZooKeeper."""
        tls = tls_context(self._certificates) if self._certificates else None
        superuser = [("digest", f"super:{SUPER_PASSWORD}")]
        async with (
            asyncio.timeout(READY_WITHIN_S),
            connect(hosts, tls=tls, auth=superuser) as client,
        ):
            await client.admin.add_role(USER)
            await client.admin.grant(USER, "write-acl", "/")
            await client.admin.add_user(USER, password=PASSWORD, roles=[USER], sasl=True)
