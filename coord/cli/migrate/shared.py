"""Options and steps that the migration commands share."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final, TypeVar

import click

from coord.cli.common import credentials, output
from coord.cli.common.arguments import PATH
from coord.cli.common.context import Target
from coord.cli.common.progress import Progress
from coord.cli.common.signals import terminating
from coord.migrate.push import Pushed, push, require_empty
from coord.migrate.reporting import shown
from coord.migrate.scan import Scanned, Scope, scan_until_consistent
from coord.migrate.staging import SYSTEM_PATHS, Staging, staged
from coord.migrate.usability import digest_requirements
from coord.migrate.versions import WRITES_MAX
from coord.migrate.wire import Ensemble, connected
from coord.model.errors import BadArgumentsError, ConfigError, MisuseError, NoNodeError
from coord_client._network.hosts import ConnectString, parse_connect_string

F = TypeVar("F", bound=Callable[..., Any])

AUTH_VARIABLE: Final = "COORD_ZK_AUTH"


def _excluded(_: click.Context, __: click.Parameter, paths: Sequence[str]) -> list[bytes]:
    for path in paths:
        if path.encode() in SYSTEM_PATHS:
            raise click.BadParameter(f"{path} cannot be excluded")
    return [path.encode() for path in paths]


exclude_option: Final = click.option(
    "--exclude",
    "excluded",
    type=PATH,
    multiple=True,
    callback=_excluded,
    help="Leave out this znode and its descendants. Repeatable.",
)
max_version_option: Final = click.option(
    "--max-version",
    type=click.IntRange(min=0),
    default=WRITES_MAX,
    show_default=True,
    metavar="N",
    help="On a running target, keep versions up to N. Keeping version N takes N writes.",
)


def zookeeper_options(command: F) -> F:
    for option in (
        click.option(
            "--zk-tls-dir",
            type=click.Path(path_type=Path),
            metavar="DIR",
            help="Connect to ZooKeeper with TLS, using ca.crt, tls.crt and tls.key from DIR.",
        ),
        click.option(
            "--zk-auth-file",
            type=click.Path(exists=True, dir_okay=False, path_type=Path),
            help="File with ZooKeeper credentials, one per line: digest:USER:PASSWORD, kerberos"
            " or kerberos:keytab=FILE."
            f" {AUTH_VARIABLE} can hold the same lines.",
        ),
    ):
        command = option(command)
    return command


def connect_string(text: str) -> ConnectString:
    try:
        return parse_connect_string(text)
    except (MisuseError, BadArgumentsError) as error:
        raise click.UsageError(str(error)) from error


def zookeeper_ensemble(
    hosts: ConnectString, auth_file: Path | None, tls_dir: Path | None, timeout_s: float
) -> Ensemble:
    """Build ZooKeeper's connection settings, without coord's credentials. Raises ConfigError."""
    from coord_client._network.tls import tls_context

    try:
        variables = {credentials.VARIABLE: os.environ.get(AUTH_VARIABLE, "")}
        auth = credentials.credentials_of(auth_file, None, variables)
    except ConfigError as error:
        raise ConfigError(str(error).replace(credentials.VARIABLE, AUTH_VARIABLE)) from error
    login = credentials.source_of(auth_file, auth, (), variables) or auth
    return Ensemble(hosts.hosts, login, tls_context(tls_dir) if tls_dir else None, timeout_s)


def coord_ensemble(target: Target) -> Ensemble:
    hosts = connect_string(target.hosts)
    if hosts.chroot:
        raise click.UsageError("--hosts cannot have a chroot here: znodes keep their full paths")
    return Ensemble(
        hosts.hosts, target.login, target.tls, target.timeout_s, election_wait_s=target.timeout_s
    )


def read_cluster(source: Ensemble, scope: Scope, staging: Staging, progress: Progress) -> None:
    with connected(source) as connection:
        scanned = scan_until_consistent(connection, scope, staging, progress)
    check_scan(scanned, scope, staging, progress)


def check_scan(scanned: Scanned, scope: Scope, staging: Staging, progress: Progress) -> None:
    """Say what a scan did not copy. Raises NoNodeError if the subtree's root was not copied."""
    if staging.get(scope.root) is None:
        raise NoNodeError(f"the source has no persistent znode {scope.root.decode()}")
    if scanned.ephemerals:
        progress.note(f"ephemeral znodes skipped: {scanned.ephemerals:,}")
    if not scanned.is_consistent:
        progress.note(
            "warning: znodes kept changing, so they were not all read at the same zxid."
            " Stop the applications for a consistent copy"
        )


def copy(
    read: Callable[[Staging], None],
    target: Ensemble,
    scope: Scope,
    progress: Progress,
    *,
    max_version: int,
    as_json: bool,
) -> None:
    with connected(target) as connection:
        require_empty(connection, scope.root)  # Fail early, before the source is read.
    with terminating(), staged() as staging:
        read(staging)
        for requirement in digest_requirements(staging):
            progress.note(f"note: {requirement}")
        pushed = push(target, scope, staging, max_version, progress)
        source_zxid = staging.zxid
    progress.clear()
    _report_losses(pushed, source_zxid, progress)
    if as_json:
        not_kept = [{**it._asdict(), "path": shown(it.path)} for it in pushed.not_kept]
        output.json_line(
            {"hosts": str(target), "znodes": pushed.znodes, "versions_not_kept": not_kept}
        )
    else:
        lost = f"; versions not kept: {len(pushed.not_kept):,}" if pushed.not_kept else ""
        output.echo(f"{target}: wrote {pushed.znodes:,} znodes{lost}")


def _report_losses(pushed: Pushed, source_zxid: int, progress: Progress) -> None:
    for it in pushed.not_kept:
        progress.note(
            f"warning: {shown(it.path)} has {it.name} {it.target} instead of {it.source}:"
            f" {it.reason}"
        )
    progress.note("note: the znodes have new creation times, modification times and zxids")
    if pushed.zxid < source_zxid:
        progress.note(
            f"warning: zxids go back from {source_zxid:#x} to {pushed.zxid:#x}. An application that"
            " uses them as epochs or fencing tokens must forget the old ones"
        )
