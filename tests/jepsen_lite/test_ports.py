"""Two runs that start at one moment must not take each other's ports."""

from __future__ import annotations

import os
import socket
from contextlib import closing
from itertools import islice
from pathlib import Path

import pytest

from jepsen_lite.clusters import locks
from jepsen_lite.clusters.ports import BLOCK, HOST, free_ports

FIRST = 31_000
"""No run of another test reserves these ports meanwhile."""


def test_concurrent_runs_reserve_different_ports_and_release_them_on_close() -> None:
    """The reservation applies even before the ports are bound."""
    one, other = free_ports(FIRST), free_ports(FIRST)
    first = set(islice(one, 20))
    second = set(islice(other, 20))
    assert not first & second
    for port in first:
        with socket.create_server((HOST, port)):
            pass
    one.close()
    again = free_ports(FIRST)
    assert next(again) in first
    for each in (other, again):
        each.close()


def test_a_run_that_needs_several_blocks_keeps_them_all(tmp_path, monkeypatch):
    """The largest cluster needs more than one block with --app, and binds its ports only later."""
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    with closing(free_ports(FIRST)) as large, closing(free_ports(FIRST)) as other:
        taken = set(islice(large, BLOCK + 1))
        assert next(other) not in taken


def test_every_user_can_read_a_lock_file(tmp_path, monkeypatch):
    """There is only one lock for containers, so a run could not fall back to another if it were
    unreadable.
    """
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    umask = os.umask(0o077)
    try:
        with locks.take("compose"):
            assert locks.take("compose") is None
    finally:
        os.umask(umask)
    assert [path.stat().st_mode & 0o444 for path in tmp_path.iterdir()] == [0o444]


@pytest.mark.parametrize(("refused_modes", "blocks"), [("a", [0, 1]), ("ar", [1, 2])])
def test_a_lock_file_of_another_user_does_not_prevent_a_run(
    tmp_path, monkeypatch, refused_modes, blocks
):
    """Otherwise, after root had run the tool, every other user would get a PermissionError."""
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    with closing(free_ports(FIRST)) as earlier:
        next(earlier)
    (foreign,) = tmp_path.iterdir()
    really_open = Path.open

    def refusing(path, mode="r", *arguments, **options):
        if path == foreign and mode in refused_modes:
            raise PermissionError(path)
        return really_open(path, mode, *arguments, **options)

    monkeypatch.setattr(Path, "open", refusing)
    with closing(free_ports(FIRST)) as one, closing(free_ports(FIRST)) as other:
        assert [(next(run) - FIRST) // BLOCK for run in (one, other)] == blocks
