"""Recovery from the disk images that a simulated power loss can leave, and negative controls.

``python -m tests.system.crash --images 5200 --serve 102`` opens as many images as CI does.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.system.crash.__main__ import fast_directory
from tests.system.crash.boot import AnotherBoot
from tests.system.crash.campaign import catch_control
from tests.system.crash.controls import CONTROLS
from tests.system.crash.recorder import build
from tests.system.crash.replay import Replay, record
from tests.system.crash.serving import record_serving, serve_images

IMAGES = 20
"""The number of images that these tests open for each workload."""
THEMES = (
    "bootstrap",
    "grouped_by_a_thread",
    "truncation_inside_a_slice",
    "expiry",
    "log_compactions",
    "install_over_another_history",
    "clean_restarts",
    "rebuilt_from_a_snapshot",
)
"""One workload of each kind; the command runs them all."""
SERVED = 3
SEED = 1

pytestmark = [
    pytest.mark.integration,
    pytest.mark.needs("gcc"),
    pytest.mark.timeout(240),
]


@pytest.fixture(scope="module")
def work_dir() -> Iterator[Path]:
    """A directory on a fast file system."""
    with tempfile.TemporaryDirectory(prefix="coord-crash-", dir=fast_directory()) as made:
        yield Path(made)


@pytest.fixture(scope="module")
def library(work_dir: Path) -> Path:
    """The recorder."""
    return build(work_dir)


@pytest.fixture(scope="module")
def boot(work_dir: Path) -> AnotherBoot:
    """Another boot of the machine."""
    made = AnotherBoot(work_dir)
    reason = made.why_not()
    if reason:
        assert os.environ.get("COORD_REQUIRE") != "all", f"the boot id cannot be changed: {reason}"
        pytest.skip(f"the boot id cannot be changed here: {reason}")
    return made


@pytest.mark.parametrize("name", THEMES)
def test_store_opens_on_each_crash_image_with_all_acknowledged_writes(
    name: str, work_dir: Path, library: Path, boot: AnotherBoot
) -> None:
    record(name, work_dir / name, library)

    findings = Replay(name, work_dir / name, boot, IMAGES, SEED).run(lambda: None)

    assert findings.problems == []
    assert len(findings.prints) >= IMAGES // 2


@pytest.mark.parametrize("name", CONTROLS)
def test_crash_check_detects_a_store_with_a_safeguard_removed(
    name: str, work_dir: Path, library: Path, boot: AnotherBoot
) -> None:
    problems = catch_control(name, work_dir, library, boot, SEED)

    assert problems
    assert all(": crash/" in problem for problem in problems)


def test_server_started_on_a_crash_image_serves_all_acknowledged_writes(
    work_dir: Path, library: Path, boot: AnotherBoot
) -> None:
    name = "serve_restarts"
    recording, server = record_serving(name, work_dir / name, library)

    found = list(serve_images(name, recording, server, boot, SERVED, SEED))

    assert [problem for findings in found for problem in findings.problems] == []
    assert sum(findings.opened for findings in found) >= SERVED
