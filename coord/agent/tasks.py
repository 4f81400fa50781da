"""The interface that all of the agent's tasks share.

A task consists of immutable settings and a function ``async def run(client, settings, report)``.
The function must clean up when it is cancelled, and must not install signal handlers.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Mapping, Sequence
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final, Literal

from coord.model.errors import ConfigError

if TYPE_CHECKING:
    from asyncio import Future

    from coord_client import Client

CONNECTION_VARIABLES: Final[ContextVar[Mapping[str, str]]] = ContextVar("connection variables")
"""The environment variables for reaching the cluster. A task keeps those that it started with,
even if a reload changes them."""


def connection_environment() -> Mapping[str, str]:
    """The variables that make ``coord`` in a task's command connect to the task's cluster."""
    return CONNECTION_VARIABLES.get({})


class MissingFileError(ConfigError):
    """A required file, directory or account is unusable now, but may appear during boot."""


@dataclass(frozen=True, slots=True)
class Event:
    name: str
    """A stable name for programs, such as "run_started"."""
    message: str
    """Text for people. It must make sense without ``fields``."""
    fields: Mapping[str, object]
    """Details for programs, as JSON values."""
    level: Literal["info", "warning"] = "info"


@dataclass(frozen=True, slots=True)
class Metric:
    """One sample for Prometheus. The agent adds the prefix ``coord_agent_``."""

    name: str
    """The unprefixed name, which must be in ``coord.agent.monitoring.FAMILIES``."""
    value: float
    labels: Mapping[str, str] = field(default_factory=dict)


def instance_metrics(service: str, available: int, retained: int) -> list[Metric]:
    labels = {"service": service}
    return [
        Metric("instances_available", available, labels),
        Metric("instances_retained", retained, labels),
    ]


def retained_note(metrics: Sequence[Metric]) -> str:
    """Return a status suffix that names the services with retained instances.

    These instances are no longer registered, so ``coord services`` omits them, but this task still
    uses them.
    """
    names = [it.labels["service"] for it in metrics if it.name == "instances_retained" and it.value]
    return f"; keeping lost instances of {', '.join(names)}" if names else ""


@dataclass(frozen=True, slots=True)
class Status:
    state: str
    """One stable word, such as "healthy" or "standby"."""
    summary: str = ""
    """Text for people."""
    ok: bool = True
    """False means that the task is not ready or has a problem."""
    metrics: Sequence[Metric] = ()


@dataclass(slots=True)
class Hooks:
    """The callbacks that a running task has registered. They run on the event loop."""

    status: Callable[[], Status] | None = None
    reload: Callable[[Any], bool] | None = None
    refresh: Callable[[], None] | None = None
    inspect: Callable[[], Future[None] | None] | None = None


@dataclass(frozen=True, slots=True)
class Report:
    """Passes a task's events to ``sink``. In a test, use ``Report(events.append)``."""

    sink: Callable[[Event], None]
    hooks: Hooks = field(default_factory=Hooks, compare=False)
    is_supervised: bool = False
    """Whether the task runs under ``coord agent``, which restarts failed tasks."""

    def __call__(self, name: str, message: str, /, **fields: object) -> None:
        self.sink(Event(name, message, fields))

    def warning(self, name: str, message: str, /, **fields: object) -> None:
        self.sink(Event(name, message, fields, "warning"))

    def on_status(self, describe: Callable[[], Status]) -> None:
        self.hooks.status = describe

    def on_reload(self, take: Callable[[Any], bool]) -> None:
        """Have ``take`` called with changed settings.

        ``take`` either adopts all of them and returns True, or changes nothing and returns False.
        After False, ``coord agent`` restarts the task; a standalone command keeps the old settings.
        """
        self.hooks.reload = take

    def on_inspect(self, inspect: Callable[[], Future[None] | None]) -> None:
        """Have ``inspect`` start the I/O that the status needs. That I/O might never finish."""
        self.hooks.inspect = inspect

    def on_refresh(self, refresh: Callable[[], None]) -> None:
        """Have ``refresh`` called at a reload. A standalone command calls it only if the settings
        have not changed."""
        self.hooks.refresh = refresh


@dataclass(frozen=True, slots=True)
class Task:
    """A ``run`` function with its settings. A reload detects changes by comparing tasks."""

    run: Callable[[Client, Any, Report], Coroutine[Any, Any, int | None]]
    """The task's function, which may return an exit code."""
    settings: object
    claims: frozenset[str] = frozenset()
    """The resources that the task occupies, such as "file /etc/app.conf". If the set is empty, the
    task claims its name.

    At a reload, a new task's settings may be adopted by a running task that shares a claim with it.
    If none adopts them, the new task waits for the stopping tasks that share its claims.
    """
    program: str = ""
    """An executable that must exist before the agent starts the task. Empty if none."""
