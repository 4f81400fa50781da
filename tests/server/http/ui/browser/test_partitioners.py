"""Partitioners in the view "Services and locks"."""

from __future__ import annotations

import contextlib
import threading

import pytest

from coord.model.recipes import MARKS
from coord_client import CreateMode
from tests.support.polling import wait_until


@pytest.fixture
def path(client):
    """A partitioner's path, which is deleted afterwards."""
    yield "/shards"
    client.delete("/shards", recursive=True)


@contextlib.contextmanager
def running(worker):
    thread = threading.Thread(target=worker.run, args=(lambda it: it.wait_lost(),))
    thread.start()
    try:
        yield worker
    finally:
        worker.stop()
        thread.join(60)


def open_panel(tab):
    page = tab.open("#/services")
    page.get_by_text("created with coord's recipes").wait_for()
    return page.locator("section[aria-label=Partitioners]")


def names(panel):
    return panel.locator("td[data-label=Partition]").all_inner_texts()


def test_a_partitioner_shows_its_owners_live_and_is_not_a_service(tab, client, path):
    """Each worker was a member of a service, with all partitions as its value."""
    with running(client.partitioner(path, ["<i>a", "b"], "<b>w")) as worker:
        wait_until(lambda: len(worker.owned) == 2)
        panel = open_panel(tab)
        panel.get_by_role("row").filter(has_text="<i>a").get_by_text("<b>w").wait_for()
        assert path not in tab.page.locator("section[aria-label=Services]").inner_text()

        # This worker takes nothing, so its new list is the only change.
        client.create(f"{path}/members/stuck", mode=CreateMode.EPHEMERAL)
        panel.get_by_text("2 workers").wait_for()
        client.set(f"{path}/members/stuck", b"z")
        panel.get_by_text("1 without an owner").wait_for()
        assert names(panel) == ["z", "<i>a", "b"]
        client.delete(f"{path}/members/stuck")

    panel.get_by_text("no workers").wait_for()
    panel.get_by_text("The partitions are unknown until a worker joins.").wait_for()


def test_4096_partitions_are_shown_in_pages_and_can_be_filtered(tab, client, path):
    shards = [f"s{n}" for n in range(4_096)]
    client.create(path, b"coord recipe partitioner")
    client.create(f"{path}/members", MARKS["group"])
    listed = "\n".join(sorted(shards)).encode()
    client.create(f"{path}/members/w", listed, mode=CreateMode.EPHEMERAL)
    client.create(f"{path}/owners")
    client.create(f"{path}/owners/s0", b"owner-of-first", mode=CreateMode.EPHEMERAL)
    panel = open_panel(tab)
    panel.get_by_text("4,095 without an owner").wait_for()
    assert names(panel) == shards[1:13]

    panel.get_by_role("button", name="Show more").click()
    panel.get_by_role("button", name="Next").click()
    assert names(panel) == shards[201:401]

    tab.page.get_by_label("Filter").fill("owner-of-first")
    panel.get_by_text("owner-of-first").wait_for()
    assert names(panel) == ["s0"]

    tab.page.get_by_label("Filter").fill("s1")
    panel.get_by_text("1–200 of 1,111").wait_for()
