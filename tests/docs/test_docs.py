"""Every link between pages leads somewhere: a file that is there, a heading that it has."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final
from urllib.parse import unquote

import pytest

ROOT: Final = Path(__file__).parents[2]
PAGES: Final = sorted(
    path
    for pattern in ("*.md", "docs/**/*.md", "tests/**/*.md", "bench/*.md", "jepsen-lite/*.md")
    for path in ROOT.glob(pattern)
)
_FENCE: Final = re.compile(r"^(```|~~~).*?^\1", re.MULTILINE | re.DOTALL)
_TOCTREE: Final = re.compile(r"^```\{toctree\}(.*?)^```", re.MULTILINE | re.DOTALL)
_SOURCE: Final = re.compile(r"`((?:coord|client|tests|bench|jepsen-lite)/[\w/]+\.py)`")
_CODE: Final = re.compile(r"`[^`\n]*`")
_LINK: Final = re.compile(r"\[[^\]]*\]\(([^)\s]+)\)")
_HEADING: Final = re.compile(r"^#{1,6} +(.+?) *#*$", re.MULTILINE)


def links(page: Path) -> Iterator[str]:
    """Where its links and pictures lead, but for those that leave the repository."""
    text = _CODE.sub("", _FENCE.sub("", page.read_text(encoding="utf-8")))
    for target in _LINK.findall(text):
        if not re.match(r"[a-z]+:", target):
            yield target


def anchors(page: Path) -> set[str]:
    """The names of its headings, as the sites that show Markdown make them."""
    text = _FENCE.sub("", page.read_text(encoding="utf-8"))
    return {_slug(heading) for heading in _HEADING.findall(text)}


def _slug(heading: str) -> str:
    plain = re.sub(r"\[([^\]]*)\]\([^)]*\)", r"\1", heading).lower()
    return re.sub(r"[^\w\- ]", "", plain).strip().replace(" ", "-")


@pytest.mark.slow
@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_links_lead_somewhere(page: Path) -> None:
    """Also to the heading they name."""
    dead = [target for target in links(page) if not _exists(page, target)]
    assert not dead


def _exists(page: Path, target: str) -> bool:
    path, _, anchor = unquote(target).partition("#")
    found = (page.parent / path).resolve() if path else page
    return found.exists() and (not anchor or anchor in anchors(found))


def test_a_dead_link_is_seen(tmp_path: Path) -> None:
    """The test above can fail."""
    page = tmp_path / "page.md"
    page.write_text("# One way\n[here](#one-way) [gone](#other) [file](none.md)\n")
    assert [it for it in links(page) if not _exists(page, it)] == ["#other", "none.md"]


def test_source_files_named_in_pages_exist():
    """A moved module must not leave the manual pointing at its old path."""
    named = {
        (page.relative_to(ROOT).as_posix(), path)
        for page in PAGES
        for path in _SOURCE.findall(page.read_text(encoding="utf-8"))
    }
    assert named
    assert not sorted((page, path) for page, path in named if not (ROOT / path).exists())


def unlisted(docs):
    """Pages at any depth that no chain of toctrees reaches from index.md."""
    left, todo = set(docs.rglob("*.md")), [docs / "index.md"]
    while todo:
        page = todo.pop()
        if page in left:
            left.remove(page)
            for tree in _TOCTREE.findall(page.read_text(encoding="utf-8")):
                for entry in re.findall(r"^[^:\s]\S*$", tree, re.MULTILINE):
                    found = list(page.parent.glob(f"{entry}.md"))
                    assert found, f"{page} lists {entry}, which does not exist"
                    todo += found
    return sorted(page.relative_to(docs).as_posix() for page in left)


def test_every_page_is_in_the_site():
    """Readers can reach every page from docs/index.md."""
    assert not unlisted(ROOT / "docs")


def test_an_unlisted_page_in_a_subfolder_is_seen(tmp_path):
    """The test above can fail, even if a listed page has the same name."""
    (tmp_path / "index.md").write_text("```{toctree}\n:glob:\n\nlisted/*\n```\n")
    for folder in ("listed", "other"):
        (tmp_path / folder).mkdir()
        (tmp_path / folder / "page.md").touch()
    assert unlisted(tmp_path) == ["other/page.md"]


@pytest.mark.parametrize("name", ["index.md", "reference/cli.md"])
def test_a_git_host_shows_links_to_the_pages_of_a_toctree(name):
    page = ROOT / "docs" / name
    trees = "".join(_TOCTREE.findall(page.read_text(encoding="utf-8")))
    listed = {f"{entry}.md" for entry in re.findall(r"^[^:\s]\S*$", trees, re.MULTILINE)}

    assert listed
    assert not listed - set(links(page))
