"""Judges a server's Kerberos settings for ``coord doctor``."""

from __future__ import annotations

from typing import Final

from coord.health.reports import Diagnostics

_SETTING: Final = "auth.kerberos_require_account"


def describe(diagnostics: Diagnostics) -> tuple[str, str]:
    """A message and its remedy, which is empty if nothing is wrong."""
    settings = diagnostics.get("settings", {})
    if not settings.get("auth.keytab"):
        return "Kerberos is off", ""
    is_required = settings[_SETTING] == "true"
    if diagnostics["has_roles"] and not is_required:
        remedy = (
            "give each principal a role and a user (`coord role add ROLE --write-acl PATH`,"
            f" `coord user add NAME --no-password --role ROLE`), then set {_SETTING} on every"
            " server"
        )
        return "roles do not restrict principals that have no account", remedy
    if diagnostics["has_open_certificate_users"]:
        remedy = "find them with `coord user list`; set a password, or confirm with --kerberos"
        return "a principal can log in as a certificate user of the same name", remedy
    if is_required:
        return "every principal needs an account", ""
    return "no roles are defined, so only ACLs limit principals", ""
