"""A program that removes what Windows lacks, and runs each argument as a command line."""

from __future__ import annotations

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
