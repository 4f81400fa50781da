"""Applies a change of users, roles or tokens (feature level 2)."""

from __future__ import annotations

import msgpack

from coord.model import commands
from coord.model.accounts import EDITS_PER_STEP, VERSION_KEY, Edit
from coord.model.errors import OK, BadVersionError
from coord.model.steps import Steps
from coord.store.apply.batch import ApplyContext


def edit_accounts(ctx: ApplyContext, nonce: bytes, version: int, edits: list[Edit]) -> Steps[None]:
    """Store the edits if the accounts are still at ``version``. The result's body contains only
    ``nonce``, which identifies the request.

    A resent command is harmless, because its version no longer matches. No journal row is kept, so
    that history holds no password hashes.
    """
    code = BadVersionError.code
    if version == ctx.tree.accounts.version:
        code, edits = OK, [*edits, (VERSION_KEY, msgpack.packb(version + 1))]
        for at in range(0, len(edits), EDITS_PER_STEP):
            if at:
                yield
            _store(ctx, edits[at : at + EDITS_PER_STEP])
        ctx.tree.accounts = yield from ctx.tree.accounts.edited_in_steps(edits)
    ctx.answer(commands.EDIT_ACCOUNTS, 0, 0, 0, code, (nonce,))


def _store(ctx: ApplyContext, edits: list[Edit]) -> None:
    for key, body in edits:
        if body is None:
            ctx.drop("facts", key)
        else:
            ctx.put("facts", key, body)
