"""Live views of one service and of all services, built on the caches."""

from __future__ import annotations

import asyncio
import contextlib
import math
import time
from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import Any, Final, Generic, Self, TypeVar

from coord.model.errors import BadArgumentsError, CoordError, MisuseError
from coord.model.instances import SERVICES_ROOT, checked_name
from coord.model.paths import join, name_of, parent_of
from coord_client._api.arguments import checked_path
from coord_client._api.client import Client
from coord_client._api.defaults import NO_DEFAULT
from coord_client._api.listeners import Callbacks
from coord_client._runtime.log import repr_like
from coord_client._runtime.statements import ASYNC_ONLY, enterable
from coord_client._session.session import ConnectionState
from coord_client.caches import Cache, CacheUpdate, ConfigValues, TreeCache
from coord_client.discovery.retention import RETAIN_S
from coord_client.discovery.roster import Roster
from coord_client.discovery.state import ServiceState

T = TypeVar("T")

_RELEASE_POLL_S: Final = 0.5


def service_path(root: str, name: str) -> str:
    """The znode of a service. Raises BadArgumentsError."""
    return join(checked_path(root), checked_name("service name", name))


class _States(ConfigValues[T]):
    """Iterates over a view's states. Dropping retained instances causes no cache update, so the
    iterator polls while a drop is scheduled."""

    is_releasing: Callable[[], bool]

    async def __anext__(self) -> T:
        while self.is_releasing():
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_RELEASE_POLL_S):
                    return await super().__anext__()
        return await super().__anext__()


class View(Generic[T]):
    """The base of ServiceView and Catalog. Use ``async with``.

    The properties are local, thread-safe reads. During an outage the view keeps its last state.

    If most instances of a service or tag lose their sessions together, they stay available. Once
    some instance is registered and healthy, the lost ones remain for up to ``retain_s``.
    ``retain_s=0`` turns this off.
    """

    def __init__(self, client: Client, cache: Cache, root: str, empty: T, retain_s: float) -> None:
        if not 0 <= retain_s < math.inf:
            raise BadArgumentsError("retain_s must be a number of seconds, zero or more")
        self._retain_s = retain_s
        self._client = client
        self._releasing: asyncio.TimerHandle | None = None
        self._clock_ms = client.clock_ms
        self._cache = cache
        self._root = root
        self._value = empty
        self._is_started = False
        self._is_loaded = False
        self._rosters: dict[str, Roster] = {}
        self._states: dict[str, ServiceState] = {}
        self._callbacks: Callbacks[T] = Callbacks(cache.path)
        cache.on_change(self._apply)

    def __repr__(self) -> str:
        return repr_like(self, self._cache)

    @enterable
    async def start(self, timeout_s: float | None = None, *, wait: bool = True) -> Self:
        """Load the view and keep it current; see Cache.start.

        :param timeout_s: The time limit in seconds. None means the client's default.
        :param wait: Whether to wait for the cluster, instead of continuing in the background.
        """
        await self._cache.start(timeout_s, wait=wait)
        self._is_started = True
        return self

    async def close(self) -> None:
        """Stop following changes and end the iterators."""
        await self._cache.close()
        if self._releasing is not None:
            self._releasing.cancel()
            self._releasing = None

    __enter__ = ASYNC_ONLY

    async def __aenter__(self) -> Self:
        await self._cache.__aenter__()
        self._is_started = True
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    @property
    def revision(self) -> int:
        """The revision that the view reflects; 0 before the first load."""
        return self._cache.revision

    @property
    def is_stale(self) -> bool:
        """Whether the view may be outdated; see Cache.is_stale."""
        return self._cache.is_stale

    @property
    def error(self) -> CoordError | None:
        """The error that keeps the view from loading, or None; see Cache.error."""
        return self._cache.error

    def on_change(self, callback: Callable[[T], object]) -> Callable[[], None]:
        """Call ``callback`` with each new state; see Cache.on_change."""
        self._client.check_process()
        return self._callbacks.add(callback)

    def changes(self) -> ConfigValues[T]:
        """Iterate over the current and later states. A slow reader gets only the latest."""
        states = _States(
            self._cache.changes(), lambda: self._value if self._is_loaded else NO_DEFAULT
        )
        states.is_releasing = lambda: self._releasing is not None
        return states

    async def wait_for(self, revision: int | None = None, timeout_s: float | None = None) -> T:
        """Wait until the view reaches ``revision``, and return the state; see Cache.wait_for.

        :param revision: The revision to reach, such as the :attr:`Stat.mzxid` of a write. None
            means every write that was acknowledged before the call.
        :param timeout_s: The time limit in seconds. None means the client's default.
        """
        await self._cache.wait_for(revision, timeout_s)
        return self._value

    def _current(self) -> T:
        self._client.check_process()
        if not self._is_started and not self._is_loaded:
            raise MisuseError(f"the view of {self._cache.path} has not been started; call start()")
        self._cache.warn_if_client_closed()
        return self._value

    def _value_of(self, states: Mapping[str, ServiceState]) -> T:
        raise NotImplementedError

    def _apply(self, update: CacheUpdate) -> None:
        now_ms = self._clock_ms()
        changed: set[str] = set()
        deleted: set[str] = set()
        for path, old, new in update.changes:
            parent = parent_of(path)
            if path == self._root:
                continue
            if parent == self._root:
                if new is None:
                    deleted.add(name_of(path))
                elif self._roster(name_of(path)):
                    changed.add(name_of(path))
            elif parent_of(parent) == self._root and (roster := self._roster(name_of(parent))):
                # Treat a re-created znode as deleted and added, because ``ephemeral`` may differ.
                if old is not None and (new is None or new.czxid != old.czxid):
                    roster.put(name_of(path), None, now_ms, ephemeral=bool(old.ephemeral_owner))
                if new is not None:
                    roster.put(name_of(path), new.data, now_ms, ephemeral=bool(new.ephemeral_owner))
                changed.add(name_of(parent))
        if not self._is_loaded:
            deleted = self._rosters.keys() - changed  # Restored services that no longer exist.
        for name in deleted:
            self._rosters.pop(name, None)
            self._states.pop(name, None)
        if changed or deleted or not self._is_loaded:
            self._publish(changed - deleted, now_ms)

    def _publish(self, changed: set[str], now_ms: int) -> None:
        for name in changed:
            self._states[name] = self._rosters[name].state(now_ms)
        if any(self._rosters[name].has_deadline for name in changed):
            self._release_later()
        self._value, self._is_loaded = self._value_of(self._states), True
        self._callbacks.call(self._value)

    def _release_later(self) -> None:
        if self._releasing is None:
            self._releasing = asyncio.get_running_loop().call_later(_RELEASE_POLL_S, self._release)

    def _release(self) -> None:
        """Drop the retained instances whose deadline has passed. A stale view keeps them, because
        they may have registered again."""
        self._releasing, now_ms = None, self._clock_ms()
        due = {name for name, roster in self._rosters.items() if roster.is_due(now_ms)}
        if due and not self.is_stale:
            self._publish(due, now_ms)
        is_open = self._client.state is not ConnectionState.CLOSED
        if is_open and any(roster.has_deadline for roster in self._rosters.values()):
            self._release_later()

    def _roster(self, name: str) -> Roster | None:
        if name not in self._rosters:
            try:
                self._rosters[name] = Roster(checked_name("service name", name), self._retain_s)
            except BadArgumentsError:
                return None
        return self._rosters[name]


class ServiceView(View[ServiceState]):
    """The instances of one service, which need not exist yet.

    :param client: The client whose session is used.
    :param name: The service's name.
    :param root: The znode under which services are registered.
    :param retain_s: How long lost instances are kept. If most instances of a service lose their
        sessions together, they stay available. Once that service has a registered, healthy
        instance, they stay up to this many more seconds.
    """

    def __init__(
        self, client: Client, name: str, *, root: str = SERVICES_ROOT, retain_s: float = RETAIN_S
    ) -> None:
        cache = TreeCache(client, service_path(root, name))
        super().__init__(client, cache, root, ServiceState(name), retain_s)
        self.name: Final = name
        """The service's name."""

    @property
    def state(self) -> ServiceState:
        """The latest state."""
        return self._current()

    def _value_of(self, states: Mapping[str, ServiceState]) -> ServiceState:
        return states.get(self.name) or ServiceState(self.name)


class Catalog(View[Mapping[str, ServiceState]]):
    """The instances of the services under ``root`` that the client may read.

    :param client: The client whose session is used.
    :param root: The znode under which services are registered.
    :param retain_s: How long lost instances are kept. If most instances of a service lose their
        sessions together, they stay available. Once that service has a registered, healthy
        instance, they stay up to this many more seconds.
    """

    def __init__(
        self, client: Client, *, root: str = SERVICES_ROOT, retain_s: float = RETAIN_S
    ) -> None:
        super().__init__(client, TreeCache(client, root), root, MappingProxyType({}), retain_s)

    @property
    def services(self) -> Mapping[str, ServiceState]:
        """An immutable snapshot, sorted by name. Updates reuse unaffected services' states."""
        return self._current()

    def get(self, name: str) -> ServiceState:
        """Return a service's state, which is empty if the service does not exist.

        :param name: The service's name.
        """
        return self.services.get(name) or ServiceState(name)

    def dump(self) -> dict[str, Any]:
        """The last known state, as JSON values for :meth:`restore`."""
        shift_s = self._wall_clock_ahead_s()
        return {name: roster.dump(shift_s) for name, roster in self._rosters.items()}

    def restore(self, saved: Mapping[str, Any]) -> None:
        """Serve a :meth:`dump` until the services have been loaded. Call this before :meth:`start`.

        Raises BadArgumentsError, and changes nothing, if ``saved`` is damaged.
        """
        if self._is_started or self._is_loaded:
            raise MisuseError("a catalog can be restored only before it is started")
        try:
            rosters = {checked_name("service name", it): Roster(it, self._retain_s) for it in saved}
            for name, roster in rosters.items():
                roster.restore(saved[name], -self._wall_clock_ahead_s())
        except (LookupError, TypeError, ValueError) as error:
            raise BadArgumentsError(f"the saved catalog is damaged: {error}") from None
        self._rosters = rosters
        self._states = {name: roster.latest for name, roster in rosters.items()}
        self._value, self._is_started = self._value_of(self._states), True

    def _wall_clock_ahead_s(self) -> float:
        # Dumps use wall-clock times, because a reboot resets the client's clock.
        return time.time() - self._clock_ms() / 1_000

    def _value_of(self, states: Mapping[str, ServiceState]) -> Mapping[str, ServiceState]:
        return MappingProxyType({name: states[name] for name in sorted(states)})
