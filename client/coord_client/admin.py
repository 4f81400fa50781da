"""Administrative requests: status, membership, sessions and history."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from typing import Any

from coord.model import requests as rq
from coord.model.znode import Stat
from coord_client.operations import Kind
from coord_client.values import Digest, LogRun, Members


class Admin:
    """Administrative requests, answered by the connected server.

    To query a server that has no quorum, use ``connect(…, session=False)``.
    """

    def __init__(self, ask: Callable[..., Any], full: Callable[[str], str]) -> None:
        """``ask`` performs Admin requests; ``full`` adds the chroot."""
        self._ask = ask
        self._full = full

    async def _call(
        self,
        op: int,
        arguments: dict[str, object] | None = None,
        *,
        kind: Kind = Kind.READ,
        timeout_s: float | None = None,
    ) -> tuple[Any, ...]:
        reply = await self._ask(rq.Admin(op, arguments or {}), kind, timeout_s)
        body: tuple[Any, ...] = reply.body
        return body

    async def status(self, timeout_s: float | None = None) -> dict[str, Any]:
        """Return the server's role, term, leader, revisions, members and counters."""
        (status,) = await self._call(rq.STATUS, timeout_s=timeout_s)
        return dict(status)

    async def digest(self) -> Digest:
        """The checksum of all replicated records, now and at sampled revisions."""
        revision, digest, samples = await self._call(rq.DIGEST)
        return Digest(revision, digest, {index: f"{value:016x}" for index, value in samples})

    async def members(self) -> Members:
        """Return the cluster membership."""
        members, is_joint, waiting = await self._call(rq.MEMBERS)
        return Members(members, is_joint, waiting)

    async def change_member(
        self, action: str, node: int, *, dry_run: bool = False
    ) -> tuple[dict[str, Any], dict[str, Any]]:
        """Add, promote or remove a member; return the fault tolerance (before, after).

        Raises MembershipError if the change is not possible now. The client never retries it.
        """
        arguments: dict[str, object] = {"action": action, "id": node, "dry_run": dry_run}
        before, after = await self._call(rq.MEMBER_CHANGE, arguments, kind=Kind.ONCE)
        return before, after

    async def transfer(self, to: int = 0) -> int:
        """Transfer leadership to server ``to`` (0: the best candidate); return the target's id."""
        (target,) = await self._call(rq.TRANSFER, {"to": to}, kind=Kind.ONCE)
        return int(target)

    async def snapshot(self, timeout_s: float | None = None) -> tuple[int, int]:
        """Take a snapshot on the connected server; return (revision, size in bytes)."""
        revision, length = await self._call(rq.SNAPSHOT, kind=Kind.ONCE, timeout_s=timeout_s)
        return revision, length

    async def sessions(self) -> list[dict[str, Any]]:
        """Open sessions, in the order they were opened."""
        found: list[dict[str, Any]] = []
        more, after = True, 0
        while more:
            page, more = await self._call(rq.SESSIONS, {"after": after})
            found += page
            more = more and bool(page)
            after = found[-1]["session"] if found else 0
        return found

    async def log_tail(self, start: int) -> AsyncIterator[LogRun]:
        """Return the applied log entries from index ``start``, grouped by term and kind.

        Raises CompactedError if the log has been compacted past ``start``.
        """
        applied = start
        while start <= applied:
            _, runs, applied = await self._call(rq.LOG_TAIL, {"from": start})
            for first, term, kind, payloads in runs:
                yield LogRun(first, term, kind, tuple(payloads))
                start = first + len(payloads)
            if not runs:
                return

    async def history(
        self, path: str, *, before: int | None = None, limit: int = 100
    ) -> list[dict[str, Any]]:
        """Return a znode's changes, newest first: revision, kind, time, session, address, value.

        ``before`` limits the result to lower revisions. Paths in the records include the chroot.
        """
        arguments: dict[str, object] = {"path": self._full(path), "limit": limit}
        if before is not None:
            arguments["before"] = before
        records, _, following = await self._call(rq.HISTORY, arguments)
        while following and len(records) < limit:
            arguments |= {"before": following, "limit": limit - len(records)}
            page, _, following = await self._call(rq.HISTORY, arguments)
            records += page
        return [
            {**record, "stat": Stat.unpack(record["stat"]) if record.get("stat") else None}
            for record in records
        ]

    async def why_session(self, session_id: int) -> dict[str, Any]:
        """Describe an open session, or report why it ended (retained for ten minutes)."""
        (story,) = await self._call(rq.WHY_SESSION, {"session": session_id})
        return dict(story)
