"""The client imports its submodules lazily. Each test needs a new interpreter to check that."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from coord.testing import Cluster

pytestmark = pytest.mark.slow
ROOT = Path(__file__).parents[2]
PARTS = {
    "coord.health",
    "coord.model.instances",
    "coord.model.kerberos",
    "coord.protocol.native.server",
    "coord.revert.past",
    "coord.tls.files",
    "coord_client.caches",
    "coord_client.discovery",
    "coord_client.recipes",
}
LIST_MODULES = "import atexit, sys; atexit.register(lambda: print('', *sys.modules))\n"
CONNECT = "from coord_client import sync; client = sync.connect().start()\n"


@pytest.fixture(scope="module")
def cluster():
    with Cluster(1) as started:
        yield started


def options(hosts):
    path = os.pathsep.join([str(ROOT), str(ROOT / "client")])
    return {"env": {**os.environ, "PYTHONPATH": path, "COORD_HOSTS": hosts}, "text": True}


def run(program, hosts=""):
    return subprocess.check_output([sys.executable, "-c", program], timeout=120, **options(hosts))


@pytest.mark.integration
@pytest.mark.parametrize(
    ("program", "parts"),
    [
        (CONNECT + "client.get('/')", set()),
        (CONNECT + "client.node_cache('/').start()", {"coord_client.caches"}),
        (
            CONNECT + "client.lock('/a').acquire()",
            {"coord_client.recipes", "coord.model.instances"},
        ),
        ("from coord_client import tls_context", {"coord.tls.files"}),
        ("from coord.cli.main import main; sys.argv[1:] = 'get', '/'; main()", set()),
    ],
    ids=["get", "cache", "lock", "tls", "coord get"],
)
def test_a_program_imports_only_the_submodules_that_it_uses(cluster, program, parts):
    assert PARTS & set(run(LIST_MODULES + program, cluster.hosts).split()) == parts


def test_names_are_visible_before_their_first_use():
    run("""
import pickle, typing
import coord_client.sync

for module in coord_client, coord_client.sync:
    assert set(module.__all__) <= set(dir(module))
    assert not hasattr(module, "absent")
assert coord_client.caches.Snapshot is coord_client.sync.Snapshot
hints = typing.get_type_hints(coord_client.sync.SyncClient.lock)
assert coord_client.sync.SyncJob

from coord_client import *
from coord_client.sync import *

assert hints["return"] is SyncLock is pickle.loads(pickle.dumps(SyncLock))
""")


def test_lazy_export_does_not_cache_a_mock_after_the_patch_ends():
    run("""
from unittest import mock
import coord_client

with mock.patch("coord_client.recipes.Lock") as replacement:
    assert coord_client.Lock is replacement
assert coord_client.Lock is coord_client.recipes.Lock
""")


@pytest.mark.skipif(not hasattr(os, "fork"), reason="no fork on this system")
def test_forked_child_can_use_a_module_that_another_thread_was_importing():
    run("""
import os, signal, sys, threading
from coord_client import sync

loading, forking = threading.Event(), threading.Event()

def pause(event, arguments):
    if event == "import" and arguments[0] == "coord_client.recipes.barrier":
        loading.set()
        forking.wait()

sys.addaudithook(pause)
os.register_at_fork(before=forking.set)
threading.Thread(target=lambda: sync.SyncLock).start()
loading.wait()
if os.fork() == 0:
    signal.alarm(60)
    assert sync.SyncLock
else:
    assert os.wait()[1] == 0
""")


@pytest.mark.skipif(not hasattr(os, "fork"), reason="no fork on this system")
def test_fork_does_not_deadlock_with_an_import_that_waits_for_the_fork():
    """The after-fork hooks then run without holding the client's import lock, as they always do
    under uWSGI.
    """
    run("""
import os, sys, threading
from coord_client import sync

loading, forked = threading.Event(), threading.Event()

def pause(event, arguments):
    if event == "import" and arguments[0] == "coord_client.recipes.barrier":
        loading.set()
        forked.wait()

sys.addaudithook(pause)
sys.unraisablehook = lambda _: os._exit(1)
threading.Thread(target=lambda: sync.SyncLock).start()
loading.wait()
if os.fork() == 0:
    os._exit(0)
forked.set()
assert os.wait()[1] == 0
assert sync.SyncLock
""")


@pytest.mark.integration
@pytest.mark.skipif(not hasattr(os, "fork"), reason="no fork on this system")
def test_nothing_is_imported_once_the_recipes_exist(cluster):
    """The program loses a lock, reconnects, forks, gets SIGTERM and exits."""
    program = """
import os, signal, sys
from coord_client import exit_on_sigterm, sync

exit_on_sigterm()
client = sync.connect().start()
lock, config = client.lock("/lock"), client.live_config("/config", "toml", default={})
partitioner = client.partitioner("/shards", ["a"], "me")
sys.addaudithook(lambda event, arguments: event == "import" and print(arguments[0], flush=True))

config.start()
hold = lock.acquire()
print("held", flush=True)
assert hold.wait_lost(timeout_s=60)
lock.acquire(60)
config.wait_for(client.put("/config", b"a = 1").mzxid, timeout_s=60)
if os.fork() == 0:
    os._exit(0)
os.wait()

def work(partition):
    print("stopping", flush=True)
    os.kill(os.getpid(), signal.SIGTERM)
    partition.wait_lost(timeout_s=60)

partitioner.run(work)
"""
    command = [sys.executable, "-W", "ignore", "-c", program]
    with subprocess.Popen(command, stdout=subprocess.PIPE, **options(cluster.hosts)) as process:
        try:
            assert process.stdout.readline() == "held\n"
            cluster.expire_all()
            assert process.communicate(timeout=120)[0] == "stopping\n"
        finally:
            process.kill()
