"""Live views of one service and of all services, built on the caches."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import Final, Generic, Self, TypeVar

from coord.model.errors import BadArgumentsError, MisuseError
from coord.model.instances import SERVICES_ROOT, checked_name
from coord.model.paths import join, name_of, parent_of
from coord_client.arguments import checked_path
from coord_client.caches import Cache, CacheUpdate, ConfigValues, TreeCache
from coord_client.caches.config import NO_DEFAULT
from coord_client.caches.listeners import Callbacks
from coord_client.client import Client
from coord_client.discovery.state import Roster, ServiceState

T = TypeVar("T")


def service_path(root: str, name: str) -> str:
    """The znode of a service. Raises BadArgumentsError."""
    return join(checked_path(root), checked_name("service name", name))


class View(Generic[T]):
    """The base of ServiceView and Catalog. Use ``async with``.

    Reads are local and thread-safe. During an outage they return the last known state.
    """

    def __init__(self, client: Client, cache: Cache, root: str, empty: T) -> None:
        self._client = client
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

    async def start(self, timeout_s: float | None = None, *, wait: bool = True) -> Self:
        """Load the view and keep it current; see Cache.start."""
        await self._cache.start(timeout_s, wait=wait)
        self._is_started = True
        return self

    async def close(self) -> None:
        """Stop following changes and end the iterators."""
        await self._cache.close()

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
        """Whether changes are not being received; see Cache.is_stale."""
        return self._cache.is_stale

    def on_change(self, callback: Callable[[T], object]) -> Callable[[], None]:
        """Call ``callback`` with each new state; see Cache.on_change."""
        return self._callbacks.add(callback)

    def changes(self) -> ConfigValues[T]:
        """Iterate over the loaded state and later ones. A slow reader gets only the latest."""
        return ConfigValues(
            self._cache.changes(), lambda: self._value if self._is_loaded else NO_DEFAULT
        )

    async def wait_for(self, revision: int | None = None, timeout_s: float | None = None) -> T:
        """Wait as Cache.wait_for does; return the state."""
        await self._cache.wait_for(revision, timeout_s)
        return self._value

    def _current(self) -> T:
        self._client.check_process()
        if not self._is_started and not self._is_loaded:
            raise MisuseError(f"the view of {self._cache.path} has not been started")
        return self._value

    def _value_of(self, states: Mapping[str, ServiceState]) -> T:
        raise NotImplementedError

    def _apply(self, update: CacheUpdate) -> None:
        now_ms = self._clock_ms()
        changed, deleted = set(), set()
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
                # One update can replace an ephemeral znode with a persistent one, or the reverse.
                if old is not None and (new is None or new.czxid != old.czxid):
                    roster.put(name_of(path), None, now_ms, ephemeral=bool(old.ephemeral_owner))
                if new is not None:
                    roster.put(name_of(path), new.data, now_ms, ephemeral=bool(new.ephemeral_owner))
                changed.add(name_of(parent))
        for name in changed:
            self._states[name] = self._rosters[name].state(now_ms)
        for name in deleted:
            self._rosters.pop(name, None)
            self._states.pop(name, None)
        if changed or deleted or not self._is_loaded:
            self._value, self._is_loaded = self._value_of(self._states), True
            self._callbacks.call(self._value)

    def _roster(self, name: str) -> Roster | None:
        """The roster of a service; None if no service can have this name."""
        if name not in self._rosters:
            try:
                self._rosters[name] = Roster(checked_name("service name", name))
            except BadArgumentsError:
                return None
        return self._rosters[name]


class ServiceView(View[ServiceState]):
    """The instances of one service, which need not exist yet."""

    def __init__(self, client: Client, name: str, *, root: str = SERVICES_ROOT) -> None:
        cache = TreeCache(client, service_path(root, name))
        super().__init__(client, cache, root, ServiceState(name))
        self.name: Final = name

    @property
    def state(self) -> ServiceState:
        """The latest state."""
        return self._current()

    def _value_of(self, states: Mapping[str, ServiceState]) -> ServiceState:
        return states.get(self.name) or ServiceState(self.name)


class Catalog(View[Mapping[str, ServiceState]]):
    """The instances of all services under ``root``."""

    def __init__(self, client: Client, *, root: str = SERVICES_ROOT) -> None:
        super().__init__(client, TreeCache(client, root), root, MappingProxyType({}))

    @property
    def services(self) -> Mapping[str, ServiceState]:
        """An immutable snapshot, sorted by name. An unchanged service keeps its state object."""
        return self._current()

    def get(self, name: str) -> ServiceState:
        """Return a service's state, which is empty if the service does not exist."""
        return self.services.get(name) or ServiceState(name)

    def _value_of(self, states: Mapping[str, ServiceState]) -> Mapping[str, ServiceState]:
        return MappingProxyType({name: states[name] for name in sorted(states)})
