"""The pytest plugin, run from a separate project."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]

UNUSED = """
import sys
loaded = {name for name in sys.modules if name.startswith("coord")}
assert loaded == {"coord", "coord.testing", "coord.testing.plugin"}, loaded
# The testing extra does not install these.
sys.modules.update(dict.fromkeys(["aiohttp", "click", "lmdb", "prometheus_client", "uvloop"]))
"""


def test_the_testing_guide_passes_without_the_server_extra(tmp_path):
    """The plugin also imports nothing until it is used."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    (plugin,) = project["entry-points"]["pytest11"].values()
    guide = (ROOT / "docs/guide/testing.md").read_text(encoding="utf-8")
    snippets = "\n".join(re.findall(r"```python\n(.*?)```", guide, re.DOTALL))
    (tmp_path / "test_guide.py").write_text(UNUSED + snippets, encoding="utf-8")
    (tmp_path / "pytest.ini").write_text("[pytest]\nasyncio_default_fixture_loop_scope = function")

    run = subprocess.run(
        [sys.executable, "-m", "pytest", "-Werror", "-p", plugin, "-p", "pytest_asyncio.plugin"],
        cwd=tmp_path,
        env={
            **os.environ,
            "PYTEST_ADDOPTS": "",
            "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
            "PYTHONPATH": os.pathsep.join([str(ROOT), str(ROOT / "client")]),
        },
        capture_output=True,
        text=True,
        check=False,
    )

    assert run.returncode == 0, run.stdout + run.stderr
    assert f"{snippets.count('def test_')} passed" in run.stdout
