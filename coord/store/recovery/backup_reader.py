"""Reads individual znodes from a backup, on any system and without the LMDB library."""

from __future__ import annotations

from collections.abc import Iterator

from coord.model.decoding import unpack
from coord.model.errors import CorruptionError
from coord.store.engine.lmdb_pages import Pages
from coord.store.recovery.snapshot_file import SnapshotFile
from coord.store.tables import schema
from coord.store.tables.journal_rows import rows_of
from coord.store.tables.state import decode_state
from coord.store.tables.znode_record import BLOB, Node, raw_path_of


class BackupReader:
    """Reads a backup's records and verifies their checksums. Raises StorageError or a subclass.

    Those checksums cannot reveal a missing record, so also call ``SnapshotFile.check_sum``.
    ``cluster`` and ``revision`` are reliable without that call.
    """

    def __init__(self, file: SnapshotFile) -> None:
        self._pages = Pages(file.read, file.image_bytes)
        self._keys = schema.PathKeys()
        self.revision = decode_state(self._record("meta", schema.STATE)).applied
        self.cluster: str = unpack(self._body("facts", schema.CLUSTER))[0].hex()

    def time_ms(self) -> int:
        """The wall-clock time of the newest command in the history, or 0 if there is none. The
        znodes' times cannot be used instead, because they do not reflect deletes."""
        for key, record in self._pages.scan("journal", reverse=True):
            if len(key) == schema.U64.size:
                rows = rows_of(schema.unseal("journal", key, record))
                if times := [row.wall_ms for row in rows if row.wall_ms]:
                    return times[-1]
        return 0

    def znode(self, path: str) -> bytes | None:
        key = self._keys.key(path.encode())
        if (record := self._pages.get("nodes", key)) is not None:
            schema.verify("nodes", key, record)
        return record

    def descendants(self, path: str) -> Iterator[bytes]:
        parents = [path.removesuffix("/").encode()]
        while parents:
            keys = schema.children_range(schema.parent_hash(parents.pop()))
            for key, record in self._pages.scan("nodes", *keys):
                schema.verify("nodes", key, record)
                if Node.of(record).children:
                    parents.append(raw_path_of(record))
                yield record

    def data_of(self, record: bytes) -> bytes:
        node = Node.of(record)
        tail = record[node.data_at :]
        return self._body("blobs", tail) if node.flags & BLOB else tail

    def _body(self, table: str, key: bytes) -> bytes:
        return schema.unseal(table, key, self._record(table, key))

    def _record(self, table: str, key: bytes) -> bytes:
        if (record := self._pages.get(table, key)) is None:
            raise CorruptionError(f"table {table!r} lacks the key {key.hex()}")
        return record
