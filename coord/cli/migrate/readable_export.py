"""``coord export --readable``: write a subtree as JSON that ``coord load`` loads."""

from __future__ import annotations

import os
import stat
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import click

from coord.cli.common import context, output
from coord.cli.common.signals import terminating
from coord.cli.common.streams import require_stdout
from coord.cli.data.revert.options import scope_of
from coord.cli.data.revert.sources import Options
from coord.model.errors import NoAuthError, StorageError
from coord.model.limits import MIB
from coord.model.steps import to_end
from coord.revert import readable
from coord.revert.exclusions import unmatched_warning
from coord.revert.exporting import export_of
from coord.store.engine.durability import replacing


def export_readable(target: context.Target, path: str, file: str, excluded: Sequence[str]) -> None:
    if file == "-" and target.as_json:
        raise click.UsageError("--json cannot be combined with --readable -")
    if file != "-" and Path(file).exists() and not Path(file).is_file():
        raise click.UsageError(f"{file} is not a regular file; give - for standard output")
    scope = scope_of(target, path, Options(excluded=tuple(excluded)), recursive=True)
    try:
        current = context.call(target, scope.current)
    except NoAuthError as error:
        raise NoAuthError(f"nothing was exported: {error}; --exclude leaves a znode out") from error
    steps = export_of(scope.root, current, scope.excluded)
    export, left_out, masked = to_end(steps)
    text = to_end(readable.write(export))
    scope.progress.clear()
    for it in scope.excluded.unmatched():
        output.note(unmatched_warning(scope.name(it)))
    if len(text) > readable.FILE_MIB_MAX * MIB:
        output.note(
            f"warning: the file has more than {readable.FILE_MIB_MAX} MiB, so loading it needs"
            f" `coord load --max-mib {len(text) // MIB + 1}`"
        )
    if left_out:
        output.note(f"ephemeral znodes, locks and elections left out: {left_out:,}")
    if masked:
        output.note(
            "warning: without the ADMIN permission, password hashes are masked, and such an ACL"
            f" cannot be loaded. Znodes affected: {masked:,}"
        )
    if file == "-":
        _print(text)
        return
    try:
        # The file is private, because the znodes' ACLs do not protect it.
        with terminating(), replacing(Path(file).resolve(), is_private=True) as opened:
            opened.write(text)
    except OSError as error:
        raise StorageError(f"{file}: {error.strerror}") from error
    count = len(export.znodes)
    if target.as_json:
        output.json_line({"file": file, "znodes": count, "left_out": left_out, "masked": masked})
    else:
        output.echo(f"{file}: wrote {count:,} {'znode' if count == 1 else 'znodes'}")


def _print(text: bytearray) -> None:
    with suppress(OSError):
        mode = os.fstat(sys.stdout.fileno()).st_mode
        if stat.S_ISREG(mode) and mode & (stat.S_IRGRP | stat.S_IROTH):
            output.note(
                "warning: other users can read the file that this is redirected to;"
                " --readable FILE writes a private one"
            )
    try:
        require_stdout()
        with output.until_pipe_closes():
            sys.stdout.buffer.write(text)
            sys.stdout.buffer.flush()
    except OSError as error:
        output.flush_or_discard()
        raise StorageError(f"standard output: {error.strerror}") from error
