"""Client-side load balancing over a live view, with ejection of failing instances."""

from __future__ import annotations

import inspect
import math
import random
import threading
import time
from collections.abc import Callable, Collection, Sequence
from typing import Final, Protocol, Self

from coord.model.errors import BadArgumentsError, CoordError
from coord.model.instances import Instance, checked_tags
from coord_client.discovery.policies import POLICIES, Backend, Policy, Turn
from coord_client.discovery.state import ServiceState

_DOUBLINGS_MAX: Final = 3
_FAILURE_PENALTY_S: Final = 1.0
"""The minimum response time recorded for a failure, so a failing instance does not look fast."""


class NoInstanceError(CoordError):
    """The service has no instance that can take the request."""

    definite = True


class StateSource(Protocol):
    """Provides a service's state, as a ServiceView does."""

    @property
    def state(self) -> ServiceState:
        """The latest state."""
        ...


class Pick:
    """One request to ``instance``. Use ``with``, or call :meth:`succeed` or :meth:`fail`.

    An Exception that leaves the block counts as a failure. Only the first outcome counts.
    """

    def __init__(self, instance: Instance, finish: Callable[[bool | None], None]) -> None:
        self.instance: Final = instance
        """The :class:`Instance` to send the request to."""
        self._finish = [finish]

    def succeed(self) -> None:
        """Record that the request succeeded."""
        self._end(True)

    def fail(self) -> None:
        """Record a failure, such as a response with status 503."""
        self._end(False)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        # A cancellation or Ctrl-C is not the instance's fault.
        self._end(True if kind is None else False if issubclass(kind, Exception) else None)

    def _end(self, succeeded: bool | None) -> None:
        if self._finish:
            self._finish.pop()(succeeded)


class Balancer:
    """Chooses an instance for each request. It does no I/O, and threads and tasks can share it.

    After ``eject_after`` consecutive failures an instance gets no requests for ``eject_s``. If its
    next request fails too, that time doubles, up to eight times ``eject_s``. Ejected instances are
    still used when there is no other.

    :param view: The asyncio or blocking :class:`ServiceView` to choose from.
    :param policy: "round_robin", "weighted", "least_outstanding", "fastest" or "consistent_hash".
        :doc:`/guide/discovery` compares them.
    :param tags: Only instances with all these tags are chosen.
    :param eject_after: The number of consecutive failures that ejects an instance.
    :param eject_s: For how many seconds an instance is ejected at first.
    :param clock: A function that returns monotonic seconds. Tests can replace it.
    """

    def __init__(
        self,
        view: StateSource,
        policy: Policy = "round_robin",
        *,
        tags: Sequence[str] = (),
        eject_after: int = 3,
        eject_s: float = 10.0,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """``eject_s=0`` turns ejection off."""
        # Try getattr_static first, because reading ``state`` raises before the view is started.
        if inspect.getattr_static(view, "state", None) is None and not hasattr(view, "state"):
            raise TypeError(
                f"Balancer needs a ServiceView, not {type(view).__name__}: pass"
                " ServiceView(client, NAME), or client.service_view(NAME) of a blocking client"
            )
        if policy not in POLICIES:
            raise BadArgumentsError(f"unknown policy {policy!r}: use one of {', '.join(POLICIES)}")
        if not (eject_after >= 1 and 0 <= eject_s < math.inf):
            raise BadArgumentsError("eject_after must be at least 1, and eject_s at least 0")
        self._view = view
        self._policy = policy
        self._tags = checked_tags(tags)
        self._eject_after = eject_after
        self._eject_s = eject_s
        self._clock = clock
        self._lock = threading.Lock()
        self._state: ServiceState | None = None
        self._backends: dict[tuple[str, str], Backend] = {}
        self._healthy: list[Backend] = []
        self._usable: list[Backend] = []
        self._usable_until_s = -math.inf
        # Start at random, or short-lived clients would all send their request to one instance.
        self._turns = random.SystemRandom().randrange(1 << 32)

    def pick(self, key: str | bytes | None = None, *, exclude: Collection[Instance] = ()) -> Pick:
        """Choose an instance. Raises NoInstanceError.

        "consistent_hash" needs a ``key``. For a retry, ``exclude`` the instances already tried.
        """
        if self._policy == "consistent_hash" and not isinstance(key, str | bytes):
            raise BadArgumentsError("the consistent_hash policy needs a key of type str or bytes")
        data = key.encode(errors="surrogatepass") if isinstance(key, str) else key or b""
        with self._lock:
            now_s = self._clock()
            state = self._refresh(now_s)
            usable = self._usable
            if exclude:
                tried = {instance.id for instance in exclude}
                usable = _best([it for it in self._healthy if it.instance.id not in tried], now_s)
            else:
                # Only a first attempt advances ``_turns``. Otherwise a retry would use up the
                # turn of the instance that follows a failing one.
                self._turns += 1
            if not usable:
                other = "other " if self._healthy else ""
                tagged = f" tagged {', '.join(self._tags)}" if self._tags else ""
                text = f"service {state.name} has no {other}healthy instance{tagged}"
                if getattr(self._view, "is_stale", False):
                    text += ", according to a view that is stale or has not loaded yet"
                raise NoInstanceError(text)
            backend = POLICIES[self._policy](usable, Turn(self._turns, data, now_s))
            backend.outstanding += 1
            return Pick(backend.instance, lambda outcome: self._finish(backend, now_s, outcome))

    @property
    def ejected(self) -> tuple[Instance, ...]:
        """The healthy instances that are currently ejected."""
        with self._lock:
            now_s = self._clock()
            self._refresh(now_s)
            return tuple(each.instance for each in self._healthy if each.ejected_until_s > now_s)

    def _refresh(self, now_s: float) -> ServiceState:
        state = self._view.state
        if state is not self._state:
            known, self._backends = self._backends, {}
            healthy = state.healthy(*self._tags)
            for instance in (*state.instances, *state.lost, *healthy):
                name = instance.id, instance.endpoint
                backend = self._backends[name] = known.get(name) or Backend(instance)
                backend.instance = instance
            self._healthy = [self._backends[it.id, it.endpoint] for it in healthy]
            self._state, self._usable_until_s = state, -math.inf
        if now_s >= self._usable_until_s:
            self._usable = _best(self._healthy, now_s)
            returns = (each.ejected_until_s for each in self._healthy)
            self._usable_until_s = min((at for at in returns if at > now_s), default=math.inf)
        return state

    def _finish(self, backend: Backend, started_s: float, succeeded: bool | None) -> None:
        with self._lock:
            now_s = self._clock()
            elapsed_s = now_s - started_s
            backend.outstanding -= 1
            if succeeded is None:  # Cancelled, so the elapsed time is only a lower bound.
                backend.measure(max(elapsed_s, backend.response_s or 0.0), now_s)
                return
            backend.measure(elapsed_s if succeeded else max(elapsed_s, _FAILURE_PENALTY_S), now_s)
            if started_s < backend.ejected_until_s:
                return  # Requests that were already in flight must not lengthen an ejection.
            if succeeded:
                backend.failures = backend.ejections = 0
                return
            backend.failures += 1
            if backend.failures >= self._eject_after:
                doublings = min(backend.ejections, _DOUBLINGS_MAX)
                backend.ejected_until_s = now_s + self._eject_s * 2**doublings
                backend.ejections += 1
                self._usable_until_s = -math.inf


def _best(backends: list[Backend], now_s: float) -> list[Backend]:
    working = [each for each in backends if each.ejected_until_s <= now_s] or backends
    return [each for each in working if not each.instance.backup] or working
