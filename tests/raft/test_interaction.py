"""Runs the scripts in ``testdata/``, which list commands to a cluster and their expected output."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.raft import datadriven
from tests.raft.interaction import Interaction

SCRIPTS = sorted((Path(__file__).parent / "testdata").glob("*.txt"))


@pytest.mark.parametrize("path", SCRIPTS, ids=lambda path: path.stem)
def test_each_script_produces_its_expected_output(path: Path, *, rewrite: bool) -> None:
    datadriven.check(path, Interaction().handle, rewrite=rewrite)


def test_rewriting_a_script_replaces_only_the_expected_output() -> None:
    text = "# why\n\none a k=v\n----\nold\n\n# end\n"
    cases, after = datadriven.parse(text)

    rewritten = datadriven.render(cases, after, [["new"]])

    assert rewritten == text.replace("old", "new")


def test_a_script_with_unexpected_output_fails_with_its_line_number(tmp_path: Path) -> None:
    script = tmp_path / "script.txt"
    script.write_text("cluster 1\n----\nsomething else\n")

    with pytest.raises(AssertionError, match=r"script\.txt:1"):
        datadriven.check(script, Interaction().handle, rewrite=False)
