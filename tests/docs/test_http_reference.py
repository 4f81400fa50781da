"""docs/reference/http.md lists the kinds of change and the causes of status 507."""

from __future__ import annotations

import re
from pathlib import Path

from coord.model.errors import NoSpaceError, QuotaExceededError
from coord.server.http.common.errors import word_of
from coord.server.http.common.forms import KINDS

DOCS = Path(__file__).parents[2] / "docs" / "reference" / "http.md"


def rows_after(text: str) -> set[str]:
    """The first cells of the table rows between ``text`` and the next heading."""
    section = DOCS.read_text("utf-8").partition(text)[2].partition("\n## ")[0]
    return set(re.findall(r"^\| `([a-z-]+)` \|", section.partition("|---")[2], re.MULTILINE))


def test_kinds_of_change_are_documented() -> None:
    """Watches report every kind except ACL changes."""
    assert rows_after("| kind |") == set(KINDS.values()) - {"acl"}


def test_status_507_is_documented() -> None:
    """Both of its error codes are listed."""
    assert rows_after("Status 507") == {word_of(NoSpaceError), word_of(QuotaExceededError)}
