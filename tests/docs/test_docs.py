"""Every link to a page, from another page or from the source, finds its file and heading."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final
from urllib.parse import unquote

import pytest

ROOT: Final = Path(__file__).parents[2]
PAGES: Final = sorted(
    path
    for folder in (".", "docs/**", "tests/**", "bench", "examples", "jepsen-lite")
    for path in ROOT.glob(f"{folder}/*.md")
)
_FENCE: Final = re.compile(r"^(```|~~~).*?^\1", re.MULTILINE | re.DOTALL)
_TOCTREE: Final = re.compile(r"^```\{toctree\}(.*?)^```", re.MULTILINE | re.DOTALL)
_SOURCE: Final = re.compile(r"`((?:coord|client|tests|bench|jepsen-lite)/[\w/]+\.py)`")
_CODE: Final = re.compile(r"`[^`\n]*`")
_LINK: Final = re.compile(r"\[[^\]]*\]\(([^)\s]+)\)")
_HEADING: Final = re.compile(r"^#{1,6} +(.+?) *#*$", re.MULTILINE)


def links(page: Path) -> Iterator[str]:
    """The targets of the page's links and images, except for those outside the repository."""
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
def test_links_point_to_existing_files_and_headings(page: Path) -> None:
    dead = [target for target in links(page) if not _exists(page, target)]
    assert not dead


def _exists(page: Path, target: str) -> bool:
    path, _, anchor = unquote(target).partition("#")
    found = (page.parent / path).resolve() if path else page
    return found.exists() and (not anchor or anchor in anchors(found))


def test_the_link_check_detects_a_dead_link(tmp_path: Path) -> None:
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


_CITING: Final = ("coord", "client", "jepsen-lite", "deploy", "bench")
_PAGE: Final = r"(?<![\w/])(?P<page>docs/[\w/-]+\.md|CONTRIBUTING\.md)"
_TITLE: Final = r"""(?<!\w)\\?(?P<quote>["'])(?P<title>[\w`](?:[^"']|\b'\b){0,80}?)\\?(?P=quote)"""
_CITATIONS: Final = (
    re.compile(rf"{_PAGE}(?:#(?P<anchor>[\w-]+))?"),
    re.compile(rf"{_TITLE} (?:in|of) `*(?:{_PAGE}|the manual)"),
    re.compile(rf"{_PAGE}`*,? (?:under |section |\()?{_TITLE}"),
    re.compile(rf"[Gg]uarantee (?P<number>\d+) in `*{_PAGE}"),
)


def _text(node, constants):
    """The value of a string expression, with {} for each part that is not constant."""
    match node:
        case ast.Constant(value=str(value)):
            return value
        case ast.Name(id=name) | ast.Attribute(attr=name):
            return constants.get(name, "{}")
        case ast.FormattedValue(value=value):
            return _text(value, constants)
        case ast.JoinedStr(values=parts):
            return "".join(_text(part, constants) for part in parts)
        case ast.BinOp(left=left, op=ast.Add(), right=right):
            return _text(left, constants) + _text(right, constants)
    return "{}"


def _constants(tree, imported):
    found = dict(imported)
    for node in tree.body:
        match node:
            case ast.Assign(targets=[ast.Name(id=name)]) | ast.AnnAssign(target=ast.Name(id=name)):
                found[name] = _text(node.value, found)
    return found


def _passages(sources):
    """The strings and comments of each Python file, and the whole text of the other files."""
    # Imports are not followed. Any module may use a constant that names a page or a folder of them.
    shared = {
        constant: value
        for name, text in sources.items()
        if name.endswith(".py") and "docs/" in text
        for constant, value in _constants(ast.parse(text), {}).items()
        if "docs/" in value
    }
    for name, text in sources.items():
        if not any(word in text for word in ("docs/", ".md", "manual", *shared)):
            continue  # Parsing every module would take several seconds.
        if name.endswith(".py"):
            tree = ast.parse(text)
            yield from ((name, it) for it in _strings(tree, _constants(tree, shared)))
            yield name, " ".join(re.findall(r"(?:^|\s)# (.*)", text))
        else:
            yield name, re.sub(r"\n\s*(?:#|//|\*)", " ", re.sub(r'"\s*\+\s*"', "", text))


def _strings(tree, constants):
    for node in ast.walk(tree):
        if isinstance(node, (ast.Constant, ast.JoinedStr, ast.BinOp)):
            yield _text(node, constants)


def dead_citations(sources, root):
    """The pages, anchors and section titles that the sources name but the manual lacks."""
    return sorted(
        {
            f"{name}: {found[0]}"
            for name, text in _passages(sources)
            if ".md" in text or "manual" in text
            for pattern in _CITATIONS
            for found in pattern.finditer(" ".join(text.split()))
            if not _is_in_manual(found.groupdict(), root)
        }
    )


def _is_in_manual(cited, root):
    if cited["page"]:
        pages = list(root.glob(cited["page"]))
    else:
        pages = [it for it in root.glob("docs/*/*.md") if it.parent.name != "internals"]
    headings = {anchor for page in pages for anchor in anchors(page)}
    if "number" in cited:
        return any(it.startswith(f"{cited['number']}-") for it in headings)
    wanted = cited.get("anchor") or _slug(cited.get("title", ""))
    return wanted in headings if wanted else bool(pages)


@pytest.mark.slow
def test_pages_and_sections_named_in_the_source_exist():
    """Messages, alerts, unit files, the chart and comments send their readers to the manual."""
    sources = {
        path.relative_to(ROOT).as_posix(): path.read_text(encoding="utf-8", errors="replace")
        for folder in _CITING
        for path in (ROOT / folder).rglob("*")
        if path.is_file()
        and not {"__pycache__", "bin", "build", "dist"} & set(path.relative_to(ROOT).parts)
    }
    assert {name.partition("/")[0] for name in sources} == set(_CITING)
    dead = dead_citations(sources, ROOT)
    assert not dead, "\n".join(dead)


@pytest.mark.parametrize(
    ("name", "source"),
    [
        ("a.py", 'fail("see docs/guide/"\n "here.md")'),
        ("a.py", 'fail(f"see {pages.PAGE}#start-here")'),
        ("a.py", 'fail("see " + FOLDER + "/here.md")'),
        ("a.py", 'TITLE = "Start here"\nfail(f"the server\'s step is \'{TITLE}\' in {PAGE}")'),
        ("a.py", 'fail(\'see "Start here" in the\'\n " manual")'),
        ("a.py", '"""It is so (``docs/guide/page.md``,\n"Start here")."""'),
        ("a.py", "# See guarantee 1 in\n# docs/guide/page.md."),
        ("a.yaml", '  # See "Start\n  # here" in the manual.'),
        ("a.yml", 'description: "See \\"Start here\\" in docs/guide/page.md."'),
        ("a.service", "# See docs/guide/page.md#start-here."),
    ],
)
def test_the_citation_check_detects_a_missing_page_or_section(tmp_path, name, source):
    guide = tmp_path / "docs/guide"
    guide.mkdir(parents=True)
    (guide / "page.md").write_text("# Page\n")
    sources = {"pages.py": 'FOLDER = "docs/guide"\nPAGE: Final = f"{FOLDER}/page.md"', name: source}
    assert dead_citations(sources, tmp_path)

    (guide / "page.md").write_text("# Page\n## Start here\n## 1. Order\n")
    (guide / "here.md").touch()
    assert not dead_citations(sources, tmp_path)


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


def test_the_toctree_check_detects_an_unlisted_page_in_a_subfolder(tmp_path):
    """A listed page with the same file name must not hide the unlisted one."""
    (tmp_path / "index.md").write_text("```{toctree}\n:glob:\n\nlisted/*\n```\n")
    for folder in ("listed", "other"):
        (tmp_path / folder).mkdir()
        (tmp_path / folder / "page.md").touch()
    assert unlisted(tmp_path) == ["other/page.md"]


@pytest.mark.parametrize("name", ["index.md", "reference/cli.md"])
def test_every_toctree_entry_also_has_a_markdown_link(name):
    """A git host does not render a toctree as links."""
    page = ROOT / "docs" / name
    trees = "".join(_TOCTREE.findall(page.read_text(encoding="utf-8")))
    listed = {f"{entry}.md" for entry in re.findall(r"^[^:\s]\S*$", trees, re.MULTILINE)}

    assert listed
    assert not listed - set(links(page))


@pytest.mark.parametrize(
    ("index", "pattern"),
    [("docs/internals/decisions/index.md", "0*.md"), ("examples/README.md", "[a-z]*")],
)
def test_an_index_page_links_to_every_entry_of_its_directory(index, pattern):
    page = ROOT / index
    present = {path.name for path in page.parent.glob(pattern)}

    assert present
    assert not present - {target.partition("/")[0] for target in links(page)}
