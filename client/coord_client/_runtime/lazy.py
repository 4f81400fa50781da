"""Lets a module import its exported names on first use (PEP 562), so that programs start quickly.

Such a module also imports the names under ``TYPE_CHECKING``, for type checkers and PyInstaller.
The client's own tasks and handlers must not trigger a lazy import, because it would block them.
"""

from __future__ import annotations

import contextlib
import functools
import importlib
import os
import threading
from collections.abc import Mapping, Sequence
from types import ModuleType
from typing import Final

_importing: Final = threading.RLock()
"""Held during a lazy import, and acquired before a fork. A child forked in the middle of an import
could wait for ever for that import to finish."""
_WAIT_S: Final = 5.0
"""The longest wait for ``_importing``. The limit prevents a deadlock if the import in progress
needs a lock that the waiting thread holds."""


def _acquire() -> None:
    _importing.acquire(timeout=_WAIT_S)


def _release() -> None:
    # The lock may not be held: _acquire can time out, and uWSGI can skip the before-fork hook.
    with contextlib.suppress(RuntimeError):
        _importing.release()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_acquire, after_in_parent=_release, after_in_child=_release)


@functools.cache
def module(name: str) -> ModuleType:
    """Import a module, delaying forks meanwhile. Once it is cached, calls do not wait."""
    try:
        _acquire()
        return importlib.import_module(name)
    finally:
        _release()


def load(owner: str, names: Mapping[str, Sequence[str]], name: str) -> object:
    """Import ``name`` for module ``owner``. ``names`` maps source modules to their exports.

    The value is not cached, because it may be a test's temporary replacement.
    """
    for source, provided in names.items():
        if name in provided:
            return getattr(module(source), name)
    raise AttributeError(f"module {owner!r} has no attribute {name!r}")
