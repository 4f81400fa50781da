"""The status of servers behind port mapping, fetched through a server that can be reached."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any, Final

from coord.cli.common import ask
from coord.cli.common.ask import Answer
from coord.cli.common.context import Target
from coord.model.causes import Cause
from coord.model.requests import DIAGNOSTICS, STATUS

_Ask = Callable[..., Awaitable[Answer]]
_NOT_CONNECTED: Final = "not connected to the servers that answered"


async def completed(
    target: Target, named: Sequence[Answer], others: Sequence[Answer], timeout_s: float
) -> list[Answer]:
    """``others``, with each failure replaced by what the member reports over its peer link.

    Both hold STATUS answers: ``named`` from --hosts, and ``others`` from the addresses that the
    remaining members advertise. Those often work only inside a container network. That is assumed
    only if a server in ``named`` cannot be reached at its own advertised address either, so that
    one member's wrong address or closed port is still reported.
    """
    answer_of = partial(ask.answer_of, timeout_s=timeout_s, auth=target.auth, tls=target.tls)
    relays = {it.address: it.body[0] for it in named if it.body and it.body[0].get("members")}
    if all(it.body for it in others):
        return list(others)
    if not any(await asyncio.gather(*(_is_mapped(answer_of, *it) for it in relays.items()))):
        return list(others)
    found = await asyncio.gather(*(_relayed(answer_of, relays, it) for it in others))
    connected = [it for it in found if it.error != _NOT_CONNECTED]
    # A stopped server whose mapped address is in --hosts has been reported under that address.
    is_reported = len(found) - len(connected) <= sum(not it.body for it in named)
    return connected if is_reported else list(found)


async def _is_mapped(answer_of: _Ask, address: str, status: dict[str, Any]) -> bool:
    own = next((it.get("client") for it in status["members"] if it["id"] == status["node"]), "")
    return bool(own) and own != address and (await answer_of(own, STATUS)).body is None


async def _relayed(answer_of: _Ask, relays: dict[str, dict[str, Any]], direct: Answer) -> Answer:
    if direct.body:
        return direct
    for address, status in relays.items():
        for member in status["members"]:
            if member.get("client") == direct.address and member.get("reachable"):
                report = await answer_of(address, DIAGNOSTICS, arguments={"server": member["id"]})
                if report.body is None:
                    error = f"{direct.error}; through server {status['node']}: {report.error}"
                    is_refused = direct.cause is Cause.CONNECTION_REFUSED
                    cause = Cause.OTHER if is_refused else direct.cause
                    return Answer(direct.address, None, error, cause)
                return Answer(direct.address, (report.body[0]["status"],))
    return Answer(direct.address, None, _NOT_CONNECTED)
