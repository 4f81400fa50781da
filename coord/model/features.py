"""The feature level, which keeps new entry types out of the log during a rolling upgrade."""

from __future__ import annotations

from typing import Final

FEATURE_LEVEL: Final = 2
"""The highest feature level that this version supports."""
ACCOUNTS_LEVEL: Final = 2
"""Users, roles and tokens."""
