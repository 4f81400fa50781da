"""Checks that changes of users, roles and tokens are linearizable, and that logins reflect them.

Requests and logins are compared with the versions of the accounts in the replayed log. The rules:

- ``unasked``: each applied change carries out exactly one request.
- ``lost``: each acknowledged change was applied between its request and its reply.
- ``answer``: a refusal or listing was correct at some time between its request and its reply.
- ``login``: a login is accepted with a valid credential and refused with an invalid one.
- ``identity``: a write is logged with the identities that its client has proven.

``revision_order`` checks every read and write against the permissions of the roles.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from jepsen_lite.replay.codes import NO_NODE, NODE_EXISTS, OK
from tests.system.sim.accounts_model import BAD_ARGUMENTS, Accounts
from tests.system.sim.history import AccountRequest, History
from tests.system.sim.replay import Replay, replay_of

CONNECTION_LOST: Final = -4
AUTH_FAILED: Final = -115
_DECIDED: Final = (NO_NODE, NODE_EXISTS, BAD_ARGUMENTS)
"""The error codes that the state of the accounts determines, and that can thus be checked. Other
errors, such as "not ready", can occur at any time."""
_LISTED: Final = {
    "users": ("name", "roles"),
    "roles": ("name", "grants"),
    "tokens": ("id", "user"),
}


def check(history: History) -> list[str]:
    replay = replay_of(history)
    return [
        *_check_changes(history, replay),
        *_check_answers(history, replay),
        *_check_logins(history, replay),
        *_check_identities(history, replay),
    ]


def _check_changes(history: History, replay: Replay) -> Iterator[str]:
    """Match the account changes in the log with the requests that could have caused them.

    Different requests can have the same effect, so this is a bipartite matching problem. The two
    sides are checked separately: if one matching covers all entries and another covers all
    acknowledged requests, then some matching covers both (the Mendelsohn-Dulmage theorem).
    """
    requests = {
        number: request
        for number, request in enumerate(history.account_requests)
        if "action" in request.arguments and request.code in (None, OK, CONNECTION_LOST)
    }
    causes = {
        index: [
            number
            for number, request in requests.items()
            if request.invoke_us <= history.applied_us[index]
            and (request.code != OK or history.applied_us[index] <= request.complete_us)
            and replay.accounts_at(index - 1).leads_to(after, request.arguments, request.token)
        ]
        for index, after in replay.accounts.items()
        if index
    }
    for index in _unmatched(causes):
        yield f"accounts/unasked: no request explains entry {index}: {replay.accounts[index]}"
    effects = {
        number: [index for index, numbers in causes.items() if number in numbers]
        for number, request in requests.items()
        if request.code == OK
    }
    for number in _unmatched(effects):
        yield f"accounts/lost: {requests[number]} was acknowledged, but not applied by then"


def _unmatched(choices: Mapping[int, list[int]]) -> list[int]:
    """Find a maximum matching of keys to their choices, and return the keys that it leaves out."""
    taken: dict[int, int] = {}

    def assign(key: int, tried: set[int]) -> bool:
        for choice in choices[key]:
            if choice not in tried:
                tried.add(choice)
                if choice not in taken or assign(taken[choice], tried):
                    taken[choice] = key
                    return True
        return False

    return [key for key in choices if not assign(key, set())]


def _check_answers(history: History, replay: Replay) -> Iterator[str]:
    for request in history.account_requests:
        first, last = (_applied_by(history, at) for at in (request.invoke_us, request.complete_us))
        if not any(_explains(it, request) for it in _between(replay, first, last)):
            yield f"accounts/answer: {request} is wrong at every revision from {first} to {last}"


def _explains(accounts: Accounts, request: AccountRequest) -> bool:
    kind = request.arguments.get("kind")
    if kind is None:
        return request.code not in _DECIDED or accounts.refusal(request.arguments) == request.code
    if request.code != OK:
        return True
    key, value = _LISTED[kind]
    return {record[key]: record[value] for record in request.body[0]} == accounts.listing(kind)


def _applied_by(history: History, at_us: int) -> int:
    return max((index for index, us in history.applied_us.items() if us <= at_us), default=0)


def _between(replay: Replay, first: int, last: int) -> list[Accounts]:
    later = [accounts for index, accounts in replay.accounts.items() if first < index <= last]
    return [replay.accounts_at(first), *later]


def _check_logins(history: History, replay: Replay) -> Iterator[str]:
    """Check each login against the accounts that its server may have had.

    A server without a leader uses its local state, which may be stale but includes the entry that
    attached the session. A refusal is thus wrong only if the credential was valid in every version
    of the accounts from that entry until the reply.
    """
    for login in history.logins:
        if login.code == OK and replay.proven_by(login) is None:
            yield f"accounts/login: {login} was accepted with an invalid credential"
        elif login.code == AUTH_FAILED:
            versions = _between(replay, login.attached, _applied_by(history, login.complete_us))
            if all(it.login(login.scheme, login.credential) is not None for it in versions):
                yield f"accounts/login: {login} was refused with a valid credential"


def _check_identities(history: History, replay: Replay) -> Iterator[str]:
    """Check that each write was logged with the identities that its client had proven. A resent
    write may be logged with the login of any connection on which it was sent."""
    for op in history.ops:
        answer = replay.answers.get(op.revision)
        has_identities = op.logins and op.is_write and op.kind != "close"
        if has_identities and answer is not None and answer.executed:
            logged = tuple(it for it in replay.writers[op.revision] if it[0] != "digest")
            proven = [replay.proven_by(it) if it.code == OK else () for it in op.logins]
            if logged not in proven:
                yield f"accounts/identity: {op} was logged as {logged}, but had proven {proven}"
