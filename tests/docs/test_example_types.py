"""The manual's Python examples pass ``mypy --strict`` once their functions are annotated.

The examples leave annotations out to stay short. This test adds them for the parameters that
receive one of coord's objects, so that mypy checks the use of those too.
"""

from __future__ import annotations

import ast
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.snippets import FENCE

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
PAGES = [ROOT / "README.md", *sorted(ROOT.glob("docs/**/*.md"))]
TYPES = {
    "client": ("coord_client.Client", "coord_client.sync.SyncClient"),
    "coord_cluster": ("coord.testing.Cluster",) * 2,
    "five_servers": ("coord.testing.Cluster",) * 2,
    "group": ("coord_client.Group", "coord_client.sync.SyncGroup"),
    "job": ("coord_client.Job", "coord_client.sync.SyncJob"),
    "leadership": ("coord_client.Hold", "coord_client.sync.SyncHold"),
    "name": ("str", "str"),
    "partition": ("coord_client.Partition", "coord_client.sync.SyncPartition"),
}
"""By a parameter's name, its type in an async function and in an ordinary one."""
MISSING_ANNOTATIONS = ["no-untyped-def", "no-untyped-call", "var-annotated"]
WITHOUT_TYPES = ["celery", "django", "gevent", "jobs", "kazoo", "service", "worker"]
"""Other libraries, and the modules that a page asks the reader to save."""


def annotated(source):
    """The source with the parameters in TYPES annotated. Each line keeps its number."""
    lines, places = source.encode().splitlines(), []
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            places += [
                (it.lineno - 1, it.end_col_offset, TYPES[it.arg][isinstance(node, ast.FunctionDef)])
                for it in node.args.args
                if it.arg in TYPES and it.annotation is None
            ]
    for row, column, kind in sorted(places, reverse=True):
        lines[row] = b'%s: "%s"%s' % (lines[row][:column], kind.encode(), lines[row][column:])
    return b"\n".join([*lines, b"import coord.testing, coord_client.sync\n"]).decode()


def test_examples_pass_strict_type_checking(tmp_path):
    """A deliberate error in planted.py proves that mypy uses the added annotations."""
    folder = tmp_path / "examples"
    folder.mkdir()
    for page in PAGES:
        text = page.read_text(encoding="utf-8")
        for block in FENCE.finditer(text):
            if block[1] == "python":
                line = text.count("\n", 0, block.start()) + 1
                name = re.sub(r"\W", "_", f"{page.relative_to(ROOT)}_{line}")
                # The blank lines make mypy report the line numbers of the page.
                (folder / f"{name}.py").write_text("\n" * line + annotated(block[2]), "utf-8")
    (folder / "planted.py").write_text(annotated("def lead(leadership):\n    leadership.nothing"))
    modules = ",".join(f"{name}.*" for name in WITHOUT_TYPES)
    (tmp_path / "mypy.ini").write_text(
        f"[mypy]\nstrict = True\nfollow_imports = silent\n"
        f"disable_error_code = {','.join(MISSING_ANNOTATIONS)}\n"
        f"[mypy-{modules}]\nignore_missing_imports = True\n"
    )
    result = subprocess.run(
        [sys.executable, "-m", "mypy", "examples"],
        cwd=tmp_path,
        env={**os.environ, "MYPYPATH": os.pathsep.join([str(ROOT), str(ROOT / "client")])},
        capture_output=True,
        text=True,
        check=False,
    )
    failed = re.findall(r"^(\S+): error:", result.stdout, re.MULTILINE)
    assert failed == [str(Path("examples/planted.py:2"))], result.stdout + result.stderr
