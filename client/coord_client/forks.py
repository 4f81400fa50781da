"""Counts forks, so that a child process can reject clients created by its parent."""

from __future__ import annotations

import os

from coord.model.errors import MisuseError


class _Forks:
    count = 0


def fork_count() -> int:
    """The number of forks since this module was imported."""
    return _Forks.count


def check_not_forked(created_at: int) -> None:
    """Raise MisuseError unless ``created_at`` is still the :func:`fork_count`."""
    if created_at != _Forks.count:
        raise MisuseError(
            "this client was created before a fork and does not run in this process; "
            "create a new one, for example with coord_client.sync.per_process"
        )


def _forked() -> None:
    _Forks.count += 1


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forked)
