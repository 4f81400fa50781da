"""The commands in an interpreter from which what Windows lacks has been removed."""

from __future__ import annotations

import json
import subprocess
import sys

from coord.cli.root import COMMANDS, POSIX_COMMANDS, SECTIONS
from tests.cli.windows import PROGRAM

PORTABLE = {*SECTIONS["Znodes"], *SECTIONS["Security"], "services", "status"} - {"mirror"}


def test_each_command_works_or_names_the_platforms(coord_cluster):
    """`coord dev` and `coord agent` used to end in an AttributeError."""
    lines = [f"{name} --help" for name in COMMANDS]
    lines += [
        f"{line} --hosts {coord_cluster.hosts}" for line in ("create /a v", "get /a", "status")
    ]
    output = subprocess.check_output([sys.executable, "-c", PROGRAM, *lines])
    results = dict(zip(lines, json.loads(output), strict=True))

    for line, (code, text) in results.items():
        name = line.split()[0]
        if name in POSIX_COMMANDS or (code != 0 and name not in PORTABLE):
            assert "needs Linux or macOS" in text, line
        else:
            assert code == 0, (line, text)
    assert results[lines[-2]][1].strip() == "v"
