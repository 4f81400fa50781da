"""The README's commands work, in their order, with only the packages that ``make run`` installs."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tomllib
from importlib import metadata
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from coord.cli.dev.layout import HTTP_PORT_OFFSET
from tests.support.cluster.descendants import dev_port
from tests.support.cluster.processes import free_port
from tests.support.polling import wait_until
from tests.support.snippets import section, typed

pytestmark = [pytest.mark.integration, pytest.mark.needs("curl"), pytest.mark.timeout(300)]
ROOT = Path(__file__).parents[2]
README = ROOT / "README.md"
TESTED_ELSEWHERE = {
    "Embed the client",
    "Test a cluster under faults",
    "Run a cluster in containers",
}
"""Their commands install packages or need Docker."""


def installed_by_make_run(folder):
    """The distributions that the Makefile's command for pip would install."""
    recipe = subprocess.run(
        ["make", "--dry-run", "run", f"VENV={folder / 'venv'}"],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=True,
    ).stdout
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    own = {"": project["dependencies"], **project["optional-dependencies"]}
    found, todo = set(), [Requirement("coord" + re.search(r"-e '\.(\[.*\])'", recipe)[1])]
    while todo:
        wanted = todo.pop()
        name = canonicalize_name(wanted.name)
        for extra in {"", *wanted.extras}:
            if (name, extra) not in found:
                found.add((name, extra))
                needs = map(Requirement, own[extra] if name == "coord" else _requires(name))
                todo += [
                    it for it in needs if not it.marker or it.marker.evaluate({"extra": extra})
                ]
    return {name for name, _ in found}


def _requires(name):
    return metadata.requires(name) or ()


@pytest.fixture
def start(tmp_path):
    """Starts a command in a shell whose Python can import only the packages of ``make run``."""
    installed = installed_by_make_run(tmp_path)
    absent = [
        module
        for module, names in metadata.packages_distributions().items()
        if installed.isdisjoint(map(canonicalize_name, names))
    ]
    assert "pytest" in absent
    (tmp_path / "sitecustomize.py").write_text(
        f"import sys\nsys.modules |= dict.fromkeys({absent!r})\n", encoding="utf-8"
    )
    environment = {key: value for key, value in os.environ.items() if not key.startswith("COORD_")}
    environment |= {
        "PATH": os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]]),
        "PYTHONPATH": os.pathsep.join(map(str, (tmp_path, ROOT, ROOT / "client"))),
        "no_proxy": "*",
    }
    started = []

    def start(command, **variables):
        with (tmp_path / "output").open("ab") as output:
            started.append(
                subprocess.Popen(
                    ["/bin/sh", "-c", f"exec {command}"],
                    cwd=tmp_path,
                    env=environment | variables,
                    stdin=subprocess.DEVNULL,
                    stdout=output,
                    stderr=output,
                )
            )
        return started[-1]

    yield start
    for process in reversed(started):
        process.terminate()
        process.wait()


@pytest.mark.smoke
def test_the_commands_work_after_make_run(start, tmp_path):
    """A command may need an extra that ``make run`` omits, or revert to a time before the cluster
    was started.
    """
    port, web_port = dev_port(3), free_port()
    hosts = ",".join(f"127.0.0.1:{port + number}" for number in range(3))
    running = [start(f"coord dev --port {port}")]

    def text_of(name):
        return (tmp_path / name).read_text(encoding="utf-8") if (tmp_path / name).exists() else ""

    def wait_for(wanted, name="output"):
        wait_until(
            lambda: wanted in text_of(name) or any(it.poll() is not None for it in running),
            wanted,
            within_s=120,
        )
        assert wanted in text_of(name), text_of("output")

    wait_for("ready")
    for heading in re.findall(r"(?m)^## (.*)", README.read_text(encoding="utf-8")):
        for shown in () if heading in TESTED_ELSEWHERE else typed(section(README, heading)):
            command = shown.replace("2381", str(port + HTTP_PORT_OFFSET))
            command = re.sub(r"\b8080\b", str(web_port), command)
            # Without a terminal, nothing can be confirmed. A busy machine gets doctor's warnings.
            command = re.sub(r"^coord revert ", r"\g<0>--yes ", command)
            if command == "coord doctor":
                command += " --fail-on critical --skip file-system"
            process = start(command, COORD_HOSTS=hosts)
            if re.match(r"coord (register|render|top)\b", command):
                running.append(process)
            else:
                assert process.wait() == 0, text_of("output")

    wait_for(f"127.0.0.1:{web_port}", "haproxy.cfg")
    wait_for("reads/s")
    wait_for('"value": "hello"')
    wait_for("reverted /greeting")
