"""Judges a server's Kerberos settings for ``coord doctor``."""

from __future__ import annotations

from typing import Final

from coord.health.reports import Diagnostics

_SETTING: Final = "auth.kerberos_require_account"


def is_without_effect(key: str, diagnostics: Diagnostics) -> bool:
    """Whether ``key`` need not equal the other servers' value, because Kerberos is off. The default
    differs between releases, which must not cause a warning during an upgrade."""
    return key == _SETTING and not diagnostics["settings"].get("auth.keytab")


def describe(diagnostics: Diagnostics) -> tuple[str, str]:
    """A message and its remedy, which is empty if nothing is wrong."""
    settings = diagnostics.get("settings", {})
    if not settings.get("auth.keytab"):
        return "Kerberos is off", ""
    is_required = settings[_SETTING] == "true"
    if diagnostics["has_roles"] and not is_required:
        remedy = (
            "give each principal a role and a user (`coord role add ROLE --write-acl PATH`,"
            f" `coord user add NAME --no-password --role ROLE`), then set {_SETTING} to true"
            " on every server"
        )
        return "roles do not restrict principals that have no account", remedy
    if diagnostics["has_open_certificate_users"]:
        remedy = "find them with `coord user list`; set a password, or confirm with --kerberos"
        return "a principal can log in as a certificate user of the same name", remedy
    if is_required:
        return "every principal needs an account", ""
    return "no roles are defined, so only ACLs limit principals", ""
