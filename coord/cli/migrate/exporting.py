"""``coord export``: copy a subtree to a file or to ZooKeeper."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import click

from coord.cli.common import context, output
from coord.cli.common.arguments import PATH
from coord.cli.common.progress import Progress
from coord.cli.common.signals import terminating
from coord.cli.migrate import shared
from coord.cli.migrate.readable_export import export_readable
from coord.migrate.replay import VERSION_DIRECTORY
from coord.migrate.scan import NO_WATCH, Scope
from coord.migrate.snapshots import write_snapshot
from coord.migrate.staging import Staging, staged
from coord.migrate.usability import lockouts_in_zookeeper
from coord.migrate.wire import Ensemble, connected
from coord.model import requests as rq
from coord.model.errors import CoordError, ForeignDataError, NoNodeError, StorageError
from coord.model.steps import to_end
from coord.protocol.zookeeper.jute import packed_buffer
from coord.revert.exclusions import refuse_mistyped, unmatched_warning
from coord.store.engine.durability import replacing


@click.command("export")
@click.argument("path", type=PATH, default="/")
@click.option(
    "--readable",
    type=click.Path(dir_okay=False, allow_dash=True),
    metavar="FILE",
    help="Write JSON that you can review, edit and keep in Git; - is standard output.",
)
@click.option(
    "--file",
    type=click.Path(dir_okay=False, path_type=Path),
    help="Write this file in ZooKeeper's binary snapshot format.",
)
@click.option(
    "--zookeeper-dir",
    type=click.Path(file_okay=False, path_type=Path),
    help="Write a snapshot into this dataDir, from which a stopped ZooKeeper starts.",
)
@click.option(
    "--zookeeper",
    metavar="HOSTS",
    help="Create the znodes on this running ZooKeeper. Times and zxids are not kept.",
)
@shared.max_version_option
@shared.exclude_option
@shared.zookeeper_options
@context.data_options
def export_command(target: context.Target, path: str, **values: Any) -> None:
    r"""Copy the subtree at PATH (default: /) to a file or to ZooKeeper.

    `coord load` loads a readable file into a running cluster, `coord import file` creates a new
    cluster from a binary file, and `coord revert --from` accepts both. Only the owner can read
    files that coord creates. Ephemeral znodes are left out. For a complete backup, use
    `coord backup`.

    --readable keeps values, ACLs and types. The other destinations keep values, ACLs,
    versions, sequence counters and quotas, but make container and TTL znodes persistent; binary
    files also keep times and zxids. --zookeeper does not keep a version above --max-version, or one
    that the ACL forbids it to raise. A ZooKeeper that holds data at PATH is refused.

    \b
    Examples:
      coord export /app --readable app.json
      coord load /app app.json
      coord export --zookeeper zk1:2181,zk2:2181
    """
    file, data_dir, hosts = values["file"], values["zookeeper_dir"], values["zookeeper"]
    if sum(each is not None for each in (values["readable"], file, data_dir, hosts)) != 1:
        raise click.UsageError("give one of --readable, --file, --zookeeper-dir and --zookeeper")
    if values["readable"] is not None:
        excluded = [it.decode() for it in values["excluded"]]
        export_readable(target, path, values["readable"], excluded)
        return
    if file and file.suffix.lower() == ".json":
        output.note("note: --file writes a binary snapshot; for JSON, use --readable")
    source, progress = shared.coord_ensemble(target), Progress()
    scope = Scope(path.encode(), values["excluded"])

    def read(staging: Staging) -> None:
        shared.read_cluster(source, scope, staging, progress)
        if scope.excluded:
            _check_excluded(source, scope, staging, progress)
        if values["file"] is None:
            for message in lockouts_in_zookeeper(staging):
                progress.note(message)

    if hosts is not None:
        parsed = shared.connect_string(hosts)
        if parsed.chroot:
            raise click.UsageError("--zookeeper cannot have a chroot: znodes keep their full paths")
        zookeeper = shared.zookeeper_ensemble(
            parsed, values["zk_auth_file"], values["zk_tls_dir"], target.timeout_s
        )
        highest = values["max_version"]
        shared.copy(read, zookeeper, scope, progress, max_version=highest, as_json=target.as_json)
        return
    try:
        directory = file.parent if file else _empty_snapshot_directory(data_dir)
        with terminating(), staged(directory) as staging:
            read(staging)
            staging.add_system_znodes()
            # ZooKeeper takes its zxid from the file name. Use a later epoch than coord's, so that
            # this zxid exceeds any that coord's clients saw.
            file = file or directory / f"snapshot.{(staging.zxid // 2**32 + 2) * 2**32:x}"
            with replacing(file, is_private=True) as opened:
                write_snapshot(opened, staging, progress)
            count = len(staging)
    except CoordError:  # coord's timeout error is also an OSError, but not a storage error.
        raise
    except OSError as error:
        raise StorageError(f"{file or data_dir}: {error.strerror}") from error
    progress.clear()
    if target.as_json:
        output.json_line({"file": os.fspath(file), "znodes": count})
    else:
        output.echo(f"{file}: wrote {count:,} znodes")


def _check_excluded(source: Ensemble, scope: Scope, staging: Staging, progress: Progress) -> None:
    """Check for mistyped ``--exclude`` paths, because a typo could put secrets in the export."""
    with connected(source) as connection:
        requests = [(rq.EXISTS, packed_buffer(it) + NO_WATCH) for it in scope.excluded]
        replies = zip(scope.excluded, connection.call(requests), strict=True)
        unmatched = [it.decode() for it, reply in replies if reply.code == NoNodeError.code]
    paths = (it.path.decode() for it in staging.unordered())
    to_end(refuse_mistyped(unmatched, paths, "exported"))
    for it in unmatched:
        progress.note(unmatched_warning(it))


def _empty_snapshot_directory(data_dir: Path) -> Path:
    directory = data_dir / VERSION_DIRECTORY
    directory.mkdir(parents=True, exist_ok=True)
    if any(directory.iterdir()):
        raise ForeignDataError(f"{directory}: is not empty; move ZooKeeper's old files away first")
    return directory
