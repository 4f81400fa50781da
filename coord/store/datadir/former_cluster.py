"""The file in which a restore or an import records which peers the new server should contact."""

from __future__ import annotations

import json
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final

from coord.model.errors import StorageError
from coord.raft.types import NodeId
from coord.store.engine.durability import sync_all, sync_directory

FILE_NAME: Final = "former-cluster.json"


@dataclass(frozen=True, slots=True)
class FormerCluster:
    """What a server needs to start a new cluster after a restore or import, and its progress."""

    cluster: str
    """The former cluster's id in hexadecimal, or empty if the data was imported."""
    peers: dict[NodeId, str]
    """Peer addresses of the servers to invite into the new cluster, such as the former cluster's
    members or, after an import, the other initial members."""
    voters: tuple[NodeId, ...]
    session_wait_ms: int
    """How long the former cluster's clients are assumed to keep using their locks after that
    cluster stops. The restored server waits for this time to pass before it first
    serves."""
    replaced: bool = False
    """Whether the server has finished its initial wait before serving, which later starts then
    skip. A server restored at other addresses can end the wait early if it finds the former cluster
    running. It then serves as a separate copy and takes over no clients."""
    seen_running: tuple[NodeId, ...] = ()
    """Peers that the restored server has seen running in a cluster other than the new one.
    Those peers may hold newer data, even if they are now unreachable."""


class _MalformedError(StorageError):
    """The file is damaged. Unlike CorruptionError, this casts no doubt on the log and the tree."""


def read(directory: Path) -> FormerCluster | None:
    """Read the directory's ``FormerCluster``, if it has one. Raises StorageError."""
    path = directory / FILE_NAME
    try:
        plain = json.loads(path.read_bytes())
        return FormerCluster(
            str(plain["cluster"]),
            {NodeId(int(peer)): str(address) for peer, address in plain["peers"].items()},
            tuple(NodeId(int(voter)) for voter in plain["voters"]),
            int(plain["session_wait_ms"]),
            bool(plain["replaced"]),
            tuple(NodeId(int(peer)) for peer in plain.get("seen_running", ())),
        )
    except FileNotFoundError:
        return None
    except OSError as error:
        raise StorageError(f"{path}: cannot be read: {error.strerror}") from error
    except (ValueError, TypeError, KeyError, AttributeError) as error:
        raise _MalformedError(
            f"{path}: cannot be read ({error}). Make sure that no server of the former cluster is"
            " running, then delete the file"
        ) from error


def pending(directory: Path) -> FormerCluster | None:
    """Return the cluster that a restored server has yet to replace, if any. Return None after an
    import, or if the file is damaged. Raises StorageError if it cannot be read."""
    with suppress(_MalformedError):
        former = read(directory)
        if former and former.cluster and not former.replaced:
            return former
    return None


def write(directory: Path, former: FormerCluster) -> None:
    """Save ``former`` atomically, or delete the file if it is obsolete. Raises StorageError."""
    path = directory / FILE_NAME
    draft = path.with_suffix(".draft")
    try:
        if former.replaced and not former.peers:
            path.unlink(missing_ok=True)
        else:
            with draft.open("w", encoding="utf-8") as file:
                json.dump(asdict(former), file)
                file.flush()
                sync_all(file.fileno())
            draft.replace(path)
        sync_directory(directory)
    except OSError as error:
        raise StorageError(f"{path}: {error.strerror}") from error
