"""``coord user``: manage the replicated users."""

from __future__ import annotations

import shlex
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from coord.cli.common import context, credentials, output
from coord.cli.common.context import Target
from coord.cli.security import accounts

if TYPE_CHECKING:
    from coord_client._api.admin import Admin

_SASL_HELP: Final = "Also allow SASL DIGEST-MD5. This stores an MD5 hash of the password."
_CERTIFICATE_HELP: Final = (
    "Log in clients whose TLS certificate has this subject, such as CN=alice."
)
_KERBEROS_HELP: Final = "Let the Kerberos principal NAME log in, even if the user has a password."


@click.group("user")
def user_group() -> None:
    """Manage users and their passwords.

    A user's roles determine which paths it can access; see `coord role`.
    """


@user_group.command("add")
@click.argument("name")
@click.option("--role", "roles", multiple=True, metavar="ROLE", help="Assign a role. Repeatable.")
@credentials.password_option
@click.option("--no-password", is_flag=True, help="The user logs in with tokens or Kerberos.")
@click.option("--sasl", is_flag=True, help=_SASL_HELP)
@click.option("--certificate", metavar="SUBJECT", help=_CERTIFICATE_HELP)
@click.option("--kerberos", is_flag=True, help=_KERBEROS_HELP)
@context.data_options
def add_command(
    target: Target,
    name: str,
    roles: tuple[str, ...],
    password_file: Path | None,
    no_password: bool,
    sasl: bool,
    certificate: str | None,
    kerberos: bool,
) -> None:
    r"""Create the user NAME.

    Prompts for the password unless --password-file, COORD_PASSWORD, --no-password, --certificate or
    --kerberos is given. --sasl always needs a password.

    \b
    Examples:
      coord user add root --role admin
      coord user add web --role app --certificate CN=web
      coord user add ann@EXAMPLE.COM --role app --kerberos
    """
    if no_password and (password_file or sasl):
        raise click.UsageError("--no-password cannot be combined with --password-file or --sasl")
    has_password = bool(password_file or sasl) or not (no_password or certificate or kerberos)
    password = credentials.new_password(name, password_file) if has_password else None

    async def add(admin: Admin) -> dict[str, Any]:
        status = await admin.status()
        await admin.add_user(
            name,
            password=password,
            roles=roles,
            sasl=sasl,
            certificate=certificate,
            kerberos=kerberos,
        )
        return status

    status = accounts.call(target, add)
    accounts.report(target, "user", name, "created")
    if not roles:
        command = f"coord user update {shlex.quote(name)} --add-role ROLE"
        output.note(f"{name} has no role yet; if it needs access to znodes, run `{command}`")
    if not status.get("auth_required"):
        output.note("roles do not restrict anonymous clients: set auth.required on every server")


@user_group.command("passwd")
@click.argument("name")
@credentials.password_option
@click.option("--sasl", is_flag=True, help=_SASL_HELP)
@click.option("--kerberos", is_flag=True, help=_KERBEROS_HELP)
@context.data_options
def passwd_command(
    target: Target, name: str, password_file: Path | None, sasl: bool, kerberos: bool
) -> None:
    """Set the password of NAME and disconnect the clients that used the old one.

    Users who log in with a password, except by SASL, can change their own without --sasl or
    --kerberos. Tokens stay valid. Users without a password can use Kerberos. With one, they need
    --kerberos, given now or earlier.
    """
    password = credentials.new_password(name, password_file)
    accounts.call(
        target,
        lambda it: it.update_user(
            name, password=password, sasl=sasl or None, kerberos=kerberos or None
        ),
    )
    accounts.report(target, "user", name, "updated")


@user_group.command("update")
@click.argument("name")
@click.option("--add-role", multiple=True, metavar="ROLE", help="Assign a role. Repeatable.")
@click.option("--remove-role", multiple=True, metavar="ROLE", help="Remove a role. Repeatable.")
@click.option("--certificate", metavar="SUBJECT", help=_CERTIFICATE_HELP)
@click.option("--no-certificate", is_flag=True, help="Disable login by certificate.")
@click.option("--kerberos", is_flag=True, help=_KERBEROS_HELP)
@click.option("--no-kerberos", is_flag=True, help="Disable Kerberos for a user with a password.")
@click.option(
    "--no-password", is_flag=True, help="Disable login by password. This enables Kerberos."
)
@click.option("--no-sasl", is_flag=True, help="Disable SASL and delete its password hash.")
@accounts.force_option
@context.data_options
def update_command(target: Target, name: str, force: bool, **given: Any) -> None:
    """Change the roles or login methods of NAME. Open connections are affected too."""
    if not any(given.values()):
        raise click.UsageError("nothing to change: give at least one option")
    for method in ("certificate", "kerberos"):
        if given[method] and given[f"no_{method}"]:
            raise click.UsageError(f"--{method} cannot be combined with --no-{method}")

    async def update(admin: Admin) -> bool:
        admits_principal = given["no_password"] and (await admin.status()).get("kerberos")
        await admin.update_user(
            name,
            add_roles=given["add_role"],
            remove_roles=given["remove_role"],
            certificate="" if given["no_certificate"] else given["certificate"],
            password="" if given["no_password"] else None,
            sasl=False if given["no_sasl"] else None,
            kerberos=False if given["no_kerberos"] else given["kerberos"] or None,
            force=force,
        )
        return bool(admits_principal)

    admits_principal = accounts.call(target, update)
    accounts.report(target, "user", name, "updated")
    if admits_principal:
        output.note(f"a Kerberos principal with the identity {name} can now log in as this user")


@user_group.command("delete")
@click.argument("name")
@accounts.force_option
@context.data_options
def delete_command(target: Target, name: str, force: bool) -> None:
    """Delete NAME and its tokens, and disconnect its clients."""
    accounts.call(target, lambda admin: admin.delete_user(name, force=force))
    accounts.report(target, "user", name, "deleted")


@user_group.command("list")
@context.data_options
def list_command(target: Target) -> None:
    """List the users with their roles and login methods."""

    def rows(user: dict[str, Any]) -> list[tuple[str, ...]]:
        methods = ",".join(filter(user.get, ("password", "sasl", "certificate", "kerberos")))
        roles = ",".join(user["roles"])
        return [(user["name"], roles or "-", methods or "tokens only", user["certificate"] or "")]

    users = accounts.call(target, lambda admin: admin.users())
    accounts.show(target, users, ("user", "roles", "login", "certificate"), rows)


@user_group.command("whoami")
@context.data_options
def whoami_command(target: Target) -> None:
    """Print the identities and roles that the server sees for this command."""
    for scheme, name in context.call(target, lambda client: client.who_am_i()):
        if target.as_json:
            output.json_line({"scheme": scheme, "id": name})
        else:
            output.echo(f"{scheme}:{name}".removesuffix(":"))
