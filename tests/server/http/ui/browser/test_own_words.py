"""The restore dialog rewords the server's advice, and finds the znode that a refusal names.

It matches the server's wording for both, so these tests use the real refusals.
"""

from __future__ import annotations

import json

import pytest

from coord.model.acl import ADMIN, ALL, READ, WRITE, Acl
from coord_client import digest_id
from coord_client.sync import connect
from tests.server.http.ui.browser.signing_in import sign_in

BOBS = Acl(ALL, "digest", digest_id("bob", "hidden"))


@pytest.fixture(scope="module")
def bob(cluster):
    with connect(cluster.hosts, auth=[("digest", "bob:hidden")]) as client:
        yield client


@pytest.fixture(scope="module")
def page(chromium, cluster):
    page = chromium.new_page()
    page.goto(cluster.url(1))
    sign_in(page)
    yield page
    page.close()


def preview(page, **target):
    """Open the dialog, and return it once it shows a difference or a refusal."""
    page.evaluate(
        """async target => {
          document.querySelector("dialog")?.remove();
          if (target.file) target.file = { name: "a.json", blob: new Blob([target.file]) };
          (await import("/page/js/node/restore.js")).askRestore(target);
        }""",
        target,
    )
    dialog = page.get_by_role("dialog")
    dialog.locator(".restore").locator(".changes, .problem").wait_for()
    return dialog


def refusal(dialog):
    return dialog.locator(".restore .problem p").inner_text()


def left_out(dialog):
    dialog.get_by_role("button", name="Leave it out").click()
    return dialog.get_by_label("Paths to leave out").input_value()


def test_an_unreadable_znode_can_be_left_out_of_a_copy(page, bob):
    bob.create("/o-source")
    bob.create("/o-source/key", acl=[BOBS])
    assert left_out(preview(page, path="/o-copy", source="/o-source")) == "/o-copy/key"


def test_a_read_only_znode_can_be_left_out(page, bob):
    bob.create("/o-fixed")
    bob.create("/o-fixed/key", acl=[BOBS, Acl(ALL & ~WRITE, "world", "anyone")])
    before = bob.sync()
    bob.set("/o-fixed/key", b"new")
    dialog = preview(page, path="/o-fixed", revision=before, recursive=True)
    assert left_out(dialog) == "/o-fixed/key"


def test_a_masked_acl_can_be_left_out_and_no_hidden_option_is_advised(page, bob):
    bob.create("/o-masked", acl=[Acl(ALL & ~ADMIN, "world", "anyone")])
    bob.create("/o-masked/key", acl=[BOBS, Acl(READ, "world", "anyone")])
    before = bob.sync()
    bob.delete("/o-masked/key")
    dialog = preview(page, path="/o-masked", revision=before, recursive=True)
    assert refusal(dialog).endswith("needs the ADMIN permission")
    assert left_out(dialog) == "/o-masked/key"


def test_a_skipped_znode_names_no_option_of_the_command_line(page, bob):
    before = bob.sync()
    bob.create("/o-new/child", make_parents=True)
    listed = preview(page, path="/o-new", revision=before).locator(".changes").inner_text()
    assert listed.endswith("created since")


@pytest.mark.parametrize(
    ("export", "more", "ending"),
    [
        ({"path": "/o/app"}, {"path": "/o"}, "Load it at /o/app"),
        ({"path": "/o"}, {"path": "/o/app"}, "does not contain /o/app"),
        ({}, {"path": "/o", "exclude": ["/x"]}, "The path to leave out /x is not below /o"),
        (
            {"znodes": {".": {"next_sequence": 10**6}}},
            {"path": "/o"},
            'select "Do not advance sequence counters", or use `coord revert`',
        ),
    ],
)
def test_a_refused_load_names_no_argument_of_the_api(page, export, more, ending):
    file = json.dumps({"coord_export": 1, "znodes": {".": {}}, **export})
    assert refusal(preview(page, file=file, **more)).endswith(ending)
