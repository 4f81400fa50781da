"""The commands in an interpreter from which what Windows lacks has been removed."""

from __future__ import annotations

import json
import subprocess
import sys

from coord.cli.root import COMMANDS, POSIX_COMMANDS, SECTIONS

PORTABLE = {*SECTIONS["Znodes"], *SECTIONS["Security"], "services", "status"} - {"mirror"}

PROGRAM = """
import asyncio, json, os, signal, sys, types
from click.testing import CliRunner

for name in ("fcntl", "grp", "pwd", "resource", "termios", "uvloop"):
    sys.modules[name] = None
for name in ("SIGHUP", "SIGKILL", "SIGPIPE", "SIGUSR1", "SIGCONT", "pthread_sigmask"):
    delattr(signal, name)
for name in ("O_DIRECTORY", "O_NOFOLLOW", "fork", "getuid", "geteuid", "killpg"):
    delattr(os, name)
asyncio.SelectorEventLoop.add_signal_handler = asyncio.AbstractEventLoop.add_signal_handler

from coord.cli import root

root.os = types.SimpleNamespace(name="nt")
results = [CliRunner().invoke(root.root, line.split()) for line in sys.argv[1:]]
print(json.dumps([(each.exit_code, each.output or repr(each.exception)) for each in results]))
"""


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
