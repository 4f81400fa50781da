"""An operator changes and lists users, roles and tokens during other faults."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from coord.model import requests as rq
from tests.system.sim.accounts_model import ACCESS
from tests.system.sim.bulk_and_user_programs import TEAM_PATHS, USERS
from tests.system.sim.history import AccountRequest, History
from tests.system.sim.strike import Strike

if TYPE_CHECKING:
    from coord.protocol.native.client import Reply
    from tests.system.sim.cluster import Cluster

ROLES: Final = ("staff", "guests")
FIRST_CHANGES: Final[tuple[dict[str, Any], ...]] = (
    {"action": "add_role", "role": ROLES[0], "grants": [[TEAM_PATHS[1], "write"]]},
    {"action": "add_user", "name": USERS[0], "password": "first", "add_roles": [ROLES[0]]},
    {"action": "create_token", "name": USERS[0]},
)
"""The changes that set up a cluster's initial accounts before the faults begin."""


def ask(cluster: Cluster, node: int, arguments: dict[str, Any]) -> AccountRequest:
    """Ask one server to change or list accounts, and record the request in the history."""
    request = AccountRequest(arguments, cluster.kernel.now_us)
    cluster.history.account_requests.append(request)

    def answered(reply: Reply) -> None:
        request.code, request.body = reply.code, tuple(reply.body)
        request.complete_us = cluster.kernel.now_us

    op = rq.ACCOUNT_CHANGE if "action" in arguments else rq.ACCOUNTS
    cluster.operator.ask(node, op, arguments, answered, refused=answered)
    return request


def _accounts(strike: Strike) -> None:
    """Request one or two concurrent account changes on random servers, and list the accounts a
    little later."""
    cluster, stream = strike.cluster, strike.stream
    for _ in range(stream.randint(1, 2)):
        ask(cluster, strike.whom().id, _change(stream, cluster.history))
    listing = {"kind": stream.choice(("users", "roles", "tokens"))}

    def show() -> None:
        ask(cluster, stream.choice(strike.ids()), listing)

    strike.later(show)


def _change(stream: random.Random, history: History) -> dict[str, Any]:
    """Draw an account change. Users and roles come from a few fixed names, so most changes are
    valid and many affect a client."""
    name, role = stream.choices(USERS, (3, 1))[0], stream.choices(ROLES, (3, 1))[0]
    path, access = stream.choice(TEAM_PATHS), stream.choice(list(ACCESS))
    password = f"secret-{len(history.account_requests)}"
    tokens = [it.token.split("_")[1] for it in history.account_requests if it.token]
    changes: tuple[tuple[int, dict[str, Any]], ...] = (
        (3, {"action": "add_user", "name": name, "password": password, "add_roles": [role]}),
        (2, {"action": "update_user", "name": name, "password": password}),
        (2, {"action": "update_user", "name": name, "add_roles": [role]}),
        (1, {"action": "update_user", "name": name, "remove_roles": [role]}),
        (1, {"action": "delete_user", "name": name}),
        (2, {"action": "add_role", "role": role, "grants": [[path, access]]}),
        (4, {"action": "grant", "role": role, "path": path, "access": access}),
        (1, {"action": "revoke", "role": role, "path": path}),
        (1, {"action": "delete_role", "role": role}),
        (2, {"action": "create_token", "name": name}),
        (1, {"action": "revoke_token", "id": stream.choice(tokens[-2:] or ["none"])}),
    )
    return stream.choices([it for _, it in changes], [weight for weight, _ in changes])[0]


TABLE: Final[dict[str, Callable[[Strike], None]]] = {"accounts": _accounts}
