"""Each test belongs to exactly one tier, so that none drops out between the make targets."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

FILES = {
    "test_mixed.py": """
import pytest
from tests.support.sampling import sampled
def test_plain(): ...
@pytest.mark.slow
def test_marked(): ...
@pytest.mark.needs("gcc")
def test_tool(): ...
def test_marked_by_conftest(): ...
@pytest.mark.parametrize("case", sampled(["other", "slow"], ["slow"]))
def test_sweep(case): ...
""",
    "test_servers.py": """
import pytest
pytestmark = [pytest.mark.timeout(5), pytest.mark.integration]
def test_cluster(): ...
@pytest.mark.smoke
def test_use(): ...
""",
    "conftest.py": """
import pytest
def pytest_collection_modifyitems(items):
    for item in items:
        if "conftest" in item.name:
            item.add_marker(pytest.mark.slow)
@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    report = yield
    report.duration = 0 if "sweep" in item.name else 20
    return report
""",
}


@pytest.fixture
def run(tmp_path):
    for name, text in FILES.items():
        (tmp_path / name).write_text(text)
    environment = os.environ | {
        "PYTHONPATH": str(Path(__file__).parents[2]),
        "PYTEST_ADDOPTS": "-v --color=no -p tests.support.tiers",
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
    }
    return lambda *options: subprocess.run(
        [sys.executable, "-m", "pytest", *options],
        cwd=tmp_path,
        env=environment,
        capture_output=True,
        text=True,
        check=False,
    )


def _passed(done):
    assert done.returncode == 0, done.stdout + done.stderr
    return set(re.findall(r"::test_(\S+) PASSED", done.stdout))


def test_each_test_belongs_to_exactly_one_tier(run):
    expected = {
        "quick": {"plain", "sweep[slow]"},
        "smoke": {"use"},
        "slow": {"marked", "tool", "marked_by_conftest", "cluster"},
        "exhaustive": {"sweep[other]"},
    }

    assert {tier: _passed(run(f"--tiers={tier}")) for tier in expected} == expected
    assert _passed(run()) == set().union(*expected.values())


def test_a_file_marked_slow_is_not_imported_for_the_quick_and_smoke_tiers(run, tmp_path):
    (tmp_path / "test_heavy.py").write_text("import absent, pytest\npytestmark = pytest.mark.slow")

    assert _passed(run("--tiers=quick,smoke")) == {"plain", "sweep[slow]", "use"}
    assert "No module named 'absent'" in run("--tiers=slow").stdout


def test_a_misspelled_tier_is_refused(run):
    done = run("--tiers=quick,slwo")

    assert done.returncode == pytest.ExitCode.USAGE_ERROR
    assert "choose from quick, smoke, slow, exhaustive" in done.stderr


def test_a_misspelled_path_is_reported_with_xdist_workers(run):
    assert "not found: test_mxied.py" in run("-p", "xdist.plugin", "-n1", "test_mxied.py").stderr


def test_a_test_that_is_too_slow_for_the_quick_tier_is_reported_but_passes(run):
    done = run()

    assert "plain" in _passed(done)
    assert re.findall(r"(\S+) s  \S+::(\S+)", done.stdout) == [("60.0", "test_plain")]
