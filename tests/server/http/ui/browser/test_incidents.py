"""During an incident, Cluster, Sessions and Services show what is true, and say what is unknown."""

from __future__ import annotations

import re
import signal
from contextlib import closing, suppress

import pytest

from coord.model.acl import ALL, Acl
from coord.model.recipes import MARKS
from coord_client import CreateMode, digest_id
from coord_client.discovery import Instance
from coord_client.sync import connect
from tests.server.http.ui.browser.conftest import PATIENCE_MS
from tests.server.http.ui.browser.rows import set_hidden
from tests.server.http.ui.browser.signing_in import sign_in
from tests.server.http.ui.browser.views import ask, panel


@pytest.fixture
def top(client):
    """A subtree that is deleted afterwards."""
    client.create("/incident")
    yield "/incident"
    client.delete("/incident", recursive=True)


def open_services(tab):
    page = tab.open("#/services")
    page.get_by_text("created with coord's recipes").wait_for()
    return page


def join(client, path, name, port=80):
    record = Instance(service="web", address="10.0.0.1", port=port, id=name)
    client.put(path, MARKS["group"])
    client.create(f"{path}/{name}", record.encode(), mode=CreateMode.EPHEMERAL)


def test_a_killed_leader_is_shown_as_it_is_in_cluster_and_in_a_silent_sessions_timeline(
    new_tab, cluster, client
):
    """The membership preview has the focus meanwhile."""
    leader = ask(cluster, "GET", "/v1/cluster")["leader"]
    node = leader % 3 + 1
    page = new_tab(errors_allowed=True).open("#/cluster", node=node)
    change = page.get_by_label("Change", exact=True)
    change.select_option("add")
    change.focus()
    lease = ask(cluster, "POST", "/v1/sessions", timeout_ms=4_000)
    session = lease["session"]
    # Once this is confirmed, no heartbeat is left to send to the next leader.
    ask(cluster, "POST", f"/v1/sessions/{session}/keep-alive", lease["handle"])
    cluster[leader].kill()
    try:
        page.get_by_role("heading", name=re.compile(f"led by server [^{leader}]")).wait_for()
        row = panel(page, "Members").get_by_role("row").filter(has_text=f"server {leader}")
        row.get_by_text("unreachable").wait_for()
        assert row.locator("[data-label=Lag]").inner_text() == "—"
        assert change.and_(page.locator(":focus")).input_value() == "add"
    finally:
        cluster.run(leader)

    # The restarted server dates the election as the others do.
    (elected, *_) = page.request.get(cluster.url(node, "v1/cluster")).json()["leaders"]
    page.goto(cluster.url(leader, f"#/sessions/{session}"))
    story = panel(page, "Why it ended").get_by_role("listitem")
    story.filter(has_text="the new leader never heard from it").wait_for()
    assert story.locator("b").all_inner_texts()[:2] == ["opened", "last contact"]
    assert story.filter(has_text=f"term {elected['term']}:").locator("time").get_attribute(
        "data-ms"
    ) == str(elected["since_ms"])


def test_cluster_marks_the_data_that_it_keeps_after_a_failed_reload(new_tab):
    page = new_tab(errors_allowed=True).open("#/cluster")
    page.get_by_role("heading", name="Serving, led by").wait_for()
    page.route("**/v1/cluster", lambda route: route.abort())
    page.get_by_role("alert").get_by_text("What follows is from").wait_for()
    page.get_by_role("heading", name="State unknown").wait_for()
    page.unroute("**/v1/cluster")
    page.get_by_role("heading", name="Serving, led by").wait_for()


def test_another_session_opens_while_text_is_selected_and_shows_its_first_address(
    tab, cluster, client
):
    first = client.session_id
    second = ask(cluster, "POST", "/v1/sessions", timeout_ms=60_000)["session"]
    told = ask(cluster, "GET", f"/v1/sessions/{second}")
    opened = told["attaches"][0]["address"]
    told["attaches"].append({"revision": second + 1, "wall_ms": 2**41, "address": "10.9.9.9:1"})
    told["address"] = "10.9.9.9:1"
    tab.page.route(f"**/v1/sessions/{second:#x}", lambda route: route.fulfill(json=told))
    page = tab.open(f"#/sessions/{first:#x}")
    panel(page, f"Session {first:#x}").wait_for()
    page.get_by_role("heading", name="Sessions").select_text()

    page.get_by_role("link", name=f"{second:#x}", exact=True).click()

    panel(page, f"Session {second:#x}").wait_for()
    panel(page, "Timeline").get_by_text(f"opened from {opened}").wait_for()


def test_a_phone_shows_a_tapped_session_which_leads_to_a_locks_history(new_tab, client, top):
    tab = new_tab(errors_allowed=True)  # The released lock's holder does not exist.
    tab.page.set_viewport_size({"width": 360, "height": 560})
    with client.lock(f"{top}/lock"):
        page = tab.open("#/sessions")
        name = f"{client.session_id:#x}"
        page.get_by_role("link", name=name, exact=True).click()
        assert panel(page, f"Session {name}").bounding_box()["y"] < 280
        link = panel(page, "Lock history").get_by_role("link", name=f"{top}/lock")
        assert link.get_attribute("href") == f"#/tree{top}/lock/holder?tab=history"

    page.get_by_label("Path of a lock").fill(f"{top}/lock")
    page.keyboard.press("Enter")
    page.get_by_role("tabpanel").get_by_text("deleted", exact=True).wait_for()


def test_services_catches_up_after_it_was_loaded_in_a_hidden_tab(tab, cluster, client, top):
    page = tab.page
    page.add_init_script(
        'Object.defineProperty(document, "hidden", { value: true, configurable: true })'
    )
    client.create(f"{top}/lock", MARKS["lock"])
    with client.lock(f"{top}/lock", b"former"):
        page.goto(cluster.url(1, "#/services"))
        page.get_by_text("former").wait_for()
    set_hidden(page, is_hidden=False)
    page.get_by_text("former").wait_for(state="detached")


def test_a_lock_leaves_services_while_it_is_unreadable_or_deleted(new_tab, cluster, top):
    path, owner = f"{top}/p", Acl(ALL, "digest", digest_id("z", "z"))
    with connect(cluster.hosts, auth=[("digest", "z:z")]) as z:
        with z.lock(path):
            locks = panel(open_services(new_tab(errors_allowed=True)), "Locks")
            row = locks.get_by_role("row").filter(has_text=path)
            row.get_by_text("held by").wait_for()
            z.set_acl(path, [owner])
            row.wait_for(state="detached")
        z.set_acl(path, [Acl(ALL, "world", "anyone")])
        row.get_by_text("free").wait_for()
        z.delete(path, recursive=True)
        row.wait_for(state="detached")
        with z.lock(path):
            row.get_by_text("held by").wait_for()


def test_services_turns_grey_on_a_frozen_server_which_is_dated_by_its_last_event(chromium, server):
    """The page's clock is simulated."""
    with closing(chromium.new_page()) as page:
        page.set_default_timeout(PATIENCE_MS)
        page.clock.install()
        page.goto(server.url(1, "#/services"))
        page.locator("#topbar").get_by_text("live", exact=True).wait_for()
        page.get_by_text("created with coord's recipes").wait_for()
        page.clock.set_fixed_time("2040-01-01T10:00:00")
        with connect(server.hosts) as client:
            client.create("/last-event")
            page.wait_for_function(
                "it => document.querySelector('.pulse b:last-child').textContent >= it",
                arg=client.sync(),
            )
            server[1].signal(signal.SIGSTOP)
            try:
                page.clock.set_fixed_time("2040-01-01T10:00:09")
                page.clock.run_for(9_000)
                page.get_by_text("unreachable since 10:00:00").wait_for()
                page.get_by_role("alert").get_by_text("What follows is from 10:00:00").wait_for()
                assert panel(page, "Locks").evaluate("it => getComputedStyle(it).filter") != "none"
            finally:
                server[1].signal(signal.SIGCONT)
        page.locator(".is-stale").wait_for(state="detached")


def test_a_change_between_a_scan_and_its_subscription_is_shown(tab, client, top):
    """A later change of another lock moves the feed past it."""
    client.create(f"{top}/old", MARKS["lock"])
    page, held = open_services(tab), []
    page.route("**/v1/queues?*", lambda route: held.append(route), times=1)  # noqa: PLW0108
    client.create(f"{top}/new", MARKS["lock"])
    with client.lock(f"{top}/new", b"former"):
        page.get_by_role("button", name="Rescan").click()
        page.get_by_text("former").wait_for()
    with client.lock(f"{top}/old", b"later"):
        page.get_by_text("later", exact=True).wait_for()
        held.pop().continue_()
        page.get_by_text("former").wait_for(state="detached")


def test_a_panel_that_failed_to_load_does_not_say_none_and_recovers(new_tab, client, top):
    client.create(f"{top}/lock", MARKS["lock"])
    tab = new_tab(errors_allowed=True)
    tab.page.route("**/v1/locks?*", lambda route: route.abort())
    page = tab.open("#/services")
    panel(page, "Locks").get_by_text("could not be loaded").wait_for()
    page.unroute("**/v1/locks?*")
    panel(page, "Locks").get_by_text(f"{top}/lock").wait_for()


def test_an_empty_panel_gives_the_time_of_its_scan(tab):
    tab.page.route("**/v1/elections?*", lambda route: route.fulfill(json={"elections": []}))
    elections = panel(open_services(tab), "Elections")
    elections.get_by_text("none when scanned at").locator("time").wait_for()


def test_an_ephemeral_znode_names_its_owner_without_the_address_which_a_reconnect_changes(
    tab, client, top
):
    client.create(f"{top}/owned", mode=CreateMode.EPHEMERAL)
    details = tab.open(f"#/tree{top}/owned").get_by_role("complementary", name="Details")
    details.get_by_text(f"owned by session {client.session_id:#x} (orders-service)").wait_for()


def test_a_pressed_button_acts_on_its_own_row_after_the_rows_have_moved(tab, client, top):
    path = f"{top}/web"
    join(client, path, "b")
    page = open_services(tab)
    sign_in(page)
    page.get_by_text("created with coord's recipes").wait_for()
    page.get_by_role("button", name="Drain b", exact=True).hover()
    page.mouse.down()
    join(client, path, "a", 81)
    page.get_by_role("button", name="Drain a", exact=True).wait_for()
    page.mouse.up()
    page.get_by_role("dialog", name="Drain b").wait_for()


def test_an_undrain_names_its_instances_and_the_drain_that_remains(tab, client, top):
    path = f"{top}/web"
    for name in ("w1", "w2"):
        join(client, path, name)
    for name in ("w2", "@10.0.0.1:80"):
        client.create(f"{path}/.drain-{name}")
    page = open_services(tab)
    sign_in(page)
    row = page.get_by_role("row").filter(has_text="w2")
    row.get_by_text("by operator, by its id and its address").wait_for()

    row.get_by_role("button", name="Undrain @10.0.0.1:80").click()
    assert page.get_by_role("dialog").get_by_role("listitem").all_inner_texts() == [
        "w1 gets requests again while it is healthy, unless it has asked to be drained itself.",
        "w2 stays drained by its id.",
    ]
    page.keyboard.press("Escape")
    row.get_by_role("button", name="Undrain w2").click()
    page.get_by_role("dialog").get_by_role("button", name="Undrain").click()
    page.get_by_text("Removed the drain of w2. Still draining: w2.").wait_for()


def test_a_requeue_whose_reply_is_lost_shows_the_letters_that_remain(new_tab, client, top):
    queue = client.work_queue(f"{top}/mail", max_attempts=1)
    for value in (b"first", b"second"):
        queue.put(value)
        with pytest.raises(KeyError), queue.get():
            raise KeyError
    page = open_services(new_tab(errors_allowed=True))
    page.get_by_role("button", name="Review the dead letters").click()
    dialog = page.get_by_role("dialog", name="Dead letters")
    dialog.get_by_text("second").wait_for()
    assert not dialog.get_by_role("button", name="Requeue", exact=True).count()
    page.keyboard.press("Escape")
    sign_in(page)
    page.get_by_role("button", name="Review the dead letters").click()
    dialog.get_by_label("Select all 2 shown").check()

    def lose(route):
        route.fetch()
        route.abort()

    page.route("**/v1/dead-letters/incident/mail", lose)
    dialog.get_by_role("button", name="Requeue", exact=True).click()
    dialog.get_by_text("The outcome is unknown").wait_for()
    dialog.get_by_text("first", exact=True).wait_for(state="detached")
    assert dialog.get_by_role("row").filter(has_text="second").get_by_role("checkbox").is_checked()


def test_dead_letters_give_their_age_and_a_reload_keeps_the_selection(tab, client, top):
    queue = client.work_queue(f"{top}/mail", max_attempts=1)

    def fail(value):
        queue.put(value)
        with suppress(KeyError), queue.get():
            raise KeyError

    fail(b"earlier")
    page = open_services(tab)
    sign_in(page)
    page.get_by_role("button", name="Review the dead letters").click()
    dialog = page.get_by_role("dialog")
    chosen = dialog.get_by_role("row").filter(has_text="earlier").get_by_role("checkbox")
    chosen.check()
    dialog.get_by_text("Listed at").locator("time").wait_for()
    fail(b"later")
    dialog.get_by_role("button", name="Reload").click()
    dialog.get_by_text("later").wait_for()
    assert chosen.is_checked()


def test_the_filter_puts_an_exact_partition_first(tab, client, top):
    path, names = f"{top}/shards", [str(it) for it in (*range(20), 3041)]
    client.create(path, b"coord recipe partitioner")
    client.create(f"{path}/members", MARKS["group"])
    client.create(f"{path}/members/w", "\n".join(sorted(names)).encode(), mode=CreateMode.EPHEMERAL)
    client.create(f"{path}/owners")
    for name in names:
        client.create(f"{path}/owners/{name}", b"host-30412", mode=CreateMode.EPHEMERAL)
    page = open_services(tab)
    page.get_by_label("Filter").fill("3041")
    page.locator("td[data-label=Partition]").first.get_by_text("3041").wait_for()


def test_waiters_after_the_twelfth_are_found_by_name_and_can_be_shown(tab, cluster, client, top):
    path = f"{top}/lock"
    with (
        client.lock(path),
        connect(cluster.hosts, client_name="latecomer") as late,
        connect(cluster.hosts) as crowd,
    ):
        for owner in (*[crowd] * 14, late):
            owner.create(f"{path}/c-", mode=CreateMode.EPHEMERAL_SEQUENTIAL)
        page = open_services(tab)
        waiters = page.get_by_role("list", name="15 waiters")
        waiters.get_by_role("button", name="Show 3 more").click()
        waiters.get_by_text("latecomer").wait_for()
        waiters.get_by_role("button", name="Show fewer").click()
        waiters.get_by_text("latecomer").wait_for(state="detached")

        page.get_by_label("Filter").fill("latecomer")
        waiters.get_by_role("listitem").filter(has_text=re.compile("^15latecomer")).wait_for()
