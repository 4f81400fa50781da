"""Finding the revision that was current at a time."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from coord.model.errors import CompactedError
from coord.node.subtree_history import _revision_at


def test_entries_without_a_time_do_not_mislead_the_search():
    """Membership changes have none. A time before the first entry used to select revision 1."""
    times = {1: 0, 3: 100, 4: 200, 5: 0, 6: 0, 7: 300, 8: 0}
    journal = SimpleNamespace(
        floor=0,
        rows_after=lambda after: (SimpleNamespace(wall_ms=times[it]) for it in times if it > after),
    )
    assert [_revision_at(journal, it, 8) for it in (100, 199, 200, 299, 300)] == [3, 3, 4, 4, 7]
    with pytest.raises(CompactedError, match="older than the retained history"):
        _revision_at(journal, 99, 8)
