"""Notifies callbacks and waiting tasks."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable
from typing import Generic, TypeVar

from coord.model.errors import MisuseError
from coord_client._api.arguments import check_function, checked_result
from coord_client._runtime.log import log

T = TypeVar("T")


class Callbacks(Generic[T]):
    """Callbacks that any thread may add and remove. An Exception from one is only logged."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._all: dict[object, Callable[[T], object]] = {}

    def add(self, callback: Callable[[T], object]) -> Callable[[], None]:
        """Register ``callback``; return a function that unregisters it."""
        if inspect.iscoroutinefunction(callback):
            raise MisuseError("a callback cannot be async; iterate over changes() instead")
        check_function("callback", callback)
        key = object()
        self._all[key] = callback

        def remove() -> None:
            self._all.pop(key, None)

        return remove

    def call(self, value: T) -> None:
        """Call each callback with ``value``."""
        for callback in self._all.copy().values():
            try:
                checked_result("callback", callback(value))
            except Exception:  # noqa: BLE001
                log.exception("a callback for %s failed", self._path)

    def __bool__(self) -> bool:
        return bool(self._all)


class Progress(asyncio.Event):
    """An event that is set whenever a condition that tasks wait for may have changed."""

    async def until(self, condition: Callable[[], object]) -> None:
        """Wait until ``condition`` returns a true value."""
        while not condition():
            await self.next()

    async def next(self) -> None:
        """Wait until the event is set again."""
        self.clear()
        await self.wait()
