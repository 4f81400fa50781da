"""Defaults under a cgroup's memory limit. The cgroups are plain directories."""

from __future__ import annotations

import pytest

from coord.config import describe, load, memory_limit
from coord.model.limits import MIB, REQUEST_BYTES_MAX

BASE = {"COORD_NODE_ID": "1", "COORD_NODE_DIR": "data", "COORD_CLUSTER_INITIAL": "1=127.0.0.1:2281"}
V1 = "memory.limit_in_bytes"
UNLIMITED_V1 = "9223372036854771712"


@pytest.mark.parametrize(
    ("cgroups", "files", "expected"),
    [
        ("0::/", {"memory.max": "1000"}, 1000),
        ("0::/a/b", {"a/b/memory.max": "1000", "a/memory.max": "max"}, 1000),
        ("0::/a/b", {"a/b/memory.max": "2000", "a/memory.max": "1000"}, 1000),
        ("0::/a:b", {"a:b/memory.max": "1000"}, 1000),
        ("0::/a", {"a/memory.max": "max", "b/memory.max": "1000"}, None),
        ("0::/../a", {"memory.max": "1000"}, None),
        ("4:memory:/a\n0::/", {f"memory/a/{V1}": "1000", f"memory/{V1}": UNLIMITED_V1}, 1000),
        ("4:cpu,memory:/docker/abc", {f"memory/{V1}": "1000"}, 1000),
        ("4:memory:/\n3:cpu:/a", {f"memory/{V1}": UNLIMITED_V1, f"memory/a/{V1}": "1"}, None),
        ("nonsense", {"memory.max": ""}, None),
    ],
)
def test_memory_limit_is_the_lowest_of_the_cgroup_and_its_ancestors(
    cgroups, files, expected, tmp_path
):
    """The cases cover cgroups v1 and v2, on a host and in a container."""
    contents = {f"sys/fs/cgroup/{name}": text for name, text in files.items()}
    for name, text in {"proc/self/cgroup": cgroups, **contents}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text + "\n")

    assert memory_limit(tmp_path) == expected


def test_a_system_without_cgroups_has_no_limit(tmp_path):
    """This is the case on macOS."""
    assert memory_limit(tmp_path) is None


@pytest.mark.parametrize("limit", [None, 64 * 1024 * MIB])
def test_a_large_or_absent_memory_limit_leaves_the_defaults_unchanged(limit):
    assert describe(load({}, BASE, None, limit)) == describe(load({}, BASE, None))


@pytest.mark.parametrize("limit", [768 * MIB, 1024 * MIB])
def test_default_buffer_limits_use_at_most_half_of_the_shipped_memory_limits(limit):
    config = load({}, BASE, None, limit)
    limits = config.limits

    assert limits.watch_bytes_max + limits.input_bytes_max + limits.output_bytes_max <= limit / 2
    assert "memory limit" in config.origins["limits.watch_bytes_max"]


@pytest.mark.parametrize("multi", ["4MiB", "64MiB", "200MiB"])
def test_the_largest_request_and_reply_fit_under_a_tiny_memory_limit(multi):
    environment = {**BASE, "COORD_LIMITS_MULTI_BYTES_MAX": multi}
    small, usual = load({}, environment, None, MIB), load({}, environment, None)

    changed = {key for key, value in small.plain.items() if value != usual.plain[key]}
    limits = {f"limits.{each}_bytes_max" for each in ("watch", "input", "output")}
    assert changed == {*limits, "storage.write_buffer_bytes"}
    assert small.limits.input_bytes_max > REQUEST_BYTES_MAX
    assert small.limits.output_bytes_max > max(REQUEST_BYTES_MAX, small.limits.multi_bytes_max)


def test_an_explicit_setting_is_not_reduced_by_the_memory_limit(tmp_path):
    """This holds for flags, variables and files, even if the value equals the usual default."""
    file = tmp_path / "coord.toml"
    file.write_text('limits.watch_bytes_max = "4GiB"')
    flags = {"limits.input_bytes_max": ("512MiB", "--set")}
    environment = {**BASE, "COORD_LIMITS_OUTPUT_BYTES_MAX": "256MiB"}

    assert load(flags, environment, file, 768 * MIB).limits == load({}, BASE, None).limits
