"""``coord render``: keep a file rendered from a template."""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import Any

import click

from coord.agent.render import task
from coord.agent.render.sources import Sources
from coord.agent.render.task import RenderSettings
from coord.agent.render.template import SHIPPED, read_includes, read_template
from coord.agent.tasks import Report, Task
from coord.cli.agent.runner import TaskCommand
from coord.cli.agent.services import retain_option
from coord.cli.common import output
from coord.cli.common.arguments import DURATION, DURATION_OR_ZERO, PATH
from coord.cli.common.title import hide_arguments_from_searches
from coord.cli.mirror.options import file_options
from coord.model.instances import SERVICES_ROOT
from coord_client import Client

_FOR_FILES = ("check", "reload", "in_place", "backup", "owner")


class TemplatePath(click.Path):
    """A template file, or a shipped template's name."""

    names = SHIPPED

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Accept a shipped name such as nginx even if a directory has that name."""
        return value if value in self.names else super().convert(value, param, ctx)


class _RenderCommand(TaskCommand):
    reads_files = True


def _show(context: click.Context, _: click.Parameter, name: str | None) -> None:
    if name is not None:
        output.raw_value(read_template(name).encode())
        context.exit()


def _variables(assignments: tuple[str, ...]) -> tuple[tuple[str, str], ...]:
    variables = {}
    for assignment in assignments:
        name, equals, value = assignment.partition("=")
        if not equals or not name.strip().isidentifier():
            raise click.UsageError(f"--var needs NAME=VALUE, not {assignment!r}")
        variables[name.strip()] = value.strip()
    return tuple(sorted(variables.items()))


async def _print(client: Client, settings: RenderSettings, report: Report) -> None:
    sources = Sources(client, settings.compile(), report, root=settings.root, retain_s=0)
    async with contextlib.aclosing(sources):
        output.raw_value(await sources.render())


@click.command("render", cls=_RenderCommand)
@click.argument("template", type=TemplatePath(dir_okay=False))
@click.argument("dest", type=click.Path(dir_okay=False, readable=False, allow_dash=True))
@click.option(
    "--var", "variables", multiple=True, metavar="NAME=VALUE", help="Set a variable. Repeatable."
)
@click.option(
    "--check",
    metavar="CMD",
    help="A shell command that must accept the new file, whose name replaces {}. Without {}, it"
    " runs after DEST is replaced, and a failure restores the old DEST.",
)
@click.option(
    "--reload", metavar="CMD", help="A shell command to run after each change; retried if it fails."
)
@click.option(
    "--reload-interval",
    "reload_interval_s",
    type=DURATION_OR_ZERO,
    default="1s",
    show_default=True,
    help="The shortest time between two runs of the reload command, for any file. Set it above the"
    " time that a reload takes, if the command returns earlier.",
)
@click.option(
    "--once",
    is_flag=True,
    help="Render once and exit. The exit code is 78 if the template or the check fails, 69 if the"
    " cluster is unreachable, 74 if DEST cannot be written, or else that of the reload command.",
)
@click.option(
    "--coalesce",
    "coalesce_s",
    type=DURATION_OR_ZERO,
    default="250ms",
    show_default=True,
    help="Wait until changes pause this long, but at most four times as long. 0 turns this off.",
)
@retain_option
@click.option(
    "--command-timeout",
    "command_timeout_s",
    type=DURATION,
    default="60s",
    show_default=True,
    help="Kill a check or reload command that runs longer.",
)
@file_options
@click.option(
    "--root", type=PATH, default=SERVICES_ROOT, show_default=True, help="Parent of all services."
)
@click.option(
    "--show",
    type=click.Choice(SHIPPED),
    is_eager=True,
    expose_value=False,
    callback=_show,
    help="Print a shipped template, which lists its variables, and exit.",
)
def render_command(template: str, dest: str, variables: tuple[str, ...], **options: Any) -> Task:
    r"""Keep DEST rendered from the Jinja TEMPLATE.

    TEMPLATE is a file or a shipped template: haproxy, nginx, keepalived or prometheus. DEST is
    rendered again when a service or znode that the template reads changes. It is replaced
    atomically, except with --in-place. The old DEST is kept or restored if the template or the
    check fails, or the cluster is unreachable. If DEST is -, the result is printed once. SIGHUP
    rereads the template and renders DEST again.

    A new DEST gets the mode 644, or 600 if get() has read a znode that world:anyone may not read.
    An absent znode counts like its nearest existing ancestor, and so do the future children of a
    listed znode. If --owner names a group, 600 becomes 640.

    \b
    Functions in templates:
      instances(NAME, TAG...)   healthy instances, including draining ones
      services()                names of all services
      get(PATH[, DEFAULT])      a znode's value
      children(PATH)            names below a znode

    \b
    Example:
      coord render haproxy /etc/haproxy/haproxy.cfg --var service=web \
        --check 'haproxy -c -f {}' --reload 'systemctl reload haproxy'
    """
    if dest == "-" and any(options[name] for name in _FOR_FILES):
        flags = "--check, --reload, --in-place, --backup and --owner"
        raise click.UsageError(f"{flags} need a file as DEST")
    hide_arguments_from_searches()
    text = read_template(template)
    includes = read_includes(template, text)
    files = [Path(template).parent / each for each in includes if each not in SHIPPED]
    files += [] if template in SHIPPED else [Path(template)]
    if Path(dest).exists() and any(map(Path(dest).samefile, files)):
        raise click.UsageError("DEST must not be the template itself, or a file that it includes")
    settings = RenderSettings(
        template=template,
        text=text,
        includes=tuple(includes.items()),
        dest=Path(dest),
        variables=_variables(variables),
        **options,
    )
    claims = frozenset({f"file {settings.destination().path}"})
    return Task(_print if dest == "-" else task.run, settings, claims)
