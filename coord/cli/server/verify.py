"""``coord verify``: check a backup or a stopped server's data directory without changing it."""

from __future__ import annotations

import os
import shlex
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import click

from coord.cli.common import exits, output, report
from coord.cli.common.backup_input import (
    NotCheckedError,
    decompressed,
    is_export,
    is_readable_export,
    read_readable_export,
)
from coord.cli.common.progress import Progress
from coord.cli.common.signals import terminating
from coord.migrate.replay import read_file
from coord.migrate.staging import staged
from coord.model.causes import Cause
from coord.model.errors import BadArgumentsError, CorruptionError, DirectoryInUseError, StorageError
from coord.model.safe_advice import NO_SNAPSHOT, TAKE_SNAPSHOT
from coord.store.datadir.aside import holds_data, mention
from coord.store.datadir.check_process import CheckProcessError
from coord.store.datadir.examine import Examined, examine_backup, examine_directory
from coord.store.datadir.quarantine import Diagnosis, Finding


@click.command("verify")
@click.argument(
    "sources", metavar="PATH...", nargs=-1, required=True, type=click.Path(True, path_type=Path)
)
@click.option("--json", "as_json", is_flag=True, help="Print JSON, one line for each PATH.")
def verify_command(sources: tuple[Path, ...], *, as_json: bool) -> None:
    r"""Check backups, exports, or the data directory of a stopped server.

    Checks the pages and records. For a backup or directory, it prints the revision, the time of the
    last write, the cluster and counts. PATH is not changed, and can be on a read-only file system.
    Binary exports and gzipped backups are unpacked in TMPDIR. For a readable (JSON) export, the
    command names the line of the first mistake.

    After a crash, a directory's log may hold writes that its tree lacks. The printed revision
    includes those writes, but the counts and the time of the last write do not.

    \b
    Exit codes:
      0   intact
      65  written by a newer version
      71  the check could not run; the data may be intact
      74  damaged or unreadable
      75  a server is using the directory
    """
    ctx = click.get_current_context()
    ctx.find_root().meta["coord.json"] = as_json
    for source in sources:
        if source.is_dir() and not holds_data(source):
            raise click.UsageError(f"{source} is not a server's data directory{_instead(source)}")
        if not source.is_dir() and not source.is_file():
            raise click.UsageError(f"{source} is not a regular file; save the backup to one first")
    code = exits.OK
    for source in sources:
        code = max(code, _verify(source, as_json=as_json))
    ctx.exit(code)


def _instead(directory: Path) -> str:
    if clause := mention(directory):
        return clause
    with suppress(OSError, StorageError):
        readable = (it for it in sorted(directory.glob("*/")) if os.access(it, os.R_OK))
        if servers := [str(it) for it in readable if holds_data(it)]:
            return f"; to check the servers in it, run: coord verify {shlex.join(servers)}"
    pattern = f"{shlex.quote(str(directory))}/*.snapshot"
    return f"; to check the backups in it, name them: coord verify {pattern}"


def _verify(source: Path, *, as_json: bool) -> int:
    progress = Progress(is_quiet=as_json)

    def reading(path: Path) -> None:
        progress.note(f"reading {path}")

    try:
        if source.is_dir():
            with progress.timing("verifying"):
                found = examine_directory(source, reading)
        else:
            reading(source)
            if is_readable_export(source):
                return _verify_readable(source, as_json=as_json)
            if is_export(source):
                return _verify_export(source, as_json=as_json)
            with progress.timing("verifying"):
                found = _examine_file(source)
    except StorageError as error:
        if isinstance(error, DirectoryInUseError):
            error = DirectoryInUseError(f"{error}; stop the server, or verify a backup of it")
        report.error(error)
        is_unchecked = isinstance(error, CheckProcessError | NotCheckedError)
        return exits.SYSTEM if is_unchecked else exits.of_error(error)
    if as_json:
        output.json_line(_fields(source, found))
    else:
        _show(source, found)
    return exits.OK if found.is_intact else exits.STORAGE


def _examine_file(source: Path) -> Examined:
    try:
        with decompressed(source) as plain:
            found = examine_backup(plain)
    except CorruptionError as error:
        return _verdict_on(source, str(error))
    (part,) = found.diagnosis.findings
    part = replace(part, path=source, problem=part.problem.replace(str(plain), str(source)))
    return replace(found, diagnosis=replace(found.diagnosis, findings=(part,)))


def _verdict_on(source: Path, problem: str) -> Examined:
    return Examined(Diagnosis((Finding(source, problem),)))


def _verify_export(source: Path, *, as_json: bool) -> int:
    progress, znodes, problem = Progress(), None, ""
    try:
        with terminating(), staged() as staging:
            read_file(source, staging, progress, check_digest=False)
            znodes = len(staging)
    except CorruptionError as error:
        problem = str(error)
    except (StorageError, OSError) as error:
        raise NotCheckedError(f"{source}: cannot be checked: {error}") from error
    progress.clear()
    found = _verdict_on(source, problem)
    if as_json:
        output.json_line(_fields(source, found) | {"kind": "export", "znodes": znodes})
    else:
        _show(source, found)
        if found.is_intact:
            output.echo(f"  {'znodes':<12}{znodes:,}")
            output.echo(
                "  → this is an export, not a backup: load it with `coord revert --from` or"
                " `coord import file`"
            )
    return exits.OK if found.is_intact else exits.STORAGE


def _verify_readable(source: Path, *, as_json: bool) -> int:
    znodes, problem, code = None, "", exits.OK
    try:
        znodes = len(read_readable_export(source).znodes)
    except (BadArgumentsError, CorruptionError) as error:
        problem = str(error)
        code = exits.DATA if error.cause == Cause.NEWER_FORMAT else exits.STORAGE
    if as_json:
        fields = _fields(source, _verdict_on(source, problem))
        output.json_line(fields | {"kind": "readable export", "znodes": znodes})
    elif problem:
        click.echo(output.styled(problem, output.BAD))
    else:
        click.echo(output.styled(f"{source}: valid", output.GOOD))
        output.echo(f"  {'znodes':<12}{znodes:,}")
        output.echo("  → this is a readable export: load it with `coord load`")
    return code


def _fields(source: Path, found: Examined) -> dict[str, Any]:
    diagnosis, contents, log = found.diagnosis, found.contents, found.log
    last = log.revision if log else contents.metadata.index if contents else None
    return {
        "path": str(source),
        "kind": "directory" if source.is_dir() else "backup",
        "intact": found.is_intact,
        "cluster": diagnosis.cluster_id.hex() or None,
        "unused_restore_of": found.unused_restore_of or None,
        "node": log.node if log else None,
        "revision": last,
        "term": log.term if log else contents.metadata.term if contents else None,
        "tree": contents
        and {
            "revision": contents.metadata.index,
            "digest": f"{contents.metadata.digest:016x}",
            "last_write_ms": contents.last_write_ms or None,
            "members": [member.id for member in contents.metadata.membership.members],
            "znodes": contents.znodes,
            "ephemerals": contents.ephemerals,
            "sessions": contents.sessions,
            "data_bytes": contents.data_bytes,
        },
        "parts": [
            {"path": str(it.path), "problem": it.problem or None, "will_rebuild": it.will_rebuild}
            for it in diagnosis.findings
        ],
        "lost_because": diagnosis.lost_because or None,
        "lacks_snapshot": diagnosis.lacks_snapshot,
    }


def _show(source: Path, found: Examined) -> None:
    verdict, colour = ("intact", output.GOOD) if found.is_intact else ("damaged", output.BAD)
    if found.is_intact and found.diagnosis.lacks_snapshot:
        verdict, colour = NO_SNAPSHOT, output.DOUBTFUL
    click.echo(output.styled(f"{source}: {verdict}", colour))
    for name, value in _rows(_fields(source, found)):
        output.echo(f"  {name:<12}{value}")
    diagnosis = found.diagnosis
    problems = [part.problem for part in diagnosis.damaged]
    for problem in dict.fromkeys(filter(None, [*problems, diagnosis.lost_because])):
        output.echo(f"  {'damage':<12}{problem.removeprefix(f'{source}: ')}")
    for part in diagnosis.findings:
        if part.will_rebuild and not diagnosis.lost_because:
            output.echo(f"  {'note':<12}{part.path.name} {part.problem}")
    if not found.is_intact:
        output.echo(f"  → {_remedy(source)}")
    elif diagnosis.lacks_snapshot:
        output.echo(f"  → {TAKE_SNAPSHOT}")


def _remedy(source: Path) -> str:
    if source.is_dir():
        return f"run `coord repair --dir {source}`"
    return "use another backup"


def _rows(fields: dict[str, Any]) -> list[tuple[str, object]]:
    rows: list[tuple[str, object]] = []
    if fields["cluster"]:
        rows.append(("cluster", fields["cluster"]))
    if former := fields["unused_restore_of"]:
        rows.append(("restored", f"from cluster {former}, and has never served"))
    if fields["node"]:
        rows.append(("server", fields["node"]))
    if fields["revision"] is not None:
        rows.append(("revision", f"{fields['revision']}, term {fields['term']}"))
    tree = fields["tree"]
    if tree:
        if tree["revision"] != fields["revision"]:
            rows.append(("tree", f"at revision {tree['revision']}, as are the following lines"))
        rows += [
            ("last write", output.moment(tree["last_write_ms"]) or "none"),
            ("members", ", ".join(map(str, tree["members"])) or "none"),
            ("znodes", f"{tree['znodes']:,} ({tree['ephemerals']:,} ephemeral)"),
            ("sessions", f"{tree['sessions']:,}"),
            ("data", f"{tree['data_bytes']:,} bytes"),
        ]
    return rows
