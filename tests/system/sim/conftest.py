"""Sets the order in which the simulator's tests run."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import pytest

HERE: Final = Path(__file__).parent


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Run the saved regression plans first, because they are the most likely to fail."""
    positions = [at for at, item in enumerate(items) if item.path.parent == HERE]
    ours = [items[at] for at in positions]
    ours.sort(key=lambda item: item.get_closest_marker("corpus") is None)
    for at, item in zip(positions, ours, strict=True):
        items[at] = item
