"""Make links to Markdown files outside docs/ work on the site, as they do in the repository.

A page that consists of the sentence "This page is [NAME](PATH)." is replaced by that file, and
links to the file lead to the page. Any other file outside docs/ is offered as a download.
"""

from __future__ import annotations

import functools
import os
import re
from pathlib import Path
from typing import Final

from sphinx.application import Sphinx

_PLACEHOLDER: Final = re.compile(r"This page is \[[^\]]+\]\(([^)]+)\)\.\n")
_LINK: Final = re.compile(r"(?<=\]\()([\w./-]+)(#[^)\s]*)?(?=\))")


def _original(page: Path) -> Path:
    found = _PLACEHOLDER.fullmatch(page.read_text(encoding="utf-8"))
    return (page.parent / found[1]).resolve() if found else page


@functools.cache
def _pages(docs: Path) -> dict[Path, Path]:
    return {_original(page): page for page in docs.rglob("*.md")}


def _read(app: Sphinx, name: str, source: list[str]) -> None:
    docs, page = Path(app.srcdir), Path(app.env.doc2path(name))
    original = _original(page)
    if original != page:
        app.env.note_dependency(original)
        source[0] = original.read_text(encoding="utf-8")

    def relink(link: re.Match[str]) -> str:
        target = (original.parent / link[1]).resolve()
        if not target.is_file():
            return link[0]
        target = _pages(docs).get(target, target)
        path = Path(os.path.relpath(target, page.parent)).as_posix()
        if target.suffix == ".md" and not target.is_relative_to(docs):
            return f"path:{path}"
        return path + (link[2] or "")

    source[0] = _LINK.sub(relink, source[0])


def setup(app: Sphinx) -> dict[str, bool]:
    app.connect("source-read", _read)
    return {"parallel_read_safe": True}
