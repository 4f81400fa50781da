"""The modules that `make compile` lists exist, and avoid constructs that mypyc miscompiles."""

from __future__ import annotations

import ast
import json
import os
import subprocess
import sys
import tomllib
from collections.abc import Iterator

import pytest
from click.testing import CliRunner

from coord.cli.version import version_command
from coord.raft import node
from deploy import compile as compiling


def listed(copy: compiling.Copy) -> Iterator[tuple[str, ast.Module]]:
    """Each module that is compiled."""
    for files, _ in compiling.groups(copy):
        for file in files:
            yield file, ast.parse((compiling.ROOT / file).read_text(encoding="utf-8"))


@pytest.mark.slow
@pytest.mark.parametrize(
    "copy", [compiling.PRODUCT, compiling.SIMULATOR], ids=lambda copy: copy.name
)
def test_every_listed_module_exists_and_is_listed_once(copy: compiling.Copy) -> None:
    files = [file for file, _ in listed(copy)]

    assert len(files) == len(set(files)) > 90


@pytest.mark.slow
def test_modules_that_the_simulator_patches_are_not_compiled_in_its_build() -> None:
    """The product's build does compile each of them."""
    settings = tomllib.loads((compiling.ROOT / "pyproject.toml").read_text(encoding="utf-8"))
    kept = {
        name.replace(".", "/") + ".py" for name in settings["tool"]["coord"]["simulated"]["sources"]
    }

    assert kept <= {file for file, _ in listed(compiling.PRODUCT)}
    assert not kept & {file for file, _ in listed(compiling.SIMULATOR)}


@pytest.mark.slow
def test_the_source_digest_does_not_depend_on_the_hash_seed() -> None:
    """Otherwise unchanged sources would be compiled again."""
    program = "from deploy.compile import SIMULATOR, digest; print(digest(SIMULATOR))"

    digests = {
        subprocess.check_output(
            [sys.executable, "-c", program],
            cwd=compiling.ROOT,
            env={**os.environ, "PYTHONHASHSEED": str(seed)},
        )
        for seed in range(6)
    }

    assert len(digests) == 1


@pytest.mark.slow
def test_no_compiled_function_returns_an_empty_tuple_type() -> None:
    """The exceptions of a compiled function get lost if it is declared to return `tuple[()]`."""
    offenders = [
        f"{file}:{node.lineno}: {node.name}"
        for copy in (compiling.PRODUCT, compiling.SIMULATOR)
        for file, tree in listed(copy)
        for node in ast.walk(tree)
        if isinstance(node, ast.FunctionDef)
        and node.returns is not None
        and "tuple[()]" in ast.unparse(node.returns)
    ]

    assert not offenders, "declare tuple[Any, ...]"


@pytest.mark.slow
def test_no_compiled_constant_is_a_fixed_tuple_of_floats() -> None:
    """Reading such a constant raises NameError in compiled code."""
    offenders = [
        f"{file}:{node.lineno}"
        for copy in (compiling.PRODUCT, compiling.SIMULATOR)
        for file, tree in listed(copy)
        for node in ast.walk(tree)
        if isinstance(node, ast.AnnAssign)
        and ast.unparse(node.annotation) == "Final"
        and isinstance(node.value, ast.Tuple)
        and any(type(getattr(item, "value", None)) is float for item in node.value.elts)
    ]

    assert not offenders, "declare Final[tuple[float, ...]]"


def test_coord_version_reports_whether_the_code_is_compiled() -> None:
    told = json.loads(CliRunner().invoke(version_command, ["--json"]).stdout)

    assert told["compiled"] is not node.__file__.endswith(".py")


def test_a_missing_compiler_is_reported_with_the_way_to_opt_out() -> None:
    """The message names the package to install."""
    result = subprocess.run(
        [sys.executable, "-m", "deploy.compile"],
        cwd=compiling.ROOT,
        env={**os.environ, "CC": "no-such-compiler"},
        capture_output=True,
        text=True,
        check=False,
    )

    assert result.returncode == 1
    assert "the C compiler no-such-compiler (apt-get install gcc" in result.stderr
    assert "COORD_COMPILED=0" in result.stderr
    assert "Traceback" not in result.stderr
