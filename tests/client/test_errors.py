"""The ``coord_client.errors`` module."""

from __future__ import annotations

import pytest

import coord_client
from coord.model import errors
from coord_client import sync
from coord_client.errors import ForeignPathError, NoNodeError


def test_errors_can_be_imported():
    """The module re-exports all of ``coord.model.errors`` and adds ``ForeignPathError``."""
    assert NoNodeError is errors.NoNodeError
    assert ForeignPathError is coord_client.ForeignPathError
    for name, value in vars(errors).items():
        assert name.startswith("_") or getattr(coord_client.errors, name) is value


def test_failed_writes_state_the_cause(coord_cluster):
    """The server sends only the path, so the client has to compose the message."""
    with sync.connect(coord_cluster.hosts) as client:
        client.create("/a")
        with pytest.raises(errors.NodeExistsError, match=r"^znode /a already exists$"):
            client.create("/a")
        with pytest.raises(errors.NodeExistsError, match=r"^znode / already exists$"):
            client.create("/")
        for call in (client.get, client.delete, lambda path: client.set(path, b"")):
            with pytest.raises(NoNodeError, match=r"^znode /b does not exist$"):
                call("/b")
        with pytest.raises(errors.TransactionError, match=r": znode /b does not exist$") as caught:
            client.transaction().set("/a", b"").delete("/b").commit()
        assert caught.value.results == (errors.OK, NoNodeError.code)
        assert caught.value.definite


def test_missing_parent_suggests_make_parents(coord_cluster):
    """The advice is in the traceback, and not in the message that a command prints."""
    with sync.connect(coord_cluster.hosts) as client:
        for write in (client.create, client.put):
            with pytest.raises(NoNodeError, match="pass make_parents=True") as caught:
                write("/a/b", b"")
            assert "make_parents" not in str(caught.value)
