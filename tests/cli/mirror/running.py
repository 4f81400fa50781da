"""Runs ``coord mirror``, and reads and writes its directories."""

from __future__ import annotations

from pathlib import Path

from click.testing import CliRunner

from coord.cli.root import root


def once(line, *more, code=0):
    """Run one pass and check its exit code."""
    arguments = ["mirror", *line.split(), "--once", *more]
    result = CliRunner().invoke(root, arguments, catch_exceptions=False)
    assert result.exit_code == code, result.output
    return result


def write(folder, files):
    """Create files and their directories."""
    for name, data in files.items():
        Path(folder, name).parent.mkdir(parents=True, exist_ok=True)
        Path(folder, name).write_bytes(data)


def read(folder):
    """The inverse of ``write``."""
    files = filter(Path.is_file, Path(folder).rglob("*"))
    return {str(file.relative_to(folder)): file.read_bytes() for file in files}
