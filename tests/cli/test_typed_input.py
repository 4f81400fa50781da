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
def test_settings(tmp_path, encoding):
    """Units, capitals, a byte order mark and CRLF give the clean form's values."""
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
def test_timeouts(text, seconds):
    """Units work, and so does every form of a plain number."""
    assert DurationType(high_s=math.inf).convert(text, None, None) == seconds


def test_trailing_slash():
    """It is ignored, except where it could stand for a missing name."""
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


def test_transaction_encodings():
    """A byte order mark is not part of the first operation; another encoding is named."""
    assert "'nonsense'" in _run("txn", input="check /a\r\nnonsense".encode("utf-16")).output
    assert "UTF-8 (line 2)" in _run("txn", input="check /a\nset /a é".encode("latin-1")).output


def test_version_flag():
    """It prints what the command prints."""
    assert _run("--version").output == _run("version").output != ""


def test_a_posix_command_on_windows(monkeypatch):
    """It names the platforms instead of printing a traceback."""
    missing = ModuleNotFoundError(name="fcntl")
    monkeypatch.setattr("coord.cli.root.importlib", Mock(import_module=Mock(side_effect=missing)))
    assert "'coord lock' needs Linux or macOS" in _run("lock", "/a", "true").output


def test_a_server_accepts_its_own_name(tmp_path):
    """The name under which it is listed needs no entry in node.http_names; a peer's name does."""
    settings = {
        "node.id": 1,
        "node.dir": str(tmp_path),
        "cluster.initial": "1=127.0.0.1:1/127.0.0.1:2/One.example:3,2=127.0.0.1:4/two.example:5",
    }
    names = http_names(config.load({key: (it, key) for key, it in settings.items()}, {}, None))
    assert "one.example" in names
    assert "two.example" not in names
