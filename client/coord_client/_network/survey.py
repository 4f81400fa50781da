"""Asks all hosts at once which cluster they belong to, each on a short-lived connection."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Sequence
from typing import Final

from coord.model.errors import ProtocolError
from coord.protocol.native.client import OPENING, ClientCodec, Reply, encode_request
from coord_client._network.cluster_choice import IDENTIFY, Identity, Survey
from coord_client._network.hosts import Host
from coord_client._network.transport import DIAL_ERRORS, Dial, Link, TcpDialer, reason_of

GRACE_S: Final = 0.5
"""How long to wait for the other hosts once a server of a usable cluster has reported a quorum.
This limits the delay that a frozen or unreachable host causes."""


async def survey_hosts(hosts: Sequence[Host], dial: Dial, own: str, answer_s: float) -> Survey:
    """Ask every host for its cluster. Allow ``answer_s`` for an answer once connected.

    The survey ends at most GRACE_S after a server of cluster ``own`` reports a quorum. An empty
    ``own`` matches any cluster. Other clusters do not end it early, because ``own`` would look
    dead if it answered slowly.
    """
    answers: list[tuple[Host, Identity]] = []
    found: dict[Identity, tuple[Host, str]] = {}
    reasons = dict.fromkeys(hosts, "the server did not answer in time")
    grace = asyncio.timeout(None)

    async def ask_address(host: Host, address: str, route: Dial) -> None:
        try:
            identity = await _Probe().ask(host, route, answer_s)
        except DIAL_ERRORS as error:
            reasons[host] = reason_of(error)
            return
        answers.append((host, identity))
        if address:
            found.setdefault(identity, (host, address))
        if identity.has_quorum and own in ("", identity.cluster) and grace.when() is None:
            grace.reschedule(asyncio.get_running_loop().time() + GRACE_S)

    async def ask_host(host: Host) -> None:
        try:
            routes = await dial.routes(host) if isinstance(dial, TcpDialer) else {"": dial}
        except DIAL_ERRORS as error:
            reasons[host] = reason_of(error)
            return
        await asyncio.gather(*(ask_address(host, *route) for route in routes.items()))

    with contextlib.suppress(TimeoutError):
        async with grace:
            await asyncio.gather(*map(ask_host, reasons))
    answered = {host for host, _ in answers}
    silent = {host: why for host, why in reasons.items() if host not in answered}
    return Survey(answers, silent, found)


class _Probe:
    """Asks one server for its cluster, without sending an Auth request."""

    def __init__(self) -> None:
        self._codec = ClientCodec()
        self._identity: Identity | None = None

    async def ask(self, host: Host, dial: Dial, answer_s: float) -> Identity:
        link = Link(self)
        why = "the server did not answer in time"
        try:
            await dial(host, link)
            if not link.is_gone.done():
                link.write(OPENING + encode_request(1, IDENTIFY))
                await asyncio.wait([link.is_gone], timeout=answer_s)
        finally:
            if not link.is_gone.done():
                link.abort(why)
        if self._identity is None:
            raise ConnectionError(link.is_gone.result())
        return self._identity

    def received(self, link: Link, data: bytes) -> None:
        try:
            messages = self._codec.feed(data)
        except ProtocolError as error:
            link.abort(f"protocol error: {error}")
            return
        for message in messages:
            if isinstance(message, Reply):
                self._identity = Identity.of(message)
                link.abort("answered")

    def link_lost(self, link: Link, why: str) -> None:
        """Do nothing: ``ask`` waits on the link itself."""

    def flush_soon(self) -> None:
        """Do nothing: only one request is sent."""
