"""Checks mutual exclusion and fencing tokens of locks and elections.

The holds that clients recorded are compared with the replayed log, in which each grant creates a
znode named ``holder`` below the lock. The rules:

- ``grant``: a token is the revision that created a holder znode, and only one hold has it.
- ``order``: a hold that was requested after another was granted has the greater token.
- ``alone``: no client acts on a hold after its holder znode was deleted. This is checked only if
  clock drift stayed within the supported bounds.
- ``guard``: a guarded write is never accepted after one with a greater token.
- ``sighting``: a holder that a client observed has the session, data and token of a real grant.
- ``orphan``: no holder or contender znode remains after all clients have finished.
"""

from __future__ import annotations

from collections.abc import Iterator

from jepsen_lite.replay.codes import CREATED, DELETED, GUARD
from tests.system.sim.history import History, Holding, Outcome
from tests.system.sim.replay import Replay, owner_of, replay_of

NEVER = 1 << 62


def check(history: History) -> list[str]:
    if not history.holdings and not history.sightings:
        return []
    grants = _grants(replay_of(history))
    return [
        *_check_grants(history, grants),
        *_check_order(history.holdings),
        *_check_alone(history, grants),
        *_check_guards(history),
        *_check_sightings(history, grants),
        *_check_orphans(history),
    ]


class _Grant:
    """One holder znode. ``removed`` is the index of the entry that deleted it, or ``NEVER``."""

    def __init__(self, owner: int, data: bytes) -> None:
        self.owner = owner
        self.data = data
        self.removed = NEVER


def _grants(replay: Replay) -> dict[tuple[str, int], _Grant]:
    """Every znode named ``holder`` that the log created, by path and creation revision."""
    made: dict[tuple[str, int], _Grant] = {}
    newest: dict[str, _Grant] = {}
    for index, change in replay.changes:
        if not change.path.endswith("/holder"):
            continue
        if change.kind == CREATED:
            assert change.stat is not None
            grant = _Grant(owner_of(change.stat), change.data or b"")
            newest[change.path] = made[change.path, index] = grant
        elif change.kind == DELETED:
            newest[change.path].removed = index
    return made


def _check_grants(history: History, grants: dict[tuple[str, int], _Grant]) -> Iterator[str]:
    tokens: dict[tuple[str, int], Holding] = {}
    for holding in history.holdings:
        key = (holding.path, holding.token)
        if key not in grants:
            yield f"fencing/grant: {_name(holding)}: the log granted nothing there"
        if key in tokens:
            yield f"fencing/grant: {_name(holding)}: granted to {_name(tokens[key])}, too"
        tokens[key] = holding


def _name(holding: Holding) -> str:
    return f"{holding.client}'s hold {holding.token} of {holding.path}"


def _by_path(holdings: list[Holding]) -> dict[str, list[Holding]]:
    found: dict[str, list[Holding]] = {}
    for holding in holdings:
        found.setdefault(holding.path, []).append(holding)
    return found


def _check_order(holdings: list[Holding]) -> Iterator[str]:
    for some in _by_path(holdings).values():
        granted = sorted(some, key=lambda holding: holding.granted_us)
        greatest, at = granted[0], 0
        for holding in sorted(some, key=lambda holding: holding.asked_us):
            while granted[at].granted_us < holding.asked_us:
                greatest = max(greatest, granted[at], key=lambda one: one.token)
                at += 1
            if at and greatest.token > holding.token:
                yield f"fencing/order: {_name(holding)} was asked for after {_name(greatest)}"


def _check_alone(history: History, grants: dict[tuple[str, int], _Grant]) -> Iterator[str]:
    """A client may act on a hold only until a server applies the deletion of its holder znode.

    From then on, that server may have told the next contender that it holds the lock.
    """
    if not history.clocks_within_bounds:
        return
    for holding in history.holdings:
        grant = grants.get((holding.path, holding.token))
        if grant is None or not holding.acted_us:
            continue
        gone_us = history.applied_us.get(grant.removed, NEVER)
        late = [acted_us for acted_us in holding.acted_us if acted_us > gone_us]
        if late:
            gone = f"entry {grant.removed} gave it away at {gone_us} us"
            yield f"fencing/alone: {_name(holding)} was acted on at {late[0]} us, {gone}"


def _check_guards(history: History) -> Iterator[str]:
    """In revision order, the tokens of the accepted guarded writes on a path never decrease."""
    accepted = [
        (op, operation[1], operation[2])
        for op in history.ops
        if op.kind == "multi" and op.outcome is Outcome.OK and op.code == 0 and op.revision > 0
        for operation in op.args[0]
        if operation[0] == GUARD
    ]
    greatest: dict[str, int] = {}
    for op, path, token in sorted(accepted, key=lambda found: found[0].revision):
        if token < greatest.get(path, 0):
            yield f"fencing/guard: {op} was accepted after token {greatest[path]}"
        greatest[path] = max(token, greatest.get(path, 0))


def _check_sightings(history: History, grants: dict[tuple[str, int], _Grant]) -> Iterator[str]:
    for seen in history.sightings:
        grant = grants.get((seen.path, seen.token))
        if grant is None or (grant.owner, grant.data) != (seen.session, seen.data):
            yield (
                f"fencing/sighting: {seen.client} saw session {seen.session} with {seen.data!r}"
                f" hold {seen.path} by {seen.token}: the log says otherwise"
            )


def _check_orphans(history: History) -> Iterator[str]:
    """The final tree must have no holder or contender znodes, because by then every live client has
    released them and the sessions of dead clients have ended."""
    parents = {holding.path.rpartition("/")[0] for holding in history.holdings}
    for path in history.final_tree or ():
        parent, _, name = path.rpartition("/")
        if parent in parents and (name == "holder" or name.startswith("c-")):
            yield f"fencing/orphan: {path} is left, and nobody behind it"
