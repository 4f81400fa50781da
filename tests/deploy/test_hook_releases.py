"""The chart's preStop hook can import its quorum rule from the image of the adjacent release.

The released hook falls back to a weaker rule if its import fails, so it would still seem to work.
"""

from __future__ import annotations

import shutil

import pytest

from tests.support.cluster.releases import CURRENT, NEWEST, source_of

pytestmark = pytest.mark.slow
HOOK = "deploy/helm/coord/files/wait_for_quorum.py"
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
def released(tmp_path_factory):
    return source_of(NEWEST, tmp_path_factory)


def _stop_time(chart, image, directory):
    shutil.copy(chart.root / HOOK, directory)
    return float(image.output("-c", PROGRAM, directory))


def test_the_current_hook_uses_the_rule_of_the_current_image(tmp_path):
    assert _stop_time(CURRENT, CURRENT, tmp_path) == 103


def test_the_released_hook_uses_the_rule_of_the_current_image(released, tmp_path):
    assert _stop_time(released, CURRENT, tmp_path) == 103


def test_the_current_hook_uses_the_rule_of_the_released_image(released, tmp_path):
    assert _stop_time(CURRENT, released, tmp_path) == 103
