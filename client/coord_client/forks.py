"""Counts forks, so that a child process can reject clients created by its parent."""

from __future__ import annotations

import os


class _Forks:
    count = 0


def fork_count() -> int:
    """The number of forks since this module was imported."""
    return _Forks.count


def _forked() -> None:
    _Forks.count += 1


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forked)
