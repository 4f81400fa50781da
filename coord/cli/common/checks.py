"""The health check options of ``register``, ``elect`` and ``vip``."""

from __future__ import annotations

import functools
from collections.abc import Callable
from dataclasses import replace
from typing import Any, Final

import click
from click.core import ParameterSource

from coord.agent import checks
from coord.cli.common.arguments import DURATION
from coord.cli.common.title import hide_arguments_from_searches
from coord.model.errors import ConfigError

Command = Callable[..., Any]

_TARGETS: Final = ("tcp", "http", "cmd")
_TUNING: Final = (
    ("--interval", "interval_s", DURATION, f"{checks.INTERVAL_S:g}s", "Time between checks."),
    ("--check-timeout", "timeout_s", DURATION, f"{checks.TIMEOUT_S:g}s", "Time limit of a check."),
    ("--rise", "rise", click.INT, checks.RISE, "Consecutive passes needed to become healthy."),
    ("--fall", "fall", click.INT, checks.FALL, "Consecutive failures needed to become unhealthy."),
)


def check_options(
    function: Command, *, own_endpoint: Callable[[dict[str, Any]], str] | None = None
) -> Command:
    """Add the health check options. The command receives them as ``check``: a Check or None.

    ``own_endpoint`` computes the address for a bare ``--check-tcp`` from the command's arguments.
    """

    @functools.wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        names = (*_TARGETS, "header", "status", *(name for _, name, *_ in _TUNING))
        fields = {name: kwargs.pop(f"check_{name}") for name in names}
        if own_endpoint is not None:
            fields["tcp"] = [each or own_endpoint(kwargs) for each in fields["tcp"]]
        hide_arguments_from_searches()
        return function(*args, check=_check_of(fields), **kwargs)

    tcp: dict[str, Any] = {"metavar": "HOST:PORT", "help": "Check that a TCP connection succeeds."}
    if own_endpoint is not None:
        tcp["help"] += " The default is the instance's address and port."
        tcp |= {"metavar": "[HOST:PORT]", "is_flag": False, "flag_value": ""}
    repeatable = functools.partial(click.option, multiple=True)
    options = [
        repeatable("--check-tcp", **tcp),
        repeatable("--check-http", metavar="URL", help="Check that GET returns a good status."),
        repeatable(
            "--check-cmd",
            metavar="CMD",
            help="Check that a shell command exits with 0. The three checks can be repeated and"
            " combined; all must pass.",
        ),
        repeatable(
            "--check-header", metavar="'NAME: VALUE'", help="A header for HTTP checks. Repeatable."
        ),
        repeatable(
            "--check-status",
            metavar="LIST",
            help="The good statuses, such as 200,204.  [default: 200-399]",
        ),
        *(
            click.option(
                flag, f"check_{name}", type=kind, default=default, show_default=True, help=text
            )
            for flag, name, kind, default, text in _TUNING
        ),
    ]
    command: Command = wrapper
    for option in reversed(options):
        command = option(command)
    return command


def _check_of(fields: dict[str, Any]) -> checks.Check | None:
    headers, statuses = fields.pop("header"), fields.pop("status")
    for flag, values in (("--check-header", headers), ("--check-status", statuses)):
        if values and not fields["http"]:
            raise click.UsageError(f"{flag} needs --check-http")
    targets = [{kind: each} for kind in _TARGETS for each in fields.pop(kind)]
    if not targets:
        context = click.get_current_context()
        for flag, name, *_ in _TUNING:
            if context.get_parameter_source(f"check_{name}") is ParameterSource.COMMANDLINE:
                raise click.UsageError(f"{flag} needs --check-tcp, --check-http or --check-cmd")
        return None
    try:
        good = checks.parse_statuses(",".join(statuses)) if statuses else checks.STATUSES
        first, *others = (
            checks.Check(**target, **fields, headers=tuple(headers), statuses=good)
            for target in targets
        )
        return replace(first, others=tuple(others))
    except ConfigError as error:
        raise click.UsageError(str(error)) from None
