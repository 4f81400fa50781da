"""Decides which cluster a client uses when its hosts report different cluster ids. No I/O.

Two clusters grant the same lock independently, so a client opens no session while several clusters
report a quorum. Choosing the largest cluster would be unsafe, because a lock's holder may be using
a smaller one.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import Enum, auto
from typing import Any, Final, NamedTuple

from coord.model.errors import OK
from coord.model.requests import STATUS, Admin
from coord.protocol.native.client import Reply
from coord_client._network.hosts import Host
from coord_client._network.retry import BACKOFF_MS_MAX

IDENTIFY: Final = Admin(STATUS, {})
"""The request for a server's cluster id. In every release, it needs no session and no quorum."""

SWITCH_MS: Final = 2 * BACKOFF_MS_MAX
"""The minimum delay between suspecting that a cluster was replaced and leaving it. The delay
exceeds the longest pause between connection attempts, so that other clients have time to notice the
replacement and give up their locks."""


class Identity(NamedTuple):
    """A server's answer to IDENTIFY."""

    cluster: str
    """The cluster id, or "" if none was reported."""
    has_quorum: bool
    """Whether the server reports a leader, or enough reachable voters to elect one."""
    server: int = 0

    @classmethod
    def of(cls, reply: Reply) -> Identity:
        status: Any = reply.body[0] if reply.code == OK and reply.body else None
        if not isinstance(status, dict) or not status.get("cluster"):
            return cls("", False)
        voters = [each for each in status.get("members", ()) if each["role"] == "voter"]
        reached = sum(each["reachable"] for each in voters)
        has_quorum = bool(status.get("leader")) or 2 * reached > len(voters)
        return cls(status["cluster"], has_quorum, status.get("node", 0))


class Survey(NamedTuple):
    """The hosts' answers to IDENTIFY. A host with several addresses may give several answers."""

    answers: Sequence[tuple[Host, Identity]]
    silent: dict[Host, str]
    """Hosts without any answer, and the reason."""
    routes: dict[Identity, tuple[Host, str]]
    """Maps each server to the first host and IP address at which it answered, if known."""

    def clusters(self, *, with_quorum: bool) -> list[str]:
        found = {each.cluster for _, each in self.answers if each.has_quorum or not with_quorum}
        return sorted(found - {""})

    def describe(self) -> str:
        return " and ".join(
            f"{cluster} at {self._hosts_of(cluster)}"
            for cluster in self.clusters(with_quorum=False)
        )

    def _hosts_of(self, cluster: str) -> str:
        hosts = {str(host) for host, each in self.answers if each.cluster == cluster}
        return ",".join(sorted(hosts))


class Action(Enum):
    """What a client does after a survey."""

    USE = auto()
    REFUSE = auto()
    """Open no session: there are several clusters."""
    SUSPECT = auto()
    """The client's cluster seems to have been replaced. Give up locks, because the new cluster can
    already grant them to others. Keep the session in case the old cluster returns."""
    LEAVE = auto()
    """The client's cluster has been replaced: its session and revisions are void."""


class ClusterChoice:
    def __init__(self) -> None:
        self._suspected_ms: int | None = None
        self._alive_until_ms = 0

    def attached(self) -> None:
        self._suspected_ms = None

    def decide(
        self, survey: Survey, own: str, *, has_session: bool, alive_until_ms: int, now_ms: int
    ) -> tuple[Action, str]:
        """Return the action and the cluster to connect to.

        ``own`` is the cluster used so far, or "". It may be down only temporarily, so the client
        stays with it at least until ``alive_until_ms`` if any host is silent or still reports it.
        """
        # Prefer clusters with a quorum: a server without one may be a leftover after a restore.
        working = survey.clusters(with_quorum=True)
        reported = survey.clusters(with_quorum=False)
        if own and working and own not in working:
            if self._suspected_ms is None:
                self._suspected_ms = now_ms
            self._alive_until_ms = max(self._alive_until_ms, alive_until_ms)
            may_return = (survey.silent or own in reported) and now_ms < self._alive_until_ms
            if may_return or now_ms < self._suspected_ms + SWITCH_MS:
                return Action.SUSPECT, own
            return Action.LEAVE, ""
        self._suspected_ms = None
        candidates = working or reported
        if len(candidates) > 1 and not has_session:
            return Action.REFUSE, own
        return Action.USE, own or next(iter(candidates), "")
