"""Servers and commands under a limit on address space, as ``ulimit -v`` or LimitAS= set it."""

from __future__ import annotations

import resource
import sys
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import CliRunner

from coord.cli.root import root
from coord.migrate.snapshots import write_snapshot
from coord.migrate.staging import staged
from coord.model.errors import CorruptionError, StorageError
from coord.store.datadir.open import open_member_store
from coord.store.engine.lmdb_kv import open_image, open_reader
from tests.support.store.store_fixtures import OPTIONS, DirectoryMachine, bootstrapped, grow

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux enforces the limit")

GIB = 1 << 30
LAST_PAGE_AT = 136
"""The offset of ``mm_last_pg`` in a meta page of LMDB."""


@contextmanager
def room_for(size):
    """Let this process and its children map only about ``size`` more bytes."""
    used = int(Path("/proc/self/statm").read_text().split()[0]) * resource.getpagesize()
    before = resource.getrlimit(resource.RLIMIT_AS)
    resource.setrlimit(resource.RLIMIT_AS, (used + size, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_AS, before)


def open_directory(directory, **options):
    return open_member_store(directory, replace(OPTIONS, **options))


def coord(*arguments):
    done = CliRunner().invoke(root, list(map(str, arguments)), catch_exceptions=False)
    assert done.exit_code == 0, done.output


@pytest.mark.slow
def test_the_store_and_the_offline_commands_work_with_limited_address_space(tmp_path):
    """None of them may map the default of 64 GiB when ``map_bytes`` is smaller."""
    machine = DirectoryMachine(tmp_path / "data")
    with room_for(20 * GIB):
        store = bootstrapped(machine)
        grow(store, 30)
        store.close(clean=True)
        coord("compact", "--dir", machine.directory)
        (backup,) = machine.directory.glob("snapshots/*.snapshot")
        coord("verify", machine.directory, backup)
        coord("restore", machine.directory, "--dir", tmp_path / "from-directory")
        coord("restore", backup, "--dir", tmp_path / "from-backup")


@pytest.mark.slow
def test_an_import_respects_storage_map_bytes(tmp_path):
    """Its working copy of the tree must not map the default of 64 GiB."""
    with staged() as staging, (tmp_path / "export").open("wb") as file:
        staging.add_system_znodes()
        write_snapshot(file, staging, None)
    flags = ["--id", 1, "--dir", tmp_path / "data", "--initial", "1=127.0.0.1:1/127.0.0.1:2"]
    flags += ["--set", "storage.map_bytes=256MiB", "--set", "storage.quota_bytes=32MiB"]
    with room_for(10 * GIB):
        coord("import", "file", tmp_path / "export", *flags)


def test_a_failed_mapping_names_ulimit_and_storage_map_bytes_in_the_error(tmp_path):
    """The system's message is only "Cannot allocate memory". The directory stays usable."""
    with room_for(20 * GIB):
        with pytest.raises(StorageError, match=r"address space.*ulimit -v.*storage\.map_bytes"):
            open_directory(tmp_path / "data", map_bytes=64 * GIB)
        open_directory(tmp_path / "data").close(clean=True)


def test_a_huge_page_count_in_the_header_raises_corruption_error(tmp_path):
    """LMDB maps as many pages as the header counts, so a flipped bit can exhaust the address space.
    Advice to lower ``storage.map_bytes`` would not help.
    """
    open_directory(tmp_path / "data").close(clean=True)
    (image,) = (tmp_path / "data").glob("tree-*/data.mdb")
    content = bytearray(image.read_bytes())
    for page in (0, resource.getpagesize()):
        content[page + LAST_PAGE_AT + 5] ^= 1
    image.write_bytes(content)
    for attempt in (lambda: open_image(image), lambda: open_reader(image.parent, live=False)):
        with room_for(GIB), pytest.raises(CorruptionError, match="header"):
            attempt()


def test_a_snapshot_that_cannot_be_mapped_is_not_reported_as_corrupt(tmp_path):
    """A server discards a corrupt snapshot, and stops if it has just taken it."""
    open_directory(tmp_path / "data").close(clean=True)
    (image,) = (tmp_path / "data").glob("tree-*/data.mdb")
    with image.open("r+b") as file:
        file.truncate(2 * GIB)
    with room_for(GIB), pytest.raises(StorageError, match="address space") as raised:
        open_image(image)
    assert raised.type is StorageError
