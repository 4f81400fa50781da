"""The generated parts of the reference are current, and a git host can show them."""

from __future__ import annotations

import os
import re
import subprocess
import sys

import pytest

from coord.cli.data import txn_syntax
from coord.model.errors import BadArgumentsError
from docs.generate import markdown
from docs.generate.pages import REFERENCE, outdated, regenerate
from tests.support.snippets import section


def displayed(name):
    """A page without its Sphinx directives."""
    text = (REFERENCE / name).read_text(encoding="utf-8")
    return re.sub(r"^```\{.*?^```$", "", text, flags=re.MULTILINE | re.DOTALL)


@pytest.mark.slow
def test_the_pages_are_current():
    pages = [page.relative_to(REFERENCE).as_posix() for page in outdated()]

    assert not pages, "these pages are out of date; run: .venv/bin/python -m docs.generate"


@pytest.mark.slow
def test_the_text_does_not_depend_on_the_environment():
    script = "from docs.generate.pages import outdated; print(ascii(sorted(outdated().items())))"
    unusual = {"COLUMNS": "40", "LC_ALL": "C", "PYTHONUTF8": "0", "COORD_HOSTS": "other:1"}
    unusual |= {"COORD_LOCAL_SOCKET": "other.sock", "HOME": "/other", "PYTHONHASHSEED": "7"}

    printed = subprocess.check_output(
        [sys.executable, "-c", script], cwd=REFERENCE.parents[1], env=os.environ | unusual
    )

    assert printed.decode().strip() == ascii(sorted(outdated().items()))


def test_regenerating_restores_the_commands_and_keeps_what_is_written_by_hand():
    current = regenerate(displayed("commands/znodes.md"))
    current = current.replace("## coord get\n", "## coord get\n\nSee also this.\n")
    stale = current.replace("`--ephemeral`", "`--old`").replace("## coord sync\n", "## coord old\n")

    assert stale != current
    assert regenerate(stale) == current


def test_alternative_responses_of_a_route_are_shown_on_separate_lines():
    assert re.search(r"(?m)^or +\{path: .* applied: ", displayed("routes.md"))


def test_the_syntax_of_transactions_is_shown():
    text = section(REFERENCE / "commands/znodes.md", "coord txn")
    with pytest.raises(BadArgumentsError, match="must be one of") as refusal:
        txn_syntax.parse_line("unknown")

    for operation in str(refusal.value).partition("must be one of ")[2].split(", "):
        assert re.search(rf"(?m)^{operation} .*PATH", text), operation
    assert set(re.findall(r"\w+|[!=<>]+", text)) >= txn_syntax.NUMBER_FIELDS | txn_syntax.RELATIONS


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("Set  --ttl or\nCOORD_TLS_*.", "Set `--ttl` or `COORD_TLS_*`."),
        ("a <b> *c* _d_ e_f $G ~h", r"a \<b> \*c\* \_d_ e_f \$G \~h"),
        ("- reads `a*b` [c](d)", r"\- reads `a*b` [c\](d)"),
    ],
)
def test_markdown_characters_in_help_text_are_escaped(text, expected):
    assert markdown.inline(text) == expected


def test_a_pipe_in_a_table_cell_is_escaped():
    assert markdown.table(["a"], [["`[b|c]`"]]) == "| a |\n|---|\n| `[b\\|c]` |"
