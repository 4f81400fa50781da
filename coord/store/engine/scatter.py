"""Estimates how much of a B-tree a set of changed keys rewrites.

A commit writes every page that it has touched. Ten thousand adjacent records fill a few hundred
pages, but as many scattered over a large table touch a page each.
"""

from __future__ import annotations

from typing import Final

from coord.model.limits import KIB
from coord.store.engine.kv import ReadTxn, Table

KEYS_MIN: Final = 1_024
"""Fewer keys touch too few pages to matter."""
_STRIDE: Final = 8
_SAMPLES: Final = 16
_PAGE_BYTES: Final = 4 * KIB


def rewritten_bytes(txn: ReadTxn, table: Table, keys: list[bytes]) -> int:
    """About the bytes of the stored records that share a page with one of ``keys``. It reads at
    most half a MiB, in the gaps between a few neighbouring keys."""
    if len(keys) < KEYS_MIN:
        return 0
    marks, most = sorted(keys[::_STRIDE]), _STRIDE * _PAGE_BYTES
    total = 0
    for sample in range(_SAMPLES):
        at, size = sample * (len(marks) - 1) // _SAMPLES, 0
        for key, record in txn.scan(table, marks[at], marks[at + 1]):
            size += len(key) + len(record)
            if size >= most:
                break
        total += min(size, most)
    return total * len(marks) // _SAMPLES
