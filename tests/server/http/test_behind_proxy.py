"""Requests as nginx forwards them by default, with its own Host header."""

from __future__ import annotations

from aiohttp import web
from aiohttp.test_utils import make_mocked_request

from coord.server.http.common.guards import put_headers, why_foreign


def _write(site):
    headers = {"Host": "127.0.0.1:2381", "Origin": "https://coord.example", "Sec-Fetch-Site": site}
    return make_mocked_request("PUT", "/v1/nodes/a", headers=headers)


def test_sec_fetch_site_decides_the_csrf_check_when_host_and_origin_differ():
    assert why_foreign(_write("same-origin")) is None
    assert all(why_foreign(_write(site)) for site in ("same-site", "cross-site", "none"))


async def test_streams_are_not_buffered():
    """Without this header, nginx holds events back until its buffer is full."""
    answer = web.StreamResponse()
    await put_headers(_write("none"), answer)
    assert answer.headers["X-Accel-Buffering"] == "no"
