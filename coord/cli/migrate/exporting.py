"""``coord export``: copy a subtree to a file or to ZooKeeper."""

from __future__ import annotations

import os
import tempfile
from pathlib import Path
from typing import Any

import click

from coord.cli.common import context, output
from coord.cli.common.arguments import PATH
from coord.cli.common.progress import Progress
from coord.cli.common.signals import terminating
from coord.cli.migrate import shared
from coord.migrate.replay import VERSION_DIRECTORY
from coord.migrate.scan import Scope
from coord.migrate.snapshots import write_snapshot
from coord.migrate.staging import Staging, staged
from coord.model.errors import CoordError, ForeignDataError, StorageError
from coord.store.engine.durability import sync_directory


@click.command("export")
@click.argument("path", type=PATH, default="/")
@click.option(
    "--file",
    type=click.Path(dir_okay=False, path_type=Path),
    help="Write this file, which `coord import file` reads.",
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
    """Copy the subtree at PATH (default: /) to a file or to ZooKeeper.

    Data, ACLs, versions, sequence counters and quotas are kept; files also keep times and zxids.
    Ephemeral znodes are skipped, and container and TTL znodes become persistent. A ZooKeeper that
    holds data at PATH is refused. For a complete backup of coord, use `coord backup`.
    """
    file, data_dir, hosts = values["file"], values["zookeeper_dir"], values["zookeeper"]
    if sum(each is not None for each in (file, data_dir, hosts)) != 1:
        raise click.UsageError("give one of --file, --zookeeper-dir and --zookeeper")
    source, progress = shared.coord_ensemble(target), Progress()
    scope = Scope(path.encode(), values["excluded"])

    def read(staging: Staging) -> None:
        shared.read_cluster(source, scope, staging, progress)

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
            # The next epoch: ZooKeeper must not be behind any client that has used coord.
            file = file or directory / f"snapshot.{(staging.zxid // 2**32 + 2) * 2**32:x}"
            _write(file, staging, progress)
            count = len(staging)
    except CoordError:  # A timeout is also an OSError.
        raise
    except OSError as error:
        raise StorageError(f"{file or data_dir}: {error.strerror}") from error
    progress.clear()
    if target.as_json:
        output.json_line({"file": os.fspath(file), "znodes": count})
    else:
        output.echo(f"{file}: wrote {count:,} znodes")


def _empty_snapshot_directory(data_dir: Path) -> Path:
    directory = data_dir / VERSION_DIRECTORY
    directory.mkdir(parents=True, exist_ok=True)
    if any(directory.iterdir()):
        raise ForeignDataError(f"{directory}: is not empty; move ZooKeeper's old files away first")
    return directory


def _write(path: Path, staging: Staging, progress: Progress) -> None:
    """Replace the file atomically. Only its owner can read it: ACLs do not protect a file."""
    with tempfile.TemporaryDirectory(prefix=".coord-tmp-", dir=path.parent) as temporary:
        draft = Path(temporary, path.name)
        draft.touch(mode=0o600)
        with draft.open("wb") as file:
            write_snapshot(file, staging, progress)
            file.flush()
            os.fsync(file.fileno())
        draft.replace(path)
    sync_directory(path.parent)
