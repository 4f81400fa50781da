"""Commands and settings accept values as people type them."""

from __future__ import annotations

import math
from unittest.mock import Mock

import click
import pytest
from click.testing import CliRunner

from coord import config
from coord.cli.common.arguments import PATH, DurationType
from coord.cli.data.txn_syntax import parse_line
from coord.cli.root import root
from coord.config.loader import http_names
from coord.model.errors import BadArgumentsError


def _run(*words, **options):
    return CliRunner().invoke(root, words, **options)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_config_file_may_have_units_capitals_a_bom_and_crlf(tmp_path, encoding):
    file = tmp_path / "coord.toml"
    text = (
        f"node.id = 1\r\nnode.dir = '{tmp_path}'\r\ncluster.initial = '1=127.0.0.1:2281'\r\n"
        "log.level = 'WARN'\r\nstorage.quota_bytes = '1GB'\r\nsessions.timeout_ms_min = '4.5s'\r\n"
    )
    file.write_bytes(text.encode(encoding))
    loaded = config.load({}, {}, file)
    assert loaded.log.level == "warning"
    assert loaded.storage.quota_bytes == 10**9
    assert loaded.sessions.timeout_ms_min == 4_500


@pytest.mark.parametrize(
    ("text", "seconds"), [("5s", 5), ("2 minutes", 120), ("1_000", 1_000), ("inf", math.inf)]
)
def test_a_duration_may_have_a_unit_or_be_a_plain_number(text, seconds):
    assert DurationType(high_s=math.inf).convert(text, None, None) == seconds


def test_a_trailing_slash_is_ignored_except_in_a_delete_or_sequential_create():
    """In a delete it is refused, because it could stand for a missing name."""
    assert PATH.convert("/config/", None, None) == "/config"
    assert parse_line("set /config/ x").path == "/config"
    assert parse_line("create -s /queue/ x").path == "/queue/"
    assert _run("delete", "-r", "/app/").exit_code == click.UsageError.exit_code
    with pytest.raises(BadArgumentsError):
        parse_line("delete /app/")


def test_invalid_hosts_are_a_usage_error():
    """The option is named before any connection is made."""
    result = _run("ls", "--hosts", "127.0.0.1:x")
    assert result.exit_code == click.UsageError.exit_code
    assert "--hosts" in result.output


def test_txn_accepts_utf_16_with_a_bom_and_reports_invalid_utf_8():
    assert "'nonsense'" in _run("txn", input="check /a\r\nnonsense".encode("utf-16")).output
    assert "UTF-8 (line 2)" in _run("txn", input="check /a\nset /a é".encode("latin-1")).output


def test_the_version_option_prints_the_same_as_the_version_command():
    assert _run("--version").output == _run("version").output != ""


def test_a_posix_only_command_on_windows_names_the_supported_platforms(monkeypatch):
    missing = ModuleNotFoundError(name="fcntl")
    monkeypatch.setattr("coord.cli.root.importlib", Mock(import_module=Mock(side_effect=missing)))
    assert "'coord lock' needs Linux or macOS" in _run("lock", "/a", "true").output


def test_http_names_include_the_servers_own_host_name_but_not_a_peers(tmp_path):
    settings = {
        "node.id": 1,
        "node.dir": str(tmp_path),
        "cluster.initial": "1=127.0.0.1:1/127.0.0.1:2/One.example:3,2=127.0.0.1:4/two.example:5",
    }
    names = http_names(config.load({key: (it, key) for key, it in settings.items()}, {}, None))
    assert "one.example" in names
    assert "two.example" not in names
