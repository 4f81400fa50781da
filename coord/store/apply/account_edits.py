"""Applies a change of users, roles or tokens (feature level 2)."""

from __future__ import annotations

import msgpack

from coord.model import commands
from coord.model.accounts import VERSION_KEY, Edit
from coord.model.errors import OK, BadVersionError
from coord.store.apply.batch import Run


def edit_accounts(run: Run, nonce: bytes, version: int, edits: list[Edit]) -> None:
    """Store the edits if the accounts are still at ``version``. Body: (nonce,).

    The condition also makes a resent command harmless. No journal row is kept, so that history
    holds no password hashes.
    """
    code = BadVersionError.code
    if version == run.tree.accounts.version:
        code, edits = OK, [*edits, (VERSION_KEY, msgpack.packb(version + 1))]
        for key, body in edits:
            if body is None:
                run.drop("facts", key)
            else:
                run.put("facts", key, body)
        run.tree.accounts = run.tree.accounts.edited(edits)
    run.answer(commands.EDIT_ACCOUNTS, 0, 0, 0, code, (nonce,))
