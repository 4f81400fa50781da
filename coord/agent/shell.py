"""Run the tasks' shell commands, and kill their leftover processes."""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Awaitable, Mapping
from typing import IO, Final, NamedTuple

RETRY_S: Final = 5.0
"""The delay, or the limit of a growing delay, before a failed step is retried."""

SHELL: Final = ("/bin/sh", "-c", 'eval "$_CMD"')
"""Runs the command that :func:`shell_environment` puts in the environment. If the command were an
argument, a command that uses `pgrep -f` or `pkill -f` would match its own shell."""

_OUTPUT_BYTES_MAX: Final = 2_000


class Failure(NamedTuple):
    code: int
    """The exit code, as a shell or timeout(1) would report it."""
    text: str
    """A phrase such as "exited with 1", followed by the end of the output."""


def shell_environment(command: str, variables: Mapping[str, str] | None = None) -> dict[str, str]:
    return {**os.environ, **(variables or {}), "_CMD": f"unset _CMD; {command}"}


def find_program(name: str) -> str | None:
    return shutil.which(name, path=f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin")


def lists_processes(command: str) -> bool:
    return bool(re.search(r"(?<![\w.-])(?:pgrep|pkill|ps)(?![\w./-])", command))


def kill_group(leader: int) -> None:
    """Kill the process group of a command that was started in a new session, if any is left."""
    with contextlib.suppress(ProcessLookupError, PermissionError):
        os.killpg(leader, signal.SIGKILL)


async def _start_group(start: Awaitable[asyncio.subprocess.Process]) -> asyncio.subprocess.Process:
    """Await the start of a command in a new session. A cancellation kills its process group."""
    starting = asyncio.ensure_future(start)
    try:
        # If the start were cancelled, asyncio would kill the shell but not its children.
        return await asyncio.shield(starting)
    except asyncio.CancelledError:
        with contextlib.suppress(OSError):
            process = await starting
            kill_group(process.pid)
            await process.wait()
        raise


async def run_shell(
    command: str,
    output: int | IO[bytes],
    timeout_s: float | None = None,
    variables: Mapping[str, str] | None = None,
) -> int:
    """Run ``command`` with stdout and stderr sent to ``output``; return its return code.

    With ``timeout_s``, a timeout or a cancellation kills the command's process group. Raises
    TimeoutError or OSError.
    """
    has_group = timeout_s is not None
    start = asyncio.create_subprocess_exec(
        *SHELL,
        env=shell_environment(command, variables),
        stdin=subprocess.DEVNULL,
        stdout=output,
        stderr=output,
        start_new_session=has_group,
    )
    process = await (_start_group(start) if has_group else start)
    try:
        async with asyncio.timeout(timeout_s):
            return await process.wait()
    finally:
        if has_group and process.returncode is None:
            kill_group(process.pid)
            await process.wait()


async def failure_of(
    command: str, timeout_s: float, variables: Mapping[str, str] | None = None
) -> Failure | None:
    try:
        # Use a file, because a daemon that the command starts would keep a pipe open.
        with tempfile.TemporaryFile() as output:
            try:
                code = await run_shell(command, output, timeout_s, variables)
                how = f"exited with {code}" if code >= 0 else f"was killed by signal {-code}"
            except TimeoutError:
                code, how = 124, f"did not finish within {timeout_s:g} s"
            output.seek(max(0, output.seek(0, os.SEEK_END) - _OUTPUT_BYTES_MAX))
            lines = output.read(_OUTPUT_BYTES_MAX).decode(errors="replace").splitlines()
    except OSError as error:
        return Failure(126, f"could not be started: {error.strerror}")
    if code == 0:
        return None
    text = " | ".join(line.strip() for line in lines if line.strip())
    return Failure(code if code > 0 else 128 - code, f"{how}: {text}" if text else how)
