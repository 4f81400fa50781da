"""OpenTelemetry spans and metrics, for programs that have imported OpenTelemetry themselves.

Only names, paths, times and error classes are recorded. Error messages can quote values.
"""

from __future__ import annotations

import asyncio
import os
import sys
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final, TypeVar

from coord import __version__
from coord.model.requests import Request
from coord_client.log import log
from coord_client.threads import in_application

T = TypeVar("T")
Attributes = dict[str, str | int]

_BUCKETS_S: Final = (0.001, 0.005, 0.01, 0.05, 0.1, 0.5, 1.0, 5.0, 10.0, 60.0, 300.0)
_ROUTINE: Final = frozenset(
    {"NoNodeError", "NodeExistsError", "TransactionError", "CancelledError"}
)
"""``exists``, ``put`` and the recipes cause these errors, so they do not mark a span as failed."""


def find_telemetry() -> Telemetry | None:
    """Return a client's instruments, or None if the program does not use OpenTelemetry."""
    if "opentelemetry.trace" not in sys.modules and "opentelemetry.metrics" not in sys.modules:
        return None
    disabled = os.environ.get("OTEL_PYTHON_DISABLED_INSTRUMENTATIONS", "")
    if "coord" in disabled.replace(" ", "").split(","):
        return None
    try:
        return Telemetry()
    except (ImportError, TypeError) as error:
        log.warning("no spans or metrics, which need opentelemetry-api 1.30 or later: %s", error)
        return None


class Telemetry:
    """The instruments of one client. Its methods run on the client's event loop."""

    def __init__(self) -> None:
        from opentelemetry import metrics, trace  # noqa: PLC0415

        self._trace = trace
        self._tracer = trace.get_tracer("coord_client", __version__)
        meter = metrics.get_meter("coord_client", __version__)
        histogram = partial(meter.create_histogram, explicit_bucket_boundaries_advisory=_BUCKETS_S)
        self._requests = histogram(
            "coord.client.request.duration", "s", "Duration of requests, including retries."
        )
        self._waits = histogram(
            "coord.client.lock.wait.duration", "s", "Time spent waiting for locks and elections."
        )
        self._clients = meter.create_up_down_counter(
            "coord.client.connections", "{client}", "Open clients in each connection state."
        )
        self._changes = meter.create_counter(
            "coord.client.state.changes", "{change}", "Changes into each connection state."
        )
        self._leaders = meter.create_up_down_counter(
            "coord.client.leader", "{leadership}", "Whether this process leads the election."
        )
        self._state = "closed"

    def request(self, request: Request, reply: asyncio.Future[Any]) -> None:
        """Record a request when it ends."""
        operation = type(request).__name__.lower()
        path = getattr(request, "path", None)
        details: Attributes = {} if path is None else {"coord.path": path}
        end = self._begin(operation, self._requests, details, self._trace.SpanKind.CLIENT)

        def ended(_: object) -> None:
            attributes: Attributes = {"coord.operation": operation}
            if reply.cancelled():
                attributes["error.type"] = "CancelledError"
            elif (error := reply.exception()) is not None:
                attributes["error.type"] = type(error).__name__
            end(attributes)

        reply.add_done_callback(ended)

    async def lock_wait(self, recipe: str, path: str, take: Awaitable[T]) -> T:
        """Await ``take``, which returns a hold or None, and record how long that took."""
        end = self._begin("acquire", self._waits, {"coord.path": path})
        attributes: Attributes = {"coord.recipe": recipe, "coord.outcome": "abandoned"}
        try:
            hold = await take
        except Exception as error:
            attributes |= {"coord.outcome": "failed", "error.type": type(error).__name__}
            raise
        else:
            attributes["coord.outcome"] = "busy" if hold is None else "acquired"
            return hold
        finally:
            end(attributes)

    def leadership(self, path: str, token: int) -> Callable[[], None]:
        """Record the start of a term. Returns the function that records its end."""
        attributes: Attributes = {"coord.path": path}
        end = self._begin("leadership", None, {"coord.token": token})
        in_application(partial(self._leaders.add, 1, attributes))

        def ended() -> None:
            in_application(partial(self._leaders.add, -1, attributes))
            end(attributes)

        return ended

    def state(self, state: str) -> None:
        """Record the client's connection state."""
        before, self._state = self._state, state
        if before == state:
            return
        in_application(partial(self._changes.add, 1, {"coord.state": state}))
        for change, name in ((-1, before), (1, state)):
            if name != "closed":
                in_application(partial(self._clients.add, change, {"coord.state": name}))

    def _begin(
        self, name: str, histogram: Any, details: Attributes, kind: Any = None
    ) -> Callable[[Attributes], None]:
        """Start timing. ``details`` go only into the span, because they have too many values."""
        trace, started_ns, started_s = self._trace, time.time_ns(), time.monotonic()
        parent = trace.get_current_span()
        context = parent.get_span_context()
        # A background task keeps the context of the call that started it, long after its end.
        is_traced = parent.is_recording() or context.is_remote or not context.is_valid

        def record(attributes: Attributes, elapsed_s: float) -> None:
            if histogram is not None:
                histogram.record(elapsed_s, attributes)
            if is_traced:
                span = self._tracer.start_span(
                    f"coord {name}",
                    trace.set_span_in_context(parent),
                    kind or trace.SpanKind.INTERNAL,
                    attributes | details,
                    start_time=started_ns,
                )
                if "error.type" in attributes and attributes["error.type"] not in _ROUTINE:
                    span.set_status(trace.StatusCode.ERROR)
                span.end(started_ns + round(elapsed_s * 1e9))

        return lambda final: in_application(partial(record, final, time.monotonic() - started_s))
