"""A pytest plugin that selects tests by tier, and names those that have outgrown the quick one.

``tests/README.md`` has the rule. A test's markers record its tier, so the selection does not depend
on the machine. Measured times only produce advice, and never a failure.
"""

from __future__ import annotations

import argparse
import re
from collections import Counter

import pytest

TIERS = ("quick", "smoke", "slow", "exhaustive")
QUICK_S = 0.25
TOLERANCE = 20
"""A busy machine, or being the first to fill a cache, can make a test this much slower."""

_SLOW_MARKERS = ("slow", "integration", "needs")
_SLOW_FILE = re.compile(
    rf"^pytestmark = (\[[^\]]*)?pytest\.mark\.({'|'.join(_SLOW_MARKERS)})\b", re.MULTILINE
)


def tier_of(item):
    """The one tier that runs this test."""
    markers = {marker.name for marker in item.iter_markers()}
    for tier in "exhaustive", "smoke":
        if tier in markers:
            return tier
    return "quick" if markers.isdisjoint(_SLOW_MARKERS) else "slow"


def _parse_tiers(text):
    tiers = set(text.split(","))
    if not tiers.issubset(TIERS):
        raise argparse.ArgumentTypeError(f"choose from {', '.join(TIERS)}, not {text!r}")
    return tiers


def pytest_addoption(parser):
    parser.addoption(
        "--tiers",
        type=_parse_tiers,
        default=",".join(TIERS),
        help="run only the tests of these tiers (default: %(default)s)",
    )


def pytest_configure(config):
    """With pytest-xdist, a misspelled path would look like a tier without tests."""
    for argument in () if config.getoption("pyargs") else config.getoption("file_or_dir"):
        if not (config.invocation_params.dir / argument.partition("::")[0]).exists():
            raise pytest.UsageError(f"file or directory not found: {argument}")


def pytest_ignore_collect(collection_path, config):
    """Do not import a file that is slow as a whole, unless one of its tests may be selected.

    That shortens the collection, and lets the file import packages that ``make test`` does not
    install.
    """
    tiers = config.getoption("tiers")
    if tiers <= {"quick", "smoke"} and collection_path.match("test_*.py"):
        text = collection_path.read_text(encoding="utf-8")
        if _SLOW_FILE.search(text) and not ("smoke" in tiers and "mark.smoke" in text):
            return True
    return None  # False would override --ignore.


@pytest.hookimpl(trylast=True)  # Some conftest.py files add markers in this hook.
def pytest_collection_modifyitems(config, items):
    tiers, selected, others = config.getoption("tiers"), [], []
    for item in items:
        tier = tier_of(item)
        item.user_properties.append(("tier", tier))
        (selected if tier in tiers else others).append(item)
    config.hook.pytest_deselected(items=others)
    items[:] = selected


def pytest_terminal_summary(terminalreporter):
    seconds = Counter()
    for outcome in "passed", "":  # Successful setups and teardowns are filed under "".
        for report in terminalreporter.getreports(outcome):
            if ("tier", "quick") in report.user_properties:
                seconds[report.nodeid.partition("[")[0]] += report.duration
    outgrown = [it for it in seconds.most_common(10) if it[1] > QUICK_S * TOLERANCE]
    if outgrown:
        terminalreporter.section(f"quick tests that took far more than {QUICK_S} s")
        for test, duration in outgrown:
            terminalreporter.write_line(f"{duration:5.1f} s  {test}")
        terminalreporter.write_line(
            "If that also happens on an idle machine, make them cheaper or mark them as slow."
        )
