"""The cache of decoded journal rows."""

from __future__ import annotations

from coord.store.query.decoded_rows import FREED_AT_ONCE, DecodedRow, forget_rows


def test_the_cache_is_emptied_in_steps():
    """Another request may evict a row between two steps."""
    kept = {revision: DecodedRow(iter(())) for revision in range(8)}
    for row in kept.values():
        row.changes += [None] * (FREED_AT_ONCE // 2)

    left = []
    for _ in forget_rows(kept):
        left.append(len(kept))
        kept.pop(2, None)

    assert (left, kept) == ([6, 3, 1], {})
