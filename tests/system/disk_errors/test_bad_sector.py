"""A file that the disk cannot read is reported, and the remedy that coord names works."""

from __future__ import annotations

import mmap
import os
import subprocess
import sys

import pytest

from tests.support.cluster.commands import run_coord
from tests.support.cluster.processes import Cluster
from tests.support.polling import wait_until
from tests.system.disk_errors.faults import Switch

pytestmark = [pytest.mark.integration, pytest.mark.needs("gcc"), pytest.mark.timeout(900)]

STORAGE = 74


class Bench:
    """A cluster with one znode, whose server 1 has a disk that can fail."""

    def __init__(self, cluster, switch):
        self.cluster, self.switch, self.sick = cluster, switch, cluster[1]

    def start(self):
        for number in self.cluster.nodes.keys() - {1}:
            self.cluster[number].start(self.cluster.initial)
        self.start_sick()
        self.succeed("create", "/kept", "value")

    def start_sick(self, *more):
        scrub = ("--set", "storage.scrub_interval_ms=500")
        self.sick.start(self.cluster.initial, *scrub, *more, environment=self.switch.environment)
        self.sick.wait_ready()

    def spoil(self, part):
        """Fail the reads of a database's file after its two header pages."""
        self.switch.on("eio-read", f"/{part}/data.mdb", 2 * mmap.PAGESIZE)

    def run(self, *words):
        return run_coord(*words, environment={"COORD_HOSTS": self.cluster.hosts})

    def succeed(self, *words):
        done = self.run(*words)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def wait_report(self):
        wait_until(lambda: "cannot be read" in self.run("status").stdout)
        return " ".join(self.run("status").stdout.split())

    def repair(self):
        """The message of a ``coord repair`` that cannot read a file."""
        command = [sys.executable, "-m", "coord", "repair", "--dir", self.sick.directory]
        command += ["--hosts", self.cluster.hosts]
        environment = os.environ | self.switch.environment
        done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        assert done.returncode == STORAGE, done.stdout + done.stderr
        assert not (self.sick.directory / "quarantine").exists()
        return done.stderr

    def audit(self):
        wait_until(lambda: "healthy, led by" in self.run("status").stdout, within_s=120)
        assert self.succeed("get", "/kept", "--hosts", self.sick.client).strip() == "value"


@pytest.fixture
def bench(tmp_path, library, servers):
    made = Bench(Cluster(tmp_path, servers), Switch(library, tmp_path / "fault"))
    try:
        made.start()
        yield made
    finally:
        made.cluster.close()


@pytest.mark.parametrize("servers", [3])
def test_a_server_with_an_unreadable_log_is_reported_and_can_be_replaced(bench):
    bench.spoil("log")
    assert "coord set-aside" in bench.wait_report()
    doctor = bench.run("doctor")
    assert doctor.returncode != 0
    assert "its log cannot be read" in " ".join(doctor.stdout.split())

    bench.sick.stop()
    assert f"coord set-aside --dir {bench.sick.directory}" in bench.repair()
    bench.succeed("set-aside", "--dir", bench.sick.directory)
    bench.switch.off()
    bench.start_sick("--join")
    bench.audit()


@pytest.mark.parametrize("servers", [1])
def test_a_single_server_with_an_unreadable_log_can_be_backed_up_and_restored(bench, tmp_path):
    bench.spoil("log")
    assert "restore the cluster" in bench.wait_report()

    bench.succeed("backup", tmp_path / "backup")
    bench.sick.stop()
    bench.succeed("set-aside", "--dir", bench.sick.directory)
    bench.switch.off()
    bench.succeed("restore", tmp_path / "backup", "--dir", bench.sick.directory, "--id", "1")
    bench.start_sick()
    bench.audit()


@pytest.mark.parametrize("servers", [1])
def test_a_running_server_has_its_unreadable_tree_rebuilt(bench):
    bench.succeed("snapshot")
    bench.spoil("tree-1")
    assert bench.sick.wait_exit() == STORAGE
    bench.succeed("verify", bench.sick.directory)

    bench.start_sick()
    assert not (bench.sick.directory / "tree-1").exists()
    bench.audit()


@pytest.mark.parametrize("servers", [1])
def test_repair_names_a_working_remedy_for_an_unreadable_tree(bench, tmp_path):
    bench.sick.stop()
    bench.spoil("tree-1")
    assert "move tree-1/ out of" in bench.repair()

    (bench.sick.directory / "tree-1").rename(tmp_path / "unreadable")
    bench.start_sick()
    bench.audit()
