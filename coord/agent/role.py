"""An ``elect`` task that runs commands at role changes, instead of keeping a program running."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import TYPE_CHECKING

from coord.agent.failover.candidate import Candidate
from coord.agent.failover.commands import Commands, CommandSettings
from coord.agent.failover.election import Election, Resource
from coord.agent.failover.session import session_of

if TYPE_CHECKING:
    from coord.agent.tasks import Report
    from coord_client import Client
    from coord_client.recipes import Hold


@dataclass(frozen=True, slots=True, kw_only=True)
class RoleSettings:
    election: Election
    commands: CommandSettings
    keeps: bool = False
    """Whether the leader keeps its role while it cannot reach the cluster."""


async def run(shared: Client, settings: RoleSettings, report: Report) -> int:
    election = settings.election
    async with session_of(shared, election.session_timeout_s) as client:
        commands = Commands(client, election.path, settings.commands, report)
        role = _Role(commands, keeps=settings.keeps)
        candidate = Candidate(client, election, role, report, commands)

        def take(new: RoleSettings) -> bool:
            if not election.can_become(new.election) or new.keeps != settings.keeps:
                return False
            candidate.update(new.election)
            commands.settings = new.commands
            return True

        report.on_reload(take)
        report.on_status(candidate.status)
        try:
            return await candidate.run()
        finally:
            await commands.wait()


class _Role(Resource):
    ends_with_process = True

    def __init__(self, commands: Commands, *, keeps: bool) -> None:
        self._commands = commands
        self.outlasts_hold = self.outlasts_outage = keeps

    async def serve(self, hold: Hold) -> None:
        self._commands.gain(hold)
        await asyncio.Event().wait()

    def resume(self, hold: Hold, *, was_replaced: bool) -> None:
        self._commands.resume(hold, was_replaced=was_replaced)

    async def stop(self) -> bool:
        self._commands.lose()
        return True
