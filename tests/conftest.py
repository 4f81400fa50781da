"""What every suite shares: Hypothesis profiles, required tools, the table of skipped suites.

A test that needs a tool is marked ``@pytest.mark.needs("strace")``. Without the tool it is skipped
and the session ends with a table of what to install. With ``COORD_REQUIRE=all`` (or a list such as
``COORD_REQUIRE=gcc,strace``) the missing tool is a failure instead.
"""

from __future__ import annotations

import asyncio
import gc
import importlib.util
import logging
import os
import shutil
import sys
import tempfile
import traceback
from collections import Counter
from pathlib import Path
from typing import Final

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from xdist.scheduler import LoadGroupScheduling

from coord.testing.plugin import coord_cluster  # noqa: F401 - works without the entry point
from tests.support import ptrace, stacks

pytest_plugins = ["tests.support.tiers", "tests.support.timeouts"]
if sys.platform == "win32":
    pytest_plugins.append("tests.support.windows")

_UNTIMED = settings(deadline=None, suppress_health_check=[HealthCheck.too_slow], print_blob=True)
settings.register_profile("ci", _UNTIMED, derandomize=True)
settings.register_profile("explore", _UNTIMED, max_examples=2_000)
settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE", "ci"))

# With the default of 700, the cycle collector takes a fifth of the time of collecting the tests.
gc.set_threshold(10_000)
traceback.StackSummary.extract = staticmethod(stacks.extract)

# Unless a loop or None has been set, pytest-asyncio 1.2 (`make test-lowest`) creates an event loop
# that it never closes. The ResourceWarning would fail whichever test is running when the cycle
# collector frees that loop.
asyncio.set_event_loop(None)

INSTALLS: Final = {
    "gcc": "apt-get install gcc libc6-dev",
    "strace": "apt-get install strace",
    "ptrace": "run on Linux, and give a container the capability SYS_PTRACE",
    "curl": "apt-get install curl",
    "jq": "apt-get install jq",
    "pgrep": "apt-get install procps",
    "promtool": "apt-get install prometheus",
    "helm": "micromamba install -c conda-forge kubernetes-helm",
    "systemd-analyze": "apt-get install systemd",
    "kubernetes_validate": "pip install kubernetes-validate",
    "java": "apt-get install default-jre-headless",
    "javac": "apt-get install default-jdk-headless",
    "zookeeper.jar": "apt-get install libzookeeper-java",
    "curator-recipes.jar": "apt-get install libcurator-recipes-java",
    "zookeeper.h": "apt-get install libzookeeper-mt-dev",
    "go": "apt-get install golang-go",
    "go-zookeeper": "apt-get install golang-github-samuel-go-zookeeper-dev",
    "node": "apt-get install nodejs npm",
    "node-zookeeper-client": "make node-client",
    "openapi-generator": "apt-get install maven, then make api-generator",
    "kazoo": "pip install kazoo",
    "django": "pip install Django",
    "aiozk": "pip install aiozk",
    "playwright": "pip install playwright",
    "chromium": "apt-get install chromium-headless-shell",
    "haproxy": "apt-get install haproxy",
    "nginx": "apt-get install nginx-light",
    "uwsgi_python3": "apt-get install uwsgi-plugin-python3",
    "keepalived": "apt-get install keepalived",
    "dig": "apt-get install bind9-dnsutils",
    "ip": "apt-get install iproute2",
    "openssl": "apt-get install openssl",
    "krb5kdc": "apt-get install krb5-kdc krb5-admin-server krb5-user",
    "gssapi": "apt-get install libkrb5-dev gcc python3-dev, then pip install gssapi",
    "kerberos": "apt-get install libkrb5-dev gcc python3-dev, then pip install kerberos",
    "resource-agents": "apt-get install resource-agents",
}
"""Every tool a suite may need, and the command that installs it."""

NODE_MODULES: Final = Path(sys.prefix) / "node_modules"
"""Where ``make node-client`` installs: beside the environment's own packages."""

API_GENERATOR: Final = Path(sys.prefix) / "api-generator" / "openapi-generator-cli.jar"
"""The OpenAPI generator. The libraries that its Java client needs are in the same directory."""

CHROMIUM: Final = shutil.which("chromium-headless-shell") or shutil.which("chromium")
"""The browser's path. The headless shell is preferred: it opens a tab in a third of the CPU
time."""

_FILES: Final = {
    "zookeeper.jar": Path("/usr/share/java/zookeeper.jar"),
    "curator-recipes.jar": Path("/usr/share/java/curator-recipes.jar"),
    "krb5kdc": Path("/usr/sbin/krb5kdc"),
    "zookeeper.h": Path("/usr/include/zookeeper/zookeeper.h"),
    "go-zookeeper": Path("/usr/share/gocode/src/github.com/samuel/go-zookeeper"),
    "resource-agents": Path("/usr/lib/ocf/resource.d/heartbeat/Dummy"),
    "node-zookeeper-client": NODE_MODULES / "node-zookeeper-client",
    "openapi-generator": API_GENERATOR,
}
_PYTHON_PACKAGES: Final = frozenset(
    {"django", "gssapi", "kazoo", "kerberos", "aiozk", "kubernetes_validate", "playwright"}
)
"""The tools that are Python packages. Those in ``_FILES`` are found by their path."""

_PREFIX: Final = "needs "


@pytest.fixture
def socket_path():
    """A path for a Unix socket, for which ``tmp_path`` can be too long."""
    with tempfile.TemporaryDirectory() as directory:
        yield Path(directory, "coord.sock")


@pytest.fixture(autouse=True)
def _restore_client_log_level():
    """Restore the client's log level, because the jepsen-lite command silences that logger."""
    logger = logging.getLogger("coord_client")
    level = logger.level
    yield
    if logger.level != level:
        logger.setLevel(level)


def _is_required(tool: str) -> bool:
    wanted = os.environ.get("COORD_REQUIRE", "").replace(" ", "").split(",")
    return "all" in wanted or tool in wanted


def _is_there(tool: str) -> bool:
    if tool == "chromium":
        return CHROMIUM is not None
    if tool == "ptrace":
        return ptrace.can_trace()
    if tool in _PYTHON_PACKAGES:
        return importlib.util.find_spec(tool) is not None
    return _FILES[tool].exists() if tool in _FILES else shutil.which(tool) is not None


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Keep each ``xdist_group`` on one worker.

    pytest-xdist 3.8 appends the group to ``_nodeid``, which pytest 9.2 no longer reads. Every
    worker would then start the group's servers, browser and compilers for itself.
    """
    if not config.getoption("loadgroup", default=False):
        return
    for item in items:
        group = item.get_closest_marker("xdist_group")
        if group and hasattr(item, "id") and not item.nodeid.endswith(f"@{group.args[0]}"):
            item._id = item.id.parse(f"{item.nodeid}@{group.args[0]}")


class _ByGroupOrFile(LoadGroupScheduling):
    def _split_scope(self, nodeid):
        return super()._split_scope(nodeid).partition("::")[0]


def pytest_xdist_make_scheduler(config, log):
    """Keep each file without an ``xdist_group`` on one worker, so that its cluster starts once."""
    return _ByGroupOrFile(config, log) if config.getoption("dist") == "loadgroup" else None


def pytest_itemcollected(item):
    """Extend the timeout of exhaustive tests, some of which take three minutes under load."""
    if item.get_closest_marker("exhaustive") and not item.get_closest_marker("timeout"):
        item.add_marker(pytest.mark.timeout(600))


def pytest_report_header():
    """Explain the import errors of a plain ``pytest`` in the environment of ``make test``."""
    if importlib.util.find_spec("schemathesis") is None:
        return "Some slow tests need packages that are missing. `make check` installs them."
    return []


def pytest_collection() -> None:
    """Let Hypothesis create its random generator before ``gc.freeze`` is called.

    It checks with ``gc.get_referrers`` that something holds the new generator. That function skips
    frozen objects, which from Python 3.14 include the holder, so the first test would fail on a
    false warning.
    """
    given(st.none())(lambda _value: None)()


def pytest_collection_finish() -> None:
    """Exempt modules and test items from garbage collection, since they live until the end."""
    gc.freeze()


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Skip a test whose tool is missing, or fail it where the tool is required."""
    for marker in item.iter_markers("needs"):
        for tool in marker.args:
            assert tool in INSTALLS, f"tests/conftest.py does not know how to install {tool!r}"
            if _is_there(tool):
                continue
            reason = f"{_PREFIX}{tool}: {INSTALLS[tool]}"
            if _is_required(tool):
                pytest.fail(f"COORD_REQUIRE asks for {tool}, which is missing", pytrace=False)
            pytest.skip(reason)


def _skip_reason(report: pytest.TestReport | pytest.CollectReport) -> str:
    longrepr = report.longrepr
    reason = longrepr[2] if isinstance(longrepr, tuple) else str(longrepr)
    return reason.removeprefix("Skipped: ")


def pytest_unconfigure(config: pytest.Config) -> None:
    """Finally, print a line per skipped suite, with the number of tests and what they need."""
    reporter = config.pluginmanager.get_plugin("terminalreporter")
    if reporter is None or config.option.collectonly:
        return  # A worker of xdist reports to the process that has the terminal.
    counts = Counter(
        (report.nodeid.split("::")[0], _skip_reason(report))
        for report in reporter.stats.get("skipped", ())
    )
    if not counts:
        reporter.write_line("no suite was skipped")
        return
    reporter.section("suites skipped")
    width = max(len(suite) for suite, _ in counts)
    for (suite, reason), count in sorted(counts.items()):
        need, _, install = reason.removeprefix(_PREFIX).partition(": ")
        what = f"{need:<10} {install}" if reason.startswith(_PREFIX) else reason
        reporter.write_line(f"{suite:<{width}}  {count:>4}  {what}")
