"""The checks of deploy/release.sh before it publishes. Stubs for docker, helm and gh log
uploads.
"""

from __future__ import annotations

import hashlib
import json
import os
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml

pytestmark = pytest.mark.needs("jq")

ROOT = Path(__file__).parents[2]
IMAGE = "registry.example/team/coord:1.2.3"
PLAIN = "coord-1.2.3-py3-none-any.whl"
ARM = "coord-1.2.3-cp312-cp312-manylinux2014_aarch64.manylinux_2_17_aarch64.whl"
X86 = "coord-1.2.3-cp312-cp312-manylinux_2_31_x86_64.whl"
CHART = "coord-1.2.3.tgz"
TESTED = {
    "plain-wheel": [PLAIN],
    "compiled-wheel.cpython-312-aarch64-linux-gnu": [ARM],
    "compiled-wheel.cpython-312-x86_64-linux-gnu": [X86],
    "image.amd64": ["image.amd64.tar"],
    "image.arm64": ["image.arm64.tar"],
    "chart": [CHART, "image.amd64.tar"],
}
STAND_IN = """#!/usr/bin/env bash
call="${0##*/} $*"
case $call in
  "${BROKEN:-nothing}"*) echo "service unavailable" >&2; exit 1 ;;
  "docker load"*) cp "${!#}" "$HOME/${LOADED##*:}"; echo "Loaded image: $LOADED" ;;
  "docker tag"*) cp "$HOME/${2##*:}" "$HOME/${3##*:}" ;;
  "docker push"*) echo "$call from $(cat "$HOME/${2##*:}")" >>"$HOME/uploads" ;;
  "gh api"*/commits/*) echo "${TAGGED:-$(git rev-parse HEAD)}" ;;
  "gh api"*/releases*) jq --raw-output "${!#}" <<<"${RELEASES:-[]}" ;;
  *) echo "$call" >>"$HOME/uploads" ;;
esac
"""


class Checkout:
    """A repository at version 1.2.3 whose artifacts have all passed their tests."""

    def __init__(self, root):
        self.root, self.built = root, root / "build/release"
        self.environment = {
            "PATH": f"{root / 'bin'}:{os.environ['PATH']}",
            "HOME": str(root),
            "LOADED": IMAGE,
            "REGISTRY": "registry.example",
            "GITHUB_REPOSITORY": "Team/Coord",
            "GITHUB_SERVER_URL": "https://git.example",
        }
        for tool in ("docker", "helm", "gh"):
            self._write(f"bin/{tool}", STAND_IN).chmod(0o755)
        self._write(".gitconfig", "[user]\nname = test\nemail = test@example.com\n")
        self._git("init")
        commit = self.commit()
        shutil.copy(ROOT / "deploy/release.sh", root / "deploy")
        for step, files in TESTED.items():
            self._write(self.built / files[0], files[0])
            sums = "".join(f"{hashlib.sha256(it.encode()).hexdigest()}  {it}\n" for it in files)
            self._write(self.built / f"{step}.tested", commit + sums)

    def commit(self, package="1.2.3", chart="1.2.3", section="1.2.3"):
        """Commit these versions, and return a line with the commit's id."""
        self._git(
            "add",
            self._write("coord/__init__.py", f'__version__ = "{package}"\n'),
            self._write("deploy/helm/coord/Chart.yaml", f"name: coord\nversion: {chart}\n"),
            self._write("CHANGELOG.md", f"## {section}\n\n## 0.4.0\n"),
        )
        self._git("commit", "--allow-empty", "--message", "release")
        return self._git("rev-parse", "HEAD")

    def publish(self, tag="v1.2.3", **variables):
        """The finished process, and the commands that uploaded something."""
        log = self._write("uploads", "")
        return self.run("publish", tag, **variables), log.read_text().splitlines()

    def run(self, *words, **variables):
        return subprocess.run(
            [self.root / "deploy/release.sh", *words],
            env=self.environment | variables,
            capture_output=True,
            text=True,
            check=False,
        )

    def refusal(self, *tag, **variables):
        """The message of an attempt that must fail before it uploads anything."""
        done, uploads = self.publish(*tag, **variables)
        assert (done.returncode, uploads) == (1, [])
        return done.stderr

    def _git(self, *words):
        command = ["git", "-C", self.root, *words]
        return subprocess.check_output(command, env=self.environment, text=True)

    def _write(self, name, text):
        file = self.root / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
        return file


@pytest.fixture
def checkout(tmp_path):
    """A release that is ready to be published."""
    return Checkout(tmp_path)


def listing(tag="v1.2.3", *, draft=False, assets=("SHA256SUMS",)):
    """GitHub's list of releases, with one entry."""
    files = [{"name": it} for it in assets]
    return json.dumps([{"tag_name": tag, "draft": draft, "assets": files}])


@pytest.mark.parametrize("releases", ["[]", listing("v0.4.0"), listing(draft=True)])
def test_only_the_tested_files_are_published(checkout, releases):
    """Neither another release nor the draft of an interrupted run prevents publishing."""
    (checkout.built / "coord-1.2.3-untested.whl").touch()
    done, (*images, index, chart, release) = checkout.publish(RELEASES=releases)
    assert done.returncode == 0, done.stderr
    assert images == [f"docker push {IMAGE}-{it} from image.{it}.tar" for it in ("amd64", "arm64")]
    assert index == f"docker buildx imagetools create --tag {IMAGE} {IMAGE}-amd64 {IMAGE}-arm64"
    assert chart == f"helm push {CHART} oci://registry.example/team/coord/charts"
    assert release.startswith(f"gh release create v1.2.3 {PLAIN} {ARM} {X86} {CHART} SHA256SUMS --")


@pytest.mark.parametrize(
    ("tag", "versions", "reason"),
    [
        ("v0.4.0", {}, "__init__.py has the version 1.2.3"),
        ("v1.2.3.dev0", {"package": "1.2.3.dev0"}, "has the form"),
        ("v1.2.3", {"package": "1.2.3.dev0"}, "__init__.py has the version 1.2.3.dev0"),
        ("v1.2.3", {"chart": "1.2.3-dev0"}, "Chart.yaml has the version 1.2.3-dev0"),
        ("v1.2.3", {"section": "Unreleased"}, "has no section"),
        ("v1.2.3", {}, "from another commit"),
    ],
)
def test_the_tag_the_commit_and_the_files_must_agree(checkout, tag, versions, reason):
    """The message names the one that differs."""
    checkout.commit(**versions)
    assert reason in checkout.refusal(tag)


@pytest.mark.parametrize("step", TESTED)
def test_one_changed_or_untested_file_prevents_all_uploads(checkout, step):
    (checkout.built / TESTED[step][0]).write_text("rebuilt")
    assert "has changed" in checkout.refusal()
    (checkout.built / f"{step}.tested").unlink()
    assert "has not passed" in checkout.refusal()


@pytest.mark.parametrize(
    ("variables", "reason"),
    [
        ({"TAGGED": "f" * 40}, "is the commit fff"),
        ({"REGISTRY": "other.example"}, "image.amd64.tar is not other.example"),
        ({"RELEASES": listing(assets=())}, "exists without its files"),
        ({"BROKEN": "gh api --paginate"}, "service unavailable"),
    ],
)
def test_an_unexpected_tag_registry_or_github_release_prevents_all_uploads(
    checkout, variables, reason
):
    """In particular, a failed lookup does not count as a missing release."""
    assert reason in checkout.refusal(**variables)


def test_a_rerun_finishes_a_release_and_then_changes_nothing(checkout):
    """The GitHub release marks the end, so it must not appear after a failed push."""
    done, uploads = checkout.publish(BROKEN="helm push")
    assert (done.returncode, [it.split()[0] for it in uploads]) == (1, ["docker"] * 3)
    done, uploads = checkout.publish()
    assert (done.returncode, len(uploads)) == (0, 5)
    done, uploads = checkout.publish(RELEASES=listing())
    assert (done.returncode, uploads) == (0, [])


@pytest.mark.parametrize(
    ("published", "drafts", "newest"),
    [
        ([], [], "v1.2.3"),
        (["v1.2.3", "v0.9.0"], [], "v1.2.3"),
        (["v1.2.3", "v1.10.0", "v1.9.0"], [], "v1.10.0"),
        (["v1.2.3", "v2.0.0-rc1", "weekly"], ["v2.0.0"], "v1.2.3"),
    ],
)
def test_newest_prints_the_highest_released_version(checkout, published, drafts, newest):
    """A patch of an older version is the latest release by date, but must not replace the
    website.
    """
    releases = [{"tag_name": it, "draft": it in drafts} for it in published + drafts]
    done = checkout.run("newest", "v1.2.3", RELEASES=json.dumps(releases))
    assert (done.returncode, done.stdout) == (0, f"{newest}\n"), done.stderr


def test_a_failed_lookup_does_not_make_a_release_the_newest(checkout):
    done = checkout.run("newest", "v1.2.3", BROKEN="gh api")
    assert (done.returncode, done.stdout) == (1, "")


def test_the_publishing_jobs_depend_on_all_others_and_run_only_on_a_push():
    """A new test job that they did not wait for could fail after the release is out."""
    workflow = yaml.safe_load((ROOT / ".github/workflows/release.yml").read_text())
    jobs = workflow["jobs"]

    def with_needed(name):
        needs = jobs[name].get("needs", [])
        return {name}.union(*map(with_needed, [needs] if isinstance(needs, str) else needs))

    assert set(workflow["permissions"].values()) == {"read"}
    assert [name for name, job in jobs.items() if "permissions" in job] == ["publish", "pages"]
    assert with_needed("publish") == set(jobs) - {"pages"}
    assert with_needed("pages") == set(jobs)
    conditions = {name: job["if"] for name, job in jobs.items() if "if" in job}
    assert conditions == dict.fromkeys(["publish", "pages"], "github.event_name == 'push'")


def test_a_rerun_deploys_the_site_of_the_attempt_that_built_it():
    """deploy-pages fails if it finds no artifact of the name, or two."""
    jobs = yaml.safe_load((ROOT / ".github/workflows/release.yml").read_text())["jobs"]
    upload, deploy = jobs["site"]["steps"][-1], jobs["pages"]["steps"][-1]

    assert "github.run_attempt" in upload["with"]["name"]
    assert jobs["site"]["outputs"]["artifact"] == upload["with"]["name"]
    assert deploy["with"]["artifact_name"] == "${{ needs.site.outputs.artifact }}"


def test_each_architecture_builds_wheels_and_an_image_under_its_own_name():
    """An artifact overwrites another of the same name."""
    jobs = yaml.safe_load((ROOT / ".github/workflows/release.yml").read_text())["jobs"]
    for job in (jobs["wheels"], jobs["images"]):
        matrix = job["strategy"]["matrix"]
        assert job["runs-on"] == "${{ matrix.runner }}"
        assert {it.endswith("-arm") for it in matrix["runner"]} == {False, True}
        (name,) = (it["with"]["name"] for it in job["steps"] if "upload" in it.get("uses", ""))
        assert all(f"matrix.{key}" in name for key in matrix.keys() - {"include"})


@pytest.mark.parametrize(
    ("machine", "wheel"),
    [("x86_64", X86), ("aarch64", ARM), ("x86_64", X86.replace("manylinux_2_31", "linux"))],
)
def test_the_image_takes_the_wheel_for_its_python_and_processor(tmp_path, machine, wheel):
    """Without --platform, pip refuses to look for the wheel's dependencies."""
    script = shutil.copytree(ROOT / "deploy", tmp_path / "deploy") / "wheels.sh"
    other = X86 if wheel == ARM else ARM
    for name in (wheel, wheel.replace("cp312", "cp313"), other, PLAIN):
        (tmp_path / name).touch()
    for tool, line in (("docker", f"3.12 {machine} glibc 2.36"), ("python", '"$@"')):
        (tmp_path / tool).write_text(f"#!/bin/sh\necho {line}\n")
        (tmp_path / tool).chmod(0o755)
    environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "COORD_PREBUILT": str(tmp_path)}

    pip = subprocess.check_output([script, "base", "python"], env=environment, text=True)

    assert [it.name for it in (tmp_path / "build/wheels").iterdir()] == [wheel]
    assert any(f"--platform {it} " in pip for it in Path(wheel).stem.split("-")[-1].split("."))
