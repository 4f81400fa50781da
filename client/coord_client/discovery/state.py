"""The instances of a service at one moment."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cached_property

from coord.model.instances import Instance


@dataclass(frozen=True)
class ServiceState:
    """An immutable snapshot of one service."""

    name: str
    """The service's name."""
    instances: tuple[Instance, ...] = ()
    """The instances, whatever their status. A view lists the registered ones, sorted by id."""
    lost: tuple[Instance, ...] = ()
    """Healthy instances that disappeared without draining and have not returned. After
    the view's ``retain_s``, the service's next change removes them."""
    drained: frozenset[str] = frozenset()
    """Each id and ``@HOST:PORT`` that an operator has drained, whether or not it is registered."""
    invalid: Mapping[str, str] = field(default_factory=dict)
    """The error for each undecodable child of the service's znode, by the child's name. Names and
    errors may contain arbitrary text."""
    retained: Mapping[str, tuple[Instance, ...]] | None = None
    """Lost instances that count as healthy, because most instances were lost together.

    The key is a tag, or "" for the whole service. None means that losses are not tracked.
    """

    @cached_property
    def available(self) -> tuple[Instance, ...]:
        """The instances that should get new requests; see :meth:`select`."""
        return self.select()

    def select(self, *tags: str) -> tuple[Instance, ...]:
        """Return the :meth:`healthy` instances, leaving out backups unless all are backups.

        :param tags: Only instances with all these tags are returned.
        """
        healthy = self.healthy(*tags)
        return tuple(each for each in healthy if not each.backup) or healthy

    def healthy(self, *tags: str) -> tuple[Instance, ...]:
        """Return the instances that have all ``tags`` and are healthy, or retained for these tags.

        :attr:`retained` does not cover combinations of tags. So if no registered instance has the
        combination, matching :attr:`lost` instances are returned too. If :attr:`retained` is None,
        this fallback applies to any ``tags``.
        """
        wanted = set(tags)
        found = [each for each in self.instances if wanted.issubset(each.tags)]
        is_followed = self.retained is not None and len(wanted) <= 1
        kept = {each.id: each for each in (() if found or is_followed else self.lost)}
        for tag in wanted or {""}:
            kept |= {each.id: each for each in (self.retained or {}).get(tag, ())}
        if kept:
            found += [each for each in kept.values() if wanted.issubset(each.tags)]
            found.sort(key=lambda each: each.id)
        return tuple(each for each in found if each.status == "healthy")
