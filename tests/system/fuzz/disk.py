"""Fuzz targets for the redo and snapshot readers, and their seed inputs.

No mutation would pass a checksum, so each target computes the checksums over its input.
"""

from __future__ import annotations

import functools
import hashlib
import struct
import tempfile
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from zlib import crc32

import msgpack

from coord.model.errors import CorruptionError, NewerFormatError
from coord.node.peers import codec
from coord.raft.messages import InstallSnapshot
from coord.store.datadir.verify_snapshot import verify
from coord.store.engine.lmdb_kv import create_environment, open_environment
from coord.store.engine.memory_kv import MemoryEnvironment
from coord.store.log import redo_records
from coord.store.log.redo_environment import RedoEnvironment
from coord.store.recovery.snapshot_file import SnapshotFile, open_sealed, seal_snapshot
from coord.store.tables import schema
from coord.store.tables.digest import digest_of
from coord.store.tables.state import State
from coord.store.tables.tree_metadata import TreeMetadata, check_metadata, read_metadata
from tests.system.fuzz.wire import MEMBERS

SEPARATOR = b"\xc1\xc1"
"""Between the parts of an input. msgpack does not use this byte as a tag."""
SALT = b"saltsalt"
METADATA = TreeMetadata(1, b"cluster", 1, 9, 2, MEMBERS, 0)
STATE = State(1, 9, 2, 1_000, 0, 0, 0, 0, None, None)
REFUSALS = (CorruptionError, NewerFormatError)
_PATCH = struct.Struct(">BHB")
"""Page, offset in it, and the new byte."""


@functools.cache
def _scratch():
    return tempfile.TemporaryDirectory(prefix="coord-fuzz-")


def remove_scratch():
    """Delete the targets' files."""
    _scratch().cleanup()
    _scratch.cache_clear()
    _image.cache_clear()


def _file(name, content):
    path = Path(_scratch().name) / name
    path.write_bytes(content)
    return path


def _put(env, records):
    tables = {name: env.table(name) for name, _ in records}
    with env.write() as txn:
        for (name, key), body in records.items():
            txn.put(key, schema.seal(key, body), db=tables[name])
        txn.commit()


def redo(data):
    """Recovery of the log. Parts: the checkpoint record, then each commit's number and body.

    A commit numbered 0 is written without a header or checksum.
    """
    base, *commits = data.split(SEPARATOR)[:8]
    content = b""
    for commit in filter(None, commits):
        record = commit[1:]
        if commit[0]:
            rest = struct.pack(">IQI8s", len(record), commit[0], 1, SALT) + record
            record = struct.pack(">I", crc32(rest)) + rest
        content += record.ljust(redo_records.blocks_bytes(len(record)), b"\0")
    engine = MemoryEnvironment()
    _put(engine, {("meta", b"redo"): base})
    try:
        env = RedoEnvironment(engine, _file("redo", content).parent)
    except CorruptionError:
        return False
    with closing(env):
        env.stage([])
        for name, layer in env.layers().items():
            assert type(name) is str
            assert all(type(key) is bytes for key in layer)
            assert all(value is None or type(value) is bytes for value in layer.values())
    return True


def redo_seeds():
    """Three commits, and a commit followed by a torn record."""
    changes = msgpack.packb(["log", b"key", b"value", "meta", b"gone", None])
    parts = [msgpack.packb([1, 5, SALT]), b"\x02" + changes, b"\x03" + changes, b"\x01" + changes]
    return [SEPARATOR.join(parts), SEPARATOR.join([*parts[:2], b"\0torn"])]


def snapshot(data):
    """A snapshot's metadata. Parts: the descriptor, and the state, cluster and member records."""
    descriptor, *bodies = data.split(SEPARATOR)
    body = b"image" + descriptor + struct.pack(">8sQ", b"coordSN1", 5)
    sealed = body + hashlib.sha256(body).digest()
    env = MemoryEnvironment()
    keys = [("meta", schema.STATE), ("facts", schema.CLUSTER), ("facts", schema.MEMBERSHIP)]
    _put(env, dict(zip(keys, bodies, strict=False)))
    try:
        with closing(SnapshotFile(_file("snapshot", sealed))) as file:
            file.check_sum()
        assert repr(open_sealed("snapshot", sealed)[1]) == repr(file.metadata)
        offer = [InstallSnapshot(1, 2, 1, 1, file.meta, 0, 0, None)]
        assert codec.decode_body(codec.encode_batch(offer)[4:]) == offer
        check_metadata(env, file.metadata)
    except REFUSALS:
        return False
    return True


def _tree(env):
    """Fill ``env`` with a small consistent tree, and return its facts."""
    schema.open_tables(env)
    records = {("nodes", b"%020d" % number): bytes(100) for number in range(40)}
    records["blobs", b"large"] = bytes(5_000)
    records["facts", schema.CLUSTER] = msgpack.packb([METADATA.cluster_id, METADATA.history_id])
    records["facts", schema.MEMBERSHIP] = MEMBERS.encode()
    _put(env, records)
    with env.read() as txn:
        digest, size = digest_of(env, txn)
    _put(env, {("meta", schema.STATE): msgpack.packb(STATE._replace(digest=digest, size=size))})
    with env.read() as txn:
        return read_metadata(env, txn)


def snapshot_seeds():
    """Metadata that agrees with its records."""
    bodies = [msgpack.packb([METADATA.cluster_id, METADATA.history_id]), MEMBERS.encode()]
    env = MemoryEnvironment()
    _put(env, {("facts", schema.CLUSTER): bodies[0], ("facts", schema.MEMBERSHIP): bodies[1]})
    schema.open_tables(env)
    with env.read() as txn:
        digest, _ = digest_of(env, txn)
    descriptor = msgpack.packb([1, 5, replace(METADATA, digest=digest).to_list()])
    return [SEPARATOR.join([descriptor, msgpack.packb(STATE._replace(digest=digest)), *bodies])]


@functools.cache
def _image():
    directory = Path(_scratch().name) / "tree"
    create_environment(directory, map_bytes=1 << 20)
    with closing(open_environment(directory, sync=False, map_bytes=1 << 20)) as env:
        metadata = _tree(env)
        with env.read() as txn, env.copy(txn) as image:
            return image.read(), metadata


def snapshot_image(data):
    """Full verification of a snapshot. The input is a list of patches to a valid LMDB image."""
    original, metadata = _image()
    image = bytearray(original)
    for page, offset, byte in _PATCH.iter_unpack(data[: len(data) - len(data) % _PATCH.size]):
        image[(page * 4_096 + offset % 4_096) % len(image)] = byte
    try:
        verify(_file("image", seal_snapshot(bytes(image), metadata))).close()
    except REFUSALS:
        return False
    return True


def snapshot_image_seeds():
    """Patches that change nothing, at the headers and first records of each page."""
    image, _ = _image()
    return [
        b"".join(_PATCH.pack(page, at, image[page * 4_096 + at]) for at in offsets)
        for page in range(len(image) // 4_096)
        for offsets in (range(8, 20), range(40, 152, 8), range(4_040, 4_096, 4))
    ]
