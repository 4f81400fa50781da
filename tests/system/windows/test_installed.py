"""What a user on Windows does with the installed wheel, outside any checkout."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "win32", reason="make test-windows runs this suite"),
]


@pytest.fixture
def run(tmp_path):
    """Runs a command in an empty directory."""
    own = ("PYTHONPATH", "PYTEST_")
    environment = {key: value for key, value in os.environ.items() if not key.startswith(own)}

    def run(*command):
        options = {"cwd": tmp_path, "env": environment, "input": "", "encoding": "utf-8"}
        return subprocess.run(command, capture_output=True, check=False, **options)

    return run


COORD = Path(sysconfig.get_path("scripts"), "coord.exe")


def test_the_testing_guide_works(run, tmp_path):
    """The guide comes from the installed manual, and the fixture from the wheel's entry point."""
    guide = run(COORD, "docs", "guide/testing")
    assert guide.returncode == 0, guide.stderr
    examples = "\n".join(re.findall(r"```python\n(.*?)```", guide.stdout, re.DOTALL))
    (tmp_path / "test_guide.py").write_text(examples, encoding="utf-8")

    tested = run(sys.executable, "-m", "pytest")

    assert tested.returncode == 0, tested.stdout + tested.stderr
    assert f"{examples.count('def test_')} passed" in tested.stdout


@pytest.mark.parametrize("command", ["serve", "agent", "dev"])
def test_server_commands_refuse_to_start_on_windows(run, command):
    refused = run(COORD, command)

    assert refused.returncode != 0
    assert f"'coord {command}' needs Linux or macOS" in refused.stderr
