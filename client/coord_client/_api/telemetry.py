"""OpenTelemetry spans and metrics, for programs that import OpenTelemetry themselves.

Znode data is not recorded, nor are error messages, which can quote it.

By OpenTelemetry's conventions, an error that the library handles is not a failure. The client's own
operations declare such errors with :class:`handling`. If the call stack shows that a
recipe, cache or service discovery made a request, the errors in ``_HANDLED_BY_RECIPES`` also count
as handled.
"""

from __future__ import annotations

import asyncio
import functools
import inspect
import os
import sys
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextvars import ContextVar
from functools import partial
from typing import Any, Final, TypeVar

from coord import __version__
from coord.model import errors
from coord.model.requests import Exists, Multi, Request
from coord_client._network.hosts import Host
from coord_client._runtime.log import log
from coord_client._runtime.threads import in_application

T = TypeVar("T")
Attributes = dict[str, str | int]
Errors = tuple[type[BaseException], ...]

_BUCKETS_S: Final = (0.001, 0.005, 0.01, 0.05, 0.1, 0.5, 1.0, 5.0, 10.0, 60.0, 300.0)
_LOOK_AGAIN_S: Final = 1.0
_RECIPES: Final = ("coord_client.recipes.", "coord_client.caches.", "coord_client.discovery.")
_HANDLED_BY_RECIPES: Final[Errors] = (
    asyncio.CancelledError,
    errors.BadVersionError,
    errors.NodeExistsError,
    errors.NoNodeError,
    errors.NotEmptyError,
    errors.TransactionError,
)
_handled: Final[ContextVar[Errors]] = ContextVar("coord_handled_errors", default=())


class handling:  # noqa: N801
    """Requests made in this block do not count as failed if they end with one of ``kinds``."""

    def __init__(self, *kinds: type[BaseException]) -> None:
        self._kinds = kinds

    def __enter__(self) -> None:
        self._token = _handled.set(_handled.get() + self._kinds)

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        # Garbage collection may close a coroutine in another Context, where reset() would fail.
        if kind is not GeneratorExit:
            _handled.reset(self._token)


def _is_among(error: BaseException, kinds: Errors) -> bool:
    """Whether ``error``, or the cause of a failed transaction, is among ``kinds``."""
    codes = error.results if isinstance(error, errors.TransactionError) else ()
    cause = errors.from_code(next(filter(None, codes), errors.CoordError.code), "")
    return isinstance(error, kinds) or isinstance(cause, kinds)


def _is_called_by_recipe() -> bool:
    frame = inspect.currentframe()
    while frame and (module := frame.f_globals.get("__name__", "")).startswith("coord_client."):
        if module.startswith(_RECIPES):
            return True
        frame = frame.f_back
    return False


class _Census:
    """Counts the process's clients by state, or its leaderships by path, at metric collection.

    An ordinary UpDownCounter would miss increments made before the program sets its meter provider.
    Later decrements could then make it negative.
    """

    def __init__(self, attribute: str, *values: str) -> None:
        self._attribute = attribute
        self._reported = set(values)
        self.members: Final[dict[object, str]] = {}
        if hasattr(os, "register_at_fork"):
            os.register_at_fork(after_in_child=self.members.clear)

    def observe(self, _options: object) -> Iterator[Any]:
        """Yield the counts, including zeros for values reported earlier. May run on any thread."""
        from opentelemetry.metrics import Observation  # noqa: PLC0415

        counts = Counter(self.members.copy().values())
        self._reported.update(counts)
        for value in self._reported.copy():
            yield Observation(counts[value], {self._attribute: value})


_states: Final = _Census("coord.state", "connected", "suspended")
_leaderships: Final = _Census("coord.path")


class _Instruments:
    """The process's tracer and metrics. They work even if the program sets its providers later."""

    def __init__(self) -> None:
        from opentelemetry import metrics, trace  # noqa: PLC0415

        self.trace = trace
        self._tracer = trace.get_tracer("coord_client", __version__)
        meter = metrics.get_meter("coord_client", __version__)
        histogram = partial(meter.create_histogram, explicit_bucket_boundaries_advisory=_BUCKETS_S)
        self.requests = histogram(
            "coord.client.request.duration", "s", "Duration of requests, including retries."
        )
        self.waits = histogram(
            "coord.client.lock.wait.duration", "s", "Time spent waiting for locks and elections."
        )
        self.changes = meter.create_counter(
            "coord.client.state.changes", "{change}", "Changes into each connection state."
        )
        meter.create_observable_up_down_counter(
            "coord.client.connections",
            [_states.observe],
            "{client}",
            "Open clients in each connection state.",
        )
        meter.create_observable_up_down_counter(
            "coord.client.leader",
            [_leaderships.observe],
            "{leadership}",
            "Whether this process leads the election.",
        )

    def begin(
        self, name: str, histogram: Any, kind: Any = None
    ) -> Callable[[Attributes, Attributes], None]:
        """Start timing an operation. Returns ``end(attributes, details)``, which records it.

        ``attributes`` go into the histogram and the span, ``details`` only into the span.
        """
        trace, started_ns, started_s = self.trace, time.time_ns(), time.monotonic()
        parent = trace.get_current_span()
        context = parent.get_span_context()
        # A background task can inherit a parent span that has since ended. Create no span under it.
        is_traced = parent.is_recording() or context.is_remote or not context.is_valid

        def record(elapsed_s: float, attributes: Attributes, details: Attributes) -> None:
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
                if "error.type" in attributes or "error.type" in details:
                    span.set_status(trace.StatusCode.ERROR)
                span.end(started_ns + round(elapsed_s * 1e9))

        return lambda *both: in_application(partial(record, time.monotonic() - started_s, *both))


def _instruments() -> _Instruments | None:
    if "opentelemetry.trace" in sys.modules or "opentelemetry.metrics" in sys.modules:
        return _create_instruments()
    return None


@functools.cache
def _create_instruments() -> _Instruments | None:
    try:
        return _Instruments()
    except (ImportError, TypeError) as error:
        log.warning("no spans or metrics, which need opentelemetry-api 1.30 or later: %s", error)
        return None


def find_telemetry(host: Callable[[], Host | None]) -> Telemetry | None:
    """Return a client's telemetry, or None if the environment disables it."""
    disabled = os.environ.get("OTEL_PYTHON_DISABLED_INSTRUMENTATIONS", "")
    return None if "coord" in disabled.replace(" ", "").split(",") else Telemetry(host)


class Telemetry:
    """Records what one client does."""

    def __init__(self, host: Callable[[], Host | None]) -> None:
        """``host`` returns the server of the session's latest connection attempt."""
        self._host = host
        self._key = object()
        """This client's key in ``_states``. Using ``self`` would keep the client alive."""
        self._timer: asyncio.TimerHandle | None = None

    def request(self, request: Request, reply: asyncio.Future[Any]) -> None:
        """Record a request when it ends."""
        if (instruments := _instruments()) is not None:
            end = self._begin_request(instruments, request)
            reply.add_done_callback(
                lambda _: end(asyncio.CancelledError() if reply.cancelled() else reply.exception())
            )

    async def attempts(self, request: Request, attempts: Awaitable[T]) -> T:
        """Await a request and its retries, and record them as one request."""
        if (instruments := _instruments()) is None:
            return await attempts
        end = self._begin_request(instruments, request)
        try:
            reply = await attempts
        except (Exception, asyncio.CancelledError) as error:
            end(error)
            raise
        end(None)
        return reply

    def _begin_request(
        self, instruments: _Instruments, request: Request
    ) -> Callable[[BaseException | None], None]:
        operation = type(request).__name__.lower()
        end = instruments.begin(operation, instruments.requests, instruments.trace.SpanKind.CLIENT)
        handled = _handled.get() + (_HANDLED_BY_RECIPES if _is_called_by_recipe() else ())
        if isinstance(request, Exists):
            handled += (errors.NoNodeError,)

        def ended(error: BaseException | None) -> None:
            attributes: Attributes = {"coord.operation": operation}
            details: Attributes = {"db.system.name": "coord", "db.operation.name": operation}
            if (path := getattr(request, "path", None)) is not None:
                details["coord.path"] = path
            # By OpenTelemetry's conventions, a single operation is not a batch.
            if isinstance(request, Multi) and len(request.operations) != 1:
                details["db.operation.batch.size"] = len(request.operations)
            if (host := self._host()) is not None:
                details |= {"server.address": host.name, "server.port": host.port}
            if isinstance(error, errors.RequestError):
                details["db.response.status_code"] = str(error.code)
            if error is not None and not _is_among(error, handled):
                attributes["error.type"] = type(error).__name__
            end(attributes, details)

        return ended

    async def lock_wait(
        self, recipe: str, path: str, take: Awaitable[T], is_timeout: Callable[[], bool]
    ) -> T:
        """Await ``take``, which returns a hold or None, and record how long that took.

        If ``take`` is cancelled or returns None, ``is_timeout`` tells whether that was a timeout.
        """
        if (instruments := _instruments()) is None:
            return await take
        end = instruments.begin("acquire", instruments.waits)
        attributes: Attributes = {"coord.recipe": recipe, "coord.outcome": "abandoned"}
        try:
            # A request error that ``take`` handles is not a failure.
            with handling(errors.RequestError):
                hold = await take
        except Exception as error:
            attributes |= {"coord.outcome": "failed", "error.type": type(error).__name__}
            raise
        else:
            attributes["coord.outcome"] = "busy" if hold is None else "acquired"
            return hold
        finally:
            details: Attributes = {"coord.path": path}
            if attributes["coord.outcome"] in {"abandoned", "busy"} and is_timeout():
                details["error.type"] = errors.OperationTimeoutError.__name__
            end(attributes, details)

    def leadership(self, path: str, token: int) -> Callable[[str | None], None]:
        """Record the start of a leadership, and return a function that records its end.

        That function takes the class name of the exception that ended the work, or None.
        """
        instruments = _instruments()
        end = None if instruments is None else instruments.begin("leadership", None)

        def ended(error_type: str | None) -> None:
            _leaderships.members.pop(ended, None)
            if end is not None:
                failure: Attributes = {"error.type": error_type} if error_type else {}
                end(failure, {"coord.path": path, "coord.token": token})

        _leaderships.members[ended] = path
        return ended

    def state(self, state: str) -> None:
        """Record the client's connection state."""
        if state == _states.members.get(self._key, "closed"):
            return
        if self._timer is not None:
            self._timer.cancel()
        if state == "closed":
            del _states.members[self._key]
        else:
            _states.members[self._key] = state
            self._look_for_instruments()
        if (instruments := _instruments()) is not None:
            in_application(partial(instruments.changes.add, 1, {"coord.state": state}))

    def _look_for_instruments(self) -> None:
        """Poll until OpenTelemetry is imported, then create the metrics, even for idle clients."""
        if _instruments() is None:
            loop = asyncio.get_running_loop()
            self._timer = loop.call_later(_LOOK_AGAIN_S, self._look_for_instruments)
