"""``coord services``: list and drain instances."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

import click

from coord.cli.common import context, output
from coord.cli.common.arguments import DURATION_OR_ZERO, PATH
from coord.model.errors import BadArgumentsError, NoNodeError
from coord.model.instances import (
    BY_ADDRESS,
    SERVICES_ROOT,
    Instance,
    checked_drain_name,
    checked_name,
    find_drain_name,
)
from coord.model.text import listed

if TYPE_CHECKING:
    from coord_client import Client, ServiceState

_COLOURS: Final = {"healthy": output.GOOD, "unhealthy": output.BAD, "draining": output.DOUBTFUL}

root_option: Final = click.option(
    "--root",
    type=PATH,
    default=SERVICES_ROOT,
    show_default=True,
    help="The znode that contains the services.",
)
retain_option: Final = click.option(
    "--retain",
    "retain_s",
    type=DURATION_OR_ZERO,
    default="60s",
    show_default=True,
    help="If most instances lose their sessions, keep them listed until this long after the first"
    " returns. 0 turns this off.",
)


def checked(check: Callable[[Any], object]) -> Callable[..., object]:
    def callback(_context: click.Context, _parameter: click.Parameter, value: object) -> object:
        try:
            return None if value is None else check(value)
        except BadArgumentsError as error:
            raise click.BadParameter(str(error)) from None

    return callback


_service_name: Final = checked(lambda name: checked_name("service name", name))


class _ListByDefault(click.Group):
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if not args or args[0] not in {*self.commands, *ctx.help_option_names}:
            args = ["list", *args]
        return super().parse_args(ctx, args)


@click.group("services", cls=_ListByDefault)
def services_group() -> None:
    """List and drain service instances. The default command is list."""


@services_group.command("list")
@click.argument("name", required=False, callback=_service_name)
@root_option
@context.data_options
def list_command(target: context.Target, name: str | None, root: str) -> None:
    """List the instances of all services, or of the service NAME.

    The status "absent" marks an instance that is drained and not registered. "invalid" marks a
    znode that is not an instance record. Consumers ignore such znodes.
    """

    async def load(client: Client) -> list[ServiceState]:
        from coord_client import Catalog

        if name is not None:
            return [await _state_of(client, name, root)]
        async with Catalog(client, root=root) as catalog:
            return list(catalog.services.values())

    rows = [row for state in context.call(target, load) for row in _rows(state)]
    if target.as_json:
        for row in rows:
            output.json_line(row)
    elif rows:
        _table(rows).show()
    else:
        output.note(f"service {name} has no instances" if name else f"no instances under {root}")


async def _state_of(client: Client, name: str, root: str) -> ServiceState:
    from coord_client.discovery.views import ServiceView, service_path

    async with ServiceView(client, name, root=root) as view:
        if await client.exists(service_path(root, name)) is None:
            raise NoNodeError(f"service {name} does not exist under {root}")
        return view.state


def _rows(state: ServiceState) -> list[dict[str, Any]]:
    absent = state.drained.difference(*(each.drain_names for each in state.instances))
    drained = absent | {it.id for it in state.instances if state.drained & {*it.drain_names}}
    rows: dict[str, dict[str, Any]] = {name: {"status": "absent"} for name in absent}
    rows |= {name: {"status": "invalid", "error": why} for name, why in state.invalid.items()}
    rows |= {
        each.id: {"status": each.status, "endpoint": each.endpoint, **each.fields()}
        for each in state.instances
    }
    return [
        {"service": state.name, "id": name, **rows[name], "drained": name in drained}
        for name in sorted(rows)
    ]


def _table(rows: list[dict[str, Any]]) -> output.Table:
    has_meta = any("meta" in row for row in rows)
    labels = ("tags", "meta") if has_meta else ("tags",)
    table = output.Table(("service", "id", "address", "status", "weight", *labels, "last failure"))
    for row in rows:
        notes = {
            "by operator": row["drained"] and row["status"] == "draining",
            "drained": row["drained"] and row["status"] != "draining",
            "unhealthy": row["status"] == "draining" and not row["healthy"],
            "backup": row.get("backup"),
        }
        noted = ", ".join(note for note, applies in notes.items() if applies)
        status = f"{row['status']} ({noted})" if noted else row["status"]
        failure = f"{output.moment(row.get('failure_ms', 0))} {row.get('failure', '')}".strip()
        table.add(
            row["service"],
            row["id"],
            row.get("endpoint", ""),
            output.Cell(status, _COLOURS.get(row["status"], output.QUIET)),
            row.get("weight", ""),
            ",".join(row.get("tags", ())),
            *([" ".join(map("=".join, row.get("meta", {}).items()))] if has_meta else []),
            row.get("error", failure),
        )
    return table


def _covered(state: ServiceState, drain_name: str) -> list[Instance]:
    return [each for each in state.instances if drain_name in each.drain_names]


def _find(state: ServiceState, text: str, *, force: bool = False) -> str:
    """Resolve the user's ``text`` to an instance id or ``@HOST:PORT``."""
    if text.startswith(BY_ADDRESS):
        text = checked_drain_name(text)
    found = find_drain_name(text, {it.id: it.endpoint for it in state.instances}, state.drained)
    if not found and not force:
        raise NoNodeError(f"service {state.name} has no instance {text}; see `coord services`")
    return found or text


@services_group.command("drain")
@click.argument("name", callback=_service_name)
@click.argument("instance")
@click.option("--force", is_flag=True, help="Accept an instance that is not registered.")
@root_option
@context.data_options
def drain_command(target: context.Target, name: str, instance: str, root: str, force: bool) -> None:
    """Stop sending new requests to an instance, given by its id or HOST:PORT.

    @HOST:PORT drains every instance with that address, also those that register later. If several
    instances share a HOST:PORT, the @ is implied, unless HOST:PORT is also an id.

    The instance keeps running. It stays drained, also after a restart, until undrain. With --force,
    the command also removes an instance that has lost its session but that consumers, such as DNS
    and templates, still list.
    """

    async def change(client: Client) -> tuple[str, ServiceState]:
        from coord_client.discovery import drain

        state = await _state_of(client, name, root)
        found = _find(state, instance, force=force)
        await drain(client, name, found, root=root)
        return found, state

    found, state = context.call(target, change)
    _show_change(target, name, found, drained=True)
    left = [each for each in state.healthy() if found not in each.drain_names]
    if state.healthy() and not left:
        output.note(f"warning: service {name} has no healthy instance left")
    for endpoint in {each.endpoint for each in _covered(state, found)}:
        if others := [each.id for each in left if each.endpoint == endpoint]:
            advice = f"to stop them, drain {BY_ADDRESS}{endpoint}"
            output.note(f"warning: {endpoint} still gets requests as {listed(others)}; {advice}")


@services_group.command("undrain")
@click.argument("name", callback=_service_name)
@click.argument("instance")
@root_option
@context.data_options
def undrain_command(target: context.Target, name: str, instance: str, root: str) -> None:
    """Undo a drain, so that the instance can get requests again.

    @HOST:PORT undoes the drain of that address, and of each instance that is registered with it.
    """

    async def change(client: Client) -> tuple[str, ServiceState]:
        from coord_client.discovery import undrain

        state = await _state_of(client, name, root)
        found = _find(state, instance)
        for each in {found, *(it.id for it in _covered(state, found))}:
            await undrain(client, name, each, root=root)
        return found, await _state_of(client, name, root)

    found, state = context.call(target, change)
    _show_change(target, name, found, drained=False)
    for each in _covered(state, found):
        if drains := sorted(state.drained.intersection(each.drain_names)):
            output.note(f"warning: instance {each.id} is still drained; undrain {listed(drains)}")
        elif each.draining:
            output.note(f"warning: instance {each.id} is still draining at its own request")


def _show_change(target: context.Target, name: str, drain_name: str, *, drained: bool) -> None:
    if target.as_json:
        output.json_line({"service": name, "id": drain_name, "drained": drained})
        return
    verb = "drained" if drained else "undrained"
    if drain_name.startswith(BY_ADDRESS):
        output.echo(f"{verb} every instance of {name} at {drain_name.removeprefix(BY_ADDRESS)}")
    else:
        output.echo(f"{verb} instance {drain_name} of {name}")
