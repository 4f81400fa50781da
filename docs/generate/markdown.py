"""Convert text that was written for a terminal to Markdown that git hosts and Sphinx show alike."""

from __future__ import annotations

import inspect
import re
import textwrap
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

_CODE: Final = re.compile(
    r"(`[^`]+`|(?<!\w)'[^']+'(?!\w)|(?<![\w-])--(?:[a-z][a-z-]*)?|\bCOORD_[A-Z_*]+)"
)
# GitHub also gives a meaning to $ (formulas) and ~ (strikethrough).
_MARKUP: Final = re.compile(r"[\\*<$~]|(?<!\w)_|&(?=\w+;)|\](?=\()|^[#>+-]")


def inline(text: str) -> str:
    """Set flags, variables and quoted text as code, and escape the rest."""
    pieces = _CODE.split(" ".join(text.split()))
    return "".join(
        f"`{piece.strip('`')}`" if index % 2 else _MARKUP.sub(r"\\\g<0>", piece)
        for index, piece in enumerate(pieces)
    )


def paragraphs(text: str) -> Iterator[str]:
    """The blocks of a help text. One that click does not rewrap keeps its columns."""
    for paragraph in filter(None, inspect.cleandoc(text).split("\n\n")):
        marker, _, block = paragraph.partition("\n")
        if marker.strip() != "\b":
            yield inline(paragraph)
            continue
        if not block.startswith(" "):
            caption, _, block = block.partition("\n")
            yield inline(caption)
        yield f"```text\n{textwrap.dedent(block)}\n```"


def table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """The cells are Markdown. A pipe would end its cell even inside code, so it is escaped."""
    lines = [
        "| " + " | ".join(cell.replace("|", r"\|") for cell in row) + " |"
        for row in (header, *rows)
    ]
    lines.insert(1, "|---" * len(header) + "|")
    return "\n".join(lines)


def names(words: Iterable[str]) -> str:
    return ", ".join(f"`{word}`" for word in words)
