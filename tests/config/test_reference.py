"""The manual's examples of settings are valid."""

from __future__ import annotations

import re
from pathlib import Path

from coord.config import load
from tests.support.snippets import blocks, section, typed

PAGE = Path(__file__).parents[2] / "docs/reference/configuration.md"


def test_the_example_file_in_the_reference_loads(tmp_path):
    file = tmp_path / "coord.toml"
    file.write_text(re.search(r"(?s)```toml(.*?)```", PAGE.read_text(encoding="utf-8"))[1])

    assert load({}, {}, file).sessions.timeout_ms_max == 30_000


def test_the_timings_for_distant_voters_are_valid(tmp_path):
    """If the manual raised only some of the timings, the server would refuse to start."""
    page, file = PAGE.parents[1] / "operations/deploy.md", tmp_path / "coord.toml"
    timings = typed(section(page, "Zones and regions"))
    file.write_text("\n".join([*blocks(page, "toml"), *timings]))

    assert load({}, {}, file).raft.heartbeat_ms == 200
