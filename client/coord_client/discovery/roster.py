"""Derives the states of a service from the children of its znode. No I/O."""

from __future__ import annotations

from dataclasses import replace
from types import MappingProxyType
from typing import Any, Final

from coord.model.errors import BadArgumentsError
from coord.model.instances import BY_ADDRESS, Instance, decode_instance
from coord.model.recipes import DRAIN_PREFIX
from coord_client.discovery.retention import RETAIN_S, Retention, Selection, dump_instance
from coord_client.discovery.state import ServiceState

_RETENTIONS_MAX: Final = 1_024
"""The maximum number of retentions per service. Without a limit, those for the unique tags of
crashed instances would pile up."""


class Roster:
    """Builds a ServiceState from the children of one service's znode."""

    def __init__(self, name: str, retain_s: float = RETAIN_S) -> None:
        self._name = name
        self._retain_s = retain_s
        self._instances: dict[str, Instance] = {}
        self._lost: dict[str, tuple[int, Instance]] = {}
        self._drained: set[str] = set()
        self._invalid: dict[str, str] = {}
        self.latest = ServiceState(name)
        """The last result of :meth:`state`; initially the empty or restored state."""
        self._changed: set[str] = set()
        """The child names, ids and drained addresses that may have changed since ``latest``."""
        self._retentions: dict[str, Retention] = {}
        """The retentions that have recorded losses, by tag. "" means the whole service."""

    def put(self, child: str, data: bytes | None, now_ms: int, *, ephemeral: bool = False) -> None:
        """Record a child's new data, or its deletion if ``data`` is None."""
        if child.startswith(DRAIN_PREFIX) and not ephemeral:
            name = child.removeprefix(DRAIN_PREFIX)
            if data is None:
                self._drained.discard(name)
            else:
                self._drained.add(name)
                self._lost = {k: v for k, v in self._lost.items() if name not in v[1].drain_names}
            self._changed.add(name)
            if name.startswith(BY_ADDRESS):
                self._changed |= {k for k, it in self._instances.items() if name in it.drain_names}
            return
        self._changed.add(child)
        old = self._instances.pop(child, None)
        self._invalid.pop(child, None)
        if data is not None:
            try:
                self._instances[child] = decode_instance(self._name, child, data)
            except BadArgumentsError as error:
                self._invalid[child] = str(error)
            self._lost.pop(child, None)
        elif old is not None and old.status == "healthy" and not self._is_drained(old):
            self._lost[child] = (now_ms, old)

    def _is_drained(self, instance: Instance) -> bool:
        return not self._drained.isdisjoint(instance.drain_names)

    def is_due(self, now_ms: int) -> bool:
        """Whether :meth:`state` would drop retained instances even if no child has changed."""
        return any(_is_due(each, now_ms / 1_000) for each in self._retentions.values())

    @property
    def has_deadline(self) -> bool:
        """Whether retained instances are scheduled to be dropped."""
        return any(each.release_at_s is not None for each in self._retentions.values())

    def state(self, now_ms: int) -> ServiceState:
        """Forget old losses and return the current state."""
        since_ms = now_ms - self._retain_s * 1_000
        self._lost = {name: loss for name, loss in self._lost.items() if loss[0] > since_ms}
        instances = dict(self._instances)
        if self._drained:
            for each in filter(self._is_drained, self._instances.values()):
                instances[each.id] = replace(each, draining=True)
        state = ServiceState(
            self._name,
            tuple(instances[name] for name in sorted(instances)),
            tuple(self._lost[name][1] for name in sorted(self._lost)),
            frozenset(self._drained),
            MappingProxyType(dict(self._invalid)),
        )
        self._retain(state, now_ms / 1_000)
        self.latest, self._changed = self._with_retained(state), set()
        return self.latest

    def _retain(self, state: ServiceState, now_s: float) -> None:
        old = [each for each in self.latest.instances if each.id in self._changed]
        new = [each for each in state.instances if each.id in self._changed]
        gone = [each for each in old if each.status == "healthy" and each.id not in self._instances]
        for tag in _tags_of(gone) - self._retentions.keys():
            retention = Retention(Selection(self._name, (tag,) if tag else ()))
            retention.update(self.latest, now_s, self._retain_s)
            self._retentions[tag] = retention
        tags, endpoints = _tags_of([*old, *new]), {each.endpoint for each in new}
        for tag, each in list(self._retentions.items()):
            if tag in tags or _is_due(each, now_s) or each.has_lost(self._changed, endpoints):
                each.update(state, now_s, self._retain_s)
            if not each.has_losses or (tag and len(self._retentions) > _RETENTIONS_MAX):
                del self._retentions[tag]

    def _with_retained(self, state: ServiceState) -> ServiceState:
        kept = {tag: tuple(it.retained) for tag, it in self._retentions.items() if it.retained}
        return replace(state, retained=MappingProxyType(kept))

    def dump(self, shift_s: float) -> dict[str, Any]:
        """JSON values for :meth:`restore`, with ``shift_s`` added to each time."""
        return {
            "instances": [dump_instance(each) for each in self.latest.instances],
            "retentions": [each.dump(shift_s) for each in self._retentions.values()],
        }

    def restore(self, saved: dict[str, Any], shift_s: float) -> None:
        """Continue from a :meth:`dump`. Damaged data can raise BadArgumentsError, LookupError,
        TypeError or ValueError.

        If :meth:`put` does not add a saved healthy instance again, the next :meth:`state` may
        retain that instance as lost.
        """
        instances = tuple(Instance(service=self._name, **each) for each in saved["instances"])
        retentions = [Retention.load(each, shift_s) for each in saved["retentions"]]
        self._retentions = {"".join(each.selection.tags): each for each in retentions}
        self._changed = {each.id for each in instances}
        self.latest = self._with_retained(ServiceState(self._name, instances))


def _tags_of(instances: list[Instance]) -> set[str]:
    return {tag for each in instances for tag in ("", *each.tags)}


def _is_due(retention: Retention, now_s: float) -> bool:
    return retention.release_at_s is not None and now_s >= retention.release_at_s
