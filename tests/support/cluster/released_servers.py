"""Server processes that run either a release or the current source."""

from __future__ import annotations

import contextlib

import requests

from coord.store.log.raft_log import RaftLog
from coord.store.log.redo_environment import open_log
from coord_client import connect, digest_id
from tests.support.cluster.processes import HOST, ServedNode, free_port, initial_members

SUPERUSER = ("super", "compat")
LARGE_REQUESTS = {"COORD_ZOOKEEPER_REQUEST_BYTES_MAX": "32MiB"}
"""The setting that permits values of more than 1 MiB."""
HOLD = {"COORD_UPGRADE_HOLD": "true"}


class Server(ServedNode):
    """A server with an HTTP listener and a superuser, killed at the end of ``with``."""

    def __init__(self, directory, node=1, settings=None):
        super().__init__(node, directory)
        self.settings = settings or {}
        self.http_address = f"{HOST}:{free_port()}"

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.kill()

    def launch(self, source, members=()):
        settings = {
            "COORD_NODE_HTTP": self.http_address,
            "COORD_ZOOKEEPER_SUPER_DIGEST": digest_id(*SUPERUSER),
            "COORD_TREE_REAP_INTERVAL_MS": "100",
            # Compact the log, so that recovery has to read a snapshot.
            "COORD_STORAGE_LOG_ENTRIES_KEPT": "0",
            **self.settings,
        }
        self.start(initial_members(members or [self]), environment=source.environment | settings)

    def serve(self, source, members=()):
        self.launch(source, members)
        self.wait_ready()

    def reboot(self):
        """Kill the server, and record another boot id as that of its last run."""
        self.kill()
        self._change_shutdown_marker(boot_id="an earlier boot")

    def unpack_in_place(self, release, name):
        """Unpack a recorded data directory as if the release had left it here. The server then
        opens the tree's file, whereas it rebuilds the tree of a copy from snapshot and log."""
        release.unpack(name, self.directory)
        (tree,) = self.directory.glob("tree-*/data.mdb")
        file = tree.stat()
        self._change_shutdown_marker(device=file.st_dev, inode=file.st_ino)

    def _change_shutdown_marker(self, **fields):
        with contextlib.closing(open_log(self.directory / "log", map_bytes=1 << 32)) as env:
            log = RaftLog(env)
            log.write_shutdown_marker(log.shutdown_marker._replace(**fields))

    @property
    def command_environment(self):
        """The variables with which ``coord`` connects to this server as the superuser."""
        return {"COORD_HOSTS": self.client, "COORD_AUTH": ":".join(("digest", *SUPERUSER))}

    def superuser(self, name="superuser"):
        return connect(self.client, client_name=name, auth=[("digest", ":".join(SUPERUSER))])

    def http(self, method, path, **options):
        with requests.Session() as session:
            session.trust_env = False
            url = f"http://{self.http_address}{path}"
            response = session.request(method, url, auth=SUPERUSER, timeout=60, **options)
        assert response.ok, f"{method} {path}: {response.text}"
        return response
