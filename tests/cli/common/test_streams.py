"""A real ``coord`` process whose streams or file names are not in UTF-8."""

from __future__ import annotations

import json
import os
import subprocess
import sys

import pytest

from coord.cli.common import exits

pytestmark = pytest.mark.slow

COORD = [sys.executable, "-m", "coord"]
TEXT = "grüße 東京"


@pytest.fixture(autouse=True)
def _environment(monkeypatch):
    for name in ("PYTHONIOENCODING", "PYTHONUTF8"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("LC_ALL", "C.UTF-8")


@pytest.fixture
def hosts(coord_cluster, monkeypatch):
    monkeypatch.setenv("COORD_HOSTS", coord_cluster.hosts)


def run(*words, given=b"", code=0, **environment):
    done = subprocess.run(
        [*COORD, *words],
        input=given,
        env=os.environ | environment,
        capture_output=True,
        check=False,
    )
    assert done.returncode == code, done.stderr
    return done


@pytest.mark.usefixtures("hosts")
def test_text_output_replaces_characters_that_cannot_be_encoded():
    """Otherwise `create` would fail after its write, and `tree` on its line-drawing characters."""
    created = run("create", "-p", f"/a/{TEXT}", PYTHONIOENCODING="latin-1")
    tree = run("tree", "/a", PYTHONIOENCODING="latin-1")

    assert created.stdout.splitlines() == [b"/a/gr\xfc\xdfe \\u6771\\u4eac"]
    assert tree.stdout.splitlines()[1] == b"\\u2514\\u2500\\u2500 gr\xfc\xdfe \\u6771\\u4eac"
    # By default, a pipe gets UTF-8, even on Windows, instead of the system's code page.
    assert run("tree", "/a").stdout.decode().splitlines()[1] == f"└── {TEXT}"


@pytest.mark.usefixtures("hosts")
@pytest.mark.parametrize("encoding", ["cp1252", "utf-16"])
def test_json_is_utf_8_in_any_encoding(encoding):
    words = ("create", f"/{TEXT}", "--json")
    result = run(*words, PYTHONIOENCODING=encoding).stdout
    error = run(*words, PYTHONIOENCODING=encoding, code=exits.REFUSED).stderr

    assert json.loads(result.decode())["path"] == f"/{TEXT}"
    assert TEXT in json.loads(error.decode())["error"]["message"]
    assert result.isascii(), "a reader that assumes the code page must get the same text"


@pytest.mark.usefixtures("hosts")
def test_values_pass_byte_for_byte():
    value = b"\xef\xbb\xbf\r\n\n\x1a" + bytes(range(256))
    run("create", "/a", "-", given=value, PYTHONIOENCODING="cp1252")

    assert run("get", "/a", PYTHONIOENCODING="cp1252").stdout == value


def test_config_from_zookeeper_prints_utf_8_in_any_encoding(tmp_path):
    """TOML must be UTF-8, so the server would refuse output redirected in another encoding."""
    file = tmp_path / "zoo.cfg"
    file.write_text(f"clientPort=2181\n{TEXT.replace(' ', '')}=1\n", encoding="utf-8")
    words = ("config", "from-zookeeper", str(file), "--id", "1")

    assert "grüße東京" in run(*words, PYTHONIOENCODING="latin-1").stdout.decode()


def test_writing_to_a_closed_pipe_exits_with_0_and_no_error():
    """Otherwise `coord docs guarantees | head` would end in a traceback on Windows."""
    reader, writer = os.pipe()
    os.close(reader)
    with os.fdopen(writer, "wb") as closed:
        done = subprocess.run(
            [*COORD, "docs", "guarantees"], stdout=closed, stderr=subprocess.PIPE, check=False
        )

    assert (done.returncode, done.stderr) == (0, b"")


@pytest.mark.skipif(sys.platform == "win32", reason="the test closes a stream with a POSIX shell")
@pytest.mark.usefixtures("hosts")
@pytest.mark.parametrize(
    ("command", "code"),
    [
        ("render --show haproxy >&-", 0),
        ("status >&-", 0),
        ("export / --readable - 2>&-", 0),
        ("export / --readable - >&-", exits.STORAGE),
    ],
)
def test_a_closed_stdout_or_stderr_is_an_error_only_if_an_export_writes_to_it(command, code):
    done = subprocess.run(
        ["sh", "-c", f'"$@" {command}', "sh", *COORD], capture_output=True, check=False
    )

    assert (done.returncode, b"Traceback" in done.stderr) == (code, False), done.stderr


ASCII_LOCALE = {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}
on_linux = pytest.mark.skipif(sys.platform != "linux", reason="elsewhere, file names are Unicode")


@on_linux
@pytest.mark.usefixtures("hosts")
def test_mirror_refuses_a_name_that_the_locale_cannot_encode(tmp_path):
    """Otherwise it would crash after writing some of the files."""
    run("txn", "create /m", "create /m/a 1", "create /m/東 2")
    words = ("mirror", "pull", "/m", str(tmp_path), "--once")

    assert b"LC_ALL=C.UTF-8" in run(*words, code=exits.REFUSED, **ASCII_LOCALE).stderr
    assert not list(tmp_path.iterdir())
    run(*words)
    assert (tmp_path / "東").read_bytes() == b"2"


@on_linux
def test_serve_check_explains_a_path_that_the_locale_cannot_encode(tmp_path):
    file = tmp_path / "coord.toml"
    text = f"node.id = 1\nnode.dir = '{tmp_path}/東'\ncluster.initial = '1=127.0.0.1:2281'"
    file.write_text(text, encoding="utf-8")
    done = run("serve", "--config", str(file), "--check", code=exits.CONFIG, **ASCII_LOCALE)

    assert b"LC_ALL=C.UTF-8" in done.stderr


@on_linux
def test_the_agent_refuses_a_command_that_the_locale_cannot_encode(tmp_path):
    """Otherwise the file would pass the check, and every attempt to run the command would fail."""
    file = tmp_path / "agent.toml"
    text = "[[render]]\ntemplate = 'haproxy'\ndest = 'out'\nvar.service = '東'\nreload = 'echo 東'"
    file.write_text(text, encoding="utf-8")
    done = run("agent", "--config", str(file), "--check", code=exits.CONFIG, **ASCII_LOCALE)

    assert b"line 5: [render] reload: the locale's encoding" in done.stderr


@pytest.mark.skipif(sys.platform == "win32", reason="Windows reads passwords from the console")
@pytest.mark.parametrize("errors", ["strict", "surrogateescape"])
def test_an_undecodable_password_is_refused(errors):
    done = subprocess.run(
        [*COORD, "ls", "/", "--auth-user", "ann", "--hosts", "unix:/nonexistent"],
        input=b"caf\xe9\n",
        env=os.environ | {"PYTHONIOENCODING": f"utf-8:{errors}"},
        capture_output=True,
        start_new_session=True,  # Without a terminal, the prompt reads standard input.
        check=False,
    )

    assert done.returncode == exits.CONFIG, done.stderr
    assert b"the password is not valid text" in done.stderr
