"""Fills the first server's volume with ``coord restore`` or ``coord import``.

The data is prepared beside the data directory. Meanwhile the empty server keeps running, so that it
answers the liveness probe and can still join a cluster that turns up.
"""

from __future__ import annotations

import asyncio
import logging
import os
from pathlib import Path

from coord.cli.pod import offer, volume
from coord.cli.pod.founding import Declared
from coord.cli.pod.server import COORD, Server
from coord.model.errors import StorageError
from coord.store.datadir import modes
from coord_client._network.tls import tls_context

log = logging.getLogger(__name__)


async def load(server: Server, declared: Declared, replicas: int, offered_at: str) -> None:
    """Load the backup or ZooKeeper data, and restart the server. Raises CoordError, OSError."""
    config = server.config
    staging = volume.staging_of(config.node.dir)
    options = [*declared.args, "--id", str(config.node.id), "--dir", str(staging / "node")]
    try:
        staging.mkdir(modes.DATA_DIRECTORY)
        if declared.backup:
            file, name = staging / "backup", config.node.advertise_peer.rpartition(":")[0]
            tls = tls_context(config.tls.dir) if config.tls.dir else None
            await asyncio.to_thread(offer.fetch, offered_at, declared.backup, file, tls, name)
            command = ["restore", *options, str(file)]
        else:
            # The users are created after this import, so it warns about every ACL that names one.
            options += ["--initial", server.initial(replicas), "--ignore-warnings"]
            command = ["import", "zookeeper", *options, "--", declared.zookeeper]
        log.info("loading the data", extra={"source": declared.backup or declared.zookeeper})
        await _run(command, staging)
        async with server.stopped():
            volume.install(staging / "node", config.node.dir)
        log.info("loaded the data")
    finally:
        await asyncio.to_thread(volume.clear_staging, config.node.dir)


async def _run(command: list[str], scratch: Path) -> None:
    process = await asyncio.create_subprocess_exec(
        *COORD,
        *command,
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
        env={**os.environ, "TMPDIR": str(scratch)},  # /tmp may be too small for a backup.
    )
    assert process.stdout is not None
    line = error = ""
    try:
        async for raw in process.stdout:
            line = raw.decode(errors="replace").strip()
            if line.startswith("coord: "):  # Hints may follow the error.
                error = line.removeprefix("coord: ")
            # Omit lines with an arrow: they tell an operator to do what the pods do themselves.
            if not line.startswith("→"):
                log.log(logging.WARNING if line.startswith("warning") else logging.INFO, line)
        if await process.wait():
            raise StorageError(
                f"coord {command[0]} exited with {process.returncode}: {error or line}"
            )
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
