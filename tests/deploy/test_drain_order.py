"""Which services stop only after coord-drain.service at shutdown, by systemd's dependency graph."""

from __future__ import annotations

import graphlib
import itertools
import os
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
SYSTEM_UNITS = Path("/lib/systemd/system")
NOBODY = 65_534
ORDINARY = list(
    itertools.product(("", "After=coord-agent.service"), ("multi-user.target", "default.target"))
)
EXCEPTIONS = [
    ("After=multi-user.target", "multi-user.target"),
    ("After=multi-user.target", "default.target"),
    ("After=default.target", "default.target"),
    ("DefaultDependencies=no", "multi-user.target"),
]

pytestmark = pytest.mark.needs("systemd-analyze")


def outliving(services, default):
    """Those of ``services``, each a [Unit] text and a target, that stop after the drain."""
    with tempfile.TemporaryDirectory() as name:
        units = shutil.copytree(ROOT / "deploy/systemd", Path(name), dirs_exist_ok=True)
        units.chmod(0o755)
        (units / "default.target").symlink_to(SYSTEM_UNITS / default)
        enabled = {"coord-agent.service": "multi-user.target"}
        for number, (text, target) in enumerate(services):
            (units / f"app{number}.service").write_text(
                f"[Unit]\n{text}\n[Service]\nExecStart=true"
            )
            enabled[f"app{number}.service"] = target
        for unit, target in enabled.items():
            (units / f"{target}.wants").mkdir(exist_ok=True)
            (units / f"{target}.wants" / unit).symlink_to(units / unit)
        result = subprocess.run(
            [SYSTEM_UNITS.with_name("systemd"), "--test", "--system", "--no-pager"],
            env={"SYSTEMD_UNIT_PATH": f"{units}:{SYSTEM_UNITS}", "SYSTEMD_GENERATOR_PATH": ""},
            user=NOBODY if os.geteuid() == 0 else None,  # The test mode refuses root.
            capture_output=True,
            text=True,
            check=True,
        )
    sections = re.split(r"-> Unit (\S+):\n", result.stdout)[1:]
    after = {
        unit: set(re.findall(r"(?m)^\s+After: (\S+)", text))
        for unit, text in zip(sections[::2], sections[1::2], strict=True)
    }
    earlier = {}
    for unit in graphlib.TopologicalSorter(after).static_order():  # Raises on an ordering cycle.
        direct = after.get(unit, set())
        earlier[unit] = direct.union(*(earlier[each] for each in direct))
    found = earlier["coord-drain.service"]
    return [each for number, each in enumerate(services) if f"app{number}.service" in found]


@pytest.mark.parametrize("default", ["graphical.target", "multi-user.target"])
def test_the_documented_ordering_makes_any_service_stop_after_the_drain(default):
    """Without Before=coord-drain.service, a service with After=multi-user.target would stop as its
    drain begins.
    """
    guide = (ROOT / "docs/guide/agent.md").read_text(encoding="utf-8")
    line = re.search(r"\[Unit\]\s+(.*)", guide.partition("## Shutdown")[2])[1]
    services = [(f"{text}\n{line}", target) for text, target in ORDINARY + EXCEPTIONS]

    assert outliving(services, default) == services


@pytest.mark.parametrize("default", ["graphical.target", "multi-user.target"])
def test_an_ordinary_enabled_service_stops_after_the_drain_by_default(default):
    """This must include WantedBy=default.target where the default is graphical.target."""
    assert outliving(ORDINARY, default) == ORDINARY
