"""Context manager helpers: time limits, and the handling of a missing ``async`` or ``await``."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import inspect
import sys
from collections.abc import AsyncIterator, Callable, Coroutine, Generator
from types import CoroutineType
from typing import TYPE_CHECKING, Any, Final, NoReturn, ParamSpec, TypeVar, cast

from coord.model.errors import MisuseError, OperationTimeoutError

F = TypeVar("F", bound=Callable[..., Coroutine[Any, Any, Any]])
P = ParamSpec("P")
T_co = TypeVar("T_co", covariant=True)


def refused(advice: str) -> property:
    """Return a property that replaces a method like ``__enter__`` and fails with ``advice``.

    The error is an AttributeError, so ``hasattr`` reports the method as missing. From Python
    3.14, ``with`` reports a missing exit method first, hiding ``advice``.
    """

    def refuse(self: object) -> NoReturn:
        raise AttributeError(f"{type(self).__name__} {advice}")

    return property(refuse)


_NEEDS_ASYNC: Final = "needs `async with`; without asyncio, use coord_client.sync"
ASYNC_ONLY: Final = refused(_NEEDS_ASYNC)
BLOCKING_ONLY: Final = refused("blocks and needs a plain `with`; with asyncio, use connect()")


class _Enterable(Coroutine[Any, Any, T_co]):
    def __init__(self, inner: Coroutine[Any, Any, T_co], advice: str) -> None:
        self._inner: Any = inner
        self._advice = advice

    @property  # type: ignore[misc]
    def __class__(self) -> type[Any]:
        return CoroutineType  # Many helpers await a result only if inspect.iscoroutine accepts it.

    def __await__(self) -> Generator[Any, None, T_co]:
        return cast("Generator[Any, None, T_co]", self._inner.__await__())

    def send(self, value: Any) -> Any:
        return self._inner.send(value)

    def throw(self, *error: Any) -> Any:
        return self._inner.throw(*error)

    def close(self) -> None:
        self._inner.close()

    def _refuse(self, advice: str) -> NoReturn:
        self.close()  # Otherwise Python warns that it was never awaited.
        raise MisuseError(f"{self._inner.__name__}() {advice}")

    if not TYPE_CHECKING:  # Type checkers must still report a missing await or async.

        def __getattr__(self, name: str) -> Any:
            # asyncio and debuggers read the coroutine's name and frame.
            return getattr(self._inner, name)

        def __enter__(self) -> NoReturn:
            self._refuse(self._advice or _NEEDS_ASYNC)

        def __exit__(self, *_: object) -> None:
            """Python looks for this method before it calls ``__enter__``."""

    async def __aenter__(self) -> T_co:
        if self._advice:
            self._refuse(self._advice)
        self._result = await self._inner
        return cast("T_co", await self._result.__aenter__())

    async def __aexit__(self, *outcome: object) -> None:
        await self._result.__aexit__(*outcome)


def not_enterable(advice: str) -> Callable[[F], F]:
    """Make ``with method()`` and ``async with method()`` fail with ``advice``."""

    def decorate(method: F) -> F:
        return cast("F", enterable(method, advice))

    return decorate


def enterable(
    method: Callable[P, Coroutine[Any, Any, T_co]], advice: str = ""
) -> Callable[P, _Enterable[T_co]]:
    """Let ``async with method()`` stand for ``async with await method()``, or fail with ``advice``
    if given.

    The wrapper still counts as a coroutine function, because mocks and frameworks check that.
    """

    def call(*args: P.args, **kwargs: P.kwargs) -> _Enterable[T_co]:
        return _Enterable(method(*args, **kwargs), advice)

    if sys.version_info >= (3, 12):
        inspect.markcoroutinefunction(call)
    else:  # Python 3.11 lacks markcoroutinefunction. CO_COROUTINE affects only introspection here.
        flags = call.__code__.co_flags | inspect.CO_COROUTINE
        call.__code__ = call.__code__.replace(co_flags=flags)
    return functools.wraps(method)(call)


@contextlib.asynccontextmanager
async def time_limit(
    what: str, limit_s: float | None, *, definite: bool = True
) -> AsyncIterator[None]:
    """Cancel the block after ``limit_s`` (None: no limit), and raise OperationTimeoutError."""
    try:
        async with asyncio.timeout(limit_s):
            yield
    except OperationTimeoutError:
        raise  # Keep the inner error, which is more specific.
    except TimeoutError:
        if limit_s is None:
            raise
        text = f"{what}: timed out after {limit_s:g} s"
        raise OperationTimeoutError(text, definite=definite) from None
