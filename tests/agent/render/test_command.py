"""``coord render`` as it is typed, and what it says about bad templates and options."""

from __future__ import annotations

import shlex
from pathlib import Path

import pytest
from click.testing import CliRunner

from coord.cli.root import root
from coord.testing import Cluster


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
    """Also after a Windows editor has saved it."""
    text = render("--show haproxy").stdout
    Path("mine.j2").write_bytes(text.replace("\n", "\r\n").encode("utf-8-sig"))
    assert render("mine.j2 out --var service=web --var bind=:81 --mode 600").exit_code == 0
    printed = render("haproxy - --var service=web --var bind=:81").stdout
    assert "bind :81\n" in printed
    assert Path("out").read_bytes() == printed.encode()
    assert Path("out").stat().st_mode & 0o777 == 0o600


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
        ("{{ get.__self__ }}", "unsafe"),
        ("{{ endpoint.__globals__ }}", "unsafe"),
        ("{% macro m() %}{{ m() }}{% endmacro %}{{ m() }}", "recursion"),
    ],
)
def test_template_errors_name_the_line(render, second_line, message):
    """And write nothing."""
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
        ("t.j2 out", "template t.j2: the file is empty"),
        ("t.j2 ./t.j2", "the template itself"),
    ],
)
def test_bad_options_are_explained(render, line, message):
    """And write nothing."""
    Path("t.j2").touch()
    result = render(line)
    assert result.exit_code in {2, 78}
    assert message in result.stderr
    assert [path.name for path in Path().iterdir()] == ["t.j2"]
