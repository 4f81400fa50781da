"""``coord history`` and ``why-session``: show past changes and why a session ended."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

import click

from coord.cli.cluster.status import plain
from coord.cli.common import context, output
from coord.cli.common.arguments import NUMBER, path_argument
from coord.cli.common.context import Target
from coord.cli.data import post_mortem
from coord.model.events import ChangeKind
from coord.model.znode import Stat

if TYPE_CHECKING:
    from coord_client import Client

_SESSION_ENDS: Final = {
    "closed": "session closed",
    "expired": "session expired",
    "all ended": "cluster restored",
}


def _kind(value: Any) -> str:
    return ChangeKind(value).name.lower() if isinstance(value, int) else str(value)


def _change(record: dict[str, Any]) -> str:
    kind, end = _kind(record.get("kind")), record.get("session_end")
    return f"{kind} ({_SESSION_ENDS.get(end, end)})" if end else kind


def record_fields(record: dict[str, Any]) -> dict[str, Any]:
    fields = {key: value for key, value in record.items() if key not in {"data", "stat", "kind"}}
    fields["kind"] = _kind(record.get("kind"))
    if "data" in record:
        fields |= output.data_fields("value", record["data"])
    stat = record.get("stat")
    if stat is not None:
        unpacked = Stat.unpack(stat) if isinstance(stat, bytes) else stat
        fields["stat"] = output.stat_fields(unpacked)
    return {str(key): plain(value) for key, value in fields.items()}


@click.command("history")
@path_argument
@click.option(
    "-n",
    "--limit",
    type=click.IntRange(min=1),
    default=20,
    show_default=True,
    help="Maximum number of changes; those of one revision are never split.",
)
@click.option(
    "--before", type=NUMBER, metavar="REVISION", help="Show only changes before this revision."
)
@context.data_options
def history_command(target: Target, path: str, limit: int, before: int | None) -> None:
    r"""Show the changes to the znode at PATH, newest first.

    History is limited by count, size and age, and is the same on every server. For the holders of
    a lock or an election, give the path of its child `holder`.

    \b
    Example:
      coord history /app/config --limit 5
    """

    async def read(client: Client) -> tuple[list[dict[str, Any]], bool]:
        found = [dict(record) for record in await client.history(path, before=before, limit=limit)]
        if target.as_json or len(found) < limit:
            return found, False
        return found, bool(await client.history(path, before=found[-1]["revision"], limit=1))

    records, has_older = context.call(target, read)
    if target.as_json:
        for record in records:
            output.json_line(record_fields(record))
        return
    if not records:
        earlier = f" before revision {before}" if before else ""
        output.echo(f"no history is retained for {path}{earlier}")
        return
    table = output.Table(("revision", "time (UTC)", "change", "session", "client", "user", "value"))
    for record in records:
        table.add(
            record.get("revision", ""),
            output.moment(int(record.get("wall_ms") or 0)),
            _change(record),
            output.session_name(int(record.get("session") or 0)),
            record.get("address") or "",
            ", ".join(f"{scheme}:{name}" for scheme, name in record.get("who") or ()),
            output.shown(record.get("data")),
        )
    table.show()
    if has_older:
        output.note(f"older changes exist; show them with --before {records[-1]['revision']}")


@click.command("why-session")
@click.argument("session", type=NUMBER)
@context.data_options
def why_session_command(target: Target, session: int) -> None:
    """Show whether SESSION is open, or why it ended, and its ephemeral znodes.

    Ended sessions are kept only for a limited time.
    """

    async def read(client: Client) -> dict[str, Any]:
        return dict(await client.why_session(session))

    found = context.call(target, read)
    if target.as_json:
        output.json_line({"session": session, **plain(found)})
        return
    for line in post_mortem.explain_session(session, found):
        output.echo(line)
