"""Every Python block of the README and the guides runs, and prints what the page shows.

A block is a complete program or test file, and gets an empty cluster. A ``text`` block directly
after it is its output.

A block that begins with a file name, such as ``# service.py``, belongs to its page's walkthrough
instead. A walkthrough is followed from top to bottom on one cluster: each file is saved, each
command of a ``console`` block is started as if in a new terminal, and a ``text`` block is further
output of the running commands. Saving a file first stops those commands.

In shown output, "…" stands for any text.
"""

from __future__ import annotations

import os
import re
import shlex
import signal
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

from coord.model.acl import ADMIN, READ
from coord.model.limits import PATH_BYTES_MAX
from coord_client import OPEN, Acl, connect
from tests.support.cluster.processes import free_port
from tests.support.polling import until

pytestmark = pytest.mark.integration
ROOT = Path(__file__).parents[2]
PAGES = [ROOT / "README.md", ROOT / "docs/index.md", *sorted(ROOT.glob("docs/guide/*.md"))]
# uWSGI embeds its own Python, which does not find the environment's packages.
IMPORT_PATH = [str(ROOT), str(ROOT / "client"), sysconfig.get_path("purelib")]
BLOCK = re.compile(r"^```(\w*)\n(.*?)^```\n(?:\n```text\n(.*?)^```)?", re.MULTILINE | re.DOTALL)
FILE_NAME = re.compile(r"# ([\w/.]+\.(?:py|ini))\n")
HOSTS = re.compile(r"127\.0\.0\.1:2181(,[\d.:]+)*")
ENDLESS = re.compile(r"while True|run_forever|Event\(\)\.wait|async for|\.changes\(\)")


def examples():
    """The Python blocks without a file name, each with its output."""
    for page in PAGES:
        text = page.read_text(encoding="utf-8")
        for block in BLOCK.finditer(text):
            if block[1] == "python" and not FILE_NAME.match(block[2]):
                line = text.count("\n", 0, block.start()) + 1
                yield pytest.param(block[2], block[3] or "", id=f"{page.name}:{line}")


def walkthroughs():
    """The blocks of each page that has named files."""
    for page in PAGES:
        text = page.read_text(encoding="utf-8")
        if FILE_NAME.search(text):
            marks = [pytest.mark.needs("uwsgi_python3", "curl")] if "$ uwsgi" in text else []
            if page.name == "first-service.md":
                marks.append(pytest.mark.smoke)
            yield pytest.param(BLOCK.findall(text), id=page.name, marks=marks)


def matches(shown, line):
    """Whether ``line`` is the one that the page shows."""
    return re.fullmatch(".*".join(map(re.escape, shown.split("…"))), line) is not None


class Reader:
    """Saves files and runs commands as a reader would, but with the test's addresses."""

    def __init__(self, cluster, folder):
        self.cluster, self.folder = cluster, folder
        self.http_port = free_port()
        self.running = []

    def save(self, name, source):
        """Write a file of the page."""
        (self.folder / name).write_text(self.localize(source), encoding="utf-8")

    def localize(self, text):
        """Replace the addresses of the cluster and of the web server."""
        return HOSTS.sub(self.cluster.hosts, re.sub(r"\b8000\b", str(self.http_port), text))

    def start(self, command):
        """Start a command in a terminal of its own."""
        self.forget_output()
        environment = {
            **os.environ,
            "PATH": os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]]),
            "PYTHONPATH": os.pathsep.join(IMPORT_PATH),
            # Unbuffered lines of a server's workers could be mixed up.
            "PYTHONUNBUFFERED": "1" if command.startswith("python") else "",
            "PYTEST_ADDOPTS": "",
            "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",  # The others take seconds to import.
            "PYTEST_PLUGINS": "coord.testing.plugin,pytest_asyncio.plugin",
            "COORD_HOSTS": self.cluster.hosts,
            "HOME": str(self.folder),
            "UWSGI_PLUGINS": "python3",  # Debian's uWSGI has no built-in Python.
            "no_proxy": "*",
        }
        arguments = shlex.split(self.localize(command))
        if arguments[0] == "pytest":  # Under Wine, the test tools are installed without commands.
            arguments[:1] = sys.executable, "-m", "pytest"
        with (self.folder / f"{len(self.running)}.log").open("ab") as log:
            process = subprocess.Popen(
                arguments,
                cwd=self.folder,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self.running.append(process)
        return process

    def printed(self):
        """What all commands have printed since the last one was started."""
        return "\n".join(log.read_text(encoding="utf-8") for log in self.folder.glob("*.log"))

    def output(self):
        """Like ``printed``, but a traceback fails the test."""
        text = self.printed()
        assert "Traceback" not in text, text
        return text

    def forget_output(self):
        """Make sure that the next step is not satisfied by an earlier one's output."""
        self.output()
        for log in self.folder.glob("*.log"):
            log.write_text("")

    def has_printed(self, shown):
        """Whether each shown line has appeared. Concurrent tasks print in any order."""
        lines = self.output().splitlines()
        for wanted in shown.splitlines():
            found = next((line for line in lines if matches(wanted, line)), None)
            if found is None:
                return False
            lines.remove(found)
        return True

    async def wait_printed(self, shown):
        """Wait for the shown lines, or until nothing is left that could print them."""

        def is_settled():
            return all(it.poll() is not None for it in self.running) or self.has_printed(shown)

        await until(is_settled, self.output)
        assert self.has_printed(shown), self.output()

    async def wait_success(self, process):
        """Wait for a command that ends by itself."""
        await until(lambda: process.poll() is not None, self.output)
        assert process.returncode == 0, self.output()

    async def enter(self, command, shown):
        """Follow one command of a console block."""
        if sys.platform == "win32" and command.startswith(("pkill", "coord cron")):
            pytest.skip(f"the walkthrough passed up to `{command}`, which needs POSIX")
        if command.startswith("pkill"):  # The real one could hit processes of other tests.
            pattern = shlex.split(command)[-1]
            (target,) = [it for it in self.running if pattern in shlex.join(it.args)]
            self.forget_output()
            target.terminate()
            await until(lambda: target.poll() is not None, self.output)
            assert target.returncode == 143, self.output()
        elif command.startswith("curl"):
            await self.request(command, shown.strip())
        else:
            process = self.start(command)
            if re.match(r"coord(?! elect .*--again)|django-admin|pytest", command):
                await self.wait_success(process)
            await self.wait_printed(shown)

    async def request(self, command, shown):
        """Repeat a request, because a new server may not be listening or connected yet."""

        def is_answered():
            if self.running[-1].poll() is None:
                return False
            if not (is_shown := shown in self.output()):
                self.start(command)
            return is_shown

        self.start(command)
        await until(is_answered, self.output)

    async def stop(self):
        """Send SIGTERM. Every program must close its session, so that its locks pass on at once."""
        for process in self.running:
            process.terminate()
        await until(lambda: all(it.poll() is not None for it in self.running), self.output)
        self.running.clear()
        if sys.platform == "win32":  # There, terminate() kills the program.
            self.cluster.expire_all()
        assert not self.cluster.sessions(), self.output()


@pytest.fixture
def reader(coord_cluster, tmp_path):
    """A reader with an empty cluster and an empty directory."""
    reader = Reader(coord_cluster, tmp_path)
    yield reader
    for process in reader.running:
        if process.poll() is None:
            if sys.platform == "win32":
                process.kill()
            else:
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()


@pytest.mark.parametrize(("source", "shown"), list(examples()))
async def test_each_example_runs_alone_and_prints_the_shown_lines_in_order(reader, source, shown):
    reader.save("example.py", source)
    process = reader.start("pytest example.py" if "def test_" in source else "python example.py")
    if ENDLESS.search(source):
        assert shown, "the page must show the output of a program that does not end"
        await reader.wait_printed(shown)
    else:
        await reader.wait_success(process)
    await reader.stop()
    lines = iter(reader.output().splitlines())
    for wanted in shown.splitlines():
        assert any(matches(wanted, line) for line in lines), reader.output()


@pytest.mark.parametrize("blocks", list(walkthroughs()))
async def test_each_step_of_a_walkthrough_has_the_shown_result(reader, blocks):
    for language, text, _ in blocks:
        if name := FILE_NAME.match(text):
            await reader.stop()
            reader.save(name[1], text)
        elif language == "console":
            command, _, shown = text.removeprefix("$ ").partition("\n")
            await reader.enter(command, shown)
        elif language == "text":
            await reader.wait_printed(text)
    await reader.stop()


def blocks_of(page):
    """The texts of a guide's blocks."""
    return [it[2] for it in BLOCK.finditer((ROOT / "docs/guide" / page).read_text("utf-8"))]


@pytest.mark.skipif(sys.platform == "win32", reason="the servers need POSIX")
@pytest.mark.parametrize(
    ("page", "server", "path", "shown"),
    [
        ("frameworks.md", "gunicorn", "/leader", "leading"),
        ("schedules.md", "uvicorn", "/cron/carts", "expiring carts"),
        ("schedules.md", "gunicorn", "/cron/reminders", "sending reminders"),
    ],
)
async def test_background_work_of_a_server_logs_a_refusal_and_starts_after_the_repair(
    reader, page, server, path, shown
):
    for text in blocks_of(page):
        if (name := FILE_NAME.match(text)) and "/" not in name[1]:
            reader.save(name[1], text)
    (command,) = [it[2:].splitlines()[0] for it in blocks_of(page) if it.startswith(f"$ {server}")]
    async with connect(reader.cluster.hosts) as operator:
        await operator.create(path, make_parents=True)
        await operator.set_acl(path, [Acl(READ | ADMIN, "world", "anyone")])
        process = reader.start(command)
        await until(lambda: "NoAuthError" in reader.printed(), reader.printed)
        await operator.set_acl(path, OPEN)
    await until(lambda: shown in reader.printed().splitlines(), reader.printed)
    process.terminate()
    await until(lambda: process.poll() is not None, reader.printed)
    assert not reader.cluster.sessions()


async def test_the_partitioner_outlasts_lists_that_it_refuses(reader):
    """The first list is refused at the start, and the second while the worker runs."""
    (source,) = [it for it in blocks_of("work.md") if "set_partitions" in it]
    reader.save("example.py", source)
    too_long = "/feeds/" + "n" * (PATH_BYTES_MAX - len("/feeds/"))
    async with connect(reader.cluster.hosts) as operator:
        await operator.create("/feeds")
        await operator.create(too_long)
        reader.start("python example.py")
        await reader.wait_printed("…keeping the old partitions…")
        await operator.delete(too_long)
        await reader.wait_printed("consuming eu")
        reader.forget_output()
        await operator.create(too_long)
        await reader.wait_printed("…keeping the old partitions…")
        await operator.delete(too_long)
        await operator.create("/feeds/asia")
        await reader.wait_printed("consuming asia")
    await reader.stop()
