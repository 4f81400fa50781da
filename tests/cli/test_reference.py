"""The reference covers every command, option, environment variable and exit code."""

from __future__ import annotations

import importlib
import re
from pathlib import Path

import click
import pytest

from coord.app import failures
from coord.cli.agent import config
from coord.cli.common import exits
from coord.cli.common.option_help import CommonOption
from tests.cli.tree import commands

REPOSITORY = Path(__file__).parents[2]
PAGE = (REPOSITORY / "docs/reference/cli.md").read_text(encoding="utf-8")
COMMAND_PAGES = REPOSITORY / "docs/reference/commands"


def _sections(name):
    text = (COMMAND_PAGES / f"{name}.md").read_text(encoding="utf-8")
    return dict(each.split("\n", 1) for each in text.split("\n## ")[1:])


def test_every_command_has_a_section_that_names_its_options():
    text = "".join(page.read_text(encoding="utf-8") for page in COMMAND_PAGES.glob("*.md"))
    sections = dict(each.split("\n", 1) for each in re.split(r"\n#+ ", text))

    for name, command in list(commands())[1:]:
        for each in command.params:
            if isinstance(each, click.Option) and not isinstance(each, CommonOption):
                assert re.search(f"`{max(each.opts, key=len)}[` ]", sections[name]), name
        assert f"Usage: `{name}" in sections[name]


def test_every_command_and_option_has_help_text():
    """The reference is generated from the help text."""
    for name, command in commands():
        assert command.help, name
        assert all(each.help for each in command.params if isinstance(each, click.Option)), name


def test_the_table_of_common_options_matches_the_commands():
    """The sections of the individual commands omit these options."""
    listed = set(re.findall(r"(?m)^\| `(--[a-z-]+)[` ]", PAGE))

    assert listed == {each.opts[0] for each in config.CONNECTION_PARAMS}
    for name, command in commands():
        common = {each.opts[0] for each in command.params if isinstance(each, CommonOption)}
        assert common in (listed, set()), name


@pytest.mark.parametrize("kind", config.KINDS)
def test_every_key_of_an_agent_task_is_documented(kind):
    """A task's options are generated from their help, and the page explains its arguments."""
    section = _sections("agent-file")[f"`[[{kind}]]`"]
    command = getattr(importlib.import_module(f"coord.cli.agent.{kind}"), config.KINDS[kind])

    for key, param in config.file_keys(command.task_params).items():
        assert f"`{key}`" in section, key
        assert not isinstance(param, click.Option) or param.help, key


def test_the_reference_lists_exactly_the_environment_variables_in_use():
    """COORD_PARENT_FD is internal to ``coord dev``."""
    used = {
        name
        for package in ("coord/cli", "coord/agent")
        for file in (REPOSITORY / package).rglob("*.py")
        for name in re.findall(r'"(COORD_\w+)"', file.read_text(encoding="utf-8"))
    } | {f"COORD_TLS_{name}" for name in ("CA", "CERT", "KEY")}  # These names are built in a loop.

    assert set(re.findall(r"`(COORD_\w+)`", PAGE)) == used - {"COORD_PARENT_FD"}


def test_the_reference_lists_exactly_the_exit_codes_of_commands_and_server():
    values = [*vars(exits).values(), *vars(failures).values()]

    assert set(re.findall(r"(?m)^\| (\d+) \|", PAGE)) == {str(v) for v in values if type(v) is int}
