"""The chart's stop hook finds its rule in the image of another release.

The hook falls back to a weaker rule if its import fails, so it would still seem to work.
"""

from __future__ import annotations

import os
import subprocess

import pytest

from tests.support.cluster.releases import CURRENT, ROOT, check_out

HOOK = "deploy/helm/coord/files/wait_for_quorum.py"
RELEASE_0_6 = "5fe684f54768272eb52422b54d0ff613735e9331"
"""The first release whose hook imports from the image."""
PROGRAM = """
import pathlib, sys, types
sys.path.insert(0, sys.argv[1])
import wait_for_quorum as hook

def fallback(*_):
    sys.exit("the hook used its rule for old images")

def readiness(server):
    return {
        "node": server,
        "ready": server != 3 or sum(slept) >= 100,
        "checks": [{"check": "quorum", "ok": True, "says": ""}],
        "reaches": [1, 2, 3],
        "lag_limit_ms": 3_000,
    }

slept = []
hook.time = types.SimpleNamespace(monotonic=lambda: sum(slept), sleep=slept.append)
hook.ready_voters, hook.readiness = fallback, readiness
hook.addresses, hook.verdict = lambda _service: {1, 2, 3}, lambda: "restart"
hook.wait(3, [1], pathlib.Path(sys.argv[1], "log"))
print(sum(slept))
"""
"""Prints when server 1 may stop, if server 3 becomes ready after 100 s and has a lag limit of 3."""


@pytest.fixture
def released_hook():
    """The text of the hook. A missing commit is treated like a missing tool."""
    try:
        return subprocess.check_output(["git", "-C", ROOT, "show", f"{RELEASE_0_6}:{HOOK}"])
    except (FileNotFoundError, subprocess.CalledProcessError):
        reason = f"needs commit {RELEASE_0_6[:7]}: use a git clone; git fetch --unshallow"
    if {"all", "git"} & set(os.environ.get("COORD_REQUIRE", "").replace(" ", "").split(",")):
        pytest.fail(reason, pytrace=False)
    pytest.skip(reason)


def _stop_time(hook, image, directory):
    (directory / "wait_for_quorum.py").write_bytes(hook)
    return float(image.output("-c", PROGRAM, directory))


def test_the_current_hook_uses_the_rule_of_the_current_image(tmp_path):
    assert _stop_time((ROOT / HOOK).read_bytes(), CURRENT, tmp_path) == 103


def test_the_released_hook_uses_the_rule_of_the_current_image(released_hook, tmp_path):
    assert _stop_time(released_hook, CURRENT, tmp_path) == 103


@pytest.mark.usefixtures("released_hook")
def test_the_current_hook_uses_the_rule_of_the_released_image(tmp_path, tmp_path_factory):
    image = check_out(RELEASE_0_6, tmp_path_factory.mktemp("release"))
    assert _stop_time((ROOT / HOOK).read_bytes(), image, tmp_path) == 103
