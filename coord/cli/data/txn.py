"""``coord txn``: run several operations as one atomic transaction."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

import click

from coord.cli.common import context, output
from coord.cli.common.arguments import read_input
from coord.cli.common.context import Target
from coord.cli.data import given_acl, protection, txn_acls, txn_syntax
from coord.model.acl import Acl
from coord.model.errors import BY_CODE, BadArgumentsError, ConfigError, TransactionError
from coord.model.requests import Create, Operation
from coord.model.text import printable
from coord.model.user_input import decode_text

if TYPE_CHECKING:
    from coord_client import Client
    from coord_client._api.transaction import Result


@click.command("txn")
@click.argument("operations", nargs=-1)
@given_acl.option
@protection.inherit_option
@context.data_options
def txn_command(
    target: Target, operations: tuple[str, ...], acl: tuple[Acl, ...], inherit: bool | None
) -> None:
    r"""Run OPERATIONS as one atomic transaction.

    Each argument is one operation. Without arguments, each line of standard input is one.
    Arguments or lines that are empty or start with # are skipped. If any operation fails, none is
    applied. --acl applies to every create, and not to the znodes that are set.

    A JSON object or array is stored as written. Put any other value in single or double quotes if
    it contains spaces, quotes or backslashes; in double quotes, write \" and \\. The enclosing
    quotes are not stored, so a JSON string needs two pairs, as in '"on"'. A no-break space, another
    Unicode space or an invisible separator is refused outside quotes.

    Quotes and backslashes inside an unquoted value are removed as in a shell, so C:\dir becomes
    C:dir. You get a warning if they look like part of the value. Invalid JSON that would lose its
    quotes in this way, such as {"a":b}, is refused.

    \b
    Operations:
      check PATH [VERSION]                 the znode exists, with this version
      compare PATH FIELD RELATION OPERAND  the comparison holds
      guard PATH TOKEN                     the fencing token is still valid
      create [-s] PATH [VALUE]             create a znode; -s: sequential
      set PATH VALUE [VERSION]             replace the value, if at this version
      delete PATH [VERSION]                delete the znode, if at this version

    FIELD is exists, value, version, mzxid, czxid or children. RELATION is =, !=, < or >. OPERAND
    is true or false for exists, a text for value, and a number for the other fields. To test
    that a znode is missing, use 'compare PATH exists = false'. Unlike in etcd, version 0 does not
    mean missing: it is the version of a new znode.

    \b
    Examples:
      coord txn 'compare /job value = idle' 'set /job "in progress"'
      coord txn 'guard /leader 4711' 'set /config {"mode": "active"}'
    """
    given_acl.check(target, acl, inherit)
    warn = partial(output.warn, as_json=target.as_json)
    try:
        parsed = txn_syntax.parse(
            operations or _input_lines(), warn, are_arguments=bool(operations)
        )
    except (BadArgumentsError, ConfigError) as error:
        raise click.UsageError(str(error)) from error
    if not parsed:
        raise click.UsageError("a transaction needs at least one operation")
    if acl and not any(isinstance(it, Create) for it in parsed):
        raise click.UsageError("only a new znode gets an ACL: add a create, or use `coord acl set`")

    async def commit(client: Client) -> list[Result]:
        chosen = await txn_acls.with_chosen_acls(target, client, parsed, acl, inherit)
        txn = client.transaction()
        for operation in chosen:
            txn.add(operation)
        return list(await txn.commit())

    try:
        results = context.call(target, commit)
    except TransactionError as error:
        _explain(target, parsed, error)
        raise
    for operation, result in zip(parsed, results, strict=True):
        _show(target, operation, result)


def _input_lines() -> list[str]:
    return decode_text(read_input(), "standard input").split("\n")


def _name(operation: Operation) -> str:
    return type(operation).__name__.lower()


def _show(target: Target, operation: Operation, result: Result) -> None:
    path = getattr(result, "path", operation.path)
    if target.as_json:
        output.json_line({"operation": _name(operation), "path": path})
    else:
        click.echo(f"{output.styled('ok', output.GOOD)}  {_name(operation)} {printable(path)}")


def _explain(target: Target, parsed: list[Operation], error: TransactionError) -> None:
    if target.as_json:
        return
    for operation, code in zip(parsed, error.results, strict=False):
        cause = BY_CODE.get(code)
        text = (cause.__doc__ or "").partition("\n")[0] if cause else "not applied"
        mark = output.styled("failed", output.BAD) if cause else "-"
        click.echo(f"{mark}  {_name(operation)} {printable(operation.path)}  {text}", err=True)
