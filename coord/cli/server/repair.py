"""``coord repair``: check a stopped server's data directory and quarantine damaged files."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from coord.app import local_socket
from coord.cli.cluster import status
from coord.cli.common import context, exits, output
from coord.cli.common.arguments import stopped_directory_option
from coord.cli.common.context import Target
from coord.health import diagnosis
from coord.health.status_views import NodeView
from coord.model import fault_tolerance, requests
from coord.model.errors import CorruptionError, ForeignDataError, NotReadyError
from coord.model.safe_advice import (
    COPY_AGAIN,
    NO_SNAPSHOT,
    RESTORE,
    RESTORE_BACKUP,
    TAKE_SNAPSHOT,
)
from coord.model.text import printable

if TYPE_CHECKING:
    from coord.store.datadir.quarantine import Diagnosis


@click.command("repair")
@stopped_directory_option
@click.option("--check", "only_check", is_flag=True, help="Only check; exit with 74 if damaged.")
@click.option(
    "--force",
    is_flag=True,
    help="Do not ask --hosts for a quorum. Confirm it yourself; without one, use `coord restore`.",
)
@click.option(
    "--moved",
    is_flag=True,
    help="Verify a moved directory and mark it so that the server may start. Repairs nothing.",
)
@context.data_options
def repair_command(
    target: Target, directory: Path, *, only_check: bool, force: bool, moved: bool
) -> None:
    r"""Check a stopped server's data directory and repair it.

    Damaged files are moved to its quarantine/ subdirectory, never deleted. A damaged tree is
    rebuilt from a snapshot and the log at the next start. If that is impossible, or the log is
    damaged, all data is quarantined and the server must rejoin empty. Without --force, the command
    quarantines all data only if the other servers, named in --hosts, have a quorum.

    A server with peers refuses to start if it detects that its directory is a copy, which may lack
    acknowledged writes. Use --moved to allow the copy, but only if the original has not been used
    since it was copied.

    \b
    Exit codes:
      0   no damage, or repaired
      65  the data was written by a newer version
      69  the other servers have no quorum
      74  damage found (--check, --moved), no peer to repair from, or disk failure
      75  the server is running
    """
    from coord.store.datadir import aside
    from coord.store.datadir.quarantine import DirectoryDoctor

    if not aside.holds_data(directory):
        raise click.UsageError(f"{directory} contains no server data{aside.mention(directory)}")
    with aside.changing(directory):
        doctor = DirectoryDoctor(directory, _progress(target))
        found = doctor.examine()
        if moved:
            _accept(directory, found)
            return
        needed = bool(found.lost_because or found.damaged)
        destination: Path | None = None
        if needed and not only_check:
            if found.lost_because and not force:
                _require_peers(target, found)
            local_socket.remove_from(directory)
            destination = doctor.clear(found)
    _show(target, directory, found, destination)
    if needed and only_check:
        click.get_current_context().exit(exits.STORAGE)


def _accept(directory: Path, found: Diagnosis) -> None:
    from coord.store.datadir.origin import claim

    if found.lost_because or (found.lacks_snapshot and found.damaged):
        problem = found.lost_because or found.damaged[0].problem
        raise CorruptionError(
            f"{directory} was not marked as moved: {problem}. {COPY_AGAIN}. Otherwise run this"
            " command without --moved"
        )
    claim(directory)
    output.note(f"{directory} is marked as moved: start the server")


def _progress(target: Target) -> Any:
    def show(path: Path) -> None:
        output.note(f"reading {path}")

    return (lambda _path: None) if target.as_json else show


def _require_peers(target: Target, own: Diagnosis) -> None:
    """Require a quorum of the other servers, so that clearing the directory loses nothing."""
    if own.is_only_member:
        raise CorruptionError(
            f"{own.lost_because}. The server is its cluster's only member, so no peer has the data."
            f" Nothing was changed. {COPY_AGAIN}. Otherwise keep the directory, and"
            f" {RESTORE_BACKUP}"
        )
    cluster = own.cluster_id.hex()
    answers = context.run(status.gather(target, requests.STATUS))
    views = [NodeView.of(answer) for answer in answers]
    others = {view.cluster for view in views if view.cluster} - {cluster}
    if cluster and others:
        raise ForeignDataError(
            f"the servers in --hosts belong to cluster {min(others)}, but the directory belongs to"
            f" {cluster}: nothing was changed"
        )
    found = diagnosis.diagnose(views)
    if fault_tolerance.strength(diagnosis.seats_of(views)).survives < 0:
        raise NotReadyError(
            "the directory is unrecoverable, and clearing it requires a quorum of the other"
            f" servers: {'; '.join([found.headline, *found.reasons])}. Nothing was changed; start"
            " them, let them catch up, or pass their addresses with --hosts. If there are no other"
            f" servers, or no majority holds the data any more, {RESTORE}"
        )


def _show(target: Target, directory: Path, found: Diagnosis, moved: Path | None) -> None:
    if target.as_json:
        output.json_line(
            {
                "directory": str(directory),
                "parts": [
                    {"path": str(f.path), "problem": f.problem or None} for f in found.findings
                ],
                "lost_because": found.lost_because or None,
                "lacks_snapshot": found.lacks_snapshot,
                "quarantine": str(moved) if moved else None,
            }
        )
        return
    table = output.Table(("part", "state"))
    for finding in found.findings:
        colour = output.DOUBTFUL if finding.will_rebuild else output.BAD
        state = output.Cell(finding.problem, colour) if finding.problem else "intact"
        table.add(finding.path.relative_to(directory), state)
    table.show()
    for line in _verdict(found, moved):
        click.echo(line)
    if found.lacks_snapshot:
        click.echo(output.styled(NO_SNAPSHOT, output.DOUBTFUL))
        if moved or not found.damaged:
            click.echo(f"  → {TAKE_SNAPSHOT}")


def _verdict(found: Diagnosis, moved: Path | None) -> list[str]:
    if not found.lost_because and not found.damaged:
        return [] if found.lacks_snapshot else [output.styled("nothing is damaged", output.GOOD)]
    if moved is None:
        return [output.styled(found.lost_because or "damaged", output.BAD)]
    if found.lost_because:
        rejoin = "start the server with --join: it will rejoin and get the data from its peers"
        return [
            output.styled("the directory was cleared", output.GOOD),
            f"  because {printable(found.lost_because)}",
            f"  its contents were moved to {printable(str(moved))}",
            f"  → {RESTORE_BACKUP if found.is_only_member else rejoin}",
        ]
    return [
        output.styled("repaired", output.GOOD),
        f"  the damaged files were moved to {printable(str(moved))}",
        "  → start the server: it will rebuild what is missing from the remaining files",
    ]
