"""Exchanges state digests with peers, and stops this server if the majority has another digest."""

from __future__ import annotations

from typing import TYPE_CHECKING

from coord.model.errors import CorruptionError
from coord.node.core.digests import DigestSamples, Verdict
from coord.node.peers.messages import DigestSample

if TYPE_CHECKING:
    from collections.abc import Callable

    from coord.node.core.driver import Driver
    from coord.raft import NodeId
    from coord.store.store import MemberStore


class DigestExchange:
    """Shares this server's digest samples, and compares them with those of its peers.

    A sample is the state digest at one log index. ``alarm`` is set when this server and all voters
    have reported and no digest has a majority. It is cleared when all voters agree at a later
    index.
    """

    def __init__(
        self,
        own_id: NodeId,
        driver: Driver,
        store: MemberStore,
        on_fatal: Callable[[BaseException], None],
    ) -> None:
        self._own_id = own_id
        self._driver = driver
        self._store = store
        self._on_fatal = on_fatal
        self._samples = DigestSamples(own_id)
        self._last_shared = 0
        self.alarm = False

    def on_applied(self) -> None:
        """Share the state machine's samples that have not been shared yet."""
        samples = self._store.machine.digests
        if samples and samples[-1][0] > self._last_shared:
            self.share([pair for pair in samples if pair[0] > self._last_shared])

    def share(self, samples: list[tuple[int, int]]) -> None:
        for index, digest in samples:
            self._last_shared = index
            for member in self._driver.raft.membership.members:
                if member.id != self._own_id:
                    self._driver.post(member.id, DigestSample(index, digest))
            self._compare(self._own_id, index, digest)

    def on_sample(self, peer: NodeId, message: DigestSample) -> None:
        self._compare(peer, message.revision, message.digest)

    def _compare(self, node: NodeId, index: int, digest: int) -> None:
        voters = [member.id for member in self._driver.raft.membership.voters]
        if self._samples.note(node, index, digest, voters) is Verdict.MINORITY:
            self._store.invalidate_tree()
            self._on_fatal(
                CorruptionError(
                    f"the state of this server at revision {index} differs from the majority's; its"
                    " tree is marked untrusted and will be rebuilt at the next start"
                )
            )
        self.alarm = self._samples.is_split
