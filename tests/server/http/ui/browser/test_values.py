"""Values and names are shown readably, with a notice if anything is truncated or hidden."""

from __future__ import annotations

import gzip
import json
from itertools import product
from urllib.parse import quote

import msgpack

from tests.server.http.ui.browser.rows import row
from tests.server.http.ui.browser.signing_in import sign_in

TEXTS = [
    "", "a", "a ", "a\t", "a\n", "a\r\n", "\ufeffa", "a\u200b", "a\u00a0", "\u0430", "é", "e\u0301",
    '{"a":1}', '{ "a": 1 }\n', '{"\\u0061":1}', '{"a":0,"a":1}', '{"a":1.0}', '{"a ":1}',
    '{"1":0,"2":0}', '{"2":0,"1":0}', "[9007199254740992]", "[9007199254740993]", "[1e400]",
    "[null]", "[0]", "[-0]", "[0.1]", "[0.10000000000000001]", "[[]]", "[[ ]]", '["[ ]"]', '["[]"]',
]  # fmt: skip
PACKED = [None, float("nan"), 1, 1.0, 2**60, str(2**60), b"a", {"$bytes": "61"}]
LOOKALIKES = [
    *(text.encode() for text in TEXTS),
    *(msgpack.packb([value]) for value in PACKED),
    *(gzip.compress(text, mtime=at) for text in (b"", b"a", b'{"a": 1}') for at in (0, 1)),
    gzip.compress(b"a", mtime=0) + gzip.compress(b"b"),
    gzip.compress(b"a", mtime=0)[:-1],
]
COMPARE_ALL = """async (values) => {
  const { compareValues } = await import("/page/js/values/compare.js");
  const found = [];
  for (const a of values) for (const b of values) {
    const { element } = await compareValues(new Uint8Array(a), new Uint8Array(b));
    found.push([Boolean(element.querySelector(".added, .removed")), element.textContent]);
  }
  return found;
}"""


def content(value):
    """Unpacked, if it is gzip."""
    return gzip.decompress(value) if value.startswith(b"\x1f\x8b") else value


def tokens(value):
    """JSON with its exact numbers and all of its keys in order."""
    return json.loads(content(value), object_pairs_hook=tuple, parse_int=str, parse_float=str)


def test_a_diff_shows_changes_exactly_if_the_bytes_differ_and_its_notes_are_true(tab):
    """The values are chosen to look alike when they are decoded or formatted."""
    found = tab.open().evaluate(COMPARE_ALL, [list(value) for value in LOOKALIKES])
    claims = {"only in its formatting": tokens, "The content is the same": content}
    for (a, b), (has_changes, text) in zip(product(LOOKALIKES, repeat=2), found, strict=True):
        assert has_changes == (a != b), (a, b)
        assert all(read(a) == read(b) for claim, read in claims.items() if claim in text), (a, b)
    assert all(any(claim in text for _, text in found) for claim in claims)


def test_long_values_are_truncated_with_a_notice_and_invisible_characters_are_marked(tab, client):
    """A diff must also find a change at the end of a long binary value."""
    start = b"\xff" * 40_000
    client.create("/whole", start + b"prod")
    client.set("/whole", start + b"test")
    page = tab.open("#/tree/whole?tab=history")
    page.locator(".added").get_by_text("test").wait_for()
    client.set("/whole", b"\xfe" * 40_000)
    page.get_by_role("button", name="Show more").click()
    page.get_by_text("Showing 2,000 of 5,001 lines").wait_for()

    page.get_by_role("tab", name="Value").click()
    client.set("/whole", b"x " * 150_000)
    page.get_by_text("Showing the first 200,000 of 300,000 characters").wait_for()
    client.set("/whole", '{"a":1e400,"a":"\u200b"}'.encode())
    page.locator("[data-code='U+200B']").wait_for()
    assert page.locator("pre").text_content() == '{\n  "a": 1e400,\n  "a": "\u200b"\n}'


def test_a_gzip_value_is_read_and_edited_unpacked(tab, client):
    """Saving without a change keeps the stored bytes, and a partly unpacked value is
    never edited.
    """
    text = b"host=db7\r\nport=1\r\n"
    client.create("/gzip", stored := gzip.compress(text))
    page = tab.open("#/tree/gzip")
    sign_in(page)
    page.get_by_text("host=db7").wait_for()
    for layer, expected in (("Stored", stored), ("Unpacked", text)):
        page.get_by_role("button", name=layer, exact=True).click()
        with page.expect_download() as download:
            page.get_by_role("button", name="Download").click()
        assert download.value.path().read_bytes() == expected

    def save(typed, version):
        page.get_by_role("button", name="Edit", exact=True).click()
        page.locator("textarea").press("Control+End")
        page.keyboard.type(typed)
        page.get_by_role("button", name="Save").click()
        page.locator(".node-summary").get_by_text(f"version {version}").wait_for()
        client.sync("/gzip")
        return client.get("/gzip").data

    assert save("", 1) == stored
    assert gzip.decompress(save("x=2", 2)) == text + b"x=2"
    # This member ends exactly where a chunk of the browser's input does.
    member = gzip.compress(b"x" * 1_001, compresslevel=0)
    client.set("/gzip", member * 2)
    page.get_by_text("more data follows its first gzip member").wait_for()
    assert save("", 4) == member * 2
    client.set("/gzip", gzip.compress(bytes(9 * 2**20)))
    page.get_by_text("its content is larger than 8 MiB").wait_for()
    page.get_by_role("tab", name="Search").click()
    page.get_by_label("Text to find").fill("db7")
    page.keyboard.press("Enter")
    page.get_by_text("1 gzip value was too large").wait_for()


def test_a_percent_encoded_dubbo_name_is_shown_decoded_and_can_be_searched(tab, client):
    """The stored name is shown too."""
    url = "dubbo://10.0.0.7:20880/com.example.Orders?application=订单&methods=get,put&side=provider"
    name = quote(url, safe="")
    client.create(f"/dubbo/com.example.Orders/providers/{name}", make_parents=True)
    page = tab.open("#/tree/dubbo?tab=search")
    page.get_by_label("Text to find").fill("=订单")
    page.keyboard.press("Enter")
    assert page.locator(".matches mark").inner_text() == "=订单"
    page.get_by_role("combobox").fill("10.0.0.7:20880")
    page.get_by_role("option").click()
    for place in (row(page, name), page.locator(".node-head")):
        for text in (url, name):
            place.get_by_text(text, exact=True).wait_for()


def test_history_shows_the_diff_between_two_writes_of_one_transaction(tab):
    """Both writes have the same revision, so the revision alone cannot identify them."""
    writes = [{"op": op, "path": "/twice", "value": op} for op in ("create", "set")]
    url = tab.cluster.url(1, "v1/transactions")
    assert tab.page.request.post(url, data={"operations": writes}).ok
    page = tab.open("#/tree/twice?tab=history")
    page.locator(".removed").get_by_text("create").wait_for()
    page.locator(".added").get_by_text("set").wait_for()
