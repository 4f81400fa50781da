"""A web server that knows nothing of coord: python web.py NAME PORT DIRECTORY

It answers with its name, the greeting in DIRECTORY/greeting and the report in DIRECTORY/report.
"""

from __future__ import annotations

import contextlib
import os
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path


def main(name: str, port: str, directory: str) -> None:
    """Serve until stopped."""

    class Page(BaseHTTPRequestHandler):
        def handle(self) -> None:
            """HAProxy's checks reset the connection as soon as they have the status."""
            with contextlib.suppress(ConnectionError):
                super().handle()

        def do_GET(self) -> None:
            """Read the files on each request, so that a change needs no restart."""
            greeting, report = (read(Path(directory, file)) for file in ("greeting", "report"))
            body = f"{name} (pid {os.getpid()}) | {greeting} | {report}\n".encode()
            self.send_response(200)
            self.send_header("Content-Type", "text/plain; charset=utf-8")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_request(self, code: int | str = "-", size: int | str = "-") -> None:
            """Keep the log for errors."""

    ThreadingHTTPServer.request_queue_size = 128
    ThreadingHTTPServer(("127.0.0.1", int(port)), Page).serve_forever()


def read(path: Path) -> str:
    """The text of a file that may not have been copied yet."""
    try:
        return path.read_text(encoding="utf-8", errors="replace").strip()
    except FileNotFoundError:
        return f"no {path.name} yet"


if __name__ == "__main__":
    main(*sys.argv[1:])
