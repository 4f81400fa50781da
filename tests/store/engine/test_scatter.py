"""The estimate tells adjacent changes from scattered ones."""

from __future__ import annotations

import random

import pytest

from coord.store.engine.memory_kv import MemoryEnvironment
from coord.store.engine.scatter import KEYS_MIN, rewritten_bytes

STORED = [b"%010d" % number for number in range(50_000)]
RECORD_BYTES = 200


@pytest.mark.parametrize(
    ("keys", "records"),
    [
        (STORED[:2_000], 2_000),
        (random.Random(1).sample(STORED, 5_000), len(STORED)),
        (STORED[::40], 1_250 * 4_096 // RECORD_BYTES),
        ([b"new%d" % number for number in range(5_000)], 0),
        (STORED[::40][: KEYS_MIN - 1], 0),
    ],
)
def test_it_is_near_the_bytes_of_the_touched_pages(keys, records):
    """Within a factor of 1.5."""
    env = MemoryEnvironment()
    table = env.table("t")
    with env.write() as txn:
        for key in STORED:
            txn.put(key, bytes(RECORD_BYTES - len(key)), db=table)
        txn.commit()
    with env.read() as txn:
        found = rewritten_bytes(txn, table, keys)
    assert records * RECORD_BYTES / 1.5 <= found <= records * RECORD_BYTES * 1.5
