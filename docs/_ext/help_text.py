"""Convert help that was written for a terminal to reStructuredText."""

from __future__ import annotations

import inspect
import re
import textwrap
from collections.abc import Iterator
from typing import Final

_CODE: Final = re.compile(
    r"(`[^`]+`|(?<!\w)'[^']+'(?!\w)|(?<![\w-])--(?:[a-z][a-z-]*)?|\bCOORD_[A-Z_*]+)"
)


def inline(text: str) -> str:
    """Set flags, variables and quoted text as code, and escape the rest."""
    pieces = _CODE.split(" ".join(text.split()))
    # An escaped space is not printed. It lets code stand next to any character.
    return "".join(
        rf"\ ``{piece.strip('`')}``\ " if index % 2 else re.sub(r"([\\*_|`:@])", r"\\\1", piece)
        for index, piece in enumerate(pieces)
    ).removesuffix("\\ ")


def paragraphs(text: str) -> Iterator[str]:
    """Yield the lines of a description. A block that click does not rewrap keeps its columns."""
    for paragraph in inspect.cleandoc(text).split("\n\n"):
        marker, _, block = paragraph.partition("\n")
        if marker.strip() != "\b":
            yield from (inline(paragraph), "")
            continue
        if not block.startswith(" "):
            caption, _, block = block.partition("\n")
            yield from (inline(caption), "")
        yield from (".. code-block:: text", "")
        yield from textwrap.indent(textwrap.dedent(block), "   ").splitlines()
        yield ""
