"""Changes data through the API, and finds the panels that show it."""

from __future__ import annotations

import http.client
import json
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from playwright.sync_api import Locator, Page

    from tests.server.http.ui.browser.conftest import PageCluster


def ask(
    cluster: PageCluster, method: str, path: str, session: str = "", **body: Any
) -> dict[str, Any]:
    """A change, through node 1's API."""
    connection = http.client.HTTPConnection(cluster.http[1], timeout=30)
    headers = {"Content-Type": "application/json", "Coord-Session": session}
    if not session:
        del headers["Coord-Session"]
    connection.request(method, path, json.dumps(body), headers)
    answer = connection.getresponse()
    told: dict[str, Any] = json.load(answer)
    connection.close()
    assert answer.status < 300, told
    return told


def panel(page: Page, name: str) -> Locator:
    """A panel of a view."""
    return page.locator(".panel").filter(has=page.get_by_role("heading", name=name, exact=True))
