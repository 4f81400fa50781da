"""Keep listing the instances that were lost together. No I/O.

When most instances of a service lose their sessions at about the same time, they are probably still
running but cannot reach coord. Removing them would cause an outage. The first instance to register
again would then get all the traffic and be overloaded.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

from coord.model.instances import Instance
from coord_client._api.defaults import RETAIN_S as RETAIN_S  # noqa: PLC0414
from coord_client.discovery.state import ServiceState


class Selection(NamedTuple):
    """The instances of ``service`` that have all of ``tags``."""

    service: str
    tags: tuple[str, ...]

    def __str__(self) -> str:
        return f"{self.service} (tag {', '.join(self.tags)})" if self.tags else self.service


class _Loss(NamedTuple):
    instance: Instance
    at_s: float
    healthy_before: int


@dataclass
class Retention:
    """Decides which lost instances of ``selection`` stay listed. All times are on one clock, which
    may jump."""

    selection: Selection
    release_at_s: float | None = None
    """The deadline for dropping the retained instances. It is set only while some instance is
    retained and some registered instance is healthy."""
    _registered: list[Instance] = field(default_factory=list)
    _lost: dict[str, _Loss] = field(default_factory=dict)
    _wanted: int = 0
    """The number of healthy instances before a mass loss; 0 if nothing is retained."""

    @property
    def retained(self) -> list[Instance]:
        """The instances that are listed although they are not registered."""
        return [loss.instance for loss in self._lost.values()] if self._wanted else []

    @property
    def instances(self) -> list[Instance]:
        """The registered and the retained instances, sorted by id."""
        return sorted([*self._registered, *self.retained], key=lambda each: each.id)

    @property
    def has_losses(self) -> bool:
        """Whether any lost instance is recorded."""
        return bool(self._lost)

    def has_lost(self, ids: set[str], endpoints: set[str]) -> bool:
        """Whether a lost instance matches one of ``ids`` (an id or @HOST:PORT) or ``endpoints``."""
        lost = (loss.instance for loss in self._lost.values())
        return any(
            ids.intersection(each.drain_names) or each.endpoint in endpoints for each in lost
        )

    def update(self, state: ServiceState, now_s: float, retain_s: float) -> None:
        """Apply the service's state. Call it for each change, and at ``release_at_s``."""
        before = _healthy(self._registered)
        tags = set(self.selection.tags)
        self._registered = [each for each in state.instances if tags.issubset(each.tags)]
        healthy = len(_healthy(self._registered))
        known = {each.id for each in state.instances} | state.drained
        # An instance that drained before leaving was not healthy, so it does not count as lost.
        new = {each.id: _Loss(each, now_s, len(before)) for each in before if each.id not in known}
        if self._lost or new:
            endpoints = {each.endpoint for each in state.instances}
            self._lost = {
                name: loss
                for name, loss in (self._lost | new).items()
                if known.isdisjoint(loss.instance.drain_names)
                and loss.instance.endpoint not in endpoints
                and (self._wanted or abs(now_s - loss.at_s) < retain_s)
            }
        if new.keys() & self._lost.keys():
            peak = max(self._wanted, *(loss.healthy_before for loss in self._lost.values()))
            if 2 * healthy < peak:
                self._wanted, self.release_at_s = peak, None
        if not self._wanted:
            return
        latest_s = now_s + retain_s
        self.release_at_s = min(self.release_at_s or latest_s, latest_s) if healthy else None
        is_due = not retain_s or (self.release_at_s is not None and now_s >= self.release_at_s)
        if is_due or not self._lost or healthy >= self._wanted:
            self._lost, self._wanted, self.release_at_s = {}, 0, None

    def dump(self, shift_s: float = 0) -> dict[str, Any]:
        """JSON values for :meth:`load`, with ``shift_s`` added to each time."""
        return {
            "service": self.selection.service,
            "tags": self.selection.tags,
            "release_at_s": self.release_at_s and self.release_at_s + shift_s,
            "wanted": self._wanted,
            "healthy": [dump_instance(each) for each in _healthy(self._registered)],
            "lost": [
                [dump_instance(each), at_s + shift_s, n] for each, at_s, n in self._lost.values()
            ],
        }

    @classmethod
    def load(cls, saved: dict[str, Any], shift_s: float = 0) -> Retention:
        """Restore a :meth:`dump`. Damaged data can raise BadArgumentsError, LookupError, TypeError
        or ValueError."""
        service, release_at_s = str(saved["service"]), saved["release_at_s"]
        lost = [
            _Loss(Instance(service=service, **each), float(at_s) + shift_s, int(before))
            for each, at_s, before in saved["lost"]
        ]
        return cls(
            Selection(service, tuple(map(str, saved["tags"]))),
            None if release_at_s is None else float(release_at_s) + shift_s,
            [Instance(service=service, **each) for each in saved["healthy"]],
            {loss.instance.id: loss for loss in lost},
            int(saved["wanted"]),
        )


def without_free_text(instance: Instance) -> Instance:
    """Remove the output of a failed check, which could inject configuration into a template."""
    return replace(instance, failure="") if instance.failure else instance


def _healthy(instances: list[Instance]) -> list[Instance]:
    return [each for each in instances if each.status == "healthy"]


def dump_instance(instance: Instance) -> dict[str, Any]:
    """The arguments of Instance as JSON values, without ``service`` or the failure text."""
    return {"id": instance.id, **without_free_text(instance).fields()}
