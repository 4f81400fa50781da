"""Work queues, shared locks, drains and the filter, on a server with users and roles."""

from __future__ import annotations

import contextlib
import json
import re
from types import SimpleNamespace

import pytest

from coord.model.recipes import MARKS
from coord.node.gateway.auth.identity import digest_of
from coord_client import Acl, CreateMode
from coord_client.sync import connect
from tests.server.http.ui.browser.conftest import PATIENCE_MS
from tests.support.cluster.processes import HOST, ServedNode, free_port, initial_members
from tests.support.polling import wait_until

GRANTS = {"operator": {"/app": "write"}, "viewer": {"/app": "read"}}


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    """A server with the user "admin", and a user for each role of GRANTS."""
    node, http = ServedNode(1, tmp_path_factory.mktemp("recipes")), f"{HOST}:{free_port()}"
    secret = {"COORD_ZOOKEEPER_SUPER_DIGEST": digest_of("root:toor")}
    node.start(initial_members([node]), "--set", f"node.http={http}", environment=secret)
    try:
        node.wait_ready()
        with connect(node.client, auth=[("digest", "root:toor")]) as root:
            wait_until(lambda: root.call(lambda it: it.admin.status())["feature_level"] >= 2)

            async def add_users(client):
                for name, grants in GRANTS.items():
                    await client.admin.add_role(name, grants)
                for name in ("admin", *GRANTS):
                    await client.admin.add_user(name, password="secret", roles=[name])

            root.call(add_users)
            yield SimpleNamespace(url=f"http://{http}", root=root, hosts=node.client)
    finally:
        node.kill()


@pytest.fixture
def root(server):
    """A program that uses /app and /other, which are deleted afterwards."""
    for path in ("/app", "/other"):
        server.root.create(path)
    yield server.root
    for path in ("/app", "/other"):
        server.root.delete(path, recursive=True)


@pytest.fixture
def visit(chromium, server):
    """Opens the view as a user, or anonymously. No script may fail."""
    contexts, errors = [], []

    def open_as(user=None):
        contexts.append(chromium.new_context())
        page = contexts[-1].new_page()
        page.set_default_timeout(PATIENCE_MS)
        page.on("pageerror", lambda error: errors.append(str(error)))
        if user:
            login = json.dumps({"user": user, "password": "secret"})
            headers = {"Content-Type": "application/json"}
            assert page.request.post(f"{server.url}/v1/login", data=login, headers=headers).ok
        page.goto(f"{server.url}/#/services")
        page.locator("#topbar").get_by_text("live", exact=True).wait_for()
        page.get_by_text(re.compile("created with coord's recipes|update live")).wait_for()
        return page

    yield open_as
    for context in contexts:
        context.close()
    assert not errors


def failed_queue(client, path, *values):
    """A queue in which a job for each value has failed."""
    queue = client.work_queue(path, max_attempts=1)
    for value in values:
        queue.put(value)
        with contextlib.suppress(KeyError), queue.get():
            raise KeyError
    return queue


def instance(client, name, **options):
    """An instance of the service /app/web."""
    return client.service("web", address="10.0.0.1", port=80, id=name, root="/app", **options)


def many_locks(client, count):
    """Free locks from /app/000 on."""
    txn = client.transaction()
    for number in range(count):
        txn.create(f"/app/{number:03}", MARKS["lock"])
    txn.commit()


def hold_back(page, url):
    """The requests for this URL, which wait until the test answers them."""
    held = []
    page.route(url, lambda route: held.append(route))  # noqa: PLW0108 - it cannot be a builtin
    return held


def next_of(page, held):
    """The oldest request that is held back. Playwright delivers them only while it is called."""
    wait_until(lambda: page.evaluate("true") and held)
    return held.pop(0)


def row(page, text):
    """A row of the view."""
    return page.get_by_role("main").get_by_role("row").filter(has_text=text)


def press(page, name):
    """Use a button by keyboard."""
    page.get_by_role("button", name=name, exact=True).press("Enter")


def wait_focus(page, name):
    """Wait until this button has the focus."""
    page.get_by_role("button", name=name, exact=True).and_(page.locator(":focus")).wait_for()


@pytest.mark.parametrize("user", ["admin", "operator"])
def test_a_dead_letter_is_requeued_by_keyboard(visit, root, user):
    """Only the selected dead letter is requeued. Its value is not rendered as HTML, and the counts
    update live.
    """
    queue = failed_queue(root, "/app/mail", b"<b>first", b"second")
    failed_queue(root, "/other/mail", b"")
    page = visit(user)
    assert row(page, "/other/mail").count() == (user == "admin")

    press(page, "Review the dead letters of /app/mail")
    page.get_by_role("dialog").get_by_text("<b>first").wait_for()
    press(page, "Requeue")
    page.get_by_text("Select the letters to requeue.").wait_for()
    page.get_by_label("Select 100-now-0000000000").press("Space")
    page.keyboard.press("Enter")

    with queue.get() as job:
        assert job.data == b"<b>first"
        row(page, "/app/mail").get_by_role("cell").nth(2).get_by_text("1").wait_for()
        assert row(page, "/app/mail").get_by_role("cell").all_inner_texts()[1:4] == ["1"] * 3
    wait_focus(page, "Review the dead letters of /app/mail")
    row(page, "/app/mail").get_by_role("cell").nth(1).get_by_text("0").wait_for()


def test_dead_letters_requeued_by_two_users_become_one_item_each(visit, root):
    """The second user sees that they were already requeued."""
    queue = failed_queue(root, "/app/mail", b"a", b"b")
    pages = visit("admin"), visit("operator")
    for page in pages:
        press(page, "Review the dead letters of /app/mail")
        page.get_by_label("Select all 2 shown").check()

    for page, text in zip(pages, ("Requeued 2 dead", "2 letters were already"), strict=True):
        press(page, "Requeue")
        page.get_by_text(text).wait_for()
    assert queue.size() == 2


def test_a_dead_letter_that_has_become_unreadable_leaves_the_dialog(visit, root):
    failed_queue(root, "/app/mail", b"hunter2")
    page = visit("operator")
    press(page, "Review the dead letters of /app/mail")
    page.get_by_text("hunter2").wait_for()
    [name] = root.children("/app/mail/dead")
    root.set_acl(f"/app/mail/dead/{name}", [Acl(31, "digest", digest_of("root:toor"))])
    page.get_by_text("No dead letters that you may read.").wait_for()


def test_dead_letters_that_are_selected_on_several_pages_are_all_requeued(visit, root):
    """Only those on the last page were. A letter that has left its page is deselected."""
    queue = failed_queue(root, "/app/mail", b"")
    txn = root.transaction()
    names = {number: f"100-now-{number:010}.1.{number:010}" for number in range(1, 130)}
    for name in names.values():
        txn.create(f"/app/mail/dead/{name}")
    txn.commit()
    page = visit("operator")

    press(page, "Review the dead letters of /app/mail")
    page.get_by_label("Select all 100 shown").wait_for()
    for number in (1, 2, 3):
        page.get_by_label(f"Select 100-now-{number:010}").check()
    root.delete(f"/app/mail/dead/{names[3]}")
    press(page, "Reload")
    page.get_by_label("Select 100-now-0000000003").wait_for(state="detached")
    press(page, "Next page")
    page.get_by_label("Select all 29 shown").wait_for()
    page.get_by_label("Select 100-now-0000000120").check()
    tally = page.get_by_role("dialog").inner_text()
    press(page, "Requeue")
    page.get_by_role("dialog").wait_for(state="detached")
    assert queue.size() == 3
    left = root.children("/app/mail/dead")
    assert [number for number, name in names.items() if name not in left] == [1, 2, 3, 120]
    assert "3 selected, 2 of them on other pages" in tally


def test_selected_dead_letters_are_discarded_after_a_confirmation(visit, root):
    queue = failed_queue(root, "/app/mail", b"first", b"second")
    page = visit("operator")
    press(page, "Review the dead letters of /app/mail")
    page.get_by_label("Select 100-now-0000000000").check()
    question = page.get_by_role("dialog", name="Discard 1 dead letter")

    press(page, "Discard…")
    question.get_by_role("button", name="Cancel").click()
    assert len(queue.dead_letters()) == 2
    press(page, "Discard…")
    press(page, "Discard")

    page.get_by_label("Select all 1 shown").wait_for()
    assert ([it.data for it in queue.dead_letters()], queue.size()) == ([b"second"], 0)


def test_a_running_job_is_given_up_unless_its_attempt_has_ended(visit, root, server):
    """The worker's name is not rendered as HTML."""
    with connect(server.hosts, client_name="<b>mailer") as worker:
        queue = worker.work_queue("/app/mail")
        queue.put(b"stuck")
        job = queue.get()
        page = visit("operator")
        press(page, "Review the running jobs of /app/mail")
        page.get_by_role("dialog").get_by_text("<b>mailer").wait_for()
        job.release()
        job = queue.get()

        press(page, f"Give up {job.id}")
        press(page, "Give up")
        page.get_by_text("had already ended").wait_for()
        page.get_by_role("dialog").get_by_role("cell", name="2", exact=True).wait_for()
        assert job.is_held

        press(page, f"Give up {job.id}")
        press(page, "Give up")
        page.get_by_text("No running jobs that you may read.").wait_for()
        wait_until(lambda: not job.is_held)
        assert [(it.id, it.attempts) for it in queue.dead_letters()] == [(job.id, 2)]


def test_drain_warns_of_an_instance_that_has_become_the_last_healthy_one(visit, root):
    """Only the warning's own button drains it, so pressing Enter twice does not."""
    with instance(root, "a"), instance(root, "b"):
        page = visit("operator")
        press(page, "Drain a")
        root.create("/app/web/.drain-b")
        for _ in range(2):
            press(page, "Drain")
            page.get_by_text("now the service's last healthy instance").wait_for()
            wait_focus(page, "Drain")
        assert root.exists("/app/web/.drain-a") is None
        press(page, "Drain anyway")
        page.get_by_text("Drained a.").wait_for()
        assert root.exists("/app/web/.drain-a")


def test_drain_warns_if_its_read_missed_an_instance_and_found_no_other_healthy_one(visit, root):
    """A large service is read in steps, so an instance that leaves meanwhile is only counted."""

    def count_one_more(route):
        service = route.fetch().json()
        route.fulfill(json=service | {"count": service["count"] + 1})

    with instance(root, "a"), instance(root, "b"):
        page = visit("operator")
        press(page, "Drain a")
        root.create("/app/web/.drain-b")
        page.route("**/v1/services/app/web?all=*", count_one_more)
        press(page, "Drain")
        page.get_by_text(re.compile("may be the service's last healthy|Drained a")).wait_for()
        assert root.exists("/app/web/.drain-a") is None


def test_drain_warns_of_the_last_healthy_instance_among_more_than_500(visit, root):
    """The server lists only 500 instances unless it is asked for all."""
    with instance(root, "a"):
        with root.transaction() as txn:
            for port in range(1, 501):
                record = json.dumps({"address": "10.0.0.2", "port": port, "healthy": False})
                txn.create(f"/app/web/i{port:03}", record.encode(), mode=CreateMode.EPHEMERAL)
        page = visit("operator")
        press(page, "Show 488 more")
        press(page, "Drain a")
        press(page, "Drain")
        page.get_by_text(re.compile("last healthy instance|Drained a")).wait_for()
        assert root.exists("/app/web/.drain-a") is None


@pytest.mark.parametrize("user", ["admin", "operator"])
def test_an_instance_is_drained_and_undrained(visit, root, user):
    """A client's service view reflects both actions. The focus stays on the row as it moves."""
    with instance(root, "a"), instance(root, "b"), root.service_view("web", root="/app") as view:
        page = visit(user)
        press(page, "Drain b")
        assert "last healthy" not in page.get_by_role("dialog").inner_text()
        page.keyboard.press("Enter")
        wait_until(lambda: [it.id for it in view.state.healthy()] == ["a"])
        wait_focus(page, "Undrain b")

        press(page, "Drain a")
        page.get_by_text("last healthy instance").wait_for()
        page.keyboard.press("Escape")
        wait_focus(page, "Drain a")

        press(page, "Undrain b")
        page.keyboard.press("Enter")
        wait_until(lambda: len(view.state.healthy()) == 2)
        wait_focus(page, "Drain b")


def test_a_reader_is_offered_no_change(visit, root):
    queue = failed_queue(root, "/app/mail", b"letter")
    queue.put(b"")
    with instance(root, "a"), instance(root, "b"), queue.get() as job:
        page = visit("viewer")
        page.get_by_text("2 of 2 healthy").wait_for()
        assert page.get_by_role("button", name="Drain").count() == 0

        press(page, "Review the dead letters of /app/mail")
        page.get_by_role("dialog").get_by_text("letter", exact=True).wait_for()
        assert page.get_by_role("button", name=re.compile("Requeue|Discard")).count() == 0
        assert page.get_by_role("checkbox").count() == 0

        press(page, "Cancel")
        press(page, "Review the running jobs of /app/mail")
        page.get_by_role("link", name=job.id).wait_for()
        assert page.get_by_role("button", name="Give up").count() == 0


def test_an_anonymous_user_must_sign_in_to_drain(visit, root):
    """The ACL would allow the drain without a login."""
    with instance(root, "a"):
        page = visit()
        press(page, "Drain a")
        page.get_by_label("User").fill("admin")
        page.get_by_label("Password").fill("secret")
        page.keyboard.press("Enter")
        page.get_by_text("Signed in as admin").wait_for()

        press(page, "Drain a")
        press(page, "Drain")
        page.get_by_role("button", name="Undrain a").wait_for()


def test_a_drain_by_address_is_shown_on_the_matching_instance_and_can_be_undone(visit, root):
    with instance(root, "a") as service, root.service_view("web", root="/app") as view:
        name = f"@{service.instance.endpoint}"
        root.create(f"/app/web/.drain-{name}")
        wait_until(lambda: not view.state.available)
        page = visit("operator")
        page.get_by_text("draining", exact=True).wait_for()
        press(page, f"Undrain {name}")
        page.keyboard.press("Enter")
        wait_until(lambda: view.state.available)
        wait_focus(page, "Drain a")


def test_semaphores_and_read_write_locks_update_live(visit, root):
    """Holders are shown by their values, as text."""
    with root.semaphore("/app/pool", 3, b"<i>one"):
        with root.read_write_lock("/app/index", b"indexer").read:
            page = visit("viewer")
            row(page, "1 of 3 held").get_by_text("<i>one").wait_for()
            row(page, "1 reader").get_by_text("indexer").wait_for()
        with root.read_write_lock("/app/index").write:
            row(page, "/app/index").get_by_text("1 writer").wait_for()


def test_the_filter_also_finds_rows_beyond_the_first_200(visit, root):
    """It matches paths, tags and statuses, and keeps the focus while the results change."""
    many_locks(root, 320)
    with instance(root, "a", tags=["canary"]), instance(root, "b", healthy=False):
        page = visit("operator")
        page.get_by_text("Showing the first 200.").wait_for()
        for text, shown, hidden in (
            ("APP 319", "/app/319", "/app/web"),
            ("canary", "Drain a", "Drain b"),
            ("unhealthy", "Drain b", "Drain a"),
            ("healthy", "Drain a", "Drain b"),
        ):
            page.get_by_label("Filter").fill(text)
            page.get_by_role("row", name=shown).wait_for()
            page.get_by_role("row", name=hidden).wait_for(state="detached")
        page.keyboard.type(" nowhere")
        page.get_by_text("Nothing that was searched matches the filter.").wait_for()
        page.get_by_text("Changes since the scan are not searched in 121 recipes.").wait_for()


def test_the_filter_matches_the_kind_of_a_shared_lock(visit, root):
    with root.semaphore("/app/a", permits=2), root.read_write_lock("/app/b").read:
        page = visit("viewer")
        for text, shown, hidden in (("semaphore", "a", "b"), ("app read-write", "b", "a")):
            page.get_by_label("Filter").fill(text)
            row(page, f"/app/{hidden}").wait_for(state="detached")
            row(page, f"/app/{shown}").wait_for()
        page.get_by_label("Filter").fill("nowhere")
        page.get_by_text("Nothing matches the filter.").wait_for()


def test_a_znode_updates_live_for_a_user_who_cannot_read_its_parent(server, visit, root):
    page = visit("viewer")
    page.goto(f"{server.url}/#/tree/app")
    page.get_by_text("The value is empty.").wait_for()
    for value in ("first", "second"):
        root.set("/app", value.encode())
        page.get_by_role("tabpanel").get_by_text(value).wait_for()
    root.create("/app/new")
    page.get_by_role("treeitem", name="app, 6 B, 1 child").wait_for()


def test_the_view_shows_a_notice_when_only_200_rows_update_live(visit, root):
    """The feed accepts a limited number of paths, and rows that match the filter take priority."""
    many_locks(root, 200)
    with instance(root, "a"):
        page = visit("operator")
        page.get_by_text("Only 200 update live.").wait_for()
        with root.lock("/app/000", b"first"):
            row(page, "/app/000").get_by_text("first").wait_for()

        page.get_by_label("Filter").fill("web")
        page.get_by_text("created with coord's recipes").wait_for()
        with instance(root, "b"):
            page.get_by_role("button", name="Drain b").wait_for()


def test_a_failed_update_is_reported_and_tried_again(visit, root):
    """The feed reports a change only once, so the page must retry. A recipe that has become
    unreadable is removed from the view.
    """
    many_locks(root, 2)
    page = visit("viewer")
    page.route("**/v1/locks/app/000", lambda route: route.abort())
    with root.lock("/app/000", b"new"):
        page.get_by_text("Some rows are out of date: This server is unreachable.").wait_for()
        page.unroute("**/v1/locks/app/000")
        row(page, "/app/000").get_by_text("new").wait_for()
        page.get_by_text("created with coord's recipes").wait_for()

    page.route("**/v1/locks/app/001", lambda route: route.fulfill(status=403))
    with root.lock("/app/001"):
        row(page, "/app/001").wait_for(state="detached")


def test_a_scan_keeps_the_updates_that_arrive_meanwhile(visit, root):
    """The holder changes after the scan's first page."""
    many_locks(root, 101)
    page = visit("viewer")
    held = hold_back(page, "**/v1/locks?*after=*")
    press(page, "Rescan")
    second_page = next_of(page, held)
    with root.lock("/app/000", b"new"):
        row(page, "/app/000").get_by_text("new").wait_for()
        assert page.get_by_text("none so far").count() == 5
        second_page.continue_()
        page.get_by_text("created with coord's recipes").wait_for()
        assert page.get_by_text("none so far").count() == 0
        assert "new" in row(page, "/app/000").inner_text()


def test_several_reloads_during_a_scan_cause_one_more_scan_after_it(visit, root):
    many_locks(root, 1)
    page = visit("viewer")
    held = hold_back(page, "**/v1/locks?*")
    root.create("/app/new", MARKS["lock"])
    press(page, "Rescan")
    first = next_of(page, held)
    for _ in range(3):
        page.evaluate(
            'import("/page/js/app.js").then((it) => it.app.dispatchEvent(new Event("reload")))'
        )

    first.continue_()
    row(page, "/app/new").wait_for()
    root.create("/app/newer", MARKS["lock"])
    next_of(page, held).continue_()
    row(page, "/app/newer").wait_for()
    assert not held


def test_a_lock_with_an_unreadable_holder_is_not_shown_as_free_until_released(visit, root):
    with root.lock("/app/lock"):
        root.set_acl("/app/lock/holder", [Acl(31, "digest", digest_of("root:toor"))])
        row = visit("viewer").get_by_role("row").filter(has_text="/app/lock")
        row.get_by_text("hidden by your permissions").wait_for()
        assert "free" not in row.inner_text()
    row.get_by_text("free").wait_for()


def test_signing_out_drops_what_only_the_user_may_read_even_if_the_reload_fails(visit, root):
    root.create("/app/lock", MARKS["lock"])
    page = visit("viewer")
    page.route("**/v1/locks?*", lambda route: route.abort())
    page.get_by_role("button", name=re.compile("viewer")).click()
    page.get_by_text("could not be loaded", exact=True).wait_for()
    assert row(page, "/app/lock").count() == 0
