"""Lists a whole subtree at once, which a server never does."""

from __future__ import annotations

from coord.store.query.reader import TreeReader
from coord.store.tables.znode_record import STAT_AT, STAT_END


def subtree(reader: TreeReader, path: str) -> list[tuple[str, bytes, bytes]]:
    """(path, data, packed Stat) of a znode and its descendants, depth first."""
    return [
        (found, reader._data(record), record[STAT_AT:STAT_END])
        for found, record in reader._walk(path, "")
    ]
