"""Retakes the manual's pictures from a temporary cluster, by default into docs/images.

Usage: python -m tests.server.http.ui.browser.pictures [DIRECTORY]
"""

from __future__ import annotations

import gzip
import json
import sys
import tempfile
import urllib.request
from contextlib import closing
from pathlib import Path

from playwright.sync_api import sync_playwright

from coord_client.discovery import Instance, drain
from coord_client.sync import connect
from tests.conftest import CHROMIUM
from tests.server.http.ui.browser.conftest import PATIENCE_MS, PageCluster, Tab

IMAGES = Path(__file__).parents[5] / "docs" / "images"


def post(cluster, path, session=None, **body):
    """Send a request to server 1."""
    headers = {"Content-Type": "application/json"}
    if session:
        headers["Coord-Session"] = session["handle"]
    url = f"http://{cluster.http[1]}/v1/{path}"
    request = urllib.request.Request(url, json.dumps(body).encode(), headers)
    with urllib.request.urlopen(request, timeout=60) as answer:  # noqa: S310
        return json.load(answer)


def fill(cluster, client):
    """Create the example data. Returns the sessions."""
    for path in ("/app", "/app/config", "/app/workers", "/jobs", "/locks", "/orders"):
        client.create(path)
    sessions = []
    for pool, replicas in ((10, 3), (20, 3), (30, 4)):
        database = {"host": "db-1.internal", "pool": pool}
        config = {"database": database, "replicas": replicas, "features": ["checkout", "search"]}
        client.set("/app/config", json.dumps(config).encode())
    for name, value in {
        "ca-bundle": gzip.compress(b"certificates"),
        "host": b"db-1.internal",
        "pool": json.dumps({"min": 5, "max": 30, "idle_s": 300}).encode(),
        "port": b"5432",
        "replicas": b"db-2.internal,db-3.internal",
        "sslmode": b"verify-full",
        "user": b"orders",
    }.items():
        client.create(f"/app/database/{name}", value, make_parents=True)
    for first in range(0, 10_000, 500):
        paths = [f"/jobs/job-{number:05}" for number in range(first, first + 500)]
        post(cluster, "transactions", operations=[{"op": "create", "path": it} for it in paths])
    for number in (1, 2, 3):
        name = f"orders-{number}"
        session = post(cluster, "sessions", timeout_ms=60_000, client=name)
        sessions.append(session)
        post(cluster, f"nodes/app/workers/w{number}", session, mode="ephemeral")
        post(cluster, "elections/orders/leader", session, value=name)
        post(cluster, "locks/locks/nightly-report", session, value=name)
        failure = {"healthy": False, "failure": "HTTP check: status 503"} if number == 2 else {}
        instance = Instance(service="web", address=f"10.0.0.{number}", port=8080, **failure)
        client.group("/services/web").join(f"web-{number}", instance.encode())
    client.call(lambda inner: drain(inner, "web", "web-3"))
    client.call(lambda it: it.admin.add_user("admin", password="example", roles=["admin"]))
    return sessions


def take(tab, cluster, client, directory):
    """Visit each view that the manual shows."""
    page = tab.page
    sessions = fill(cluster, client)

    def save(name, text, height=680):
        """Save the page once it shows this text."""
        for session in sessions:
            post(cluster, f"sessions/{session['session']}/keep-alive", session)
        page.set_viewport_size({"width": 1200, "height": height})
        page.get_by_text(text).first.wait_for()
        page.locator(".toast").wait_for(state="detached")
        page.mouse.move(0, 0)
        page.evaluate("document.activeElement.blur()")
        page.wait_for_timeout(1500)  # Highlights fade, and the other panels load.
        page.screenshot(path=directory / f"page-{name}.png")

    tab.open("#/services")
    page.get_by_text("nightly-report").first.wait_for()
    page.get_by_text("scanning the tree").first.wait_for(state="hidden")
    save("services", "nightly-report", height=740)
    tab.open("#/tree/app/database")
    page.get_by_role("button", name="Sign in", exact=True).click()
    page.get_by_label("User").fill("admin")
    page.get_by_label("Password").fill("example")
    page.keyboard.press("Enter")
    page.get_by_role("dialog").wait_for(state="detached")
    save("tree", "db-1.internal")
    tab.open("#/tree/app/config?tab=history")
    save("history", "as JSON")
    page.emulate_media(color_scheme="dark")
    tab.open("#/cluster")
    save("cluster-dark", "accepting clients", height=900)


def main(directory):
    with (
        tempfile.TemporaryDirectory() as scratch,
        closing(PageCluster(Path(scratch))) as cluster,
        sync_playwright() as playwright,
    ):
        cluster.run(1, 2, 3)
        browser = playwright.chromium.launch(executable_path=CHROMIUM, args=["--no-sandbox"])
        context = browser.new_context()
        context.set_default_timeout(PATIENCE_MS)
        with connect(cluster[2].client, client_name="deploy") as client:
            take(Tab(context, cluster), cluster, client, directory)


if __name__ == "__main__":
    main(Path(sys.argv[1]) if sys.argv[1:] else IMAGES)
