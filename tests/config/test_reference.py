"""The configuration reference matches the settings."""

from __future__ import annotations

import re
from pathlib import Path

from coord.config import OPTIONS, load

PAGE = Path(__file__).parents[2] / "docs/reference/configuration.md"


def _range(option):
    try:
        option.parse(-1)
    except ValueError as error:
        if bounds := re.fullmatch("must be between (.*) and (.*)", str(error)):
            return " to ".join(bounds.groups())
    return ""


def row(option):
    """The table row that documents a setting."""
    default = "required"
    if option.default is not None:
        shown = option.show(option.parse(option.default)).replace(",", ", ")
        default = f"`{shown}`" if shown else "empty"
    return f"| `{option.key}` | {default} | {_range(option)} | {option.help} |"


def test_table_lists_every_setting():
    """Defaults, ranges and descriptions must match too."""
    rows = re.findall(r"(?m)^\| `\w+\.\w+` \|.*", PAGE.read_text(encoding="utf-8"))

    assert rows == [row(option) for option in OPTIONS.values()]


def test_example_is_valid(tmp_path):
    """It loads as printed."""
    file = tmp_path / "coord.toml"
    file.write_text(re.search(r"(?s)```toml(.*?)```", PAGE.read_text(encoding="utf-8"))[1])

    assert load({}, {}, file).sessions.timeout_ms_max == 30_000
