"""Administrative requests: status, membership, sessions, history and accounts."""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from typing import Any

from coord.model import requests as rq
from coord.model.errors import BadArgumentsError, NoAuthError, NotReadyError
from coord.model.paths import ROOT
from coord.model.znode import Stat
from coord_client._session.operations import Kind
from coord_client._session.values import Digest, LogRun, Members


class Admin:
    """Administrative requests. The connected server answers them or forwards them to the leader.

    To query a server that has no quorum, use ``connect(…, session=False)``. If a call needs
    several requests, as for the pages of a long list, its ``timeout_s`` applies to each.
    """

    def __init__(
        self, ask: Callable[..., Any], full: Callable[[str], str], *, has_session: bool = True
    ) -> None:
        self._has_session = has_session
        self._ask = ask
        self._full = full

    async def _call(
        self,
        op: int,
        arguments: dict[str, object] | None = None,
        *,
        kind: Kind = Kind.READ,
        timeout_s: float | None = None,
    ) -> tuple[Any, ...]:
        reply = await self._ask(rq.Admin(op, arguments or {}), kind, timeout_s)
        body: tuple[Any, ...] = reply.body
        return body

    async def status(self, timeout_s: float | None = None) -> dict[str, Any]:
        """Return the server's role, term, leader, revisions, members and counters."""
        (status,) = await self._call(rq.STATUS, timeout_s=timeout_s)
        if status.get("login_required"):
            raise NoAuthError(status["refusal"]).because(status["refusal_cause"])
        return dict(status)

    async def digest(self, timeout_s: float | None = None) -> Digest:
        """The checksum of all replicated records, now and at sampled revisions."""
        revision, digest, samples = await self._call(rq.DIGEST, timeout_s=timeout_s)
        return Digest(revision, digest, {index: f"{value:016x}" for index, value in samples})

    async def members(self, timeout_s: float | None = None) -> Members:
        """Return the cluster membership."""
        members, is_joint, waiting = await self._call(rq.MEMBERS, timeout_s=timeout_s)
        return Members(members, is_joint, waiting)

    async def change_member(
        self, action: str, node: int, *, dry_run: bool = False, timeout_s: float | None = None
    ) -> tuple[dict[str, Any], dict[str, Any]]:
        """Add, promote, demote or remove a member; return the fault tolerance (before, after).

        Raises MembershipError or NotLeaderError if a server replies that the change is impossible
        now. The client never retries.

        :param action: "add", "promote", "demote" or "remove".
        :param node: The server's id.
        :param dry_run: Whether to report the effect without making the change.
        :param timeout_s: The time limit in seconds. None means the client's default.
        """
        arguments: dict[str, object] = {"action": action, "id": node, "dry_run": dry_run}
        before, after = await self._call(
            rq.MEMBER_CHANGE, arguments, kind=Kind.ONCE, timeout_s=timeout_s
        )
        return before, after

    async def transfer(self, to: int = 0, *, timeout_s: float | None = None) -> int:
        """Start a leadership transfer; return the target's id. ``to=0`` lets the leader choose."""
        (target,) = await self._call(rq.TRANSFER, {"to": to}, kind=Kind.ONCE, timeout_s=timeout_s)
        return int(target)

    async def snapshot(self, timeout_s: float | None = None) -> tuple[int, int]:
        """Take a snapshot on the connected server; return (revision, size in bytes)."""
        revision, length = await self._call(rq.SNAPSHOT, kind=Kind.ONCE, timeout_s=timeout_s)
        return revision, length

    async def backup(self, timeout_s: float | None = None) -> tuple[int, int, bytes]:
        """Take a snapshot for :meth:`backup_read`; return (revision, size in bytes, checksum).

        The snapshot has every write that was acknowledged before the call. Raises NotReadyError if
        the client has meanwhile moved to a server that is behind. A client without a session gets
        the connected server's state instead, which needs no quorum and may lack such writes.

        The checksum is the SHA-256 of the file without its last 32 bytes, which hold that checksum.
        Raises LimitError if the server is already taking a snapshot.
        """
        current = 0
        if self._has_session:
            current = (await self._ask(rq.Sync(ROOT), Kind.READ, timeout_s)).revision
        revision, length, checksum = await self._call(
            rq.BACKUP, kind=Kind.ONCE, timeout_s=timeout_s
        )
        if revision < current:
            raise NotReadyError(
                f"the snapshot has revision {revision}, but the cluster is at {current}"
            )
        return revision, length, checksum

    async def backup_read(
        self, checksum: bytes, offset: int, *, timeout_s: float | None = None
    ) -> bytes:
        """Return the part of a backup that starts at ``offset``.

        Raises CompactedError if the connected server does not have the backup.

        :param checksum: The checksum that :meth:`backup` returned.
        :param offset: The position in bytes.
        :param timeout_s: The time limit in seconds. None means the client's default.
        """
        (data,) = await self._call(
            rq.BACKUP_READ, {"checksum": checksum, "offset": offset}, timeout_s=timeout_s
        )
        return bytes(data)

    async def drop_history(self, through: int | None = None, timeout_s: float | None = None) -> int:
        """Delete the history of all znodes up to revision ``through``, by default the current one.

        History is deleted in blocks, so up to 63 later revisions can lose theirs too. Returns the
        newest revision without history.
        """
        arguments: dict[str, object] = {} if through is None else {"through": through}
        (floor,) = await self._call(
            rq.DROP_HISTORY, arguments, kind=Kind.IDEMPOTENT, timeout_s=timeout_s
        )
        return int(floor)

    async def finalize_upgrade(self, timeout_s: float | None = None) -> int:
        """Raise the cluster's feature level despite the setting ``upgrade.hold``; return the level.

        This cannot be undone. Raises MembershipError if it is refused because a member is down or
        outdated.
        """
        (level,) = await self._call(rq.FINALIZE_UPGRADE, kind=Kind.IDEMPOTENT, timeout_s=timeout_s)
        return int(level)

    async def sessions(self, timeout_s: float | None = None) -> list[dict[str, Any]]:
        """Return the open sessions, sorted by id. In each, ``ephemerals`` lists up to 10,000 paths,
        and ``ephemeral_count`` is their full number."""
        found: list[dict[str, Any]] = []
        more, after = True, 0
        while more:
            page, more = await self._call(rq.SESSIONS, {"after": after}, timeout_s=timeout_s)
            found += page
            more = more and bool(page)
            after = found[-1]["session"] if found else 0
        return found

    async def log_tail(
        self, start: int, *, timeout_s: float | None = None
    ) -> AsyncIterator[LogRun]:
        """Return the applied log entries from index ``start``, grouped by term and kind.

        Raises CompactedError if the log has been compacted past ``start``.
        """
        applied = start
        while start <= applied:
            _, batches, applied = await self._call(
                rq.LOG_TAIL, {"from": start}, timeout_s=timeout_s
            )
            for first, term, kind, payloads in batches:
                yield LogRun(first, term, kind, tuple(payloads))
                start = first + len(payloads)
            if not batches:
                return

    async def history(
        self,
        path: str,
        *,
        before: int | None = None,
        limit: int = 100,
        timeout_s: float | None = None,
    ) -> list[dict[str, Any]]:
        """Return a znode's changes, newest first, each with its revision, time, session and data.

        ``before`` limits the result to lower revisions. The changes of one revision are never
        split, even if they exceed ``limit``. Paths in the records include the chroot.

        A lock's grant is listed under the session that got the lock. If the end of a session
        deleted the znode, ``session_end`` is "closed", "expired" or, after a restore, "all ended".
        """
        arguments: dict[str, object] = {"path": self._full(path), "limit": limit}
        if before is not None:
            arguments["before"] = before
        records, _, following = await self._call(rq.HISTORY, arguments, timeout_s=timeout_s)
        while following and len(records) < limit:
            arguments |= {"before": following, "limit": limit - len(records)}
            page, _, following = await self._call(rq.HISTORY, arguments, timeout_s=timeout_s)
            records += page
        return [
            {**record, "stat": Stat.unpack(record["stat"]) if record.get("stat") else None}
            for record in records
        ]

    async def why_session(
        self, session_id: int, *, timeout_s: float | None = None
    ) -> dict[str, Any]:
        """Describe an open session, or report why a recent one ended.

        :param session_id: The session's id, as in :attr:`Client.session_id` or
            :attr:`Stat.ephemeral_owner`.
        :param timeout_s: The time limit in seconds. None means the client's default.
        """
        (story,) = await self._call(rq.WHY_SESSION, {"session": session_id}, timeout_s=timeout_s)
        return dict(story)

    # --- users, roles and tokens ----------------------------------------------------------------

    async def _change_accounts(
        self, action: str, force: bool = False, *, timeout_s: float | None, **arguments: object
    ) -> str:
        arguments["force"] = force or None
        given = {key: value for key, value in arguments.items() if value is not None}
        (token,) = await self._call(
            rq.ACCOUNT_CHANGE, {"action": action, **given}, kind=Kind.ONCE, timeout_s=timeout_s
        )
        return str(token)

    async def _list_accounts(
        self, kind: str, key: str, user: str = "", *, timeout_s: float | None = None
    ) -> list[dict[str, Any]]:
        found: list[dict[str, Any]] = []
        more = True
        while more:
            after = found[-1][key] if found else ""
            page, more = await self._call(
                rq.ACCOUNTS, {"kind": kind, "after": after, "name": user}, timeout_s=timeout_s
            )
            found += page
        return found

    async def users(self, timeout_s: float | None = None) -> list[dict[str, Any]]:
        """Return the users: name, roles, certificate, and the flags password, sasl and kerberos."""
        return await self._list_accounts("users", "name", timeout_s=timeout_s)

    async def add_user(
        self,
        name: str,
        *,
        password: str | None = None,
        roles: Iterable[str] = (),
        sasl: bool = False,
        certificate: str | None = None,
        kerberos: bool = False,
        timeout_s: float | None = None,
    ) -> None:
        """Create a user.

        Raises NodeExistsError if the name or certificate is taken, and NoNodeError for an unknown
        role.

        :param name: The user's name.
        :param password: The password, in plain text.
        :param roles: The names of the roles to give to the user.
        :param sasl: Whether to allow SASL DIGEST-MD5, for which servers store an MD5 hash of the
            password.
        :param certificate: The subject of the client certificates that log in as this user.
        :param kerberos: Whether the Kerberos principal with the user's name may log in as this
            user even if the user has a password.
        :param timeout_s: The time limit in seconds. None means the client's default.
        """
        await self._change_accounts(
            "add_user",
            name=name,
            password=password,
            add_roles=_names(roles),
            sasl=sasl,
            certificate=certificate,
            kerberos=kerberos or None,
            timeout_s=timeout_s,
        )

    async def update_user(
        self,
        name: str,
        *,
        password: str | None = None,
        add_roles: Iterable[str] = (),
        remove_roles: Iterable[str] = (),
        sasl: bool | None = None,
        certificate: str | None = None,
        kerberos: bool | None = None,
        force: bool = False,
        timeout_s: float | None = None,
    ) -> None:
        """Change a user atomically. None keeps a value; "" disables a password or certificate.

        Enabling ``sasl`` requires ``password``, and disabling the password also disables ``sasl``.
        For ``force``, see :meth:`delete_user`.

        :param name: The user's name.
        :param password: The password, in plain text.
        :param add_roles: The names of the roles to give to the user.
        :param remove_roles: The names of the roles to take from the user.
        :param sasl: Whether to allow SASL DIGEST-MD5, for which servers store an MD5 hash of the
            password.
        :param certificate: The subject of the client certificates that log in as this user.
        :param kerberos: Whether the Kerberos principal with the user's name may log in as this
            user even if the user has a password.
        :param force: Whether to go ahead even if the change locks out the last administrator.
        :param timeout_s: The time limit in seconds. None means the client's default.
        """
        await self._change_accounts(
            "update_user",
            force,
            name=name,
            password=password,
            add_roles=_names(add_roles),
            remove_roles=_names(remove_roles),
            sasl=sasl,
            certificate=certificate,
            kerberos=kerberos,
            timeout_s=timeout_s,
        )

    async def delete_user(
        self, name: str, *, force: bool = False, timeout_s: float | None = None
    ) -> None:
        """Delete a user and its tokens, and close its connections.

        Raises BadArgumentsError if the change would lock out the last administrator. The check is
        skipped if ``force`` is set or the server has a configured superuser.

        :param name: The user's name.
        :param force: Whether to go ahead even if the change locks out the last administrator.
        :param timeout_s: The time limit in seconds. None means the client's default.
        """
        await self._change_accounts("delete_user", force, name=name, timeout_s=timeout_s)

    async def roles(self, timeout_s: float | None = None) -> list[dict[str, Any]]:
        """Return the roles: name, and grants as {path: access}."""
        return await self._list_accounts("roles", "name", timeout_s=timeout_s)

    async def add_role(
        self, name: str, grants: Mapping[str, str] | None = None, *, timeout_s: float | None = None
    ) -> None:
        """Create a role. For the access levels in ``grants``, see :meth:`grant`.

        Granted paths are absolute: the client's chroot is not added.

        :param name: The role's name.
        :param grants: The role's access to each path and its descendants.
        :param timeout_s: The time limit in seconds. None means the client's default.
        """
        pairs = [list(pair) for pair in (grants or {}).items()]
        await self._change_accounts("add_role", role=name, grants=pairs, timeout_s=timeout_s)

    async def grant(
        self,
        role: str,
        access: str,
        path: str,
        *,
        force: bool = False,
        timeout_s: float | None = None,
    ) -> None:
        """Set the role's access to ``path`` and its descendants.

        :param role: The role's name.
        :param access: "read", "write", "write-acl" or "admin", or "backup" for the path "/".
        :param path: The root of the subtree. The client's chroot is not added.
        :param force: Whether to go ahead even if the change locks out the last administrator.
        :param timeout_s: The time limit in seconds. None means the client's default.
        """
        await self._change_accounts(
            "grant", force, role=role, access=access, path=path, timeout_s=timeout_s
        )

    async def revoke(
        self, role: str, path: str, *, force: bool = False, timeout_s: float | None = None
    ) -> None:
        """Remove the role's grant on ``path``. Raises NoNodeError if there is none.

        The built-in role "admin" raises BadArgumentsError.

        :param role: The role's name.
        :param path: The root of the subtree. The client's chroot is not added.
        :param force: Whether to go ahead even if the change locks out the last administrator.
        :param timeout_s: The time limit in seconds. None means the client's default.
        """
        await self._change_accounts("revoke", force, role=role, path=path, timeout_s=timeout_s)

    async def delete_role(self, name: str, *, timeout_s: float | None = None) -> None:
        """Delete a role. Raises BadArgumentsError while a user has it.

        :param name: The role's name.
        :param timeout_s: The time limit in seconds. None means the client's default.
        """
        await self._change_accounts("delete_role", role=name, timeout_s=timeout_s)

    async def tokens(
        self, user: str | None = None, *, timeout_s: float | None = None
    ) -> list[dict[str, Any]]:
        """Return the tokens: id, user, created_ms, expires_ms, description.

        Tokens that expired more than a day ago are omitted.

        :param user: The user's name, or None for all users.
        :param timeout_s: The time limit in seconds. None means the client's default.
        """
        return await self._list_accounts("tokens", "id", user or "", timeout_s=timeout_s)

    async def create_token(
        self,
        user: str,
        *,
        ttl_s: float | None = None,
        description: str = "",
        timeout_s: float | None = None,
    ) -> str:
        """Return a new bearer token, for use as ``auth=[("token", token)]``.

        :param user: The user's name.
        :param ttl_s: For how many seconds the token is valid. With None, it does not expire.
        :param description: A note that :meth:`tokens` shows.
        :param timeout_s: The time limit in seconds. None means the client's default.
        """
        if ttl_s is not None and not 0 < ttl_s < 2**40:
            raise BadArgumentsError("a token's lifetime must be positive and at most 100 years")
        ttl_ms = None if ttl_s is None else math.ceil(ttl_s * 1_000)
        return await self._change_accounts(
            "create_token", name=user, ttl_ms=ttl_ms, description=description, timeout_s=timeout_s
        )

    async def revoke_token(
        self, token_id: str, *, force: bool = False, timeout_s: float | None = None
    ) -> None:
        """Revoke a token and close its connections. A token has the form coord_ID_SECRET.

        :param token_id: The ID part of the token, which :meth:`tokens` also lists.
        :param force: Whether to go ahead even if the change locks out the last administrator.
        :param timeout_s: The time limit in seconds. None means the client's default.
        """
        await self._change_accounts("revoke_token", force, id=token_id, timeout_s=timeout_s)


def _names(roles: Iterable[str]) -> list[str]:
    return [roles] if isinstance(roles, str) else list(roles)
