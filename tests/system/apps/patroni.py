"""Two PostgreSQL servers under Patroni, which keeps its leader lock in ZooKeeper or coord."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.support.cluster.processes import HOST, free_port
from tests.support.polling import repeat_for
from tests.system.apps.harness import (
    coord_cluster,
    http,
    kill_leader,
    owners,
    running,
    say,
    wait_for,
)

TTL_S = 30
RETRY_TIMEOUT_S = 10
LOCK = "/service/demo/leader"


def postgres_bin():
    """The newest of Debian's PostgreSQL installations, or None."""
    found = Path("/usr/lib/postgresql").glob("*/bin/initdb")
    return max((it.parent for it in found), key=lambda it: float(it.parent.name), default=None)


class Member:
    """One Patroni with its PostgreSQL."""

    def __init__(self, directory, name):
        self.name, self.work_dir = name, directory / name
        self.port, self.api = free_port(), f"{HOST}:{free_port()}"
        self.process = None

    @contextmanager
    def run(self, program, hosts):
        """PostgreSQL refuses to run as root, so root runs it as the user postgres."""
        self.work_dir.mkdir()
        config = self.work_dir / "patroni.yml"
        config.write_text(json.dumps(self._configuration(hosts)))
        account = {}
        if os.geteuid() == 0:
            shutil.chown(self.work_dir, "postgres")
            account = {"user": "postgres", "group": "postgres", "extra_groups": []}
        environment = {"PATH": os.defpath, "HOME": str(self.work_dir), "LANG": "C.UTF-8"}
        log = self.work_dir.with_suffix(".log")
        with running(
            [program, config], log, cwd=self.work_dir, env=environment, **account
        ) as process:
            self.process = process
            yield

    def _configuration(self, hosts):
        address = f"{HOST}:{self.port}"
        return {
            "scope": "demo",
            "name": self.name,
            "zookeeper": {"hosts": hosts.split(",")},
            "restapi": {"listen": self.api, "connect_address": self.api},
            "watchdog": {"mode": "off"},
            "bootstrap": {
                "dcs": {"ttl": TTL_S, "loop_wait": 2, "retry_timeout": RETRY_TIMEOUT_S},
                "initdb": ["no-sync", {"auth": "trust"}],
            },
            "postgresql": {
                "listen": address,
                "connect_address": address,
                "data_dir": str(self.work_dir / "data"),
                "bin_dir": str(postgres_bin()),
                "basebackup": {"checkpoint": "fast"},
                "parameters": {"unix_socket_directories": "", "shared_buffers": "16MB"},
                "authentication": {
                    "superuser": {"username": "postgres"},
                    "replication": {"username": "replicator"},
                },
            },
        }

    def sql(self, query):
        """The result as text. Raises CalledProcessError."""
        server = ["-h", HOST, "-p", str(self.port), "-U", "postgres"]
        command = [postgres_bin() / "psql", *server, "-XAtc", query]
        return subprocess.check_output(command, text=True, stderr=subprocess.STDOUT).strip()

    def status(self):
        """Patroni's view of this member."""
        return http(f"http://{self.api}/patroni")


class Database:
    """A primary and a replica, and the rows that the primary has acknowledged."""

    def __init__(self, primary, replica):
        self.primary, self.replica = primary, replica
        self.rows = 0
        self._started = self._start_time()

    def _start_time(self):
        return self.primary.sql("select pg_postmaster_start_time()")

    def write(self):
        """Insert a row. This fails if the primary has been demoted."""
        self.primary.sql("insert into rows default values")
        self.rows += 1

    def check_no_failover(self):
        """Patroni restarts a primary to demote it, so even a brief demotion shows."""
        assert self._start_time() == self._started, "the primary was restarted"
        assert self.replica.sql("select pg_is_in_recovery()") == "t", "the replica was promoted"
        assert self.primary.status()["timeline"] == 1
        assert not self.primary.status().get("cluster_unlocked")
        say(f"no failover; {self.rows} inserts and none failed")

    def check_failover_works(self):
        """Stop the primary. The replica must take over, with every row."""
        self.primary.process.terminate()
        wait_for("promotion", lambda: self.replica.sql("select pg_is_in_recovery()") == "f")
        assert self.replica.sql("select count(*) from rows") == str(self.rows)
        say("stopped the primary; the replica took over with every row")


@contextmanager
def database(directory, program, hosts):
    """A running, replicating Patroni cluster."""
    primary, replica = Member(directory, "pg1"), Member(directory, "pg2")
    with ExitStack() as stack:
        stack.enter_context(primary.run(program, hosts))
        wait_for("the primary", lambda: http(f"http://{primary.api}/primary"))
        primary.sql("create table rows (id serial)")
        stack.enter_context(replica.run(program, hosts))
        wait_for("the replica", lambda: replica.sql("select count(*) from rows"))
        say(f"Patroni {primary.status()['patroni']['version']} runs a primary and a replica")
        yield Database(primary, replica)


def survive_leader_kill(directory, program):
    """The primary keeps its lock and accepts writes for longer than the session timeout."""
    with coord_cluster(directory) as cluster, database(directory, program, cluster.hosts) as db:
        holder = owners(cluster.hosts, LOCK)
        kill_leader(cluster)
        repeat_for(TTL_S + 10, db.write)
        assert owners(cluster.hosts, LOCK) == holder, "the primary lost its session"
        db.check_no_failover()
        db.check_failover_works()
