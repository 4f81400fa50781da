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


LAST_RELEASE = releases()[-1]
ALL = tuple(each.name for each in releases())
OLDEST, NEWEST = ALL[0], ALL[-1]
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


def parameter(release, *values, is_sampled=True):
    """A value for the argument ``release``, and for further arguments."""
    marks = [] if is_sampled else [pytest.mark.exhaustive]
    return pytest.param(release, *values, id="-".join([release.name, *values]), marks=marks)


def for_releases(condition, sample=ALL):
    """A mark that runs a test only for the releases that meet ``condition``. CI runs it for those
    named in ``sample``, and ``make test-all`` for the others too."""
    chosen = [each for each in releases() if condition(each)]
    assert any(each.name in sample for each in chosen)
    parameters = [parameter(each, is_sampled=each.name in sample) for each in chosen]
    return pytest.mark.parametrize("release", parameters)


def for_releases_with(file, sample=ALL):
    """Like ``for_releases``, for the releases that have recorded ``file``."""
    return for_releases(lambda release: (release.directory / file).exists(), sample)


def for_cases(argument, samples):
    """A mark that runs a test for every release, with each key of ``samples`` as ``argument``.
    The key's value names the releases for which CI runs that case."""
    assert all(names and set(names) <= set(ALL) for names in samples.values())
    parameters = [
        parameter(each, case, is_sampled=each.name in names)
        for each in releases()
        for case, names in samples.items()
    ]
    return pytest.mark.parametrize(("release", argument), parameters)
