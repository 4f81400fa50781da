"""The command of the image's HEALTHCHECK."""

from __future__ import annotations

import asyncio
import json
import re
import subprocess
import sys
from pathlib import Path

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer, unused_port

DOCKERFILE = Path(__file__).parents[2] / "Dockerfile"


@pytest.mark.parametrize(("status", "code"), [(200, 0), (503, 1)])
async def test_the_health_check_queries_the_configured_listener_and_ignores_http_proxy(
    status, code
):
    """Docker copies the client's proxy settings into every container."""

    async def readyz(_request):
        return web.Response(status=status, text="the checks")

    app = web.Application()
    app.router.add_get("/readyz", readyz)
    _, *arguments = json.loads(re.search(r'CMD (\["python3".*)', DOCKERFILE.read_text("utf-8"))[1])
    async with TestServer(app) as server:
        environment = {
            "COORD_NODE_HTTP": f"127.0.0.1:{server.port}",
            "http_proxy": f"http://127.0.0.1:{unused_port()}",
        }
        check = await asyncio.create_subprocess_exec(
            sys.executable, *arguments, env=environment, stdout=subprocess.PIPE
        )
        printed, _ = await check.communicate()

    assert (check.returncode, printed) == (code, b"the checks\n")
