"""Runs ``coord`` commands in the test's process, which saves half a second of imports for each."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Mapping
from subprocess import CompletedProcess

from click.testing import CliRunner

from coord.cli.root import root


def run_coord(
    *words: object, environment: Mapping[str, str] | None = None
) -> CompletedProcess[str]:
    """Run a command with no coord settings but those in ``environment``.

    It replaces the process's standard streams and variables meanwhile, so run one at a time.
    """
    arguments = list(map(str, words))
    unset = {name: None for name in os.environ if name.startswith("COORD_")}
    runner = CliRunner(env={**unset, **(environment or {})})
    result = runner.invoke(root, arguments, prog_name="coord", catch_exceptions=False)
    return CompletedProcess(arguments, result.exit_code, result.stdout, result.stderr)


async def coord_output(*words: object, environment: Mapping[str, str] | None = None) -> str:
    """The output of a command that must succeed.

    It runs on a thread, which rules out commands that handle signals, such as ``import``.
    """
    done = await asyncio.to_thread(run_coord, *words, environment=environment)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout
