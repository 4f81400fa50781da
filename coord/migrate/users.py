"""Turns ZooKeeper's DIGEST-MD5 users into the first accounts of a new cluster."""

from __future__ import annotations

import os
from collections.abc import Collection, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Final

from coord.config import Config
from coord.migrate.reporting import Reporter
from coord.model.account_changes import Change, edits_of, text_of
from coord.model.accounts import ADMIN_ROLE, Accounts, Edit
from coord.model.errors import BadArgumentsError, LimitError
from coord.model.passwords import SALT_BYTES, PasswordHash, hash_password
from coord.model.paths import ROOT
from coord.model.steps import to_end
from coord.protocol.zookeeper.sasl import password_hashes
from coord_client._session.credentials import digest_id

ROLE: Final = "imported"
"""The role of imported users other than admins. It grants reads, writes and ACL changes on /, so
ACLs alone decide their access to znodes, as in ZooKeeper."""
_THREADS_MAX: Final = 8
"""The most passwords hashed at once. Each needs 32 MiB."""


@dataclass(frozen=True, slots=True, repr=False)
class Users:
    roles: dict[str, str] = field(default_factory=dict)
    edits: list[Edit] = field(default_factory=list)
    digest_ids: set[str] = field(default_factory=set)
    """The digest ACL id of each user's name and password."""


def users_of(
    passwords: Mapping[str, str], admins: Collection[str], config: Config, reporter: Reporter
) -> Users:
    """Build the accounts as a server would. Raises LimitError after naming every refused user."""
    users = Users()
    if not passwords:
        return users
    new_role = {"action": "add_role", "role": ROLE, "grants": [[ROOT, "write-acl"]]}
    users.edits.extend(to_end(edits_of(Accounts(), Change(new_role))))
    accounts = Accounts().edited(users.edits)
    hashes = _hashes(passwords, reporter)
    for name, password in sorted(passwords.items()):
        role = ADMIN_ROLE if name in admins else ROLE
        try:
            change = _new_user(name, password, hashes[name], role, config)
            edits = to_end(edits_of(accounts, change))
        except (BadArgumentsError, LimitError) as error:
            reporter.note(f"user {name}: {error}")
            continue
        accounts = accounts.edited(edits)
        users.roles[name] = role
        users.edits.extend(edits)
        users.digest_ids.add(digest_id(name, password, config.zookeeper.digest_algorithm))
    if refused := len(passwords) - len(users.roles):
        raise LimitError(
            f"cannot create {refused:,} of the JAAS file's users; nothing was imported. Change them"
            " in ZooKeeper and its clients, or leave unused ones out of a copy of the file"
        )
    return users


def _hashes(passwords: Mapping[str, str], reporter: Reporter) -> dict[str, PasswordHash]:
    """Hash in parallel, because clients' sessions can expire during a slow import."""

    def hash_of(name: str) -> tuple[str, PasswordHash]:
        return name, hash_password(passwords[name].encode(), os.urandom(SALT_BYTES))

    hashes = {}
    with ThreadPoolExecutor(min(os.cpu_count() or 1, _THREADS_MAX)) as pool:
        for name, hashed in pool.map(hash_of, passwords):
            hashes[name] = hashed
            reporter.progress("passwords hashed", len(hashes))
    return hashes


def _new_user(name: str, password: str, hashed: PasswordHash, role: str, config: Config) -> Change:
    arguments = {
        "action": "add_user",
        "name": name,
        "password": password,
        "add_roles": [role],
        "sasl": True,
        # Allow Kerberos, or the account would lock out the principal of the same name.
        "kerberos": bool(config.auth.keytab),
    }
    if not text_of(arguments, "password"):
        raise BadArgumentsError("its password is empty")
    return Change(arguments, password=hashed, sasl=password_hashes(name, password))
