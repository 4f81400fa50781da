"""Collects a report from every member, also from those that this host cannot connect to."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final

from coord.cli.common import ask
from coord.cli.common.context import Target
from coord.cli.monitor.reports import NOT_JOINED, Report
from coord.model import caught_up, diagnosis, status_views
from coord.model.causes import Cause
from coord.model.errors import (
    ConnectionLostError,
    CoordError,
    UnimplementedError,
)
from coord.model.requests import STATUS
from coord.model.status_views import MemberView, NodeView

PATIENCE_S: Final = 2.0
"""How long one server may take before it counts as down."""
TOO_OLD: Final = "not reported by this version of the server"


def _by_id(reports: Sequence[Report]) -> dict[int, Report]:
    """The report of each server that answered, with any others that have its id."""
    answered = {report.address: report for report in reports if report.status}
    views = [report.view for report in answered.values()]
    extra = status_views.duplicates(views)
    return {
        server: replace(answered[view.address], others=tuple(it for it in extra if it.id == server))
        for server, view in status_views.by_id(views).items()
    }


class Poller:
    """Keeps its connections open, so that polling does not repeat handshakes and logins."""

    def __init__(self, target: Target, op: int, arguments: dict[str, Any] | None = None) -> None:
        self._target = target
        self._op = op
        self._arguments = arguments or {}
        self._patience_s = min(target.timeout_s, PATIENCE_S)
        self._named = list(dict.fromkeys(ask.addresses_of(target.hosts)))
        self._channels: dict[tuple[str, int], ask.Channel] = {}
        self._ids: dict[str, int] = {}
        """The server that last answered at each named address."""
        self._members: Sequence[MemberView] = ()
        """Remembered, so that the others are still found when every named server is down."""
        self._cluster = ""
        self._serving: set[str] = set()
        """Addresses whose last answer was a full report."""

    def close(self) -> None:
        """Close all connections."""
        for channel in self._channels.values():
            channel.close()

    async def poll(self) -> list[Report]:
        """One report per server, by id. Raises ConfigError if the named servers span clusters."""
        reports = await self._poll()
        commit = caught_up.unconfirmed_commit([report.view for report in reports])
        if commit is None:
            return reports
        await asyncio.sleep(caught_up.CONFIRM_S)
        return [
            replace(it, status={**it.status, "earlier_commit": commit}) if it.status else it
            for it in await self._poll()
        ]

    async def _poll(self) -> list[Report]:
        named = await asyncio.gather(*map(self._fetch, self._named))
        views = [report.view for report in named if report.status]
        diagnosis.require_one_cluster(views)
        self._ids.update({report.address: report.id for report in named if report.status})
        self._members = status_views.members_of(views) or self._members
        self._cluster = next((view.cluster for view in views if view.cluster), self._cluster)
        up = _by_id([*named, *await self._namesakes(views)])
        ids = {member.client: member.id for member in self._members} | self._ids
        failed = [replace(it, id=ids.get(it.address, 0)) for it in named if not it.status]
        known = {report.id: report for report in failed if report.id}
        others = await asyncio.gather(*(
            self._find(member, list(up.values()), known.get(member.id))
            for member in self._members
            if member.id not in up
        ))  # fmt: skip
        found = known | up | {report.id: report for report in others}
        return [*(found[server] for server in sorted(found)), *(it for it in failed if not it.id)]

    async def again(self, report: Report) -> Report:
        """A new report by the same route, or the old one if that fails."""
        if not report.status:
            return report
        new = await self._fetch(report.via or report.address, report.id if report.via else 0)
        if not new.status:
            return report
        return replace(new, address=report.address, via=report.via, others=report.others)

    async def _namesakes(self, views: Sequence[NodeView]) -> list[Report]:
        """A server without data may have been given the id of a member that runs elsewhere."""
        empty = {server for server, view in status_views.by_id(views).items() if not view.members}
        addresses = {it.client for it in self._members if it.id in empty} - {"", *self._named}
        found = await asyncio.gather(*map(self._fetch, addresses))
        return [it for it in found if it.id in empty and it.view.cluster == self._cluster]

    async def _find(self, member: MemberView, up: list[Report], failed: Report | None) -> Report:
        """Prefer a peer link: advertised addresses often work only inside a container network."""
        frozen = None
        for relay in up:
            is_linked = any(
                it.id == member.id and it.reachable and not it.error for it in relay.view.members
            )
            if relay.details and is_linked:
                report = await self._fetch(relay.address, member.id)
                report = replace(report, id=member.id, address=member.client, via=relay.address)
                if report.status:
                    return report
                # A link that works in only one direction times out too, so ask the server itself.
                frozen = report if report.cause is Cause.TIMEOUT else None
                break
        if failed is not None or not member.client:
            return (
                frozen or failed or Report("", member.id, error="it advertises no client address")
            )
        report = await self._fetch(member.client)
        if frozen and not report.status:
            return frozen
        is_foreign = report.view.cluster not in ("", self._cluster)
        if report.status and (report.id != member.id or is_foreign):
            error = "another server answers at this address"
            others = () if is_foreign else (report.view,)
            return Report(member.client, member.id, error=error, others=others)
        return replace(report, id=member.id)

    async def _fetch(self, address: str, server: int = 0) -> Report:
        """Ask ``address`` for its own report, or for that of ``server``."""
        if (address, server) not in self._channels:
            target = self._target
            self._channels[address, server] = ask.Channel(address, target.auth, target.tls)
        channel = self._channels[address, server]
        try:
            async with asyncio.timeout(self._patience_s):
                try:
                    return await self._request(channel, server)
                except (ConnectionLostError, UnimplementedError) as error:
                    if isinstance(error, ConnectionLostError) and error.definite:
                        raise
                    # The server has closed an idle connection, or was restarted or downgraded.
                    return await self._request(channel, server)
        except TimeoutError:
            failure = ask.Answer.of_timeout(address, self._patience_s)
        except CoordError as error:
            failure = ask.Answer.of_error(address, error)
        return Report(address, error=failure.error, cause=failure.cause)

    async def _request(self, channel: ask.Channel, server: int) -> Report:
        address, status = channel.address, None
        if not server and address not in self._serving:
            # A server that waits for its cluster closes the connection on any other request.
            status = (await channel.ask(STATUS))[0]
            if not status["members"]:
                return Report(address, status["node"], status, error=NOT_JOINED)
        if not server:
            self._serving.discard(address)
        arguments = {**self._arguments, "server": server} if server else self._arguments
        sent_ms, began_s = time.time() * 1_000, time.monotonic()
        try:
            details = (await channel.ask(self._op, arguments))[0]
        except UnimplementedError:
            if status is None:
                raise
            return Report(address, status["node"], status, error=TOO_OLD, sent_ms=sent_ms)
        took_ms = (time.monotonic() - began_s) * 1_000
        if not server:
            self._serving.add(address)
        status = details["status"]
        report = Report(address, status["node"], status, details, "", "", sent_ms, took_ms)
        return replace(report, own_address=channel.own_address)
