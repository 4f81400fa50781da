"""The reference covers every command, option, environment variable and exit code."""

from __future__ import annotations

import re
from pathlib import Path

import click

from coord.app import failures
from coord.cli.common import exits
from coord.cli.root import root

REPOSITORY = Path(__file__).parents[2]
PAGE = (REPOSITORY / "docs/reference/cli.md").read_text(encoding="utf-8")
ROWS = dict(re.findall(r"(?m)^\| `(coord(?: [a-z][a-z-]*)+).*\|(.*)\|$", PAGE))


def _commands(command=root, name="coord"):
    is_group = isinstance(command, click.Group)
    if not is_group or command.invoke_without_command:
        yield name, command
    if is_group:
        context = click.Context(command)
        for child in command.list_commands(context):
            yield from _commands(command.get_command(context, child), f"{name} {child}")


def _flags(text):
    return set(re.findall(r"--[a-z][a-z-]*", text))


def test_commands():
    """Each command has a row, and each row a command."""
    assert ROWS.keys() == dict(_commands()).keys()


def test_options():
    """Each option has help, and is in its command's row or a shared table."""
    common = set(re.findall(r"(?m)^\| `(--[a-z-]+)`", PAGE))
    server = _flags((REPOSITORY / "docs/reference/configuration.md").read_text(encoding="utf-8"))
    for name, command in _commands():
        options = [each for each in command.params if isinstance(each, click.Option)]
        actual = {flag for each in options for flag in each.opts if flag.startswith("--")}
        listed = _flags(ROWS[name])
        shared = common | server if "configuration.md" in ROWS[name] else common

        assert listed <= actual <= listed | shared, name
        assert all(each.help for each in options), name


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
