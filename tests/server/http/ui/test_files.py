"""The web UI's static files: how they are served and how they refer to each other."""

from __future__ import annotations

import re

import pytest

from coord.server.http.ui import page
from tests.server.http.conftest import House

FILES = page.load()
IMPORT = re.compile(r'^(?:import .*|\} )from "(.+)";$', re.MULTILINE)


async def test_the_ui_is_served_at_the_root_with_a_strict_content_security_policy(
    house: House,
) -> None:
    async with house.client.get(house.url("/")) as answer:
        assert (answer.status, answer.content_type) == (200, "text/html")
        policy = answer.headers["Content-Security-Policy"]
        assert "coord" in await answer.text()
    assert "default-src 'none'" in policy
    assert "unsafe" not in policy
    assert "require-trusted-types-for 'script'" in policy


@pytest.mark.parametrize(
    ("name", "content_type"),
    [
        ("css/base.css", "text/css"),
        ("js/main.js", "text/javascript"),
        ("icon.svg", "image/svg+xml"),
    ],
)
async def test_files_are_served_with_their_content_type_and_nosniff(
    house: House, name: str, content_type: str
) -> None:
    async with house.client.get(house.url(f"/page/{name}")) as answer:
        assert (answer.status, answer.content_type, answer.charset) == (200, content_type, "utf-8")
        assert answer.headers["X-Content-Type-Options"] == "nosniff"
        assert await answer.read() == FILES[name].body


async def test_a_matching_etag_returns_304(house: House) -> None:
    url = house.url("/page/js/main.js")
    async with house.client.get(url) as answer:
        tag = answer.headers["ETag"]
        assert answer.headers["Cache-Control"] == "no-cache"
    async with house.client.get(url, headers={"If-None-Match": f'"other", {tag}'}) as answer:
        assert (answer.status, await answer.read()) == (304, b"")
        assert answer.headers["ETag"] == tag
    async with house.client.get(url, headers={"If-None-Match": '"other"'}) as answer:
        assert answer.status == 200


@pytest.mark.slow
@pytest.mark.parametrize(
    "name", ["", "js", "nothing.js", "..%2fdoors.py", "js/..%2f..%2f..%2fpage.py", "%00", "js/"]
)
async def test_unknown_files_directories_and_path_traversal_return_404(
    house: House, name: str
) -> None:
    async with house.client.get(house.url(f"/page/{name}")) as answer:
        assert answer.status == 404


def test_every_file_that_the_index_or_an_import_refers_to_exists() -> None:
    index = FILES[page.INDEX].body.decode()
    named = re.findall(r'(?:href|src)="\.(/page/.+?)"', index)
    for name, file in FILES.items():
        if name.endswith(".js"):
            named += IMPORT.findall(file.body.decode())
    assert len(named) > 50
    assert {name.removeprefix("/page/") for name in named} <= set(FILES)


def test_every_file_except_the_index_is_referenced() -> None:
    """A ``modulepreload`` link alone does not count as a use."""
    text = "".join(file.body.decode() for file in FILES.values())
    text = re.sub(r"<link rel=.modulepreload.*", "", text)
    unnamed = {name for name in FILES if f"/page/{name}" not in text}
    assert unnamed == {page.INDEX}


def test_every_imported_module_is_preloaded() -> None:
    """Otherwise the browser would need one round trip for each level of imports."""
    preloaded = re.findall(
        r'rel="modulepreload" href="\./page/(.+?)"', FILES[page.INDEX].body.decode()
    )
    modules = {name for name in FILES if name.endswith(".js")}
    assert set(preloaded) == modules - {"js/main.js"}


def test_the_ui_has_no_external_urls_inner_html_or_unexpected_inline_code() -> None:
    """The content security policy would block them. The two inline scripts handle the path prefix,
    and the SVG namespace is not a URL that is fetched.
    """
    index = FILES[page.INDEX].body.decode()
    assert not re.search(r"<style|\sstyle=|\son\w+=", index)
    inline = re.findall(r"<script(?![^>]*\ssrc=)[^>]*>", index)
    assert inline == ["<script>", '<script type="importmap">']
    for name, file in FILES.items():
        text = file.body.decode().replace("http://www.w3.org/2000/svg", "")
        assert not re.search(r"https?://[\w.]|innerHTML|outerHTML|insertAdjacentHTML", text), name


def test_view_modules_do_not_call_fetch_or_the_api_helpers_directly() -> None:
    """Views must read through ``visit.js``, which drops replies that arrive after the user has
    left.
    """
    direct = re.compile(r"import .*\b(ask|get)\b.*/api\.js|\bfetch\(")
    found = {name for name, file in FILES.items() if direct.search(file.body.decode())}
    page_wide = {"api", "app", "clients", "live", "login", "visit"}
    assert found <= {f"js/{name}.js" for name in page_wide}
