"""The interface of a fault: it is injected, verified and healed."""

from __future__ import annotations

import random
from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, ClassVar

from jepsen_lite.clusters.cluster import bring_back, take_down

if TYPE_CHECKING:
    from jepsen_lite.clusters.cluster import Ability, Cluster, Node


class NoEffectError(Exception):
    """A fault could not be injected, verified or undone, so a passing run would prove little."""


class Fault(ABC):
    """One kind of fault, which a run injects repeatedly.

    ``stop`` must work even if ``start`` did not finish, and must be safe to call twice.
    """

    name: ClassVar[str]
    summary: ClassVar[str]
    needs: ClassVar[frozenset[Ability]]
    targets: ClassVar[tuple[str, ...]] = ()
    """The targets allowed in ``NAME:TARGET``; empty if the fault takes none."""
    clients: ClassVar[tuple[str, ...]] = ("native", "kazoo", "etcd")
    """The client libraries that this fault works with."""

    def __init__(self, cluster: Cluster, rng: random.Random, target: str | None = None) -> None:
        self.cluster = cluster
        self.rng = rng
        self._target = target

    def target(self) -> str:
        """The target that was given in ``NAME:TARGET``, or else a random one."""
        return self._target or self.rng.choice(self.targets)

    async def take_down(self, node: Node) -> None:
        """``kill -9`` a node, and keep it down until :meth:`bring_back`."""
        await take_down(node, self)

    async def bring_back(self, node: Node) -> None:
        """Start a node that is down, unless another fault or a workload keeps it down."""
        await bring_back(node, self)

    @abstractmethod
    async def start(self) -> list[str]:
        """Inject the fault, and return the names of the affected nodes or links."""

    @abstractmethod
    async def verify(self) -> str:
        """Check the fault's effect before :meth:`stop`, and describe what was found. Raises
        NoEffectError if no effect is seen; the caller may then retry."""

    @abstractmethod
    async def stop(self) -> None:
        """End the fault. Some effects remain, such as a monotonic clock's jump."""


def names(nodes: list[Node]) -> list[str]:
    return [node.name for node in nodes]
