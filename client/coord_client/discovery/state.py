"""The instances of a service, derived from the children of its znode. No I/O."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property
from types import MappingProxyType
from typing import Final

from coord.model.errors import BadArgumentsError
from coord.model.instances import Instance, decode_instance
from coord.model.recipes import DRAIN_PREFIX

LOST_TOGETHER_MS: Final = 60_000
"""Sessions that one outage ends expire at different times, but within about this long."""


@dataclass(frozen=True)
class ServiceState:
    """An immutable snapshot of one service. Instances are sorted by id."""

    name: str
    instances: tuple[Instance, ...] = ()
    """All registered instances, whatever their status."""
    lost: tuple[Instance, ...] = ()
    """Healthy instances that disappeared without draining, in the minute up to the last change."""
    drained: frozenset[str] = frozenset()
    """The ids that an operator has drained, whether or not they are registered."""
    invalid: Mapping[str, str] = field(default_factory=dict)
    """Why each other child of the service's znode was ignored. Names and reasons are free text."""

    @cached_property
    def available(self) -> tuple[Instance, ...]:
        """The instances that should get new requests; see :meth:`select`."""
        return self.select()

    def select(self, *tags: str) -> tuple[Instance, ...]:
        """Like :meth:`healthy`, but with backups only if there is no other instance."""
        healthy = self.healthy(*tags)
        return tuple(each for each in healthy if not each.backup) or healthy

    def healthy(self, *tags: str) -> tuple[Instance, ...]:
        """Return the instances that have all ``tags`` and the status "healthy".

        If no instance with these tags is registered at all, return the lost ones: they may only
        have been cut off from coord.
        """
        wanted = set(tags)
        found = [each for each in self.instances if wanted.issubset(each.tags)]
        found = found or [each for each in self.lost if wanted.issubset(each.tags)]
        return tuple(each for each in found if each.status == "healthy")


class Roster:
    """Follows the children of one service's znode."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._instances: dict[str, Instance] = {}
        self._lost: dict[str, tuple[int, Instance]] = {}
        self._drained: set[str] = set()
        self._invalid: dict[str, str] = {}

    def put(self, child: str, data: bytes | None, now_ms: int, *, ephemeral: bool = False) -> None:
        """Record a child's new data, or its deletion if ``data`` is None."""
        if child.startswith(DRAIN_PREFIX) and not ephemeral:
            instance_id = child.removeprefix(DRAIN_PREFIX)
            if data is None:
                self._drained.discard(instance_id)
            else:
                self._drained.add(instance_id)
                self._lost.pop(instance_id, None)
            return
        old = self._instances.pop(child, None)
        self._invalid.pop(child, None)
        if data is not None:
            try:
                self._instances[child] = decode_instance(self._name, child, data)
            except BadArgumentsError as error:
                self._invalid[child] = str(error)
            self._lost.pop(child, None)
        elif old is not None and old.status == "healthy" and child not in self._drained:
            self._lost[child] = (now_ms, old)

    def state(self, now_ms: int) -> ServiceState:
        """Forget old losses and return the current state."""
        since_ms = now_ms - LOST_TOGETHER_MS
        self._lost = {name: loss for name, loss in self._lost.items() if loss[0] >= since_ms}
        instances = dict(self._instances)
        for name in self._drained & instances.keys():
            instances[name] = replace(instances[name], draining=True)
        return ServiceState(
            self._name,
            tuple(instances[name] for name in sorted(instances)),
            tuple(self._lost[name][1] for name in sorted(self._lost)),
            frozenset(self._drained),
            MappingProxyType(dict(self._invalid)),
        )
