"""Runs a test of the ``inherit`` ACL scheme at each feature level that resolves it differently."""

from __future__ import annotations

import pytest

from coord.model.features import FEATURE_LEVEL, INHERIT_LEVEL

at_both_levels = pytest.mark.parametrize("level", [INHERIT_LEVEL, FEATURE_LEVEL])
