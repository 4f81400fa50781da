"""Reads and describes ACLs for the commands, and defines the option --inherit-acl."""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

import click

from coord.cli.common import context, output
from coord.cli.common.context import Target
from coord.model import acl_syntax, inherit_rules, lockout
from coord.model.acl import OPEN, PERSONAL, READ, WRITE, Acl, Identity, without_hash
from coord.model.errors import NoAuthError
from coord.model.exposure import newly_granted
from coord.model.inherit_rules import EXACT_COPY
from coord.model.requests import GetAcl
from coord.model.types import ReadLevel
from coord_client._session.operations import Kind

if TYPE_CHECKING:
    from coord_client import Client

_USABLE_COPY: Final = Acl(READ | WRITE, inherit_rules.SCHEME, inherit_rules.CALLER)
_ENTRIES_SHOWN_MAX: Final = 3

inherit_option: Final = click.option(
    "--inherit-acl/--no-inherit-acl",
    "inherit",
    default=None,
    help="New znodes copy their parent's ACL, and by default you get any permission that you lack,"
    " except admin. --inherit-acl adds only read and write, and only if you have logged in."
    " --no-inherit-acl opens new znodes to everyone.",
)


class Source(NamedTuple):
    """An existing znode whose ACL is inherited or compared with a new one."""

    name: str
    acl: tuple[Acl, ...] | None
    """Its ACL, or None if the user may not read it."""

    @property
    def is_protected(self) -> bool:
        return self.acl is None or bool(newly_granted(OPEN, self.acl))

    @property
    def exact_acl(self) -> tuple[Acl, ...] | None:
        """The ACL, or None if it is unreadable or cannot be copied, as with masked hashes."""
        return self.acl if self.acl and inherit_rules.is_exact_copy(self.acl, EXACT_COPY) else None


class Caller(NamedTuple):
    """The connection's identities, without password hashes."""

    identities: tuple[Identity, ...]

    @classmethod
    async def of(cls, client: Client) -> Caller:
        return cls(lockout.identities_of(await client.who_am_i()))

    @property
    def is_named(self) -> bool:
        """Whether the connection has a personal identity, such as a login."""
        return any(scheme in PERSONAL for scheme, _ in self.identities)

    def lacks(self, acl: Sequence[Acl], *wanted: int) -> bool:
        return any(lockout.lacks(self.identities, acl, each) for each in wanted)

    @property
    def inherit_rule(self) -> Acl:
        """The ACL entry that makes the server copy the parent's ACL. A caller with a personal
        identity is also granted READ and WRITE. An anonymous caller is not, because its identities
        match other clients too."""
        return _USABLE_COPY if self.is_named else EXACT_COPY


async def read_source(target: Target, client: Client, server_path: str) -> Source:
    """Read a znode's ACL. Raises NoNodeError."""
    is_above = len(server_path) < len(client.server_path("/"))
    name = f"{server_path} (above the chroot)" if is_above else client.client_path(server_path)
    try:
        request = GetAcl(server_path, ReadLevel.LINEARIZABLE)
        entries, _ = await context.send(target, client, request, Kind.READ)
    except NoAuthError:
        return Source(name, None)
    return Source(name, tuple(Acl(*entry) for entry in entries))


def listed(entries: Sequence[Acl]) -> str:
    """Format a few entries without password hashes, because messages may be logged."""
    shown = " ".join(acl_syntax.shown(without_hash(it)) for it in entries[:_ENTRIES_SHOWN_MAX])
    more = len(entries) - _ENTRIES_SHOWN_MAX
    return f"{shown} and {more} more" if more > 0 else shown


def warn_of_lockout(target: Target, caller: Caller, path: str, source: Source) -> None:
    """Warn an anonymous user if the inherited ACL may deny them READ or WRITE."""
    if not caller.is_named and (source.acl is None or caller.lacks(source.acl, READ, WRITE)):
        output.warn(
            f"with the ACL of {source.name}, you will not be able both to read and to change"
            f" {path}; a caller who has logged in keeps these permissions",
            as_json=target.as_json,
        )


def can_ask(target: Target) -> bool:
    """Whether the command runs interactively. False with redirection, with --json or on Windows."""
    streams = (sys.stdin, sys.stdout, sys.stderr)
    if target.as_json or not all(it and it.isatty() for it in streams):
        return False
    # A command in a script may have a terminal too. So require that this process leads the
    # foreground process group, as a command typed at a shell does. It must not lead the POSIX
    # session, as it does under `docker exec -t` or `ssh -t`, where often nobody can answer. Windows
    # has no equivalent test.
    try:
        return sys.platform != "win32" and (
            os.tcgetpgrp(sys.stdin.fileno()) == os.getpid() != os.getsid(0)
        )
    except OSError:
        return False
