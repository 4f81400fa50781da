"""Collects the members' statuses over the peer connections and caches them briefly."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any, Final

from coord.model.errors import CoordError, LimitError

if TYPE_CHECKING:
    from coord.node.access import NodeAccess
    from coord.raft.types import NodeId
    from coord.server.http.backend.local_client import Caller

ANSWER_S: Final = 1.0
FRESH_S: Final = 0.5
"""How long the statuses are cached."""


class MemberStatuses:
    """Lets concurrent requests share one round of status queries."""

    def __init__(self, node: NodeAccess) -> None:
        self._node = node
        self._found: dict[int, dict[str, Any]] = {}
        self._unanswered: frozenset[int] = frozenset()
        self._found_s = -FRESH_S
        self._asking = asyncio.Lock()

    async def statuses(self, caller: Caller | None) -> dict[int, dict[str, Any]]:
        """``NodeStatus.as_dict`` of this server and of each member that responded, by id."""
        loop = asyncio.get_running_loop()
        async with self._asking:
            if loop.time() >= self._found_s + FRESH_S:
                self._found = await self._ask_all(caller)
                self._found_s = loop.time()
            return self._found

    async def unanswered(self) -> frozenset[int]:
        """The connected members that did not respond. This opens no session."""
        await self.statuses(None)
        return self._unanswered

    async def _ask_all(self, caller: Caller | None) -> dict[int, dict[str, Any]]:
        node = self._node
        others = [
            member.id
            for member in node.members
            if member.id != node.id and node.is_linked(member.id)
        ]
        answers = await asyncio.gather(*(self._ask(caller, other) for other in others))
        found = {int(node.id): node.statistics().as_dict()}
        found.update({
            int(other): status
            for other, status in zip(others, answers, strict=True)
            if status is not None
        })  # fmt: skip
        self._unanswered = frozenset(it for it in others if it not in found)
        return found

    async def _ask(self, caller: Caller | None, member: NodeId) -> dict[str, Any] | None:
        answer: asyncio.Future[dict[str, Any] | None] = asyncio.get_running_loop().create_future()

        def done(outcome: list[Any] | CoordError) -> None:
            if not answer.done():
                answer.set_result(None if isinstance(outcome, CoordError) else outcome[0])

        try:
            self._node.ask_status(caller.conn if caller else None, member, done)
            async with asyncio.timeout(ANSWER_S):
                return await answer
        except (LimitError, TimeoutError):
            return None
