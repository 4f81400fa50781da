"""``coord upgrade finalize``: raise a feature level that ``upgrade.hold`` has held."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from coord.cli.common import context, output
from coord.cli.common.confirmation import confirm
from coord.cli.common.context import Target
from coord.cli.common.sessionless import without_session
from coord.model.text import listed

if TYPE_CHECKING:
    from coord_client import Client


@click.group("upgrade")
def upgrade_group() -> None:
    """Finish an upgrade of the servers."""


@upgrade_group.command("finalize")
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
@context.data_options
def finalize_command(target: Target, yes: bool) -> None:
    """Raise the feature level that the setting upgrade.hold has held.

    This enables the features of the new release. No server can return to a release without them
    afterwards, so take a backup first. Every member must be running the new release.
    `coord status` shows the pending level and what it enables.
    """
    # A server refuses sessions while the level is below the one at which it serves. Only one that
    # has caught up knows the cluster's level.
    target = without_session(target, lambda view: bool(view.lag and view.lag.is_caught_up))
    status = context.call(target, lambda client: client.admin.status())
    step = status["pending_upgrade"]
    if step and not yes:
        output.note(f"Feature level {step['level']} enables {listed(step['enables'])}.")
        confirm("Raise the level? No server can then return to an earlier release.")

    async def finalize(client: Client) -> int:
        return await client.admin.finalize_upgrade()

    # If no step is pending, the user has confirmed nothing, so do not send the request. It could
    # reach another server that does have a pending step, and raise the level.
    level = context.call(target, finalize) if step else status["feature_level"]
    if target.as_json:
        output.json_line({"feature_level": level, "raised": bool(step)})
    else:
        output.echo(f"the cluster is {'now' if step else 'already'} at feature level {level}")
