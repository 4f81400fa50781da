"""Passes a backup from the pod that can read it to the first server.

The servers' pods do not mount the backup's volume, because they must be able to start on different
nodes and after that volume is gone.
"""

from __future__ import annotations

import logging
import shutil
import ssl
from pathlib import Path
from urllib.parse import quote

from coord.cli.pod.connections import FAILURES, connected
from coord.model.errors import StorageError
from coord.tls.files import CA_FILE, CERT_FILE, KEY_FILE, TlsFiles
from coord_client._network.tls import ReloadingContext

log = logging.getLogger(__name__)


def serve(directory: Path, file: str, host: str | None, port: int, tls_dir: Path | None) -> None:
    """Offer one file of ``directory`` until SIGTERM."""
    from aiohttp import web

    async def send(request: web.Request) -> web.StreamResponse:
        names = (request.get_extra_info("peercert") or {}).get("subjectAltName", ())
        # With TLS, require server 1's certificate, which other servers may share. Clients use the
        # same CA, and reading a backup bypasses all ACLs.
        if tls_dir and ("URI", "coord://server/1") not in names:
            return web.Response(status=403, text="only server 1 may read the backup")
        if request.query.get("file") != file:
            return web.Response(status=404, text=f"it still offers {file}")
        if not (directory / file).is_file():
            return web.Response(status=404, text=f"no such file; the newest: {_newest(directory)}")
        log.info("sending the backup", extra={"to": request.remote})
        return web.FileResponse(directory / file)

    tls = None
    if tls_dir:
        tls = ReloadingContext(ssl.PROTOCOL_TLS_SERVER)
        tls.verify_mode = ssl.CERT_REQUIRED
        tls.load(TlsFiles(tls_dir / CA_FILE, tls_dir / CERT_FILE, tls_dir / KEY_FILE))
    app = web.Application()
    app.router.add_get("/", send)
    log.info("offering a backup", extra={"file": file})
    web.run_app(app, host=host, port=port, ssl_context=tls, print=None, access_log=None)


def _newest(directory: Path) -> str:
    return ", ".join(sorted(it.name for it in directory.glob("*.snapshot*"))[-3:]) or "none"


def fetch(address: str, file: str, target: Path, tls: ssl.SSLContext | None, name: str) -> None:
    """Download the backup. Truncation is left for ``coord restore`` to detect. Raises
    StorageError."""
    failed = f"cannot get {file} from {address}"
    try:
        with connected(address, 10, tls, name) as connection:
            connection.request("GET", f"/?file={quote(file)}")
            with connection.getresponse() as reply, target.open("wb") as copy:
                if reply.status != 200:
                    text = reply.read(1_000).decode(errors="replace")
                    raise StorageError(f"{failed}: {text or reply.reason}")
                shutil.copyfileobj(reply, copy)
    except FAILURES as error:
        raise StorageError(f"{failed}: {error}. If this lasts, check that pod") from error
