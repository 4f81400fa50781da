"""Replacing a file keeps everything about it but its contents."""

from __future__ import annotations

import errno
import os
import struct
import sys

import pytest

from coord_client import LiveConfig, connect
from coord_client._runtime.files import overwrite_file, replace_file
from tests.support.polling import until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs extended attributes")


def _acl(user):
    """Linux's encoding of an ACL that lets the owner write and ``user`` read."""
    entries = [(1, 6, -1), (2, 4, user), (4, 0, -1), (16, 4, -1), (32, 0, -1)]
    return struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *each) for each in entries)


def _metadata(path):
    info = path.stat()
    attributes = {name: os.getxattr(path, name) for name in os.listxattr(path)}
    return info.st_mode, info.st_uid, info.st_gid, attributes


@pytest.fixture
def file(tmp_path):
    """A file with some contents."""
    (tmp_path / "file").write_bytes(b"old contents")
    return tmp_path / "file"


@pytest.mark.parametrize("has_acl", [True, False])
@pytest.mark.parametrize("write", [replace_file, overwrite_file])
def test_mode_owner_and_extended_attributes_are_kept(file, write, has_acl):
    """The file does not inherit the directory's default ACL, as a new file would."""
    if os.geteuid() == 0:
        os.chown(file, 12, 34)
    file.chmod(0o2640)
    try:
        os.setxattr(file, "user.note", b"kept")
        os.setxattr(file.parent, "system.posix_acl_default", _acl(56))
        if has_acl:
            os.setxattr(file, "system.posix_acl_access", _acl(78))
    except OSError as error:
        pytest.skip(f"the file system has no extended attributes: {error}")
    before = _metadata(file)
    write(file, b"new", mode=0o666)
    assert (file.read_bytes(), _metadata(file)) == (b"new", before)


def test_overwrite_keeps_hard_links_and_replace_warns_that_it_breaks_them(file, caplog):
    link = file.with_name("link")
    link.hardlink_to(file)
    overwrite_file(file, b"both", mode=0o600)
    replace_file(file, b"one", mode=0o600)
    assert (file.read_bytes(), link.read_bytes()) == (b"one", b"both")
    assert "did not keep its hard links" in caplog.text


def test_overwrite_on_a_full_disk_keeps_the_old_contents(file, monkeypatch):
    write = os.write

    def write_within_the_file(fd, data):
        offset = os.lseek(fd, 0, os.SEEK_CUR)
        if offset >= len(b"old contents"):
            raise OSError(errno.ENOSPC, "full")
        return write(fd, data[:4])

    monkeypatch.setattr(os, "write", write_within_the_file)
    with pytest.raises(OSError, match="full"):
        overwrite_file(file, b"new and longer contents", mode=0o600)
    assert file.read_bytes() == b"old contents"


async def test_live_config_writes_through_a_symbolic_link(coord_cluster, file):
    link = file.with_name("link")
    link.symlink_to(file)
    async with connect(coord_cluster.hosts) as client:
        await client.create("/value", b"1")
        async with LiveConfig(client, "/value", file=link):
            await until(lambda: link.read_bytes() == b"1")
    assert link.is_symlink()
