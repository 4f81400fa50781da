"""The pinned releases: their recorded files, and their source code from git history."""

from __future__ import annotations

import gzip
import json
import os
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]
COMPAT = ROOT / "tests/system/compat"
PINNED = COMPAT / "pinned"
SOURCE_DIRECTORIES = ("coord", "client", "jepsen-lite", "examples", "deploy")


class MissingCommitError(Exception):
    """The checkout has no git history, or the history lacks the release."""


@dataclass(frozen=True)
class Source:
    """A source tree that child processes import instead of the installed packages."""

    root: Path

    @property
    def environment(self):
        paths = (self.root, self.root / "client", self.root / "jepsen-lite")
        return {"PYTHONPATH": os.pathsep.join(map(str, paths)), "PYTHONSAFEPATH": "1"}

    @property
    def process_environment(self):
        """This process's environment without its coord settings, importing this tree."""
        inherited = {k: v for k, v in os.environ.items() if not k.startswith("COORD_")}
        return inherited | self.environment

    def run(self, *arguments, environment=None, cwd=None):
        return subprocess.run(
            [sys.executable, *map(str, arguments)],
            env=self.process_environment | (environment or {}),
            cwd=cwd,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )

    def output(self, *arguments, **options):
        done = self.run(*arguments, **options)
        assert done.returncode == 0, done.stderr
        return done.stdout


CURRENT = Source(ROOT)


def check_out(commit, directory):
    """Extract the source of a commit into an existing directory."""
    command = ["git", "-C", ROOT, "archive", commit, *SOURCE_DIRECTORIES]
    try:
        archive = subprocess.run(command, capture_output=True, check=True).stdout
    except (FileNotFoundError, subprocess.CalledProcessError) as error:
        raise MissingCommitError(commit) from error
    subprocess.run(["tar", "-xC", directory], input=archive, check=True)
    source = Source(directory)
    # If the installed packages took precedence, the tests would compare them with themselves.
    script = "import coord, coord_client; print(coord.__file__); print(coord_client.__file__)"
    for imported in source.output("-c", script).splitlines():
        assert Path(imported).is_relative_to(directory), imported
    return source


@dataclass(frozen=True)
class Release:
    """One directory under ``pinned/``."""

    directory: Path

    @property
    def commit(self):
        return (self.directory / "commit").read_text().strip()

    @property
    def name(self):
        return self.directory.name

    @property
    def feature_level(self):
        recorded = self.directory / "feature-level"
        return int(recorded.read_text()) if recorded.exists() else 1

    def read(self, name):
        data = (self.directory / name).read_bytes()
        return json.loads(gzip.decompress(data) if name.endswith(".gz") else data)

    def decompress(self, name, file):
        file.write_bytes(gzip.decompress((self.directory / name).read_bytes()))

    def unpack(self, name, directory):
        directory.mkdir(exist_ok=True)
        subprocess.run(["tar", "-xzf", self.directory / name, "-C", directory], check=True)
        return directory


FIRST_RELEASE = Release(PINNED / "0.1.0")


def releases():
    """Every pinned release, oldest first."""
    found = [Release(path.parent) for path in PINNED.glob("*/commit")]
    assert found, f"no release is pinned in {PINNED}"
    return sorted(found, key=lambda each: [int(part) for part in each.name.split(".")])


_sources = {}


def source_of(name, tmp_path_factory):
    """The code of a release, extracted once. A missing commit is treated like a missing tool."""
    commit = Release(PINNED / name).commit
    try:
        if name not in _sources:
            _sources[name] = check_out(commit, tmp_path_factory.mktemp("release"))
        return _sources[name]
    except MissingCommitError:
        reason = f"needs commit {commit[:7]}: use a git clone; git fetch --unshallow"
    if {"all", "git"} & set(os.environ.get("COORD_REQUIRE", "").replace(" ", "").split(",")):
        pytest.fail(reason, pytrace=False)
    pytest.skip(reason)


def parameter(release, *marks):
    """A value for the ``release`` fixture. One worker runs a release's tests, so that its source is
    extracted and compiled to bytecode once."""
    group = pytest.mark.xdist_group(f"compat-{release.name}")
    return pytest.param(release, id=release.name, marks=[group, *marks])


def for_releases(condition):
    """A mark that runs a test only for the releases that meet ``condition``."""
    chosen = [each for each in releases() if condition(each)]
    assert chosen
    return pytest.mark.parametrize("release", [parameter(each) for each in chosen], indirect=True)


def for_upgrades(condition=lambda _release: True):
    """Like ``for_releases``, but CI runs the test only for the oldest and the newest release that
    meet ``condition``. ``make test-releases`` runs it for the others."""
    chosen = [each for each in releases() if condition(each)]
    assert chosen
    marks = dict.fromkeys(chosen[1:-1], (pytest.mark.exhaustive,))
    parameters = [parameter(each, *marks.get(each, ())) for each in chosen]
    return pytest.mark.parametrize("release", parameters, indirect=True)
