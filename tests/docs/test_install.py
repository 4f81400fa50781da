"""The manual's installation steps leave files that the server's user can read."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

import pytest

PAGES = Path(__file__).parents[2] / "docs/operations"


@pytest.mark.parametrize(
    "page", ["deploy.md", "maintenance.md", "kerberos.md", "../guide/agent.md"]
)
def test_pip_creates_readable_files_if_root_has_a_strict_umask(page, tmp_path):
    """Otherwise the server would not start after an upgrade with the umask 027."""
    text = (PAGES / page).read_text(encoding="utf-8")
    (before_pip,) = re.findall(r"\n\n((?: {4,}\w.*\n)*) +/opt/coord/bin/pip install", text)

    # PATH has no programs, so only the shell's own commands run.
    script = f"umask 027\n{before_pip}: > installed"
    options = {"cwd": tmp_path, "env": {"PATH": str(tmp_path)}, "capture_output": True}
    subprocess.run(["/bin/sh", "-c", script], check=True, timeout=60, **options)

    assert (tmp_path / "installed").stat().st_mode & 0o777 == 0o644
