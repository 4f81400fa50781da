"""The top-level command: help, names, missing extras, errors."""

from __future__ import annotations

import importlib
import json
import re
import shlex
import subprocess
import sys
from pathlib import Path
from typing import Any, NoReturn

import click
import pytest
from click.testing import CliRunner

from coord.cli.common import exits
from coord.cli.root import COMMANDS, EXTRA_OF_MODULE, SECTIONS, root


def test_help_lists_every_command() -> None:
    """`coord --help` names each command once, in its section, and the exit codes."""
    shown = CliRunner().invoke(root, ["--help"])

    assert shown.exit_code == 0
    for section, entries in SECTIONS.items():
        assert section in shown.output
        for name, entry in entries.items():
            assert name in shown.output
            assert entry.summary in shown.output
    assert "69   service unavailable" in shown.output


@pytest.mark.slow
@pytest.mark.parametrize("name", [name for name in COMMANDS if name != "serve"])
def test_each_command_loads_under_its_name_and_prints_its_help(name: str) -> None:
    command = root.get_command(click.Context(root), name)
    assert command is not None
    shown = CliRunner().invoke(root, [name, "--help"])

    assert command.name == name
    assert shown.exit_code == 0, shown.output
    assert command.help
    assert "\\b" not in shown.output


def test_preformatted_blocks_in_a_help_text_are_not_rewrapped() -> None:
    txn = CliRunner().invoke(root, ["txn", "--help"]).output
    acl = CliRunner().invoke(root, ["acl", "set", "--help"]).output

    assert "\n    create [-s] PATH [VALUE]             create a znode; -s: sequential\n" in txn
    assert "\n    world:anyone:r          anyone can read\n" in acl


def test_help_of_root_imports_no_command() -> None:
    for name in [name for name in sys.modules if name == "coord.cli.data.txn"]:
        del sys.modules[name]
    CliRunner().invoke(root, ["--help"])

    assert "coord.cli.data.txn" not in sys.modules


def test_a_mistyped_command_is_a_usage_error_that_suggests_the_closest_name() -> None:
    shown = CliRunner().invoke(root, ["statsu"])

    assert shown.exit_code == exits.USAGE
    assert "Did you mean 'status'?" in shown.output


@pytest.mark.parametrize(("module", "extra"), EXTRA_OF_MODULE.items())
def test_a_missing_dependency_is_reported_with_the_extra_to_install(
    module: str, extra: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def missing(_name: str) -> NoReturn:
        raise ModuleNotFoundError(f"No module named {module!r}", name=f"{module}.sub")

    monkeypatch.setattr(importlib, "import_module", missing)
    shown = CliRunner().invoke(root, ["serve"])

    assert shown.exit_code == exits.CONFIG
    assert f"wheel or checkout, run: pip install 'PATH[{extra}]'" in shown.output


def test_a_missing_coord_module_is_raised_and_not_reported_as_a_missing_extra(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def missing(_name: str) -> NoReturn:
        raise ModuleNotFoundError("No module named 'coord.gone'", name="coord.gone")

    monkeypatch.setattr(importlib, "import_module", missing)
    shown = CliRunner().invoke(root, ["get", "/a"])

    assert isinstance(shown.exception, ModuleNotFoundError)


def test_extras_are_those_of_the_distribution() -> None:
    """The table of extras agrees with pyproject.toml."""
    tomllib = importlib.import_module("tomllib")
    text = (Path(__file__).parents[2] / "pyproject.toml").read_text(encoding="utf-8")
    declared: dict[str, Any] = tomllib.loads(text)["project"]["optional-dependencies"]
    for module, extra in EXTRA_OF_MODULE.items():
        names = [line.lower().replace("-", "_") for line in declared[extra]]
        assert any(name.startswith(module) for name in names), module


def test_path_is_checked_before_anything_is_sent() -> None:
    """A malformed path is a usage error that names the rule."""
    shown = CliRunner().invoke(root, ["get", "a//b"])

    assert shown.exit_code == exits.USAGE
    assert "it must start with /" in shown.output


def test_status_exits_with_69_and_the_cause_if_no_server_is_reachable() -> None:
    options = ["--hosts", "127.0.0.1:1"]  # Windows takes two seconds to refuse a connection.
    shown = CliRunner().invoke(root, ["status", *options])
    as_json = CliRunner().invoke(root, ["status", "--json", *options])

    assert shown.exit_code == exits.UNAVAILABLE
    assert "no server is reachable" in shown.output
    assert "Connection refused" in shown.output
    assert json.loads(as_json.output)["serving"] is False


def test_version_needs_no_service() -> None:
    """`coord version` prints the version of the package."""
    shown = CliRunner().invoke(root, ["version", "--json"])

    assert json.loads(shown.output)["coord"] == importlib.import_module("coord").__version__


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("put /a v", "set --create"),
        ("kv put a v", "set --create"),
        ("kv get a", "get"),
        ("rm /a", "delete"),
        ("del /a", "delete"),
        ("deleteall /a", "delete --recursive"),
        ("getAcl /a", "acl get"),
        ("help", "--help"),
        ("help set", "set --help"),
    ],
)
def test_a_command_name_of_another_tool_suggests_the_coord_command(typed, meant) -> None:
    shown = CliRunner().invoke(root, typed.split())

    assert shown.exit_code == exits.USAGE
    assert shown.stderr.endswith(f"Did you mean 'coord {meant}'?\n")
    assert CliRunner().invoke(root, [*meant.split(), "--help"]).exit_code == 0


def test_own_options_are_listed_apart_from_the_common_ones() -> None:
    own, common = CliRunner().invoke(root, ["set", "--help"]).output.split("\nCommon options:\n")

    assert "--file FILE" in own.partition("\nOptions:\n")[2]
    for flag in ("--hosts", "--timeout", "--json", "--tls-dir", "--auth-user", "--help"):
        assert flag in common
        assert flag not in own
    assert "Commands:" in CliRunner().invoke(root, ["agent", "--help"]).output


@pytest.mark.parametrize(
    "name",
    ["get", "set", "create", "delete", "ls", "tree", "stat", "watch", "history", "txn", "acl get"],
)
def test_everyday_commands_have_valid_examples(name, tmp_path, monkeypatch) -> None:
    class ConnectedError(Exception):
        pass

    def connect(_target):
        raise ConnectedError

    monkeypatch.chdir(tmp_path)
    for file in ("config.json", "password.txt"):
        Path(file).touch()
    shown = CliRunner().invoke(root, [*name.split(), "--help"]).output
    examples = re.findall(r"(?m)^    coord (.*)", shown)

    assert examples
    for example in examples:
        result = CliRunner().invoke(root, shlex.split(example), obj=connect)
        assert isinstance(result.exception, ConnectedError), result.output


def test_shell_completion_lists_options() -> None:
    env = {"_COORD_COMPLETE": "bash_complete", "COMP_WORDS": "coord set --par", "COMP_CWORD": "2"}

    assert CliRunner().invoke(root, env=env, prog_name="coord").output == "plain,--parents\n"


@pytest.mark.skipif(sys.platform != "linux", reason="needs /dev/full")
@pytest.mark.parametrize("words", ["--version", "docs tls"])
def test_output_to_a_full_disk_gives_one_line_and_no_traceback(words, monkeypatch):
    """Short output stays in Python's buffer after the failure, and long output does not."""
    monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)
    command = ["sh", "-c", f'"$0" -m coord {words} >/dev/full', sys.executable]

    done = subprocess.run(command, capture_output=True, text=True, check=False)

    assert done.returncode == 70
    (line,) = done.stderr.splitlines()
    assert "No space left on device" in line


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="needs /dev/full")
@pytest.mark.parametrize(("words", "unbuffered"), [("version", "1"), ("no-such-command", "")])
def test_the_exit_code_is_70_if_both_stdout_and_stderr_are_on_a_full_disk(
    words, unbuffered, monkeypatch
):
    """Exit code 1 promises that nothing was changed, which is wrong after a successful write."""
    monkeypatch.setenv("PYTHONUNBUFFERED", unbuffered)
    command = ["sh", "-c", f'"$0" -m coord {words} >/dev/full 2>&1', sys.executable]

    assert subprocess.run(command, check=False).returncode == 70
