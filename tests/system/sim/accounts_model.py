"""A reference model of users, roles and tokens. It imports nothing from coord."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final, NamedTuple

import msgpack

from jepsen_lite.replay.codes import (
    MAY_ADMIN,
    MAY_CREATE,
    MAY_DELETE,
    MAY_READ,
    MAY_WRITE,
    NO_NODE,
    NODE_EXISTS,
    OK,
)
from jepsen_lite.replay.znode import Identities

BAD_ARGUMENTS: Final = -8
_WRITE: Final = MAY_READ | MAY_WRITE | MAY_CREATE | MAY_DELETE
ACCESS: Final = {"read": MAY_READ, "write": _WRITE, "admin": _WRITE | MAY_ADMIN}


def password_key(password: bytes, salt: bytes) -> bytes:
    """The fast hash that simulated servers use instead of scrypt."""
    return hashlib.sha256(salt + password).digest()


class User(NamedTuple):
    """A user. ``password_version`` is the value that ``Accounts.version`` had just before the
    password was set. When the password is set again, clients that logged in with the earlier
    password lose the user's roles."""

    roles: tuple[str, ...]
    salt: bytes
    key: bytes
    password_version: int


class Token(NamedTuple):
    """A login token. ``hash`` is the SHA-256 of the whole token."""

    user: str
    hash: bytes


@dataclass(frozen=True)
class Accounts:
    """One version of the users, roles and tokens."""

    version: int = 0
    users: dict[str, User] = field(default_factory=dict)
    roles: dict[str, dict[str, int]] = field(
        default_factory=lambda: {"admin": {"/": ACCESS["admin"]}}
    )
    tokens: dict[str, Token] = field(default_factory=dict)

    def _next(self) -> Accounts:
        return replace(
            self,
            version=self.version + 1,
            users=dict(self.users),
            roles=dict(self.roles),
            tokens=dict(self.tokens),
        )

    def edited(self, edits: Iterable[tuple[bytes, bytes | None]]) -> Accounts:
        """Return the next version, with a log entry's edits applied. A None body deletes."""
        new = self._next()
        tables: dict[str, dict[str, Any]] = {
            "user": new.users,
            "role": new.roles,
            "token": new.tokens,
        }
        for key, body in edits:
            _, kind, name = key.decode().split("/", 2)
            if body is None:
                tables[kind].pop(name, None)
                continue
            record = msgpack.unpackb(body, use_list=False)
            if kind == "user":
                record = User(record[0], *record[1][:2], record[2])
            tables[kind][name] = Token(*record[:2]) if kind == "token" else record
        return new

    # --- logins and grants ----------------------------------------------------------------------

    def login(self, scheme: str, credential: str) -> Identities | None:
        """Return the identities that a credential proves, or None if it must be refused.

        For an unknown user name, the result is empty. A server gives such a client a ZooKeeper
        ``digest`` identity, which this model ignores because it has no effect on roles.
        """
        if scheme == "token":
            key = credential.split("_")[1]
            token = self.tokens.get(key)
            if token is None or token.hash != hashlib.sha256(credential.encode()).digest():
                return None
            return ("sasl", token.user), ("proof", f"token:{key}")
        name, _, password = credential.partition(":")
        user = self.users.get(name)
        if user is None:
            return ()
        if user.key != password_key(password.encode(), user.salt):
            return None
        return ("sasl", name), ("proof", f"password:{user.password_version}")

    def allows(self, who: Identities, path: str, wanted: int) -> bool:
        """Whether the roles of ``who`` grant ``wanted`` on ``path``. Roles do not restrict a client
        that has not logged in as a user, so the result is then True."""
        proven = dict(who)
        if "proof" not in proven:
            return True
        user = self.users.get(proven["sasl"])
        method, _, credential = proven["proof"].partition(":")
        if user is None or not (
            credential in self.tokens
            if method == "token"
            else credential == str(user.password_version)
        ):
            return False
        return any(
            perms & wanted and f"{path}/".startswith(f"{prefix.rstrip('/')}/")
            for role in user.roles
            for prefix, perms in self.roles[role].items()
        )

    # --- an operator's requests -----------------------------------------------------------------

    def refusal(self, asked: Mapping[str, Any]) -> int:
        """Return the error code for a requested change, or OK if this version accepts it."""
        action = asked["action"]
        if action == "add_role":
            return NODE_EXISTS if asked["role"] in self.roles else OK
        if action == "add_user" and asked["name"] in self.users:
            return NODE_EXISTS
        roles = [*asked.get("add_roles", ()), *asked.get("remove_roles", ())]
        if (
            any(role not in self.roles for role in roles)
            or ("role" in asked and asked["role"] not in self.roles)
            or ("name" in asked and action != "add_user" and asked["name"] not in self.users)
            or (action == "revoke_token" and asked["id"] not in self.tokens)
            or (action == "revoke" and asked["path"] not in self.roles[asked["role"]])
        ):
            return NO_NODE
        is_held = any(asked.get("role") in user.roles for user in self.users.values())
        return BAD_ARGUMENTS if action == "delete_role" and is_held else OK

    def leads_to(self, after: Accounts, asked: Mapping[str, Any], token: str = "") -> bool:
        """Whether applying the requested change to this version gives exactly ``after``.

        Servers choose salts and tokens at random, so these are taken from ``after``. If the reply
        contained a ``token``, that token must also be valid in ``after``.
        """
        if self.refusal(asked) != OK:
            return False
        new, action = self._next(), asked["action"]
        if action.endswith("_user"):
            new._change_user(asked, after)
        elif action == "revoke_token":
            del new.tokens[asked["id"]]
        elif action == "create_token":
            added = after.tokens.keys() - self.tokens.keys()
            if len(added) != 1 or (token and not after.login("token", token)):
                return False
            (key,) = added
            new.tokens[key] = Token(asked["name"], after.tokens[key].hash)
        else:
            new._change_role(asked)
        return new == after

    def _change_user(self, asked: Mapping[str, Any], after: Accounts) -> None:
        name = asked["name"]
        if asked["action"] == "delete_user":
            del self.users[name]
            for key in [key for key, token in self.tokens.items() if token.user == name]:
                del self.tokens[key]
            return
        user = self.users.get(name, User((), b"", b"", 0))
        if "password" in asked:
            salt = after.users.get(name, user).salt
            hashed = password_key(asked["password"].encode(), salt)
            user = User(user.roles, salt, hashed, self.version)
        roles = {*user.roles, *asked.get("add_roles", ())} - {*asked.get("remove_roles", ())}
        self.users[name] = user._replace(roles=tuple(sorted(roles)))

    def _change_role(self, asked: Mapping[str, Any]) -> None:
        action, role = asked["action"], asked["role"]
        if action == "add_role":
            self.roles[role] = {path: ACCESS[access] for path, access in asked["grants"]}
        elif action == "grant":
            self.roles[role] = {**self.roles[role], asked["path"]: ACCESS[asked["access"]]}
        elif action == "revoke":
            self.roles[role] = {k: it for k, it in self.roles[role].items() if k != asked["path"]}
        else:
            del self.roles[role]

    def listing(self, kind: str) -> dict[str, Any]:
        """The roles of each user, the grants of each role, or the user of each token."""
        if kind == "users":
            return {name: list(user.roles) for name, user in self.users.items()}
        if kind == "tokens":
            return {key: token.user for key, token in self.tokens.items()}
        names = {perms: name for name, perms in ACCESS.items()}
        return {
            role: {path: names[perms] for path, perms in grants.items()}
            for role, grants in self.roles.items()
        }
