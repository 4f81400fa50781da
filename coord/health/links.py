"""Infers from the members' connections which of them run, and which are cut off."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from coord.health.status_views import TROUBLESHOOTING, LinkFault, MemberView, NodeView, members_of
from coord.health.stopping import one_end
from coord.health.voter_tests import Pair, VoterTests, failed_links, untested_links
from coord.model.causes import Cause
from coord.model.text import servers_listed

_STARTING_MS: Final = 4_000
"""For this long after a server starts, its peers may not have dialled it again."""


def hidden_members(views: Sequence[NodeView], voting: Sequence[NodeView], leader: int) -> set[int]:
    """Members that sent no status but are connected to the leader. If the leader sent no status
    either, its followers' connections are used. Members reported as silent are excluded.

    A working member may be unreachable for the client, for example if its advertised address works
    only inside a container network.
    """
    reporters = [view for view in voting if view.id == leader] or voting
    linked = {
        member.id
        for view in reporters
        if leader and view.leader == leader
        for member in _linked(view, views)
        if not member.is_silent
    }
    return linked - {view.id for view in views}


def _linked(reporter: NodeView, views: Sequence[NodeView]) -> list[MemberView]:
    """The members that ``reporter`` lists as reachable. A member whose client port refused the
    connection is probably down, so it counts only if ``reporter`` is the leader."""
    refused = _refused(views)
    return [
        member
        for member in reporter.members
        if member.reachable and (member.lag is not None or member.client not in refused)
    ]


def _refused(views: Sequence[NodeView]) -> set[str]:
    return {view.address for view in views if view.cause is Cause.CONNECTION_REFUSED}


@dataclass(frozen=True, slots=True)
class Links:
    """What the members' answers show about the connections between them."""

    faults: list[LinkFault]
    running: set[int]
    """Members that seem to run: they answered, are linked to a member, or had a refused
    handshake."""
    starting: set[int]
    """Members that started so recently that a failure to dial them may be out of date."""

    @classmethod
    def of(cls, views: Sequence[NodeView], ids: set[int]) -> Links:
        up = [view for view in views if view.id in ids]
        answered = {view.id for view in up}
        faults = [
            fault
            for view in up
            for fault in view.link_faults
            if fault.source in ids and fault.target in ids
            # Prefer the dialling server's own report.
            if fault.source == view.id or fault.source not in answered
        ]
        linked = {it.id for view in up for it in _linked(view, views)}
        refusing = {it.target for it in faults if it.is_refusal}
        young = {view.id for view in up if 0 < view.uptime_ms < _STARTING_MS}
        starting = young.intersection(it.target for it in faults) - refusing
        return cls(faults, answered | linked | refusing, starting)

    @property
    def broken(self) -> list[LinkFault]:
        """The faults that a stopped or starting server does not explain."""
        return [fault for fault in self.faults if fault.target in self.running - self.starting]

    def cut_off(self, leader: int, voters: Sequence[int]) -> set[int]:
        """The members to treat as cut off: one end of each broken link.

        Two followers that cannot connect do no harm now, but may fail to elect the next leader.
        """
        return one_end([(it.target, it.source) for it in self.broken], voters, leader)

    def apart(self, up: Sequence[NodeView], servers: set[int], leader: int) -> dict[Pair, str]:
        """The links between ``servers`` that are not known to work, such as those of a server that
        has just started. Each pair maps to a phrase whose subject is its first server."""
        tests = tests_of(up)
        found = {
            it: f"has not tested its link to server {it[1]} yet" for it in untested_links(tests)
        }
        pairs = [(it.target, it.source) for it in self.faults]
        pairs += [(it.id, view.id) for view in up for it in view.members if not it.reachable]
        found |= {it: f"is not connected to server {it[1]}" for it in pairs}
        found |= failed_links(tests, leader)
        return {pair: why for pair, why in found.items() if servers.issuperset(pair)}

    def unexplained(self, missing: Iterable[int]) -> list[int]:
        """The servers in ``missing`` that seem to run and have no broken link."""
        explained = {end for fault in self.broken for end in (fault.source, fault.target)}
        return sorted(self.running.intersection(missing) - explained)


def link_remedies(faults: Sequence[LinkFault]) -> list[str]:
    return list(dict.fromkeys(fault.remedy() for fault in faults))


def advice_to_start(servers: Sequence[int], views: Sequence[NodeView], needed: int = 0) -> str:
    """Advise starting ``servers``, or any ``needed`` of them.

    Only a refused connection shows that a server is stopped. A timeout may be a network fault.
    """
    some = f"any {needed} of " if 0 < needed < len(servers) else ""
    start = f"start {some}{servers_listed(servers)}"
    if _refused(views).issuperset(it.client for it in members_of(views) if it.id in servers):
        return start
    return f"{start} if stopped, or else check the network"


def advice_on_silent(servers: Sequence[int]) -> str:
    named = servers_listed(servers)
    return f"{named} may be paused, cut off or waiting for a disk: see {TROUBLESHOOTING}"


def tests_of(up: Sequence[NodeView]) -> dict[int, VoterTests]:
    return {view.id: view.tests for view in up if view.tests}
