"""The certificates of ``coord dev --tls``."""

from __future__ import annotations

import ssl

from coord.cli.dev.layout import CLIENT, Layout
from coord_client._network.tls import tls_context


def create(layout: Layout) -> None:
    """Create or renew certificates for all servers and one client. Raises ConfigError."""
    from coord.cli.security.authority import CertificateDirectory
    from coord.tls.authority import Holder

    certificates = CertificateDirectory(layout.certificates_of(CLIENT).parent)
    certificates.open_ca(create=True)
    certificates.ensure(Holder.client(CLIENT))
    for node in layout.nodes:
        certificates.ensure(Holder.server([node.id], []))


def client_context(layout: Layout) -> ssl.SSLContext | None:
    """Return the client's SSL context, or None without --tls or if --set turns client TLS off."""
    settings = dict(setting.split("=", 1) for setting in layout.settings)
    mode = settings.get("tls.clients") or settings.get("tls.mode")
    return tls_context(layout.certificates_of(CLIENT)) if layout.tls and mode != "off" else None
