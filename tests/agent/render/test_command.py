"""The ``coord render`` command, and its error messages for bad templates and options."""

from __future__ import annotations

import asyncio
import os
import shlex
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from coord.cli.root import root
from coord.testing import Cluster
from tests.support.polling import until


@pytest.fixture(scope="module")
def hosts():
    """An empty cluster that no test changes."""
    with Cluster(1) as cluster:
        yield cluster.hosts


@pytest.fixture
def render(hosts, tmp_path, monkeypatch):
    """Run ``coord render --once`` in an empty directory."""
    monkeypatch.chdir(tmp_path)
    return lambda line: CliRunner().invoke(
        root, ["render", "--once", "--hosts", hosts, *shlex.split(line)], catch_exceptions=False
    )


def test_a_copy_of_a_shipped_template_gives_the_same_file(render):
    """The copy has CRLF line endings and a byte order mark, as a Windows editor would save it."""
    text = render("--show haproxy").stdout
    Path("mine.j2").write_bytes(text.replace("\n", "\r\n").encode("utf-8-sig"))
    assert render("mine.j2 out --var service=web --var bind=:81 --mode 600").exit_code == 0
    printed = render("haproxy - --var service=web --var bind=:81").stdout
    assert "bind :81\n" in printed
    assert Path("out").read_bytes() == printed.encode()
    assert Path("out").stat().st_mode & 0o777 == 0o600


@pytest.mark.slow
@pytest.mark.parametrize(
    ("second_line", "message"),
    [
        ("{% for %}", "Expected an expression"),
        ("{{ 1 | nothing }}", "No filter named 'nothing'"),
        ("{{ port }}", "set it with --var port=VALUE"),
        ("{{ 1 / 0 }}", "division by zero"),
        ("{{ get('/none') }}", "the znode /none does not exist"),
        ("{{ get('relative') }}", "relative"),
        ("{{ instances('a b') }}", "invalid service name"),
        ("{{ 'a;b' | word }}", "'a;b' is not a single word"),
        ("{{ fail('stop') }}", "stop"),
        ("{% include 'other' %}", "cannot include"),
        ("{% include get('/name') %}", "in quotes"),
        ("{% include '../t.j2' %}", "below the template's directory"),
        ("{{ get.__self__ }}", "unsafe"),
        ("{{ endpoint.__globals__ }}", "unsafe"),
        ("{% macro m() %}{{ m() }}{% endmacro %}{{ m() }}", "recursion"),
    ],
)
def test_template_errors_name_the_line_and_write_no_file(render, second_line, message):
    Path("t.j2").write_text(f"first\n{second_line}\nthird\n")
    result = render("t.j2 out")
    assert result.exit_code == 78
    assert "template t.j2, line 2: " in result.stderr
    assert message in result.stderr
    assert not Path("out").exists()


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("haproxi out", "neither a file nor a shipped template (haproxy, "),
        ("haproxy out", "--var service=VALUE"),
        ("haproxy out --var service", "NAME=VALUE"),
        ("haproxy out --var service=a --var balanse=x", "--var balanse: "),
        ("haproxy out --var service=a --var balance=x", "not one of roundrobin, leastconn, source"),
        ("haproxy no/out", "the directory no does not exist"),
        ("haproxy out --mode rw", "octal"),
        ("haproxy - --reload true", "need a file"),
        ("haproxy out --owner no-such-user", "there is no user 'no-such-user'"),
        ("t.j2 out", "template t.j2: the file is empty"),
        ("t.j2 ./t.j2", "the template itself"),
    ],
)
def test_bad_options_are_explained_and_write_no_file(render, line, message):
    Path("t.j2").touch()
    result = render(line)
    assert result.exit_code in {2, 78}
    assert message in result.stderr
    assert [path.name for path in Path().iterdir()] == ["t.j2"]


def test_included_templates_are_relative_to_the_main_one_and_share_its_variables(render):
    """An error in an included template names that template's file."""
    Path("in/parts").mkdir(parents=True)
    files = {
        "t.j2": '{% extends "base.j2" %}{% block b %}{% include "parts/a.j2" %}{% endblock %}',
        "base.j2": '[{% block b %}{% endblock %}]{% include "local.j2" ignore missing %}',
        "parts/a.j2": '{% from "macros.j2" import m %}{{ m() }}{% include "prometheus" %}',
        "macros.j2": '\n{% macro m() %}{{ get("/none", word ~ "") }}{% endmacro %}',
    }
    for name, text in files.items():
        Path("in", name).write_text(text)
    assert render("in/t.j2 - --var word=hi").stdout == "[hi[]\n]"
    assert "template macros.j2, line 2: 'word' is undefined" in render("in/t.j2 -").stderr
    assert "a file that it includes" in render("in/t.j2 in/base.j2").stderr


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('{% include "t.j2" %}', "does a template or a macro use itself?"),
        ("{{ {'a': 1}.zone }}", "there is no key 'zone'; if it is optional, use .get("),
        ('{% include ["a", "b"] %}', "not a variable or a list"),
    ],
)
def test_python_errors_are_reworded_for_template_authors(render, text, expected):
    """Python's own messages do not say what to change in the template."""
    Path("t.j2").write_text(text)
    result = render("t.j2 -")
    assert result.exit_code == 78
    assert expected in result.stderr


@pytest.mark.slow
def test_a_shipped_template_saves_the_file_that_it_replaces(render):
    """The original is saved once, with its permissions. --backup also saves the previous version at
    each successful change.
    """
    Path("out").write_text("the distribution's")
    Path("out").chmod(0o640)
    for port in 81, 82:
        render(f"haproxy out --var service=web --var bind=:{port} --backup")
    assert render("haproxy out --var service=web --backup --check false").exit_code == 78
    original, backup = Path(".out.coord-original"), Path("out.bak")
    assert original.read_text() == "the distribution's"
    assert "bind :81" in backup.read_text()
    assert {each.stat().st_mode & 0o777 for each in (original, backup)} == {0o640}


def test_in_place_keeps_the_inode_and_needs_no_writable_directory(render, monkeypatch, tmp_path):
    Path("etc").mkdir()
    Path("t.j2").write_text("new{{ instances('web') }}")
    Path("etc/out").write_text("the old text")
    Path("link").hardlink_to("etc/out")
    monkeypatch.setenv("STATE_DIRECTORY", str(tmp_path / "state"))
    monkeypatch.setattr(os, "access", lambda path, _mode: Path(path).name != "etc")
    assert render("t.j2 etc/out --in-place --check false").exit_code == 78
    assert Path("link").read_text() == "the old text"
    assert render("t.j2 etc/out --in-place --check 'grep new {}' --reload true").exit_code == 0
    assert Path("link").read_text() == "new[]"
    assert list(Path("etc").iterdir()) == [Path("etc/out")]


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")
def test_owner_option_applies_even_if_the_contents_are_unchanged(render):
    """If the option omits the user or the group, that part of the ownership is kept."""
    for owner, expected in ("12:34", (12, 34)), (":56", (12, 56)), ("root", (0, 56)):
        assert render(f"prometheus out --owner {owner}").exit_code == 0
        assert (Path("out").stat().st_uid, Path("out").stat().st_gid) == expected


@pytest.mark.integration
def test_sighup_rereads_the_template_and_its_includes(hosts, tmp_path):
    """If the new template is invalid, the process keeps running and leaves the file unchanged."""
    part, out = tmp_path / "part.j2", tmp_path / "out"
    (tmp_path / "t.j2").write_text('{% include "part.j2" %}')
    part.write_text("one")
    command = [sys.executable, "-m", "coord", "render", tmp_path / "t.j2", out, "--hosts", hosts]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
        try:
            assert any("wrote" in line for line in process.stderr)
            for text, said, result in ("{% if", "reload failed", "one"), ("two", "wrote", "two"):
                part.write_text(text)
                process.send_signal(signal.SIGHUP)
                assert any(said in line for line in process.stderr)
                assert out.read_text() == result
        finally:
            process.terminate()


@pytest.mark.integration
@pytest.mark.parametrize("line", ["render t.j2 out --reload true", "agent --config a.toml"])
async def test_sighup_restores_the_file(hosts, tmp_path, line):
    """Another program may have replaced the file, or the symbolic link to it."""
    out, target, log = tmp_path / "out", tmp_path / "target", tmp_path / "log"
    out.symlink_to(target)
    (tmp_path / "t.j2").write_text("ours")
    (tmp_path / "a.toml").write_text("[render]\ntemplate = 't.j2'\ndest = 'out'\nreload = 'true'")
    command = [sys.executable, "-m", "coord", *line.split(), "--hosts", hosts, "--json"]
    with log.open("w") as stream:
        process = await asyncio.create_subprocess_exec(*command, stdout=stream, cwd=tmp_path)

    async def wait_reloads(count):
        await until(lambda: log.read_text().count('"message":"reloaded') == count, log.read_text)

    try:
        await wait_reloads(1)
        for count, replaced in enumerate((target, out), 2):
            replaced.unlink()
            replaced.write_text("the package's default")
            process.send_signal(signal.SIGHUP)
            await wait_reloads(count)
            assert out.read_text() == "ours"
    finally:
        process.kill()
        await process.wait()
