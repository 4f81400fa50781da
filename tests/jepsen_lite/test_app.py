"""``jepsen-lite run --app`` with the guide's service and the examples, on a real server.

A "copy" is one process of the program under test.
"""

from __future__ import annotations

import ast
import contextlib
import html
import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

from coord.store.recovery.space import RESERVE_FILE
from jepsen_lite import cli, history_file
from jepsen_lite.app import threads
from jepsen_lite.app.processes import is_alive
from jepsen_lite.app.reports import Reports
from jepsen_lite.checkers.exclusive_monitor import Monitor
from jepsen_lite.clusters.cluster import ClusterError
from jepsen_lite.clusters.coord import CoordCluster
from tests.support.polling import wait_until
from tests.support.zookeeper.server import QUICK_START, debian_jars

pytestmark = [pytest.mark.integration, pytest.mark.timeout(180)]
needs_ptrace = pytest.mark.needs("ptrace")
needs_curl = pytest.mark.needs("curl", "jq")
ROOT = Path(__file__).parents[2]
EXAMPLES = ROOT / "examples" / "fault-testing"
REFUSED = "VALID: Copies overlapped only around a pause,.* A stale write was tried and refused"
STALE = "INVALID: .*accepted with the stale token.*This assumes"
JOB = "coord elect --again --grace 1 /job/leader -- sh job.sh"
HTTP = "sh http_leader.sh"
APP_TIMEOUT_S = 90
QUICK = ["--nodes=1", "--copies=2", "--time=0.1", "--rests=0.2", "--lasts=0.5"]
QUICK += [f"--app-timeout={APP_TIMEOUT_S}"]


def service_of(page):
    """The page's last version of service.py."""
    text = (ROOT / "docs" / page).read_text(encoding="utf-8")
    return re.findall(r"```python\n(# service\.py\n.*?)```", text, re.DOTALL)[-1]


def edit(name, old, new):
    """Plant a mistake in the test's own copy of a program."""
    text = Path(name).read_text(encoding="utf-8")
    assert text.count(old) == 1
    Path(name).write_text(text.replace(old, new), encoding="utf-8")


@pytest.fixture
def run(tmp_path, monkeypatch, capsys):
    """Run a program, confirm that ``check`` agrees, and return the output and then the warnings."""
    shutil.copytree(EXAMPLES, tmp_path, dirs_exist_ok=True)
    shutil.copytree(Path(__file__).with_name("services"), tmp_path, dirs_exist_ok=True)
    (tmp_path / "service.py").write_text(service_of("operations/jepsen-lite.md"))
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)

    def run(command, faults, *more, session_s=5):
        options = [f"--out={tmp_path}", f"--set=sessions.timeout_ms_max={session_s}s", *QUICK]
        status = cli.main(["run", "--app", command, "--faults", faults, *options, *more])
        output, errors = capsys.readouterr()
        assert output, errors
        (history,) = tmp_path.glob("*/history.jsonl")
        assert cli.main(["check", str(history)]) == status, output
        assert not list(tmp_path.rglob(RESERVE_FILE))
        page = history.with_name("report.html").read_text()
        assert 'href="copy-2.log"' in page
        assert ("<tr><td>copy " in page) == ('"begin"' in history.read_text())
        return output + errors

    return run


def test_the_guides_service_equals_the_tutorials_except_for_reporting():
    class WithoutReports(ast.NodeTransformer):
        def visit_With(self, node):
            return self.generic_visit(node).body

    def functions(page):
        tree = WithoutReports().visit(ast.parse(service_of(page)))
        return [ast.unparse(it) for it in tree.body if isinstance(it, ast.AsyncFunctionDef)]

    assert functions("operations/jepsen-lite.md") == functions("guide/first-service.md")


@pytest.mark.parametrize(
    ("start", "name"),
    [
        ("with work.effect()", "sql_leader.py"),
        ("report()", "job.sh"),
        ('report() {\n        echo "$JEPSEN_LITE_COPY $1', "http_leader.sh"),
    ],
)
def test_the_guides_snippets_match_the_example_files(start, name):
    guide = (ROOT / "docs/operations/jepsen-lite.md").read_text(encoding="utf-8")
    block = re.search(rf"\n\n(    {re.escape(start)}.*?\n)\n(?!    )", guide, re.DOTALL)[1]
    source = (EXAMPLES / name).read_text(encoding="utf-8")
    assert any(textwrap.indent(textwrap.dedent(block), " " * n) in source for n in (0, 12))


@pytest.mark.parametrize(
    ("command", "faults"),
    [
        ("cd . && python service.py web-$JEPSEN_LITE_COPY", "app-term,app-pause,kill:leader"),
        ("python sql_leader.py", "app-pause"),
        pytest.param("python kazoo_leader.py", "app-partition,app-pause", marks=needs_ptrace),
        pytest.param(HTTP, "app-partition,app-pause", marks=needs_curl),
        pytest.param(JOB, "app-term,app-pause", marks=pytest.mark.exhaustive),
    ],
)
def test_a_correct_service_has_its_stale_write_refused(run, command, faults):
    """The pause makes two copies overlap. The verdict is valid, and its first sentence attributes
    the overlap to the pause.
    """
    # The session timeout must be longer than the takeover.
    output = run(command, faults, session_s=10)
    assert re.match(REFUSED, output), output


@pytest.mark.parametrize(
    ("command", "guard", "instead"),
    [
        ("python service.py web-$JEPSEN_LITE_COPY", "txn.add(leadership.guard())", "pass"),
        pytest.param(
            "python sql_leader.py", " WHERE token <= :token", "", marks=pytest.mark.exhaustive
        ),
        pytest.param("python kazoo_leader.py", "check(node,", "check('/',", marks=needs_ptrace),
        (JOB, '"guard $COORD_GUARD $COORD_TOKEN"', ""),
        pytest.param(HTTP, "?$fence", "", marks=needs_curl),
    ],
)
def test_a_missing_guard_is_found(run, command, guard, instead):
    """A cancellation, an expired session or ``coord elect`` could each prevent the stale write and
    so hide the bug.
    """
    edit(re.search(r"\w+\.(py|sh)", command)[0], guard, instead)
    output = run(command, "app-pause", session_s=10)
    assert re.match(STALE, output), output


def test_a_kazoo_leader_that_ignores_suspended_is_invalid(run):
    """The bug is found although the leader reports nothing during the partition."""
    output = run("python kazoo_mistake.py", "app-partition", session_s=3)
    assert re.match("INVALID: .*during app-partition.*prevented.*SUSPENDED", output), output


def test_a_leader_fenced_only_by_its_session_is_unknown(run):
    """The leader exits without reporting a refused write."""
    output = run("python by_hand.py correct", "app-pause", session_s=4)
    start = "UNKNOWN: (Fencing|The machine stalled .* why fencing)"
    assert re.match(f"{start} was not tested: a stale write was tried", output), output
    assert "[jepsen-lite " not in output, "the copies' logs do not explain this verdict"


def test_the_verdict_says_that_ptrace_was_denied(run, monkeypatch):
    """Otherwise the verdict would advise changing the program."""
    monkeypatch.setattr(threads, "writer_held", lambda *_: contextlib.nullcontext(False))
    output = run("python by_hand.py correct", "app-pause", session_s=4)
    assert re.match("UNKNOWN: Fencing was not tested: .*needs ptrace", output), output


@pytest.mark.exhaustive
def test_an_exit_on_expiry_does_not_fence_another_resource(run):
    """The write can come before the exit."""
    output = run("python by_hand.py external", "app-pause")
    assert re.match(STALE, output), output


@pytest.mark.parametrize(
    ("form", "expected"),
    [
        ("eager", "(?s)INVALID: .*during app-standby.*first in the queue"),
        pytest.param("correct", "UNKNOWN: Fencing was not tested", marks=pytest.mark.exhaustive),
    ],
)
def test_app_standby_finds_a_copy_that_leads_before_it_is_first_in_the_queue(run, form, expected):
    """The znodes of restarted standbys vanish only when their old sessions expire."""
    output = run(f"python by_hand.py {form}", "app-standby", "--copies=3")
    assert re.match(expected, output), output


@pytest.fixture
def no_takeover(monkeypatch):
    """Shorten the waits for a successor that cannot come. A short --app-timeout would also limit
    the program's start, which is slow on a busy machine."""
    wait = Reports.wait_until

    def wait_briefly(reports, condition, within_s):
        is_futile = reports.monitor.works and within_s >= APP_TIMEOUT_S
        return wait(reports, condition, 0.5 if is_futile else within_s)

    monkeypatch.setattr(Reports, "wait_until", wait_briefly)


@pytest.mark.usefixtures("no_takeover")
def test_fault_injection_continues_after_a_missed_takeover(run, tmp_path):
    output = run("python by_hand.py persistent", "app-partition,app-kill")
    faults = history_file.read(*tmp_path.glob("*/history.jsonl")).faults
    assert [it.name for it in faults if not it.verified] == ["app-partition", "app-kill"], output


@pytest.mark.exhaustive
def test_an_inconclusive_fault_does_not_hide_the_next(run):
    """No copy takes over during the partition, and only the kill shows that this is a bug."""
    output = run("python by_hand.py persistent", "app-partition,app-kill", "--app-timeout=10")
    assert re.match("INVALID: .*no copy had worked", output), output


@pytest.mark.usefixtures("no_takeover")
def test_a_session_longer_than_app_timeout_is_unknown_and_not_invalid(run):
    """An early warning and the verdict each suggest a longer --app-timeout once."""
    edit("by_hand.py", "timeout=10", "timeout=600")
    output = run("python by_hand.py correct", "app-kill", session_s=600)
    assert re.match("UNKNOWN: .*--app-timeout 1800", output), output
    assert (output.count("warning: the verdict"), output.count("--app-timeout 1800")) == (1, 2)


@needs_curl
@pytest.mark.usefixtures("no_takeover")
def test_an_http_session_longer_than_app_timeout_is_unknown_and_not_invalid(run):
    edit("http_leader.sh", "10000", "600000")
    output = run(HTTP, "app-kill", session_s=600)
    assert re.match("UNKNOWN: .*--app-timeout 1800", output), output


@needs_curl
def test_an_http_leader_fenced_only_by_its_session_is_valid(run):
    """The run would be invalid if app-pause deleted the leader's lock and left its session open."""
    edit("http_leader.sh", '?$fence"', '" \'{}\' -H "$session"')
    edit("http_leader.sh", """ '{"value": "done"}'""", "")
    edit("http_leader.sh", "412)", "410)")
    output = run(HTTP, "app-pause", session_s=4)
    assert re.match(REFUSED, output), output


@pytest.mark.usefixtures("no_takeover")
def test_a_ttl_longer_than_app_timeout_is_unknown_and_not_invalid(run):
    output = run("python lease.py ttl 600", "app-kill")
    assert re.match("(?s)UNKNOWN: .*--app-timeout 1800", output), output


def test_a_lease_longer_than_app_timeout_is_unknown_and_not_invalid(run):
    """The program implements the lease itself, so the servers cannot report its duration."""
    output = run("python lease.py age 30", "app-kill", "--app-timeout=10")
    assert re.match("(?s)UNKNOWN: .*the work resumed more than 10 s after", output), output


@pytest.mark.needs("javac", "curator-recipes.jar")
@pytest.mark.parametrize(
    ("form", "faults", "expected"),
    [
        ("deaf", "app-partition", "INVALID: .*was cut off"),
        pytest.param("unguarded", "app-pause", STALE, marks=[pytest.mark.exhaustive, needs_ptrace]),
        pytest.param("correct", "", REFUSED, marks=[pytest.mark.exhaustive, needs_ptrace]),
    ],
)
def test_correct_and_buggy_curator_services_get_the_expected_verdicts(run, form, faults, expected):
    """Curator must not bypass a partition through the servers' addresses in /zookeeper/config."""
    jars = debian_jars("zookeeper", "curator-recipes")
    subprocess.run(["javac", "-cp", jars, "Latch.java"], check=True)
    output = run(f"java {' '.join(QUICK_START)} -cp .:{jars} Latch {form}", faults, session_s=10)
    assert re.match(expected, output), output


def test_a_child_process_left_running_after_sigterm_is_invalid(run):
    """The parent ends its work and exits properly, and the child reports nothing."""
    edit("sql_leader.py", "as work:\n", "as work:\n        os.system('sleep 600 &')\n")
    output = run("EXAMPLE=1 python sql_leader.py", "app-term")
    assert re.match('INVALID: .*left its child "sleep 600" running', output), output


def test_a_copy_that_never_campaigns_again_is_invalid(run):
    """The other copy leads, so the service as a whole seems to work."""
    edit(
        "sql_leader.py",
        "wait_lost(timeout_s=1)\n",
        "wait_lost(timeout_s=1)\n    os.system('sleep 600')\n",
    )
    output = run("python sql_leader.py", "app-partition", "--app-timeout=20", session_s=3)
    assert re.match("INVALID: .*had not led again since it was cut off", output), output


def test_a_job_that_a_reelected_leader_does_not_restart_is_unknown(run):
    """Each process begins "cleanup" only the first time that it leads."""
    edit("service.py", "import os\n", "import contextlib\nimport os\n")
    edit("service.py", "HOSTS = ", "jobs = iter([ExclusiveWork('cleanup')])\nHOSTS = ")
    edit("service.py", "as work:", "as work, next(jobs, contextlib.nullcontext()):")
    options = "--app-timeout=20", "--app-work=report", "--app-work=cleanup"
    output = run("python service.py $JEPSEN_LITE_COPY", "app-partition", *options)
    assert re.match('UNKNOWN: .*had not worked on "cleanup" again', output), output


def test_several_names_without_app_work_get_a_warning_and_a_command(run, tmp_path):
    edit("service.py", "as work:", "as work, ExclusiveWork('clean up'):")
    output = run("python service.py $JEPSEN_LITE_COPY", "app-term")
    assert re.match("UNKNOWN: .*several names", output), output
    assert output.count("warning: this run cannot be valid") == 1
    (rerun,) = re.findall("^rerun: (.*)", output, re.MULTILINE)
    proposed = cli.parser().parse_args(shlex.split(rerun)[1:]).app_work
    assert set(proposed) == {"report*", "clean up*"}
    (result,) = tmp_path.glob("*/result.json")
    assert json.loads(result.read_text())["rerun"] == rerun
    assert html.escape(rerun) in result.with_name("report.html").read_text()


@pytest.mark.parametrize(
    ("form", "expected"),
    [
        ("correct", "VALID: "),
        ("quitting", 'UNKNOWN: .*had not worked on "item-\\*" again since it was cut'),
    ],
)
def test_a_consumer_must_work_again_after_a_partition(run, form, expected):
    options = "--app-work=item-*", "--app-timeout=15"
    output = run(f"python consumer.py {form}", "app-partition", *options, session_s=3)
    assert re.match(expected, output), output


def test_a_consumer_that_acknowledges_before_it_works_is_not_valid(run):
    edit("consumer.py", "        await job.ack()\n", "")
    edit("consumer.py", "as job:\n", "as job:\n        await job.ack()\n")
    edit("consumer.py", "job.wait_lost(timeout_s=8)", "asyncio.sleep(8)")
    options = "--app-work=item-*", "--app-timeout=15"
    output = run("python consumer.py correct", "app-kill", *options, session_s=3)
    assert re.match('UNKNOWN: .*the work on "item-100-now-.* not begin again', output), output


@pytest.mark.parametrize(
    ("has_stalled", "expected"),
    [
        (False, "(?s)INVALID: .*the cluster is not healthy"),
        (True, "UNKNOWN: .*the machine stalled .* may be why .* the cluster is not healthy"),
    ],
)
def test_a_cluster_that_does_not_recover_is_invalid_unless_the_machine_stalled(
    tmp_path, monkeypatch, capsys, has_stalled, expected
):
    wait_healthy = CoordCluster.wait_healthy

    async def fail_after_start(cluster, within_s):
        if not cluster.is_starting:
            raise ClusterError("not healthy")
        await wait_healthy(cluster, within_s)

    monkeypatch.setattr(CoordCluster, "wait_healthy", fail_after_start)
    stall = (2.0 * has_stalled, "the machine stalled copy 1")
    monkeypatch.setattr(Monitor, "longest_stall", lambda *_: stall)
    program = shlex.join(
        [sys.executable, str(Path(__file__).with_name("services") / "consumer.py")]
    )
    options = [f"--out={tmp_path}", "--app-work=item-*", "--faults=app-standby", *QUICK]
    cli.main(["run", "--app", f"{program} correct", *options])
    output = capsys.readouterr().out
    assert re.match(expected, output), output


def test_a_copy_that_was_cut_off_must_do_all_the_work(run):
    """There is only one shard, and a healthy copy holds it until the turn."""
    options = "--app-work=lead", "--app-work=shard", "--app-timeout=15"
    output = run("python one_shard.py quitting", "app-partition", *options, session_s=3)
    loser = Path("first-loser").read_text()
    expected = rf'UNKNOWN: .*"shard" must go on, and copy {loser}, .* turn that ended at \d'
    assert re.match(expected, output), output


def test_the_fault_after_a_turn_waits_for_copies_that_are_slow_to_campaign(run, tmp_path):
    """Otherwise a paused leader's session could expire before it has a successor, which would leave
    fencing untested."""
    warm_up = "        await client.exists('/config')\n        await asyncio.sleep(8)\n"
    edit("one_shard.py", "        shard = ", f"{warm_up}        shard = ")
    options = "--app-work=lead", "--app-work=shard", "--app-timeout=25"
    output = run("python one_shard.py correct", "app-pause", *options, session_s=3)
    assert output.startswith("VALID: "), output
    (history,) = tmp_path.glob("*/history.jsonl")
    latest_ns = {op.f: op.complete_ns for op in history_file.read(history).ops}
    assert latest_ns["pause"] - latest_ns["start"] > 8e9


def test_a_correct_copy_passes_a_turn_before_and_after_the_server_faults(run, tmp_path):
    options = "--app-work=lead", "--app-work=shard", "--app-timeout=20"
    output = run("python one_shard.py correct", "app-partition,kill:all", *options, session_s=3)
    assert output.startswith("VALID: "), output
    (history,) = tmp_path.glob("*/history.jsonl")
    events = [op.f for op in history_file.read(history).ops if op.f in {"remove", "healed"}]
    assert events == ["remove", "remove", "healed", "remove"]


def test_the_test_of_fencing_aims_at_the_named_work(run):
    """Each copy also makes frequent writes under a name of its own, which must not be aimed at."""
    shard = """
async def shard(name):
    with ExclusiveWork(name, 1) as work:
        while True:
            with work.effect():
                await asyncio.sleep(0.2)


async def take_part(group, name):
    await shard(name)
"""
    edit("service.py", "\nasync def take_part(group, name):\n", shard)
    edit("service.py", "txn.add(leadership.guard())", "pass")
    command = "python service.py web-$JEPSEN_LITE_COPY"
    output = run(command, "app-pause", "--app-work=report", session_s=10)
    assert re.match('INVALID: .*on "report" accepted with the stale token', output), output


def test_a_program_that_never_starts_is_unknown(run):
    output = run("./no-such-program", "app-kill")
    assert re.match("UNKNOWN: .*keeps exiting", output), output
    assert "status 127" in output


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_no_copy_keeps_running_after_jepsen_lite_is_terminated_or_killed(tmp_path, number):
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
