"""Rules that every release must apply alike, or servers of different releases would diverge."""

from __future__ import annotations

import pytest

from coord.model import commands
from coord.model.acl import OPEN, PROOF, USER
from coord.model.errors import NoAuthError
from coord.model.requests import LOCK_WAITER, Create, Delete
from coord.model.znode import CreateMode
from coord.store.tables import schema
from coord.store.tables.journal_rows import rows_of
from tests.support.store.tree_fixtures import contents, log

__all__ = ["log"]


@pytest.mark.parametrize(("later", "is_granted"), [(512, True), (513, False)])
def test_a_released_lock_is_granted_only_within_512_creates_of_the_holders_entry(
    log, later, is_granted
):
    """The limit belongs to feature level 3. ``later`` counts the children created after the
    holder's queue entry, including the znode ``holder`` and the waiter's entry.
    """
    log.create("/l")
    holder, waiter = log.open_session(), log.open_session()
    log.create("/l/c-", mode=LOCK_WAITER, session=holder)
    log.create("/l/holder", mode=CreateMode.EPHEMERAL, session=holder)
    log.create("/l/c-", mode=LOCK_WAITER, session=waiter)
    come_and_go = [Create("/l/x", b"", OPEN, 0, 0), Delete("/l/x", -1)]
    assert log.multi(*come_and_go * (later - 2)).code == 0

    log.close(holder)

    assert (log.reader.stat("/l/holder") is not None) == is_granted


def test_an_attach_is_recorded_in_the_journal_once(log):
    """The journal is part of the digest that the servers compare."""
    attach = commands.attach_session(log.open_session(), b"nonce", 10_000, "", restart_seq=False)

    log.apply_all(attach, attach)

    records = contents(log.env)["journal"].items()
    kinds = [row.kind for it in records for row in rows_of(schema.unseal("journal", *it))]
    assert kinds == [commands.OPEN_SESSION, commands.ATTACH_SESSION]


def test_a_write_without_a_session_needs_a_role_even_if_the_acl_is_open(log):
    log.create("/a")
    without_roles = ((USER, "alice"), (PROOF, "password:1"))

    assert log.write(Delete("/a", -1), who=without_roles).code == NoAuthError.code
    assert log.reader.stat("/a") is not None
