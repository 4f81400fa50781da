"""What the manual's cutover script leaves running when one of its commands fails."""

from __future__ import annotations

import subprocess

import pytest

from coord.store.datadir.open import LOG
from tests.support.polling import HANG_AFTER_S
from tests.support.snippets import blocks
from tests.system.apps.cutover import PAGE

# A running service is a file. Both ZooKeeper and coord answer srvr.
FUNCTIONS = """
nc() { echo "Mode: leader"; }
coord() { [ "$failing" != import ] && mkdir imported; }
systemctl() { ssh zk1 systemctl "$@"; }
ssh() {
    while [ "$1" = -o ]; do shift 2; done
    case "$1 $3" in
        $failing) return 1;;
        *!) test "$3" "$4" "disks/$1$5";;
        *is-active) [ -e "$1.$4" ];;
        *stop) rm -f "$1.$4";;
        *start) touch "$1.$4";;
        *enable) touch "$1.$5";;
    esac
}
"""
ZOOKEEPER = ["zk1.zookeeper", "zk2.zookeeper", "zk3.zookeeper"]
COORD = ["zk1.coord", "zk2.coord", "zk3.coord"]


@pytest.fixture
def cut_over(tmp_path):
    (script,) = blocks(PAGE, "sh")
    for service in ZOOKEEPER:
        (tmp_path / service).touch()

    def run(failing=""):
        command = ["sh", "-c", f"failing='{failing}'{FUNCTIONS}{script}"]
        done = subprocess.run(command, cwd=tmp_path, timeout=HANG_AFTER_S, check=False)
        return done.returncode, sorted(it.name for it in tmp_path.glob("zk*"))

    return run


def test_a_second_run_does_not_start_zookeeper_with_its_old_data(cut_over):
    assert cut_over() == (0, COORD)
    assert cut_over() == (1, COORD)


@pytest.mark.parametrize(
    ("failing", "running"),
    [
        ("zk3 *", ZOOKEEPER),
        ("zk3 stop", ZOOKEEPER),
        ("zk1 stop", ZOOKEEPER),
        ("import", ZOOKEEPER),
        ("zk1 enable", []),
        ("zk2 enable", ["zk1.coord", "zk3.coord"]),
    ],
)
def test_a_failure_never_leaves_two_clusters_or_stops_a_usable_one(cut_over, failing, running):
    assert cut_over(failing) == (1, running)


def test_a_follower_with_the_data_of_an_earlier_cutover_is_refused(cut_over, tmp_path):
    """Two such followers would form a second writable cluster."""
    data = tmp_path / "disks/zk3/var/lib/coord" / LOG
    data.mkdir(parents=True)
    assert cut_over() == (1, ZOOKEEPER)
    data.rename(data.with_name("quarantine"))
    assert cut_over() == (0, COORD)
