"""Znodes with very many children.

These tests run last, because other views scan the whole tree.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

from coord_client.sync import SyncClient
from tests.server.http.ui.browser.rows import row, rows, set_hidden

if TYPE_CHECKING:
    from tests.server.http.ui.browser.conftest import Tab

MANY: Final = 100_000
BATCH: Final = 1_000


def fill(client: SyncClient, parent: str, count: int) -> None:
    """n-000000, n-000001, …"""
    client.create(parent)
    for start in range(0, count, BATCH):
        with client.transaction() as txn:
            for number in range(start, min(start + BATCH, count)):
                txn.create(f"{parent}/n-{number:06d}", b"")


def test_with_100000_children_few_rows_are_rendered_and_the_last_updates_live(
    tab: Tab, client: SyncClient
) -> None:
    """/zoo sorts just before /zookeeper, so the cursor passes no other test's protected znode."""
    fill(client, "/zoo", MANY)
    page = tab.open("#/tree/zoo")
    row(page, "zoo").get_by_text("100,000").wait_for()
    page.get_by_role("tree").press("ArrowRight")
    row(page, "n-000000").wait_for()
    assert row(page, "n-000000").get_attribute("aria-setsize") == str(MANY)
    assert rows(page).count() < 100

    page.get_by_role("tree").press("End")
    page.get_by_role("treeitem", selected=True, name=re.compile("^zookeeper")).wait_for()
    page.get_by_role("tree").press("ArrowUp")
    row(page, f"n-{MANY - 1:06d}").wait_for()
    assert rows(page).count() < 100

    client.set(f"/zoo/n-{MANY - 1:06d}", b"late")
    row(page, f"n-{MANY - 1:06d}").get_by_text("4 B").wait_for()


def test_visible_rows_are_reloaded_after_more_changes_than_the_feed_can_list(
    tab: Tab, client: SyncClient
) -> None:
    """This also holds if the tab was hidden during the changes."""
    fill(client, "/flood", 900)
    page = tab.open("#/tree/flood/n-000003")
    row(page, "n-000003").wait_for()

    flood(client, b"22")
    row(page, "n-000003").get_by_text("2 B").wait_for()
    row(page, "n-000001").get_by_text("2 B").wait_for()
    page.get_by_role("tabpanel").get_by_text("22", exact=True).wait_for()

    set_hidden(page, is_hidden=True)
    flood(client, b"333")
    set_hidden(page, is_hidden=False)
    row(page, "n-000001").get_by_text("3 B").wait_for()
    page.get_by_role("tabpanel").get_by_text("333", exact=True).wait_for()


def flood(client: SyncClient, value: bytes) -> None:
    """Change all children of /flood in one transaction."""
    with client.transaction() as txn:
        for number in range(900):
            txn.set(f"/flood/n-{number:06d}", value)


def test_opening_the_url_of_one_of_many_children_selects_its_row(
    tab: Tab, client: SyncClient
) -> None:
    fill(client, "/found", 2_500)
    page = tab.open("#/tree/found/n-002222")
    row(page, "n-002222").wait_for()
    assert row(page, "n-002222").get_attribute("aria-selected") == "true"
    assert row(page, "n-002222").get_attribute("aria-posinset") == "2223"
