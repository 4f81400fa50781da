"""The ``coord_client.errors`` module."""

from __future__ import annotations

import coord_client
from coord.model import errors
from coord_client.errors import ForeignPathError, NoNodeError


def test_errors_can_be_imported():
    """The module has the same objects as ``coord.model.errors``, and the recipes' error."""
    assert NoNodeError is errors.NoNodeError
    assert ForeignPathError is coord_client.ForeignPathError
    for name, value in vars(errors).items():
        assert name.startswith("_") or getattr(coord_client.errors, name) is value
