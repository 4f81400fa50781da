"""Path rules, as ZooKeeper has them."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coord.model import paths
from coord.model.errors import BadArgumentsError
from coord.model.limits import NAME_BYTES_MAX, PATH_BYTES_MAX
from coord.model.paths import check_path, join, name_of, parent_of, sequence_suffix

NAMES = st.text(
    st.characters(codec="utf-8", exclude_categories=["C"]), min_size=1, max_size=12
).filter(lambda name: "/" not in name and name not in {".", ".."} and not _is_forbidden(name))


def _is_forbidden(name: str) -> bool:
    return any(
        "\x7f" <= char <= "\x9f" or "\ud800" <= char <= "\uf8ff" or "\ufff0" <= char <= "\uffff"
        for char in name
    )


@pytest.mark.parametrize(
    ("path", "reason"),
    [
        ("", "start with /"),
        ("a", "start with /"),
        ("/a/", "end with /"),
        ("//", "end with /"),
        ("/a//b", "empty segment"),
        ("/a/./b", "relative"),
        ("/..", "relative"),
        ("/a\x00", "character"),
        ("/a\x1f", "character"),
        ("/a\x85", "character"),
        ("/a\ue000", "character"),
        ("/a\ufffe", "character"),
        ("/" + "n" * (NAME_BYTES_MAX + 1), "longer than"),
        ("/" + "é" * (NAME_BYTES_MAX // 2 + 1), "longer than"),
        ("/" + "/".join(["n" * 400] * (PATH_BYTES_MAX // 400 + 1)), "longer than"),
    ],
)
def test_the_error_for_an_invalid_path_states_the_violated_rule(path: str, reason: str) -> None:
    with pytest.raises(BadArgumentsError, match=reason):
        check_path(path)


@pytest.mark.parametrize("path", ["/", "/a", "/a/b", "/...", "/.a", "/a..", "/ü/名"])
def test_a_valid_path_passes_before_and_after_it_is_cached(path: str) -> None:
    check_path(path)
    check_path(path)


def test_long_paths_are_not_cached() -> None:
    """Any client can send them, and each may take 16 KiB."""
    long = "/" + "/".join(["long"] * 500)
    check_path("/short")
    check_path(long)
    assert "/short" in paths._valid_cache
    assert long not in paths._valid_cache


def test_a_trailing_slash_is_valid_only_for_a_sequential_create() -> None:
    """The sequence suffix then forms the last segment."""
    check_path("/queue/", sequential=True)

    with pytest.raises(BadArgumentsError):
        check_path("/queue/")


@pytest.mark.slow
@given(st.lists(NAMES, min_size=1, max_size=5))
def test_parent_and_name_undo_join(names: list[str]) -> None:
    path = "/"
    for name in names:
        child = join(path, name)
        assert parent_of(child) == path
        assert name_of(child) == name
        path = child
    check_path(path)


def test_the_root_is_its_own_parent_and_has_an_empty_name() -> None:
    assert (parent_of("/"), name_of("/")) == ("/", "")


@pytest.mark.parametrize(
    ("counter", "suffix"),
    [(0, "0000000000"), (42, "0000000042"), (2**31 - 1, "2147483647"), (-5, "-000000005")],
)
def test_sequence_suffixes_have_ten_digits(counter: int, suffix: str) -> None:
    """ZooKeeper's %010d, sign included on overflow."""
    assert sequence_suffix(counter) == suffix
