"""Chooses whether the gateway or apply resolves the ``inherit`` ACL scheme."""

from __future__ import annotations

import pytest

from coord.model.features import FEATURE_LEVEL

by_gateway_and_by_apply = pytest.mark.parametrize("resolver", ["gateway", "apply"])


def resolve_in(resolver, monkeypatch):
    """The gateway resolves a rule if the cluster's level is too low for apply to do so."""
    needed = {"gateway": FEATURE_LEVEL + 1, "apply": FEATURE_LEVEL}[resolver]
    monkeypatch.setattr("coord.node.gateway.writes.encoding.INHERIT_LEVEL", needed)
