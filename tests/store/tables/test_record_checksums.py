"""The checksum of a large record is verified in steps."""

from __future__ import annotations

import pytest

from coord.model.errors import CorruptionError
from coord.model.steps import COPIED_AT_ONCE
from coord.store.tables.schema import seal, verify_in_steps


@pytest.mark.parametrize("damaged_at", [0, 4, COPIED_AT_ONCE + 4, -1])
def test_the_steps_cover_the_whole_record(damaged_at):
    """One pass over 16 MiB would block the event loop."""
    record = bytearray(seal(b"key", bytes(3 * COPIED_AT_ONCE + 1)))
    assert len(list(verify_in_steps("blobs", b"key", bytes(record)))) == 4
    record[damaged_at] ^= 1
    with pytest.raises(CorruptionError, match="table 'blobs', key 6b6579"):
        list(verify_in_steps("blobs", b"key", bytes(record)))
