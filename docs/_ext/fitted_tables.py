"""Add the markup that _static/tables.css needs to fit tables to the page."""

from __future__ import annotations

import re
from typing import Any, Final

from bs4 import BeautifulSoup
from sphinx.application import Sphinx

_TABLE: Final = re.compile(r"<table\b.*?</table>", re.DOTALL)
_LONG_CODE: Final = re.compile(r'(?<=<span class="pre">)[^<]{19,}')
_AFTER_SEPARATOR: Final = re.compile(r"(?<=[\w}][._/,=:|?-])(?=.)|(?<=\w)(?=[({])")


def _allow_breaks(code: re.Match[str]) -> str:
    """Let a long name wrap at its separators. Unlike a zero-width space, <wbr> is not copied."""
    return _AFTER_SEPARATOR.sub('</span><wbr><span class="pre">', code[0])


def _fit(html: re.Match[str]) -> str:
    table = BeautifulSoup(_LONG_CODE.sub(_allow_breaks, html[0]), "html.parser")
    labels = [each.get_text().strip() for each in table.select("thead th")]
    for row in table.select("tbody tr"):
        for label, cell in zip(labels, row.find_all("td"), strict=False):
            cell["data-label"] = label
    return str(table)


def _fit_page(_app: Sphinx, _name: str, _template: str, context: dict[str, Any], _: object) -> None:
    if "body" in context:
        context["body"] = _TABLE.sub(_fit, context["body"])


def setup(app: Sphinx) -> dict[str, bool]:
    app.add_css_file("tables.css")
    app.connect("html-page-context", _fit_page)
    return {"parallel_read_safe": True}
