"""Released and current hosts share a scheduled job, and each reads the other's stored history."""

from __future__ import annotations

import contextlib
import json
import subprocess
import sys
from collections import Counter

import pytest

from coord_client import errors, sync
from tests.support.cluster.releases import CURRENT, for_releases
from tests.support.polling import HANG_AFTER_S, wait_until

RELEASES = ("0.4.0", "0.5.0")
"""The last releases that keep a job's history in one znode."""
pytestmark = pytest.mark.integration
KEEP = 1_000
FUNCTION = """
import os, sys
from coord_client import exit_on_sigterm, sync

hosts, schedule, name, script = sys.argv[1:]

def work(run):
    os.system(f"COORD_SCHEDULED={run.due:%Y-%m-%dT%H:%M:%SZ}; {script}")

exit_on_sigterm()
with sync.connect(hosts) as client:
    client.scheduler("/job", cron=schedule, identity=name, keep=1_000).run_forever(work)
"""


@pytest.fixture
def job(coord_cluster, release, released_source, tmp_path):
    """The job at /job, whose runs note their due times in a journal."""
    with sync.connect(coord_cluster.hosts) as client:
        yield Job(client, coord_cluster.hosts, release, released_source, tmp_path)


class Job:
    """Starts hosts, and reads the history with either version's command."""

    def __init__(self, client, hosts, release, released, folder):
        self.client, self.hosts, self.folder = client, hosts, folder
        self.sources = {"old": released, "new": CURRENT}
        self.has_function = release.name != "0.4.0"
        self.scheduler = client.scheduler("/job", every_s=1)
        self.journal = folder / "journal"
        self.journal.touch()

    @contextlib.contextmanager
    def host(self, name, schedule="* * * * * *", then="true"):
        """Run the Python scheduler of the version ``name``, or ``coord cron`` if it has none."""
        script = f"echo $COORD_SCHEDULED >>journal; {then}"
        arguments = ["-c", FUNCTION, self.hosts, schedule, name, script]
        if name == "old" and not self.has_function:
            options = ["--hosts", self.hosts, "--identity", name, "--keep", str(KEEP)]
            arguments = [
                "-m",
                "coord",
                "cron",
                *options,
                schedule,
                "/job",
                "--",
                "sh",
                "-c",
                script,
            ]
        environment = self.sources[name].process_environment
        with subprocess.Popen([sys.executable, *arguments], env=environment, cwd=self.folder) as it:
            try:
                yield
                assert it.poll() is None
            finally:
                it.terminate()

    def shown_by(self, name):
        """The entries that ``coord cron --history`` of that version prints."""
        command = ("-m", "coord", "cron", "--history", "--json", "--hosts", self.hosts, "/job")
        return [json.loads(line) for line in self.sources[name].output(*command).splitlines()]

    def wait_more(self, count, condition):
        """Wait until ``count`` more due times have an entry that meets ``condition``."""

        def matching():
            return sum(run.count for run in self.scheduler.history() if condition(run))

        wanted = matching() + count
        wait_until(lambda: matching() >= wanted, within_s=HANG_AFTER_S, every_s=0.2)

    def lengthen_history(self, count):
        """Put ``count`` copies of a stored entry in front, as if the job had run for longer."""
        stored = json.loads(self.client.get("/job/history").data)
        first = stored["runs"][0]["scheduled"]
        model = next(run for run in stored["runs"] if run["status"] == "succeeded")
        stored["runs"][:0] = [model | {"scheduled": due} for due in range(first - count, first)]
        self.client.set("/job/history", json.dumps(stored).encode())


def succeeded_on(*hosts):
    """A condition for ``wait_more``."""
    return lambda run: run.status == "succeeded" and run.host in hosts


@for_releases(lambda release: release.name in RELEASES, sample=["0.5.0"])
def test_upgrade_and_rollback_keep_the_history_and_start_no_run_twice(job):
    with job.host("old"):
        job.wait_more(2, succeeded_on("old"))
    job.lengthen_history(900)
    released = job.shown_by("old")
    assert len(released) > 900
    for names in (["new"], ["old", "new"], ["old"], ["new"]):
        # The last entry may be a gap, which grows.
        shown = job.shown_by("new")[: len(released) - 1]
        assert shown == [run | {"is_manual": False} for run in released[:-1]]
        with contextlib.ExitStack() as stack:
            for name in names:
                stack.enter_context(job.host(name))
            job.wait_more(12 if len(names) > 1 else 2, succeeded_on(*names))
    runs, recent = job.shown_by("new"), job.shown_by("old")
    assert runs[: len(released) - 1] == shown
    assert 10 <= len(recent) < 30
    assert runs[-len(recent) :] == [run | {"is_manual": False} for run in recent]
    times = [run["scheduled"] + at for run in runs for at in range(run["count"])]
    assert times == list(range(times[0], times[-1] + 1))
    started = Counter(job.journal.read_text().split())
    assert set(started.values()) == {1}
    assert "lost" not in {run["status"] for run in runs}


@for_releases(lambda release: release.name in RELEASES, sample=["0.5.0"])
@pytest.mark.parametrize(("first", "second"), [("old", "new"), ("new", "old")])
def test_an_active_run_blocks_the_other_version(job, first, second):
    """The second host spells the schedule differently, so that the test can see when it
    has joined.
    """
    with job.host(first, then="while test ! -e go; do sleep 0.1; done"):
        try:
            wait_until(job.journal.read_text, within_s=HANG_AFTER_S)
            with (
                job.host(second, "0-59 * * * * *"),
                job.client.watch("/job", recursive=True, values=True) as changes,
            ):
                while not any(
                    b"0-59" in (it.data or b"") for it in changes.next(HANG_AFTER_S).changes
                ):
                    pass
                job.wait_more(3, lambda run: run.status == "skipped")
                assert len(job.journal.read_text().split()) == 1
        finally:
            (job.folder / "go").touch()
        job.wait_more(1, succeeded_on(first))


@for_releases(lambda release: release.name in RELEASES, sample=["0.4.0"])
def test_run_now_is_ignored_by_a_released_host_and_run_by_a_current_one(job):
    """The released host can still read the history and run the job afterwards."""
    with job.host("old", "@yearly"):
        wait_until(lambda: job.client.exists("/job/clock"), within_s=HANG_AFTER_S)
        wait_until(lambda: job.client.get("/job/history").data, within_s=HANG_AFTER_S)
        with pytest.raises(errors.OperationTimeoutError, match=r"later than 0\.5\.0"):
            job.scheduler.run_now(timeout_s=1)
        with job.host("new", "@yearly"):
            run = job.scheduler.run_now(timeout_s=HANG_AFTER_S)
    assert [(it["scheduled"], it["host"]) for it in job.shown_by("old")] == [(run.scheduled, "new")]
    with job.host("old"):
        job.wait_more(1, succeeded_on("old"))
