"""``coord config keys`` and ``coord config show``."""

from __future__ import annotations

import json

from click.testing import CliRunner

from coord.cli.root import root
from coord.cli.server.config import config_group
from coord.config import OPTIONS

GIVEN = ("--id", "1", "--dir", "data", "--initial", "1=127.0.0.1:2281/127.0.0.1:2181")
DIGEST = "super:qW/HnTfCSoQpB5G8LgkwT3IbiFc="


def printed(*arguments: str, environment: dict[str, str] | None = None) -> list[str]:
    """The output lines of a command that must succeed."""
    result = CliRunner().invoke(config_group, arguments, env=environment)
    assert result.exit_code == 0, result.output
    return result.output.splitlines()


def test_keys_prints_a_line_with_the_variable_and_help_of_every_setting() -> None:
    lines = printed("keys")

    assert len(lines) == len(OPTIONS) + 1
    for key, option in OPTIONS.items():
        (line,) = (line for line in lines if line.startswith(f"{key} "))
        assert option.variable in line
        assert line.endswith(option.help)
    (words,) = (line for line in lines if line.startswith("zookeeper.words "))
    assert "conf,dirs,envi,isro,mntr,ruok,srvr,stat,wchs" in words


def test_keys_json_lists_every_setting() -> None:
    rows = [json.loads(line) for line in printed("keys", "--json")]

    assert [row["key"] for row in rows] == list(OPTIONS)
    assert {"default", "variable", "help"} < set(rows[0])


def test_show_reports_that_a_secret_is_set_but_hides_its_value() -> None:
    """Users paste the output into tickets."""
    lines = printed("show", *GIVEN, environment={"COORD_ZOOKEEPER_SUPER_DIGEST": DIGEST})
    (line,) = (line for line in lines if line.startswith("zookeeper.super_digest "))

    assert "(set, not shown)" in line
    assert "environment COORD_ZOOKEEPER_SUPER_DIGEST" in line
    assert DIGEST not in "".join(lines)


def test_serve_check_fails_if_the_super_digest_file_is_missing(tmp_path):
    """The server would not start without the file."""
    flags = ["--id=1", f"--dir={tmp_path}", "--initial=1=127.0.0.1:2281/127.0.0.1:2181"]
    absent = f"--set=zookeeper.super_digest_file={tmp_path}/absent"

    assert CliRunner().invoke(root, ["serve", "--check", *flags]).exit_code == 0
    assert CliRunner().invoke(root, ["serve", "--check", *flags, absent]).exit_code == 78
