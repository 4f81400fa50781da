"""Options for ``coord lock``, ``coord elect``, ``coord vip`` and the agent's election tasks."""

from __future__ import annotations

import math
import os
import re
import socket
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click

from coord.agent.jobs.holding import GRACE_MAX_S, GRACE_S
from coord.cli.common.arguments import DURATION, DurationType
from coord.model.errors import ConfigError

if TYPE_CHECKING:
    from coord.agent.checks import Check
    from coord.agent.tasks import Task

F = TypeVar("F", bound=Callable[..., Any])


def default_identity() -> str:
    return f"{socket.gethostname()}:{os.getpid()}"


def together(*decorators: Callable[[Any], Any]) -> Callable[[F], F]:
    def decorate(function: F) -> F:
        for each in reversed(decorators):
            function = each(function)
        return function

    return decorate


identity_option: Final = click.option(
    "--identity",
    default=default_identity,
    show_default="host:pid",
    help="Name that other clients see for this process.",
)
grace_option: Final = click.option(
    "--grace",
    "grace_s",
    type=DurationType(low_s=0.5, high_s=GRACE_MAX_S),
    default=GRACE_S,
    show_default=True,
    help="Time between SIGTERM and SIGKILL when coord has to terminate processes.",
)
waiting_options: Final = together(
    click.option(
        "--wait",
        "wait_s",
        type=DurationType(allow_zero=True, high_s=math.inf),
        help="Exit with code 75 after waiting this long; 0 tries once. Default: no limit.",
    ),
    click.option(
        "--again",
        is_flag=True,
        help="If the lock or leadership is lost, wait for it and run COMMAND again."
        " Also wait for a cluster that is down at startup.",
    ),
)
fence_options: Final = together(
    click.option(
        "--fence-cmd",
        metavar="CMD",
        help="Shell command that must succeed before taking over from a leader that did not stop"
        " cleanly. It gets COORD_FENCE_IDENTITY and COORD_FENCE_HOST.",
    ),
    click.option(
        "--fence-timeout",
        "fence_timeout_s",
        type=DURATION,
        default="60s",
        show_default=True,
        help="Time limit of --fence-cmd.",
    ),
)
ocf_options: Final = together(
    click.option(
        "--ocf",
        metavar="AGENT",
        help="Run an OCF resource instead of COMMAND: TYPE, ocf:PROVIDER:TYPE or a path. The"
        " default provider is heartbeat, and agents are found under $OCF_ROOT or /usr/lib/ocf."
        " coord exits with code 78 if start reports a wrong configuration or installation.",
    ),
    click.option(
        "--ocf-param", multiple=True, metavar="NAME=VALUE", help="Agent parameter; repeatable."
    ),
    click.option("--ocf-instance", metavar="NAME", help="Resource name. Default: from PATH."),
    click.option("--ocf-interval", type=DURATION, help="Time between monitors. Default: 10s."),
    click.option(
        "--ocf-timeout", type=DURATION, help="Time limit of an action. Default: the agent's advice."
    ),
    click.option(
        "--assume-stopped",
        is_flag=True,
        help="With --ocf, take over without fencing when the leader's session has ended, unless"
        " it reported a failed stop.",
    ),
    fence_options,
)


def elect_task(
    path: str, command: tuple[str, ...], identity: str, check: Check | None, **rest: Any
) -> Task:
    from coord.agent import elect, ocf
    from coord.agent.failover.election import Election
    from coord.agent.tasks import Task

    check_ocf_options(rest)
    resource = None
    if rest["ocf"] is not None:
        default_instance = re.sub(r"\W", "_", path[1:], flags=re.ASCII) or "coord"
        resource = ocf.OcfSettings(
            agent=ocf.find_agent(rest["ocf"]),
            instance=rest["ocf_instance"] or default_instance,
            parameters=tuple(rest["ocf_param"]),
            interval_s=rest["ocf_interval"] or ocf.MONITOR_INTERVAL_S,
            timeout_s=rest["ocf_timeout"],
            assume_stopped=rest["assume_stopped"],
        )
    election = Election(
        path=path,
        identity=identity,
        check=check,
        fence_cmd=rest["fence_cmd"],
        fence_timeout_s=rest["fence_timeout_s"],
    )
    settings = elect.ElectSettings(
        election=election, command=tuple(command), ocf=resource, grace_s=rest["grace_s"]
    )
    return Task(elect.run, settings, frozenset({election.claim}), command[0] if command else "")


def check_ocf_options(options: dict[str, Any]) -> None:
    for name, value in options.items():
        needs_ocf = name.startswith("ocf_") or name in {"assume_stopped", "fence_cmd"}
        if needs_ocf and value and options["ocf"] is None:
            raise ConfigError(f"--{name.replace('_', '-')} needs --ocf")
