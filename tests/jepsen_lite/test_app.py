"""``jepsen-lite run --app`` with the guide's service and the examples, on a real server."""

from __future__ import annotations

import ast
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from jepsen_lite import cli
from jepsen_lite.app.processes import is_alive
from tests.polling import wait_until

pytestmark = [pytest.mark.long, pytest.mark.integration, pytest.mark.timeout(180)]
ROOT = Path(__file__).parents[2]
QUICK = ["--nodes=1", "--copies=2", "--time=0.1", "--rests=0.2", "--lasts=0.5", "--app-timeout=90"]


def service_of(page):
    """The page's last version of service.py."""
    text = (ROOT / "docs" / page).read_text(encoding="utf-8")
    return re.findall(r"```python\n(# service\.py\n.*?)```", text, re.DOTALL)[-1]


@pytest.fixture
def run(tmp_path, monkeypatch, capsys):
    """Run a program, confirm that ``check`` agrees, and return the output."""
    monkeypatch.chdir(ROOT / "examples" / "fault-testing")
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)

    def run(command, faults, session_s=10):
        options = [f"--out={tmp_path}", f"--set=sessions.timeout_ms_max={session_s}s", *QUICK]
        status = cli.main(["run", "--app", command, "--faults", faults, *options])
        output, errors = capsys.readouterr()
        assert output, errors
        (history,) = tmp_path.glob("*/history.jsonl")
        assert cli.main(["check", str(history)]) == status, output
        page = history.with_name("report.html").read_text()
        assert 'href="copy-2.log"' in page
        assert ("<tr><td>copy " in page) == ('"begin"' in history.read_text())
        return output

    return run


def test_the_guide_tests_the_tutorials_service():
    """The functions differ only in the ``with`` blocks that report."""

    class WithoutReports(ast.NodeTransformer):
        def visit_With(self, node):
            return self.generic_visit(node).body

    def functions(page):
        tree = WithoutReports().visit(ast.parse(service_of(page)))
        return [ast.unparse(it) for it in tree.body if isinstance(it, ast.AsyncFunctionDef)]

    assert functions("operations/jepsen-lite.md") == functions("guide/first-service.md")


def test_the_tutorials_service_is_valid(run, tmp_path):
    """The pause makes it overlap, and the first sentence says that this is unavoidable."""
    (tmp_path / "service.py").write_text(service_of("operations/jepsen-lite.md"))
    command = f"python {tmp_path}/service.py web-$JEPSEN_LITE_COPY"
    output = run(command, "app-term,app-pause,kill:leader", session_s=5)
    assert output.startswith("VALID: Copies overlapped only around a pause,"), output
    assert "No stale write was accepted" in output


def test_a_kazoo_leader_that_waits_for_lost_is_invalid(run):
    """It reports nothing while it is cut off, and is found all the same."""
    output = run("python kazoo_mistake.py", "app-partition", session_s=3)
    assert re.match("INVALID: .*during app-partition.*prevented.*SUSPENDED", output), output


@pytest.mark.parametrize(
    ("command", "faults"),
    [
        ("python kazoo_leader.py", "app-partition"),
        ("coord elect --again /job/leader -- sh job.sh", "app-term"),
    ],
)
def test_the_correct_examples_are_valid(run, command, faults):
    """Each stops before its successor begins."""
    output = run(command, faults, session_s=8)
    assert output.startswith("VALID: Only one copy worked at a time"), output


def test_a_program_that_never_starts_is_unknown(run):
    """Its output says why."""
    output = run("./no-such-program", "app-kill")
    assert re.match("UNKNOWN: .*keeps exiting", output), output
    assert "status 127" in output


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_no_copy_survives_the_run(tmp_path, number):
    """This holds even if jepsen-lite has no chance to clean up."""
    pids = tmp_path / "pids"
    pids.touch()
    program = "sleep 1; sleep 600 & echo $! >> pids; wait"
    command = [sys.executable, "-m", "jepsen_lite", "run", "--app", program, *QUICK]
    with subprocess.Popen(command, cwd=tmp_path) as process:
        try:
            wait_until(lambda: len(pids.read_text().split()) == 2, within_s=120)
        finally:
            process.send_signal(number)
    wait_until(lambda: not any(is_alive(int(pid)) for pid in pids.read_text().split()))
