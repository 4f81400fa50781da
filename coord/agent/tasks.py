"""The shape that all of the agent's tasks share.

A task is a frozen dataclass of settings, which raises ConfigError when it is invalid, and a
function ``async def run(client, settings, report)``. The function runs until it is cancelled and
then cleans up. It installs no signal handlers and prints nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Mapping
from contextvars import ContextVar
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, Literal

if TYPE_CHECKING:
    from coord_client import Client

CONNECTION_VARIABLES: Final[ContextVar[Mapping[str, str]]] = ContextVar("connection variables")
"""Set by the task runner. It is a context variable because a reload can change the cluster."""


def connection_environment() -> Mapping[str, str]:
    """The variables that make ``coord`` in a task's command connect to the task's cluster."""
    return CONNECTION_VARIABLES.get({})


@dataclass(frozen=True, slots=True)
class Event:
    """Something that a task did or observed."""

    name: str
    """A stable name for programs, such as "run_started"."""
    message: str
    """A line for people. It must make sense without ``fields``."""
    fields: Mapping[str, object]
    """Details for programs, as JSON values."""
    level: Literal["info", "warning"] = "info"


@dataclass(frozen=True, slots=True)
class Report:
    """Passes a task's events to ``sink``. In a test, use ``Report(events.append)``."""

    sink: Callable[[Event], None]

    def __call__(self, name: str, message: str, /, **fields: object) -> None:
        """Report normal progress."""
        self.sink(Event(name, message, fields))

    def warning(self, name: str, message: str, /, **fields: object) -> None:
        """Report a problem that the task survives."""
        self.sink(Event(name, message, fields, "warning"))


@dataclass(frozen=True, slots=True)
class Task:
    """A ``run`` function with its settings. A reload restarts a task unless it compares equal."""

    run: Callable[[Client, Any, Report], Coroutine[Any, Any, int | None]]
    """A task that ends by itself may return an exit code."""
    settings: object
