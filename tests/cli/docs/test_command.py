"""``coord docs`` shows every page and file that the product refers to."""

from __future__ import annotations

import json
import os
import pty
import re
import runpy
import shutil
import subprocess
import sys
from pathlib import Path

import click
import pytest

from coord.cli.docs import catalog
from coord.cli.docs.rendering import render
from tests.support.cluster.commands import run_coord
from tests.support.polling import HANG_AFTER_S

ROOT = Path(__file__).parents[3]


def mentions(pattern, *places):
    files = [file for place in places for file in ROOT.glob(place) if file.is_file()]
    texts = (it.read_text("utf-8", "replace") for it in files if it.suffix not in {".pyc", ".so"})
    found = {name for text in texts for name in re.findall(pattern, text)}
    assert found
    return sorted(found)


def shown(*words):
    done = run_coord("docs", *words)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.slow
def test_every_page_that_a_message_an_alert_or_a_unit_names_can_be_read():
    sources = ("coord/**/*", "client/**/*.py", "jepsen-lite/**/*.py", "deploy/**/*")
    for path in mentions(r"\bdocs/[\w/-]+\.md", *sources):
        assert shown(path) == (ROOT / path).read_text("utf-8")


@pytest.mark.slow
def test_every_coord_docs_command_in_the_manual_works():
    for name in mentions(r"coord docs ([a-z][\w./-]*)", "README.md", "docs/**/*.md", "deploy/*/*"):
        assert shown(name)


@pytest.mark.slow
def test_each_listed_name_resolves_to_its_listed_path():
    for entry in map(json.loads, shown("--json").splitlines()):
        assert json.loads(shown(entry["name"], "--json"))["path"] == entry["path"]
    assert re.search(r"(?m)^tls +docs/operations +TLS$", shown())


@pytest.mark.parametrize(
    ("name", "path"),
    [
        ("TLS", "docs/operations/tls.md"),
        ("docs/operations/tls.md.", "docs/operations/tls.md"),
        ("../operations/tls.md#connect", "docs/operations/tls.md"),
        ("file:/opt/coord/share/coord/docs/guide/agent.md", "docs/guide/agent.md"),
        ("testing", "docs/guide/testing.md"),
        ("internals/testing", "docs/internals/testing.md"),
        ("changelog", "CHANGELOG.md"),
        ("docs/changelog.md", "CHANGELOG.md"),
        ("examples", "examples/README.md"),
        ("alerts.yml", "deploy/prometheus/alerts.yml"),
    ],
)
def test_a_page_is_found_by_short_name_path_or_link(name, path):
    assert shown(name) == (ROOT / path).read_text("utf-8")


@pytest.mark.parametrize(
    ("words", "advice"),
    [
        (["docs", "recovry"], "'recovery'"),
        (["docs", "backup"], "'recovery'"),
        (["docs", ""], "`coord docs` lists"),
        (["docs", "../pyproject.toml"], "`coord docs` lists"),
        (["docs/operations/tls.md"], "coord docs docs/operations/tls.md"),
    ],
)
def test_an_unknown_page_or_command_is_a_usage_error_with_a_suggestion(words, advice):
    done = run_coord(*words)
    assert (done.returncode, done.stdout) == (2, "")
    assert advice in done.stderr


@pytest.mark.parametrize(
    ("packages", "home"),
    [
        ("local/lib/python3.11/dist-packages", "local/share/coord"),
        ("windows/venv/Lib/site-packages", "windows/venv/share/coord"),
        ("target", "target/share/coord"),
        ("checkout/build/compiled", "checkout"),
    ],
)
def test_missing_docs_are_not_taken_from_another_installation(packages, home, tmp_path):
    for place in (home, "share/coord", "."):
        shutil.copytree(ROOT / "deploy/systemd", tmp_path / place / "deploy/systemd")
    copy = shutil.copytree(ROOT / "coord/cli/docs", tmp_path / packages / "coord/cli/docs")
    find = runpy.run_path(str(copy / "catalog.py"))["home"]

    assert find() == tmp_path / home
    shutil.rmtree(tmp_path / home / "deploy")
    assert find() is None


def test_every_file_has_a_unique_name_in_the_catalog():
    """For example, SECURITY.md could collide with the reference of the security commands."""
    names = catalog.names(ROOT)
    for path in catalog.paths(ROOT):
        assert names[catalog.normalized(path)] == path


@pytest.mark.slow
def test_every_link_in_the_guides_can_be_followed():
    pages = ("docs/index.md", "docs/guide/*.md", "docs/operations/*.md")
    targets = mentions(r"\]\(([\w./-]+)(?<!\.png)[#)]", *pages)
    assert not set(map(catalog.normalized, targets)) - set(catalog.names(ROOT))


def test_a_relative_link_is_rendered_with_an_unambiguous_page_name(monkeypatch):
    monkeypatch.setenv("COLUMNS", "100")
    text = render("[a](testing.md#x) [b](#y) [c](http://h/)", "docs/internals/raft.md")
    assert click.unstyle(text) == "a (docs/internals/testing.md#x) b (#y) c (http://h/)"


def test_a_narrow_terminal_breaks_no_command_and_cuts_off_no_word(monkeypatch):
    monkeypatch.setenv("COLUMNS", "30")
    command = "coord restore drill.snapshot --dir data --replace --isolated \\"
    page = f"1. Run:\n\n       {command}\n       --id 1\n\n| a | b |\n|-|-|\n| {'x' * 50} | y |\n"

    text = click.unstyle(render(page, "page.md"))

    assert f"{command}\n    --id 1\n" in text
    assert text.count("x") == 50


@pytest.mark.parametrize(("columns", "has_columns"), [("40", False), ("200", True)])
def test_a_name_in_a_table_stays_whole_for_the_pagers_search(columns, has_columns, monkeypatch):
    monkeypatch.setenv("COLUMNS", columns)
    name = "coord_audit_dropped_records_total"
    page = f"| metric | kind | meaning |\n|-|-|-|\n| `{name}` | counter | {'lost ' * 20} |\n"

    text = click.unstyle(render(page, "page.md"))

    assert name in text
    assert text.count("lost") == 20
    assert bool(re.search(f"{name} +counter", text)) == has_columns


@pytest.mark.slow
def test_a_terminal_gets_a_formatted_page_in_the_pager(tmp_path):
    paged = tmp_path / "paged"
    ours, theirs = pty.openpty()
    with os.fdopen(ours), os.fdopen(theirs) as terminal:
        subprocess.run(
            [sys.executable, "-m", "coord", "docs", "tls"],
            stdin=terminal,
            stdout=terminal,
            env={**os.environ, "PAGER": f"dd of={paged}"},
            timeout=HANG_AFTER_S,
            check=True,
        )
    assert "Turn on TLS" in paged.read_text("utf-8")
    assert "## Turn on TLS" not in paged.read_text("utf-8")
