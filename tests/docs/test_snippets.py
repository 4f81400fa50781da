"""The commands, options, make targets, modules, API paths and imports in the
documentation exist.
"""

from __future__ import annotations

import ast
import importlib
import importlib.util
import re
import shlex
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType
from typing import Final

import click
import pytest

from coord.cli.agent import config as agent_config
from coord.config import load
from coord.server.http.api.routes import ENDPOINTS
from tests.support.snippets import FENCE, blocks, understand

ROOT: Final = Path(__file__).parents[2]
PAGES: Final = sorted([ROOT / "README.md", ROOT / "CONTRIBUTING.md", *ROOT.glob("docs/**/*.md")])
NAMES: Final = [str(page.relative_to(ROOT)) for page in PAGES]
_INDENTED: Final = re.compile(r"^    (.+)$", re.MULTILINE)
_SPAN: Final = re.compile(r"`([^`\n]+)`")
_COORD: Final = re.compile(r"^(?:\$ )?(?:\.venv/bin/|docker compose exec node1 )?coord (?=[a-z])")
_PRINTED: Final = "digest:alice:lY9baEGwXmwZENqmbVGJ3Vd1oH0="
_ENDS: Final = frozenset({"|", "&", "&&", "||", ";", ">", "<", ">>", ")"})


def lines(page: Path) -> Iterator[str]:
    """The lines of all code blocks other than Python, with continuation lines joined."""
    text = page.read_text(encoding="utf-8").replace("\\\n", " ")
    shown = [block for language, block in FENCE.findall(text) if language != "python"]
    for block in (*shown, "\n".join(_INDENTED.findall(FENCE.sub("", text)))):
        yield from (line.strip() for line in block.splitlines())


def commands(page: Path) -> Iterator[list[str]]:
    """The arguments of each ``coord`` that is shown as it would be typed."""
    spans = _SPAN.findall(FENCE.sub("", page.read_text(encoding="utf-8")))
    whole = [span for span in spans if re.match(r"(\.venv/bin|docker compose exec node1 )", span)]
    for line in (*lines(page), *whole):
        if _COORD.match(line):
            yield words(_COORD.sub("", line))


def words(line: str) -> list[str]:
    """The words up to the first shell operator. A command substitution gets a made-up value."""
    known = re.sub(r"\$\([^)]*\)", _PRINTED, line).replace(" 2>", " >").replace("$PWD", "/home")
    found = shlex.shlex(known, posix=True, punctuation_chars=True)
    found.whitespace_split = True
    told = list(found)
    end = next((at for at, word in enumerate(told) if word in _ENDS), len(told))
    return told[:end]


@pytest.mark.slow
@pytest.mark.parametrize("page", PAGES, ids=NAMES)
def test_the_cli_accepts_every_documented_command_line(page: Path) -> None:
    for arguments in commands(page):
        try:
            understand(arguments)
        except click.UsageError as error:
            parameter = getattr(error, "param", None)
            if parameter is not None and isinstance(parameter.type, click.Path):
                continue  # The file would exist on the reader's machine.
            pytest.fail(f"coord {shlex.join(arguments)}: {error.format_message()}")


@pytest.mark.slow
@pytest.mark.parametrize("page", PAGES, ids=NAMES)
def test_documented_make_targets_and_python_modules_exist(page: Path) -> None:
    known = set(re.findall(r"^([a-z-]+):", (ROOT / "Makefile").read_text(encoding="utf-8"), re.M))
    shown = "\n".join((*lines(page), *_SPAN.findall(page.read_text(encoding="utf-8"))))
    targets = set(re.findall(r"^make ([a-z][a-z-]*)", shown, re.MULTILINE))
    assert targets <= known
    for module in re.findall(r"^python -m ([a-z_.]+)", shown, re.MULTILINE):
        assert importlib.util.find_spec(module) is not None, module


@pytest.mark.slow
@pytest.mark.parametrize("page", PAGES, ids=NAMES)
def test_documented_http_api_paths_exist(page: Path) -> None:
    paths = [re.sub(r"{path}", r".*", re.escape(it.path).replace(r"\{", "{").replace(r"\}", "}"))
             for it in ENDPOINTS]  # fmt: skip
    known = [re.compile(path.replace("{session}", "[^/]+") + "$") for path in paths]
    for found in re.findall(r"/v1/[\w{}/.~-]*[\w}/]", page.read_text(encoding="utf-8")):
        is_known = found == "/v1/openapi.json" or any(path.match(found) for path in known)
        assert is_known or found == "/v1/", found


@pytest.mark.slow
@pytest.mark.parametrize(
    "name", [name for name in NAMES if not name.startswith(("README", "docs/guide/"))]
)
def test_python_examples_parse_and_import_only_existing_names(name: str) -> None:
    """test_guides.py runs the examples of the README and the guides."""
    for block in blocks(ROOT / name, "python"):
        for node in ast.walk(ast.parse(block)):
            if isinstance(node, ast.ImportFrom) and node.module is not None:
                module = importlib.import_module(node.module)
                missing = [it.name for it in node.names if not _has(module, it.name)]
                assert not missing, f"{node.module}: {missing}"


@pytest.mark.slow
@pytest.mark.parametrize("page", PAGES, ids=NAMES)
def test_toml_examples_load_as_shown(page: Path, tmp_path: Path) -> None:
    for number, block in enumerate(blocks(page, "toml")):
        file = tmp_path / f"{number}.toml"
        file.write_text(block, encoding="utf-8")
        if any(f"[[{kind}]]" in block for kind in agent_config.KINDS):
            agent_config.load(file, {})
        else:
            load({}, {}, file)


def _has(module: ModuleType, name: str) -> bool:
    within = f"{module.__name__}.{name}"
    return hasattr(module, name) or importlib.util.find_spec(within) is not None


def test_the_snippet_checks_reject_invalid_commands_and_find_snippets_to_check() -> None:
    for wrong in ("dance", "set --twice /a b", "dev --nodes", "member add"):
        with pytest.raises(click.UsageError):
            understand(wrong.split())
    assert words('set /a "b|c" | cat') == ["set", "/a", "b|c"]
    assert sum(1 for page in PAGES for _ in commands(page)) > 40
    assert sum(1 for page in PAGES for _ in blocks(page, "python")) > 5
    assert any(True for page in PAGES for _ in blocks(page, "toml"))
