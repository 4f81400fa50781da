"""``coord import``: create a cluster from ZooKeeper's files, a running ensemble or an export."""

from __future__ import annotations

import os
import shlex
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any, Final, TypeVar

import click

from coord.cli.common import ask, context, exits, output
from coord.cli.common.backup_input import is_readable_export
from coord.cli.common.progress import Progress
from coord.cli.common.signals import terminating
from coord.cli.migrate import shared
from coord.cli.migrate.following import follow
from coord.cli.server.serve import config_of
from coord.config import Config
from coord.config.zookeeper.jaas import decode_jaas, server_users
from coord.migrate import replay
from coord.migrate.compare import differences
from coord.migrate.install import Installed, install
from coord.migrate.reporting import shown
from coord.migrate.scan import Scope, scan_until_consistent
from coord.migrate.staging import Staging, staged
from coord.migrate.users import ROLE, Users, users_of
from coord.migrate.wire import Ensemble, connected
from coord.model.errors import ConfigError, ProtocolError, StorageError
from coord.model.limits import MIB
from coord.model.requests import STATUS
from coord.model.text import listed
from coord.store.datadir.load import loading
from coord.store.datadir.restore import require_empty
from coord_client._runtime.files import read_bytes

F = TypeVar("F", bound=Callable[..., Any])

_EXIT_CODES: Final = """\
\b
Exit codes:
  0   imported, or no differences
  1   some znodes or users cannot be read or stored, or differ; or a warning stops the import
  69  a server is unreachable
  74  the target directory is not empty, the source is damaged, or the disk failed
  75  the source or the target directory is in use
  76  --verify: --hosts does not name coord servers
  78  invalid configuration"""

_TARGET_OPTIONS: Final = (
    click.option("--config", "file", type=click.Path(path_type=Path), envvar="COORD_CONFIG",
                 help="Configuration file of the server that gets the data. [COORD_CONFIG]"),
    click.option("--id", "node_id", metavar="N", help="ID of that server."),
    click.option("--dir", "directory", metavar="DIR", help="Its data directory; must be empty."),
    click.option("--initial", metavar="ID=PEER/CLIENT,…", help="The new cluster's members."),
    click.option("--set", "settings", multiple=True, metavar="KEY=VALUE",
                 help="Set any other setting, as for `coord serve`. Repeatable."),
    click.option("--jaas", type=click.Path(path_type=Path), metavar="FILE",
                 help="Create the DIGEST-MD5 users in the Server section of ZooKeeper's JAAS file."
                 f" They get the role {ROLE}, which has write-acl on /."),
    click.option("--admin", "admins", multiple=True, metavar="NAME",
                 help="Give this user of --jaas the role admin instead, if it is ZooKeeper's"
                 " superUser. Repeatable."),
    shared.exclude_option,
    click.option("--ignore-warnings", is_flag=True,
                 help="Create the cluster even if warnings name what could fail afterwards."),
    click.option("--dry-run", is_flag=True,
                 help="Import into a temporary directory, to find problems and measure the time."),
)  # fmt: skip
_ignore_digest_option: Final = click.option(
    "--ignore-digest",
    is_flag=True,
    help="Import even if the tree differs from ZooKeeper's digest of it. Writes may be missing.",
)
_json_option: Final = click.option("--json", "as_json", is_flag=True, help="Print JSON.")


def _target_options(command: F) -> F:
    for option in reversed(_TARGET_OPTIONS):
        command = option(command)
    return command


def _how_to_load(file: str) -> str:
    name = shlex.quote(file)
    is_readable = is_readable_export(Path(file))
    command = f"load PATH {name}" if is_readable else f"revert PATH --from {name} --recursive"
    return f"To load an export into a running cluster, run: coord {command}"


class _ImportGroup(click.Group):
    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Add advice to the error for mistakes such as ``coord import app.json``."""
        try:
            return super().resolve_command(ctx, args)
        except click.UsageError as error:
            file = next((it for it in args if os.path.isfile(it)), "FILE")  # noqa: PTH113
            text = f"{error.format_message()} {_how_to_load(file)}"
            raise click.UsageError(text, ctx) from error


@click.group("import", cls=_ImportGroup)
def import_group() -> None:
    """Copy ZooKeeper's data to coord.

    By default, an import fills the empty data directory of one server. Start that server with the
    same configuration, and the others with empty directories: they get the data and become voters,
    unless started as observers.

    To load an export into a running cluster, use `coord revert PATH --from FILE --recursive`.
    """


@import_group.command("zookeeper-files", epilog=_EXIT_CODES)
@click.argument("data_dir", type=click.Path(exists=True, file_okay=False, path_type=Path))
@click.option(
    "--log-dir",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="ZooKeeper's dataLogDir, if zoo.cfg sets one.",
)
@_ignore_digest_option
@_target_options
@_json_option
def files_command(data_dir: Path, log_dir: Path | None, **values: Any) -> None:
    """Import a stopped ZooKeeper's files, with its sessions.

    DATA_DIR is the dataDir of ZooKeeper 3.4 to 3.9. Stop the followers, then the leader, and import
    the leader's files. Clients keep their sessions and locks if coord starts at the same addresses
    within their session timeout.
    """
    progress = Progress()

    def read(staging: Staging) -> None:
        replay.read_directory(
            data_dir,
            log_dir,
            staging,
            progress,
            may_change=values["dry_run"],
            check_digest=not values["ignore_digest"],
        )

    _import(read, progress, values, values["excluded"], as_json=values["as_json"])


@import_group.command("file", epilog=_EXIT_CODES)
@click.argument("source", type=click.Path(exists=True, dir_okay=False, path_type=Path))
@_ignore_digest_option
@_target_options
@_json_option
def file_command(source: Path, **values: Any) -> None:
    """Create a cluster from `coord export --file`, or from one ZooKeeper snapshot.

    To load an export into a running cluster, use `coord revert PATH --from FILE --recursive`.
    """
    if is_readable_export(source):
        raise click.UsageError(
            f"{source} is JSON, which cannot create a cluster. {_how_to_load(str(source))}"
        )
    progress = Progress()

    def read(staging: Staging) -> None:
        replay.read_file(source, staging, progress, check_digest=not values["ignore_digest"])

    _import(read, progress, values, values["excluded"], as_json=values["as_json"])


@import_group.command("zookeeper", epilog=_EXIT_CODES)
@click.argument("source", metavar="HOSTS")
@click.option("--follow", is_flag=True, help="Keep copying changes until Enter or SIGUSR1.")
@click.option("--verify", is_flag=True, help="Write nothing; compare with the cluster at --hosts.")
@click.option(
    "--online",
    is_flag=True,
    help="Write to the running cluster at --hosts instead. Times and zxids are not kept.",
)
@shared.max_version_option
@shared.zookeeper_options
@_target_options
@context.data_options
def zookeeper_command(target: context.Target, source: str, **values: Any) -> None:
    """Import the persistent znodes of a running ZooKeeper.

    HOSTS is its connect string, such as zk1:2181,zk2:2181. Add a path to import only that subtree.
    Sessions and ephemeral znodes are not copied, and container and TTL znodes become persistent;
    `coord import zookeeper-files` keeps them all.
    """
    if values["verify"] and (values["follow"] or values["dry_run"]):
        raise click.UsageError("--verify cannot be combined with --follow or --dry-run")
    if values["online"] and values["dry_run"]:
        raise click.UsageError("--online cannot be combined with --dry-run")
    if (values["online"] or values["verify"]) and (values["jaas"] or values["admins"]):
        raise click.UsageError(
            "--jaas and --admin create the users of a new cluster, so they cannot be combined with"
            " --online or --verify"
        )
    hosts = shared.connect_string(source)
    zookeeper = shared.zookeeper_ensemble(
        hosts, values["zk_auth_file"], values["zk_tls_dir"], target.timeout_s
    )
    scope = Scope(hosts.chroot.encode() or b"/", values["excluded"])
    progress = Progress()

    def read(staging: Staging) -> None:
        if values["follow"]:
            scanned = follow(zookeeper, scope, staging, progress)
            shared.check_scan(scanned, scope, staging, progress)
        else:
            shared.read_cluster(zookeeper, scope, staging, progress)

    if values["verify"]:
        _verify(zookeeper, target, scope, progress, with_metadata=not values["online"])
    elif values["online"]:
        cluster, highest = shared.coord_ensemble(target), values["max_version"]
        shared.copy(read, cluster, scope, progress, max_version=highest, as_json=target.as_json)
    else:
        _import(read, progress, values, (), as_json=target.as_json)


def _config(values: dict[str, Any]) -> Config:
    flags: dict[str, Any] = defaultdict(lambda: None, values)
    # Without a config file, skip the peer authentication check; an import opens no port.
    flags["insecure_peers"] = True if values["file"] is None else None
    config = config_of(flags, listens=False)
    for text in config.warnings:
        output.warn(text, as_json=bool(click.get_current_context().params.get("as_json")))
    if all(member.id != config.node.id for member in config.cluster.initial):
        raise ConfigError(f"server {config.node.id} is not listed in cluster.initial (--initial)")
    return config


def _users(jaas: Path | None, admins: Sequence[str], config: Config, progress: Progress) -> Users:
    passwords = {}
    if jaas is not None:
        text = decode_jaas(read_bytes(jaas, bytes_max=MIB))
        passwords = server_users(text, origin=str(jaas))
    if unknown := sorted(set(admins) - passwords.keys()):
        raise click.UsageError(
            f"--admin must name a user that --jaas creates, not {listed(unknown)}"
        )
    return users_of(passwords, admins, config, progress)


def _import(
    read: Callable[[Staging], None],
    progress: Progress,
    values: dict[str, Any],
    excluded: Sequence[bytes],
    *,
    as_json: bool,
) -> None:
    click.get_current_context().find_root().meta["coord.json"] = as_json
    config, began_s = _config(values), time.monotonic()
    with ExitStack() as stack:
        stack.enter_context(terminating())
        users = _users(values["jaas"], values["admins"], config, progress)
        directory = config.node.dir
        obstacles = list(_obstacles(config, values["file"], progress)) if values["dry_run"] else []
        for obstacle in obstacles:
            progress.note(f"warning: {obstacle}")
        if values["dry_run"]:
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="coord-")))
        wall_ms = time.time_ns() // 1_000_000
        loader = stack.enter_context(loading(directory, wall_ms, config.storage.map_bytes))
        staging = stack.enter_context(staged(directory))
        read(staging)
        wall_ms = time.time_ns() // 1_000_000
        # A dry run continues despite warnings, so that its report is complete.
        goes_on = values["ignore_warnings"] or values["dry_run"]
        made = install(
            staging, users, loader, config, wall_ms, progress, excluded, ignore_warnings=goes_on
        )
    made = replace(made, warnings=(*obstacles, *made.warnings))
    is_ready = not obstacles and (values["ignore_warnings"] or not made.warnings)
    progress.clear()
    seconds = time.monotonic() - began_s
    if as_json:
        written_to = None if values["dry_run"] else os.fspath(directory)
        output.json_line({"directory": written_to, **asdict(made), "seconds": round(seconds, 3)})
    else:
        _describe(made, config, seconds, is_dry_run=values["dry_run"], is_ready=is_ready)
    if made.warnings and not values["ignore_warnings"]:
        click.get_current_context().exit(exits.REFUSED)


def _obstacles(config: Config, file: Path | None, progress: Progress) -> Iterator[str]:
    """For a dry run, yield problems that the real import or the server would run into."""
    from coord.app.file_access import check_access
    from coord.app.wiring import make_tls, with_secrets

    directory = config.node.dir
    nearest = next(it for it in (directory, *directory.absolute().parents) if os.path.lexists(it))
    try:
        if not os.access(nearest, os.W_OK | os.X_OK):
            yield f"the import would fail: this user cannot write to {nearest}"
        elif nearest == directory:
            require_empty(directory, "import")
    except StorageError as error:
        yield f"the import would fail: {error}"
    try:
        make_tls(with_secrets(config))
    except ConfigError as error:
        yield f"the server would not start: {error}"
    access = check_access(config, file)
    yield from access.warnings
    for note in access.notes:
        progress.note(f"note: {note}")


def _describe(
    made: Installed, config: Config, seconds: float, *, is_dry_run: bool, is_ready: bool
) -> None:
    title = "dry run: can import" if is_dry_run else f"{config.node.dir}: imported"
    if not is_ready:
        title = "dry run: not ready for the import; read"
    took = output.elapsed(seconds * 1_000)
    headline = f"{title} {made.znodes:,} znodes in {took}"
    if made.warnings:
        headline += ", but see the warnings above"
    click.echo(output.styled(headline, output.DOUBTFUL if made.warnings else output.GOOD))
    if made.session_timeout_ms_min is not None:
        output.echo(
            f"  sessions: {made.sessions:,}; ephemeral znodes: {made.ephemerals:,}; shortest"
            f" session timeout: {output.elapsed(made.session_timeout_ms_min)}"
        )
    for role in sorted(set(made.users.values())):
        names = [name for name, its_role in made.users.items() if its_role == role]
        output.echo(f"  users with the role {role}: {', '.join(names)}")
    if is_dry_run and not made.users and not config.auth.keytab:
        # The data does not show whether clients use SASL, unless they also set ACLs.
        output.echo("  users: none; clients with SASL DIGEST-MD5 need theirs from --jaas")
    if is_dry_run and config.auth.required:
        # ZooKeeper accepts certificate and digest logins without a user account, but this
        # configuration does not. The data may not show that clients use such logins.
        output.echo("  login: required; a certificate or `addauth digest` needs a user")
    output.echo(
        f"  the source ends at zxid {made.source_zxid:#x}; coord continues after {made.revision:#x}"
    )
    if not is_dry_run:
        others = [member.id for member in config.cluster.initial if member.id != config.node.id]
        rest = f", and {listed(others)} with empty directories" if others else ""
        output.echo(f"  → start server {config.node.id}{rest}")


def _require_coord(target: context.Target, cluster: Ensemble) -> None:
    """Check that --hosts names a coord cluster. On a machine that runs ZooKeeper, the default
    --hosts would reach ZooKeeper instead."""
    addresses = ask.addresses_of(target.hosts)
    asked = ask.answers_of(addresses, STATUS, target.timeout_s, auth=target.login, tls=target.tls)
    answers = context.run(asked)
    ask.require_in_time(answers)
    if not any(answer.body for answer in answers):
        with connected(cluster):  # An outage or a refused login raises its own error here.
            raise ProtocolError(
                f"{cluster} answers only in ZooKeeper's protocol; name the coord cluster in --hosts"
            )


def _verify(
    zookeeper: Ensemble,
    target: context.Target,
    scope: Scope,
    progress: Progress,
    *,
    with_metadata: bool,
) -> None:
    cluster = shared.coord_ensemble(target)
    _require_coord(target, cluster)
    count = versions = 0
    with terminating(), staged() as source, staged() as copy:
        shared.read_cluster(zookeeper, scope, source, progress)
        with connected(cluster) as connection:
            if not scan_until_consistent(connection, scope, copy, progress).is_consistent:
                progress.note("warning: coord's znodes kept changing while they were read")
        skipped = "container and TTL types" + ("" if with_metadata else ", times and zxids")
        progress.note(f"not compared: ephemeral znodes, {skipped}")
        found = differences(source, copy, scope.roots, with_metadata=with_metadata)
        for path, text, in_version in found:
            count, versions = count + 1, versions + in_version
            if target.as_json:
                output.json_line({"path": shown(path), "difference": text})
            else:
                output.echo(f"{shown(path)}: {text}")
        if target.as_json:
            output.json_line({"znodes": len(source), "differences": count, "versions": versions})
        else:
            share = f", of which in versions: {versions:,}" if versions else ""
            output.echo(f"znodes compared: {len(source):,}; differences: {count:,}{share}")
    if count:
        raise click.exceptions.Exit(exits.REFUSED)
