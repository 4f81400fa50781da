"""Client-side argument validation, so that a bad argument costs no round trip."""

from __future__ import annotations

import inspect
import math
from collections.abc import Iterable
from typing import TypeVar

from coord.model.acl import Acl
from coord.model.errors import BadArgumentsError, MisuseError, TooLargeError
from coord.model.limits import DATA_BYTES_MAX, TTL_MS_MAX
from coord.model.paths import check_path
from coord.model.znode import CreateMode
from coord_client._session.operations import NEVER_MS

T = TypeVar("T")


def checked_path(path: str, *, sequential: bool = False) -> str:
    """Validate and return ``path``. Raises BadArgumentsError."""
    if type(path) is not str:
        raise BadArgumentsError(f"path must be a str, not {type(path).__name__}")
    check_path(path, sequential=sequential)
    return path


def checked_data(data: bytes) -> bytes:
    """Return ``data`` as bytes. Raises BadArgumentsError or TooLargeError."""
    if not isinstance(data, bytes | bytearray | memoryview):
        raise BadArgumentsError(f"data must be bytes, not {type(data).__name__}")
    if len(data) > DATA_BYTES_MAX:
        raise TooLargeError(f"data of {len(data)} bytes exceeds the limit of {DATA_BYTES_MAX}")
    return bytes(data)


def checked_acl(acl: Iterable[Acl] | None) -> tuple[Acl, ...] | None:
    """Validate and copy an optional ACL. Raises BadArgumentsError."""
    if acl is None:
        return None
    try:
        entries = tuple(Acl(*entry) for entry in acl)
    except TypeError:
        entries = ()
    if not entries or not all(all(map(isinstance, entry, (int, str, str))) for entry in entries):
        raise BadArgumentsError("acl must be a non-empty list of Acl(perms, scheme, id)")
    return entries


def checked_seconds(name: str, value: object, low: float) -> float:
    """Return ``value`` if it is a number of at least ``low``, or raise BadArgumentsError."""
    if isinstance(value, int | float) and value >= low:
        return value
    raise BadArgumentsError(f"{name} must be a number of at least {low:g}, not {value!r}")


def check_async_client(client: object) -> None:
    """Raise MisuseError if ``client`` is the blocking client. A mock of the asyncio client passes.

    Without this check, blocking code could call a recipe's ``acquire()``, never await it, and hold
    no lock.
    """
    if hasattr(client, "__enter__") and not hasattr(client, "__aenter__"):
        raise MisuseError(
            "this class needs the asyncio client; with the blocking client, use its methods, "
            "such as client.lock(path) or client.tree_cache(path)"
        )


def check_callable(name: str, function: object) -> None:
    """Raise MisuseError unless ``function`` can be called."""
    if inspect.iscoroutine(function):
        function.close()  # Otherwise Python warns that it was never awaited.
        raise MisuseError(f"{name} must be a function, not a coroutine: pass it without calling it")
    if not callable(function):
        raise MisuseError(f"{name} must be a function, not {type(function).__name__}")


def check_function(
    name: str, function: object, *, is_awaited: bool = False, may_yield: bool = False
) -> None:
    """Raise MisuseError if inspection shows that ``function`` cannot be a one-argument callback.

    Without this check, the mistake might show up only later, in the log.
    ``is_awaited`` allows an async function. ``may_yield`` allows a generator.
    """
    check_callable(name, function)
    assert callable(function)
    for each in (function, type(function).__call__):
        if inspect.isasyncgenfunction(each) or (
            inspect.isgeneratorfunction(each) and not may_yield
        ):
            raise MisuseError(
                f"{name} cannot be a generator, which would not run: remove its yield"
            )
        if not is_awaited and inspect.iscoroutinefunction(each):
            raise MisuseError(
                f"{name} cannot be async here: it would not be awaited; use a plain function"
            )
    try:
        signature = inspect.signature(function, follow_wrapped=False)
    except (TypeError, ValueError):  # Some built-in functions have no signature.
        return
    try:
        signature.bind(None)
    except TypeError:
        raise MisuseError(f"{name} must take one argument") from None


def checked_result(name: str, result: T) -> T:
    """Return a callback's ``result``, or raise MisuseError if it is a coroutine. A lambda or
    decorator can hide an async function from ``check_function``."""
    if inspect.iscoroutine(result):
        result.close()
        raise MisuseError(
            f"{name} returned a coroutine, which is not awaited; use a plain function"
        )
    return result


def ttl_ms_of(mode: CreateMode, ttl_s: float | None) -> int:
    """Convert ``ttl_s`` to milliseconds, or 0 for non-TTL modes. Raises BadArgumentsError."""
    if not mode.has_ttl:
        if ttl_s is not None:
            raise BadArgumentsError(f"ttl_s cannot be used with mode {mode.name}")
        return 0
    exact_ms = (ttl_s or 0) * 1_000
    ttl_ms = round(exact_ms) if 0 < exact_ms < math.inf else 0  # Infinity and NaN cannot round.
    if not 0 < ttl_ms <= TTL_MS_MAX:
        raise BadArgumentsError(f"mode {mode.name} needs 0 < ttl_s ≤ {TTL_MS_MAX // 1_000}")
    return ttl_ms


def milliseconds(seconds: float) -> int:
    """Convert a timeout to milliseconds, rounding up."""
    if seconds < 0 or math.isnan(seconds):
        raise MisuseError(f"invalid timeout: {seconds} s")
    return NEVER_MS if math.isinf(seconds) else math.ceil(seconds * 1_000)


def wait_limit_s(timeout_s: float | None) -> float | None:
    """Return ``timeout_s``, or None if it sets no practical limit. Raises MisuseError."""
    return None if timeout_s is None or milliseconds(timeout_s) >= NEVER_MS else timeout_s
