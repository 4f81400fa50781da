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
from coord.cli.root import SECTIONS, root

REPOSITORY = Path(__file__).parents[2]
PAGE = (REPOSITORY / "docs/reference/cli.md").read_text(encoding="utf-8")
COMMAND_PAGES = REPOSITORY / "docs/reference/commands"


def _commands(command=root, name="coord"):
    yield name, command
    if isinstance(command, click.Group):
        context = click.Context(command)
        for child in command.list_commands(context):
            yield from _commands(command.get_command(context, child), f"{name} {child}")


def _sections(name):
    text = (COMMAND_PAGES / f"{name}.md").read_text(encoding="utf-8")
    return dict(each.split("\n", 1) for each in text.split("\n## ")[1:])


@pytest.mark.parametrize("title", SECTIONS)
def test_commands(title):
    """Each section of ``coord --help`` has a page that generates exactly its commands."""
    sections = _sections(title.lower().replace(" ", "-"))

    assert list(sections) == [f"coord {name}" for name in SECTIONS[title]]
    for name in SECTIONS[title]:
        assert f".. coord-command:: {name}\n" in sections[f"coord {name}"]


def test_help():
    """Each command and option has the help from which its reference is generated."""
    for name, command in _commands():
        assert command.help, name
        assert all(each.help for each in command.params if isinstance(each, click.Option)), name


def test_common_options():
    """The table has exactly the options that the commands' sections leave out."""
    listed = set(re.findall(r"(?m)^\| `(--[a-z-]+)`", PAGE))

    assert listed == {each.opts[0] for each in config.CONNECTION_PARAMS}


@pytest.mark.parametrize("kind", config.KINDS)
def test_agent_keys(kind):
    """A task's options are generated from their help, and the page explains its arguments."""
    section = _sections("agent-file")[f"`[[{kind}]]`"]
    command = getattr(importlib.import_module(f"coord.cli.agent.{kind}"), config.KINDS[kind])

    assert f".. agent-keys:: {kind}\n" in section
    for key, param in config.file_keys(command.task_params).items():
        assert param.help if isinstance(param, click.Option) else f"`{key}`" in section, key


def test_environment_variables():
    """COORD_PARENT_FD is internal to ``coord dev``."""
    used = {
        name
        for package in ("coord/cli", "coord/agent")
        for file in (REPOSITORY / package).rglob("*.py")
        for name in re.findall(r'"(COORD_\w+)"', file.read_text(encoding="utf-8"))
    } | {f"COORD_TLS_{name}" for name in ("CA", "CERT", "KEY")}  # These names are built in a loop.

    assert set(re.findall(r"`(COORD_\w+)`", PAGE)) == used - {"COORD_PARENT_FD"}


def test_exit_codes():
    """This includes the server's."""
    values = [*vars(exits).values(), *vars(failures).values()]

    assert set(re.findall(r"(?m)^\| (\d+) \|", PAGE)) == {str(v) for v in values if type(v) is int}
