"""The fuzz targets on their seeds, on repeatable mutations of them, and on past findings."""

from __future__ import annotations

import os
import random
import struct
import tracemalloc

import msgpack
import pytest

from tests.system.fuzz import disk
from tests.system.fuzz.targets import TARGETS

MUTATIONS = {"redo": 300, "snapshot": 200, "snapshot-image": 60}
"""Targets that write files get fewer than the default."""
FRAMED = b"\xff"


@pytest.fixture(scope="module", autouse=True)
def _scratch():
    yield
    disk.remove_scratch()


def _mutated(seed, chance):
    data = bytearray(seed)
    for _ in range(chance.randint(1, 3)):
        at = chance.randrange(len(data) + 1)
        data[at : at + chance.choice((0, 1, 1, 1, 4))] = chance.randbytes(chance.choice((0, 1, 1)))
    return bytes(data)


@pytest.mark.parametrize("name", TARGETS)
def test_seeds_are_accepted(name):
    """Seeds pass every checksum and validation, so fuzzing starts inside the decoder."""
    target, seeds = TARGETS[name]
    assert [seed for seed in seeds() if not target(seed)] == []


@pytest.mark.slow
@pytest.mark.parametrize("name", TARGETS)
def test_mutations_are_accepted_or_refused(name):
    """Mutated seeds raise nothing unexpected, and reach both outcomes."""
    target, make_seeds = TARGETS[name]
    seeds, chance = make_seeds(), random.Random(name)
    inputs = [_mutated(chance.choice(seeds), chance) for _ in range(MUTATIONS.get(name, 1_500))]
    assert {target(data) for data in inputs} == {True, False}


def _redo_with(base=(1, 5, disk.SALT), changes=()):
    return disk.SEPARATOR.join([msgpack.packb(base), b"\x02" + msgpack.packb(changes)])


def _snapshot_with(part, value):
    parts = disk.snapshot_seeds()[0].split(disk.SEPARATOR)
    parts[part] = value if isinstance(value, bytes) else msgpack.packb(value)
    return disk.SEPARATOR.join(parts)


def _descriptor_with(field, value):
    metadata = disk.METADATA.to_list()
    metadata[field] = value
    return _snapshot_with(0, [1, 5, metadata])


FINDINGS = {
    "list as an error code": ("native-client", FRAMED + msgpack.packb([-4, 4, 9, [], "gone"])),
    "list as a map key": ("peer", FRAMED + b"\x81\x90\x01"),
    "changes are no list": ("redo", _redo_with(changes=7)),
    "incomplete change": ("redo", _redo_with(changes=["log", b"key"])),
    "list as a table name": ("redo", _redo_with(changes=[[], b"key", b"value"])),
    "number as a value": ("redo", _redo_with(changes=["log", b"key", 1])),
    "text as a commit number": ("redo", _redo_with(base=("", 5, disk.SALT))),
    "commit number out of range": ("redo", _redo_with(base=(2**64 - 1, 5, disk.SALT))),
    "truncated checkpoint": ("redo", b"\x93\x01"),
    "negative term": ("snapshot", _descriptor_with(4, -7)),
    "text as an index": ("snapshot", _descriptor_with(3, "9")),
    "empty state": ("snapshot", _snapshot_with(1, [])),
    "text as a format": ("snapshot", _snapshot_with(1, ["1"])),
    "truncated cluster record": ("snapshot", _snapshot_with(2, b"\x92")),
    "truncated membership": ("snapshot", _snapshot_with(3, b"\x01")),
}


@pytest.mark.parametrize(("name", "data"), FINDINGS.values(), ids=FINDINGS)
def test_malformed_inputs_found_by_fuzzing_are_rejected(name, data):
    """None may be accepted, or raise an exception that no caller handles."""
    assert not TARGETS[name][0](data)


@pytest.mark.parametrize("results", [1.5, [[]]])
def test_client_handles_an_error_reply_with_malformed_transaction_results(results):
    """Building the error for such a reply must not raise TypeError."""
    assert TARGETS["native-client"][0](FRAMED + msgpack.packb([3, -200, 9, "failed", results]))


@pytest.mark.parametrize(
    ("name", "size"),
    [("native", 4_000), ("native", 16_000), ("peer", 60_000), ("snapshot", 60_000)],
)
def test_array_headers_alone_allocate_little(name, size):
    """Unchecked, nested headers make msgpack allocate 8,000 times the frame's size, which blocks
    the server.
    """
    headers = (b"\xdd" + struct.pack(">I", size)) * 800
    data = (b"" if name == "snapshot" else FRAMED) + headers.ljust(size, b"\x01")
    tracemalloc.start()
    try:
        assert not TARGETS[name][0](data)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < 2_000_000


def test_verifying_a_damaged_snapshot_leaks_no_file_descriptor():
    damage = struct.pack(">BHB", 0, 16, 0)
    assert not disk.snapshot_image(damage)
    before = len(os.listdir("/dev/fd"))  # noqa: PTH208
    assert not disk.snapshot_image(damage)
    assert len(os.listdir("/dev/fd")) <= before  # noqa: PTH208
