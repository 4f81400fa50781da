"""Follow the services, znodes and host names that a template reads.

A template is rendered in a thread, from a new snapshot of the sources that it read last time. If
the template needs another value, the thread waits while the event loop loads the value and starts
following it.
"""

from __future__ import annotations

import asyncio
import codecs
import concurrent.futures
import contextlib
import functools
import ipaddress
import time
from collections.abc import Callable, Mapping
from typing import Any, Final

from coord.agent.addresses import Addresses
from coord.agent.render.template import Template
from coord.agent.tasks import Metric, Report, instance_metrics
from coord.model.errors import ConnectionLostError, MisuseError, NoAuthError, OperationTimeoutError
from coord.model.instances import checked_address, checked_name
from coord.model.paths import check_path, join, name_of, parent_of
from coord.model.user_input import decode_text
from coord_client import CachedNode, ChildrenCache, Client, ConnectionState, NodeCache
from coord_client.discovery import Catalog, Instance, ServiceState, ServiceView
from coord_client.discovery.retention import Retention, Selection, without_free_text

Key = tuple[str, Any]
"""A template function's name and argument, such as ("get", path)."""
Watch = NodeCache | ChildrenCache | ServiceView | Catalog

_CATALOG: Final[Key] = ("services", None)
_REQUIRED: Final = object()


class Readers:
    """The functions that a template calls during one rendering, in the rendering thread."""

    def __init__(self, known: dict[Key, Any], load: Callable[[Key], Any]) -> None:
        self._known = known
        self._load = load
        self.used: set[Key] = set()

    def _read(self, *key: Any) -> Any:
        self.used.add(key)
        if key not in self._known:
            self._known[key] = self._load(key)
        return self._known[key]

    def instances(self, name: str, *tags: str | None, unhealthy: bool = False) -> list[Instance]:
        """The instances that have all ``tags``, even if draining. By default, only healthy ones."""
        wanted = {checked_name("tag", str(tag)) for tag in tags if tag is not None}
        selection = Selection(checked_name("service name", str(name)), tuple(sorted(wanted)))
        return [each for each in self._read("instances", selection) if each.healthy or unhealthy]

    def services(self) -> list[str]:
        return list(self._read(*_CATALOG))

    def get(self, path: str, default: object = _REQUIRED) -> object:
        check_path(str(path))
        data = self._read("get", str(path))
        if data is not None:
            # Without a mark, a value that has a null byte near its start would count as UTF-16.
            mark = codecs.BOM_UTF8 if 0 in data[:2] else b""
            return decode_text(mark + data, f"the value of {path}")
        if default is _REQUIRED:
            raise ValueError(f"the znode {path} does not exist; create it or give get() a default")
        return default

    def children(self, path: str) -> list[str]:
        """The sorted names of a znode's children, or [] if it does not exist."""
        check_path(str(path))
        return list(self._read("children", str(path)))

    def resolve(self, host: str, version: int = 4) -> str | None:
        """An IP address of ``host``, preferably of IP ``version``; None if none is known."""
        return host if _is_address(str(host)) else self._read("resolve", (str(host), version))


@functools.lru_cache(maxsize=16_384)
def _is_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return "%" not in host


class Sources:
    """Renders a template. Sets ``changed`` when a service, znode or address it read changes."""

    def __init__(
        self,
        client: Client,
        template: Template,
        report: Report,
        *,
        root: str,
        retain_s: float,
    ) -> None:
        self._client = client
        self._template = template
        self._report = report
        self._root = root
        self._retain_s = retain_s
        self.changed = asyncio.Event()
        self._retentions: dict[Selection, Retention] = {}
        self._addresses = Addresses(report, self.changed.set)
        self._refresher = asyncio.create_task(self._addresses.refresh_forever())
        self._watches: dict[Key, Watch] = {}
        self._states: dict[str, ServiceState] = {}
        self._used: set[Key] = set()
        self._nodes: dict[str, CachedNode | None] = {}
        """The znodes whose values the last rendering read, by path."""

    async def aclose(self) -> None:
        self._refresher.cancel()
        await self._keep(set())
        await asyncio.wait([self._refresher])

    def switch(self, template: Template, retain_s: float) -> None:
        """Change the template between renderings, keeping the watches and retained instances."""
        self._template, self._retain_s = template, retain_s

    @property
    def is_stale(self) -> bool:
        return any(watch.is_stale for watch in self._watches.values())

    @property
    def can_render(self) -> bool:
        """Whether a rendering need not wait for the sources that the last one read."""
        return all(map(_is_usable, self._watches.values()))

    def lacks_health_of(self, instance: Instance) -> bool:
        """Whether the template reads the service of ``instance``, and that service shows no health
        check result for the instance yet."""
        state = self._states.get(instance.service)
        return state is not None and not any(
            each.id == instance.id and (each.healthy or each.failure) for each in state.instances
        )

    def metrics(self) -> list[Metric]:
        available: dict[str, set[str]] = {}
        retained: dict[str, set[str]] = {}
        for (service, _), each in self._retentions.items():
            state = ServiceState(service, tuple(each.instances))
            available.setdefault(service, set()).update(it.id for it in state.available)
            retained.setdefault(service, set()).update(it.id for it in each.retained)
        counts = ((name, len(available[name]), len(retained[name])) for name in available)
        return [metric for each in counts for metric in instance_metrics(*each)]

    @property
    def due_at_s(self) -> float | None:
        """The earliest wall-clock deadline for dropping retained instances, or None."""
        times_s = (each.release_at_s for each in self._retentions.values())
        return min(filter(None, times_s), default=None)

    def dump(self) -> dict[str, Any]:
        """Return the state to keep across a restart, as JSON values. It may be empty."""
        found = {
            "selections": [each.dump() for each in self._retentions.values()],
            "addresses": [[*query, ip] for query, ip in self._addresses.known.items() if ip],
        }
        return found if any(found.values()) else {}

    def restore(self, saved: dict[str, Any]) -> None:
        """Load a :meth:`dump`. Raises BadArgumentsError, LookupError, TypeError or ValueError."""
        if saved:
            retentions = map(Retention.load, saved["selections"])
            self._retentions = {each.selection: each for each in retentions}
            self._addresses.saved = {
                (host, version): checked_address(ip) for host, version, ip in saved["addresses"]
            }

    async def render(self) -> bytes:
        """Render. Raises CoordError, which is a ConfigError if the template or its data is bad."""
        self.changed.clear()
        current = {key for key, watch in self._watches.items() if _is_usable(watch)}
        known = {key: self._value(key) for key in self._used if self._watch_key(key) in current}
        known |= {("resolve", query): ip for query, ip in self._addresses.known.items()}
        loop = asyncio.get_running_loop()
        abandoned: concurrent.futures.Future[Any] = concurrent.futures.Future()

        async def load_unless_abandoned(key: Key) -> Any:
            return None if abandoned.done() else await self._load(key)

        def load(key: Key) -> Any:
            loading = asyncio.run_coroutine_threadsafe(load_unless_abandoned(key), loop)
            concurrent.futures.wait([loading, abandoned], return_when="FIRST_COMPLETED")
            if abandoned.done():
                loading.cancel()
                raise MisuseError("the rendering was cancelled")
            return loading.result()

        readers = Readers(known, load)
        try:
            data = await asyncio.to_thread(self._template.render, readers)
        finally:
            abandoned.set_result(None)
        await self._keep(readers.used)
        return data

    @property
    def nodes(self) -> list[CachedNode]:
        """The existing znodes that the last rendering read with get()."""
        return [node for node in self._nodes.values() if node is not None]

    @property
    def absent(self) -> list[str]:
        """The paths for which get() found no znode in the last rendering. A listing counts as one
        absent child, because the template may read the children that come later."""
        listed = (path for kind, path in self._used if kind == "children")
        missing = (path for path, node in self._nodes.items() if node is None)
        return [*missing, *(join(path, "child") for path in listed)]

    async def _keep(self, used: set[Key]) -> None:
        """Drop the watches and state that ``used`` does not need."""
        self._used = used
        self._nodes = {path: node for path, node in self._nodes.items() if ("get", path) in used}
        selections = {argument for kind, argument in used if kind == "instances"}
        self._retentions = {k: each for k, each in self._retentions.items() if k in selections}
        services = {selection.service for selection in selections}
        self._states = {name: state for name, state in self._states.items() if name in services}
        for query in list(self._addresses.known):
            if ("resolve", query) not in used:
                del self._addresses.known[query]
        for key in self._watches.keys() - {self._watch_key(key) for key in used}:
            await self._watches.pop(key).close()

    def _watch_key(self, key: Key) -> Key:
        """Return the key of the watch that serves a read. All services share the catalog's watch if
        the template lists services, and a znode can use the watch on its parent's children."""
        kind, argument = key
        if kind == "instances":
            return _CATALOG if self._template.lists_services else (kind, argument.service)
        if kind == "get" and argument != "/":
            parent = self._watches.get(("children", parent_of(argument)))
            if isinstance(parent, ChildrenCache) and parent.get(name_of(argument)):
                return "children", parent.path
        return key

    async def _load(self, key: Key) -> Any:
        if key[0] == "resolve":
            return await self._addresses.add(key[1])
        while True:  # Retry if the znode left its parent's cache during the wait.
            watch_key = self._watch_key(key)
            await _wait_usable(self._client, await self._watch(watch_key))
            if watch_key == self._watch_key(key):
                return self._value(key)

    async def _watch(self, key: Key) -> Watch:
        if key in self._watches:
            return self._watches[key]
        kind, argument = key
        watch: Watch
        if kind == "services":
            watch = Catalog(self._client, root=self._root)
            watch.on_change(self._observe)
        elif kind == "instances":
            watch = ServiceView(self._client, argument, root=self._root)
            watch.on_change(lambda state: self._observe({state.name: state}))
        else:
            watch = (NodeCache if kind == "get" else ChildrenCache)(self._client, argument)
        watch.on_change(lambda _: self.changed.set())
        self._watches[key] = watch
        await watch.start(wait=False)
        return watch

    def _value(self, key: Key) -> Any:
        kind, argument = key
        watch = self._watches[self._watch_key(key)]
        if isinstance(watch, NodeCache):
            return self._data(argument, watch.node)
        if isinstance(watch, ChildrenCache):
            if kind == "children":
                return watch.snapshot().children(argument)
            return self._data(argument, watch.get(name_of(argument)))
        if kind == "services":
            assert isinstance(watch, Catalog)
            for each in self._retentions.values():
                self._update(each, watch.get(each.selection.service))
            kept = {each.selection.service for each in self._retentions.values() if each.retained}
            return sorted(kept.union(watch.services))
        retention = self._retentions.setdefault(argument, Retention(argument))
        state = watch.get(argument.service) if isinstance(watch, Catalog) else watch.state
        self._update(retention, state)
        return [without_free_text(each) for each in retention.instances]

    def _data(self, path: str, node: CachedNode | None) -> bytes | None:
        self._nodes[path] = node
        return None if node is None else node.data

    def _observe(self, states: Mapping[str, ServiceState]) -> None:
        """Update the retained instances at each change. Otherwise, an instance that drains and
        leaves between two renderings would count as lost."""
        changed = {name for name, state in states.items() if state is not self._states.get(name)}
        for selection, retention in self._retentions.items():
            if selection.service in changed:
                self._update(retention, states[selection.service])

    def _update(self, retention: Retention, state: ServiceState) -> None:
        old, self._states[state.name] = self._states.get(state.name), state
        for name in sorted(state.invalid.keys() - (old.invalid.keys() if old else set())):
            message = f"ignoring {name!r} in service {state.name}: {state.invalid[name]}"
            self._report.warning("ignored", message, service=state.name, id=name)
        if not (old or state.instances or self._template.lists_services):
            message = f"service {state.name} has no instances under {self._root}"
            self._report.warning("no_instances", message, service=state.name)
        had = len(retention.retained) if old else 0
        retention.update(state, time.time(), self._retain_s)
        count, what = len(retention.retained), retention.selection
        if count and not had:
            message = f"most instances of {what} lost their sessions; keeping them listed"
            self._report.warning("retaining", message, service=state.name)
        elif had and not count:
            message = f"the lost instances of {what} have returned or are no longer listed"
            self._report("released", message, service=state.name)


def _is_usable(watch: Watch) -> bool:
    """Whether ``watch`` is current, or has lost access. It then gives its last state, so that the
    template's other sources still reach the file."""
    return not watch.is_stale or (watch.revision > 0 and isinstance(watch.error, NoAuthError))


async def _wait_usable(client: Client, watch: Watch) -> None:
    """Wait until ``watch`` is usable, ignoring timeouts while the cluster is reachable."""
    while not _is_usable(watch):
        try:
            await watch.wait_for()
        except NoAuthError:
            if not watch.revision:
                raise
            return  # If the login is refused too, ``watch.error`` reports that instead.
        except OperationTimeoutError as error:
            with contextlib.suppress(OperationTimeoutError):
                if client.state is ConnectionState.CONNECTED:
                    await client.sync()
                    continue
            raise ConnectionLostError("the cluster is unreachable", definite=True) from error
