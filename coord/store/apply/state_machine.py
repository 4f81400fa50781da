"""Applies committed entries to the tree, deterministically.

The same log gives the same replicated records, results and digests on every server. These do not
depend on a clock, a random source or the way in which entries are grouped into batches.

A batch is applied atomically. A local failure, such as a disk error, is raised and never becomes a
command's result. The batch then has no effect and may be applied again.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Generator
from itertools import islice
from typing import Any, Final, cast

import msgpack

from coord.model.accounts import KEY_PREFIX, Accounts
from coord.model.acl import UnloadedAclError
from coord.model.errors import MisuseError
from coord.model.limits import (
    DIGEST_SAMPLE_ENTRIES,
    DIGEST_SAMPLE_ENTRIES_MAX,
    DIGEST_SAMPLE_MS,
    DIGEST_SAMPLES_KEPT,
    JOURNAL_BLOCK_ENTRIES,
)
from coord.model.steps import Steps, to_end
from coord.raft.types import EntryKind, Index, LogSlice
from coord.raft.unstable import sub_slice
from coord.store.apply.applied import AppliedBatch, ApplyLimits
from coord.store.apply.batch import STEP_ACL_BYTES, STEP_OPERATIONS, ApplyContext
from coord.store.apply.dispatch import apply_command
from coord.store.apply.empty_tree import initialise
from coord.store.apply.long_acls import may_have_long_acl
from coord.store.apply.long_commands import is_transaction, takes_long
from coord.store.apply.published_members import publish_members
from coord.store.apply.quotas import limited_paths
from coord.store.apply.retention import end_block, floor_of, last_checkpoint
from coord.store.apply.writes import apply_writes
from coord.store.engine.kv import ReadTxn
from coord.store.engine.layers import Layer
from coord.store.tables.digest import MASK, Totals
from coord.store.tables.ended_sessions import PackedResults, decode_ended
from coord.store.tables.journal import SPILL_BYTES, JournalTail
from coord.store.tables.journal_rows import (
    block_end,
    block_key,
    block_of,
    body_of,
    changes_of,
    rows_of,
)
from coord.store.tables.schema import (
    CLUSTER,
    CRC_BYTES,
    FEATURE_LEVEL,
    MEMBERSHIP,
    NEWEST_FORMAT,
    SAMPLES,
    STATE,
    U64,
    PathKeys,
    missing,
    open_tables,
    seal,
    unseal,
)
from coord.store.tables.sessions import Result, SessionRow, SessionTable, session_key
from coord.store.tables.state import State, load_state
from coord.store.tables.write_behind import BehindTable, WriteBehind

_SAMPLE_MASK: Final = DIGEST_SAMPLE_ENTRIES - 1
_SAMPLE_MAX_MASK: Final = DIGEST_SAMPLE_ENTRIES_MAX - 1


class StateMachine:
    """The replicated state as of ``applied_index``.

    ``digests`` holds recent (index, digest) samples, oldest first, which servers compare to detect
    divergence. ``membership`` is the packed Raft membership of the newest applied CONFIG entry, or
    empty if there has been none.
    """

    def __init__(self, env: WriteBehind, limits: ApplyLimits | None = None) -> None:
        """Load the state, or create the initial tree if the environment is empty. Raises
        StorageError."""
        self._env = env
        env.before_flush = self._store_state
        self._tables = open_tables(env)
        self._limits = limits or ApplyLimits()
        self._keys = PathKeys()
        self._facts = cast("BehindTable", self._tables.facts)
        self._is_applying = False
        self._sampled_ms = -DIGEST_SAMPLE_MS
        """The log time of the last digest sample. It is not stored, so after a restart this server
        may sample at other indexes than its peers. They agree again from the next multiple of
        DIGEST_SAMPLE_ENTRIES_MAX, at which every server samples."""
        self.sessions = SessionTable()
        self.digests: deque[tuple[int, int]] = deque(maxlen=DIGEST_SAMPLES_KEPT)
        self.cluster_id = b""
        self.history_id = 0
        self.feature_level = 0
        self.membership = b""
        self.accounts = Accounts()
        with env.read() as txn:
            state = load_state(txn, self._tables)
        self._state = state or initialise(env, self._tables)
        env.head, env.flushed_index = self._state, self._state.applied
        if state is None:
            self.flush_tree()
        else:
            env.totals = Totals(state.digest, state.size)
        with env.read() as txn:
            self._load_facts(txn)
            self._tail = self._shown_tail = self._load_tail(txn)
            self.limited = limited_paths(txn, self._tables, self._keys)
            self._load_sessions(txn)
            self.node_count = txn.count(self._tables.nodes)
            self.ephemeral_count = txn.count(self._tables.ephemerals)
        cast("BehindTable", self._tables.journal).late = self._late_tail
        self._ctx = self._new_context()

    # -- current state -----------------------------------------------------------------------------

    @property
    def applied_index(self) -> int:
        return self._state.applied

    @property
    def applied_term(self) -> int:
        return self._state.term

    @property
    def log_ms(self) -> int:
        """The newest applied log time. It never decreases."""
        return self._state.log_ms

    @property
    def digest(self) -> int:
        return self._state.digest

    @property
    def replicated_bytes(self) -> int:
        """The total size of the replicated records and their keys."""
        return self._state.size

    @property
    def data_bytes(self) -> int:
        """The bytes that count towards the storage quota. History is excluded, because it has a
        limit of its own and deleting znodes does not shrink it."""
        return max(0, self.replicated_bytes - self._state.history_size)

    @property
    def history_bytes(self) -> int:
        """The size of the history, including blobs that only history refers to."""
        return self._state.history_size

    @property
    def history_floor(self) -> int:
        """History is kept for the revisions above this one."""
        return floor_of(self._state.first_block)

    @property
    def was_misapplied(self) -> bool:
        """Whether a release too old for the cluster's feature level applied the most recent
        entries. Their results may then be wrong."""
        return self._state.format < min(self.feature_level, NEWEST_FORMAT)

    def result_of(self, session: int, seq: int) -> Result | None:
        """The stored (code, revision, body) of a write by an open or recently ended session."""
        if self.sessions.get(session) is not None:
            return self.sessions.results_of(session, seq)
        ended = self.ended_session(session)
        if ended is None or not ended["acked"] < seq <= ended["last_seq"]:
            return None
        results: PackedResults = ended["results"]
        return results.decode(seq - ended["acked"] - 1)

    def ended_session(self, session: int) -> dict[str, Any] | None:
        """The record of an ended session, or None. It is kept for at least ten minutes of log time.

        Keys: session, reason (a dict with "kind"), generation, secret_hash, timeout_ms, client,
        address, attaches [(revision, wall_ms, address)], opened_revision, opened_wall_ms,
        ended_revision, ended_wall_ms, ended_log_ms, ephemerals (paths), last_seq, acked, results
        (PackedResults).
        """
        key = session_key(session)
        with self._env.read() as txn:
            record = txn.get(key, None, self._tables.ended)
        if record is None:
            return None
        return decode_ended(unseal("ended", key, record))

    def ended_since(self, log_ms: int, limit: int, before: int = 0) -> list[int]:
        """The ids of up to ``limit`` sessions that have ended since ``log_ms``, newest first. To
        get the next page, pass the last id of the previous page as ``before``."""
        stop = None
        if before:
            last = self.ended_session(before)
            if last is None:
                return []
            stop = U64.pack(last["ended_log_ms"] + self._limits.results_after_end_ms)
            stop += session_key(before)
        due_ms = max(0, log_ms) + self._limits.results_after_end_ms
        with self._env.read() as txn:
            found = txn.scan_back(self._tables.ended_order, U64.pack(due_ms), stop)
            return [U64.unpack_from(key, U64.size)[0] for key, _ in islice(found, limit)]

    # -- applying entries --------------------------------------------------------------------------

    def adopt_cluster(self, cluster_id: bytes, history_id: int) -> None:
        """Store the cluster's identity in a tree that has not applied any entry.

        Does nothing if the tree already has this identity. Otherwise raises MisuseError if the tree
        has entries or another identity.
        """
        if (self.cluster_id, self.history_id) == (cluster_id, history_id):
            return
        if self.applied_index or self.cluster_id:
            raise MisuseError("a tree that belongs to a cluster cannot be given to another")
        with self._env.write() as txn:
            packed: bytes = msgpack.packb((cluster_id, history_id))
            self._ctx.put("facts", CLUSTER, packed)
            txn.commit()
        self.flush_tree()
        self.cluster_id, self.history_id = cluster_id, history_id

    def apply(self, slices: list[LogSlice]) -> AppliedBatch:
        """Apply one or more consecutive entries, starting at ``applied_index`` + 1.

        Raises StorageError, or an error of the storage engine (``env.failures``). Some entries may
        have been applied before the error, as ``applied_index`` shows.
        """
        batch: AppliedBatch | None = None
        rest = slices
        while rest:
            if self.must_flush:
                self.flush_tree()
            now, rest = split_batch(rest)
            applied = to_end(self.apply_steps(now))
            if batch is None:
                batch = applied
            else:
                batch.absorb(applied)
        assert batch is not None, "there is something to apply"
        return batch

    def apply_steps(
        self, slices: list[LogSlice], changes_max: int = 0
    ) -> Generator[None, None, AppliedBatch]:
        """Apply one batch in steps of about 250 operations, so that other work can run in between.

        ``slices`` must not extend past the next index at which the digest may be sampled (see
        ``split_batch``). No change is visible before the last step, and closing the generator early
        applies nothing.

        A positive ``changes_max`` lets the batch end early, so that finished results do not wait
        for slow entries. The batch can then end:

        - before a slow command, if the batch already has results;
        - after a step that has processed more than STEP_ACL_BYTES of ACLs;
        - once the batch has ``changes_max`` changes or more than SPILL_BYTES of history. The fast
          path for single writes does not check these two limits.
        """
        assert not self._is_applying, "batches are applied one after the other"
        ctx, term = self._ctx, slices[0].term
        ctx.tree.limited, ctx.tree.accounts = self.limited, self.accounts
        self._is_applying = True
        try:
            for entries in slices:
                assert entries.first == ctx.index + 1, "entries are applied in order"
                is_full = yield from self._apply_slice(ctx, entries, changes_max)
                if ctx.index >= entries.first:
                    term = entries.term
                if is_full:
                    break
            ctx.journal.write()
            since_sample = self._state.applied % DIGEST_SAMPLE_ENTRIES
            count = ctx.index - self._state.applied
            assert since_sample + count <= DIGEST_SAMPLE_ENTRIES, "a sampled index ends its batch"
            facts = self._facts.fresh.copy()
            yield from self._env.prepare_commit()
            self._env.commit()
            return self._adopt(ctx, term, facts)
        except BaseException:  # This includes closing the generator.
            self._env.abort()
            self._ctx = self._new_context()
            raise
        finally:
            self._is_applying = False

    # -- flushing ----------------------------------------------------------------------------------

    @property
    def must_flush(self) -> bool:
        """Whether the next batch must wait until a flush of the changes in memory has begun. After
        a failed flush, this stays true until a flush succeeds."""
        return self._env.is_flush_due()

    @property
    def is_flushing(self) -> bool:
        """Whether a flush is in progress. Entries may be applied meanwhile."""
        return self._env.is_flushing

    @property
    def flushes(self) -> int:
        return self._env.flushes

    def flush_tree(self) -> None:
        """Write all applied changes to the engine, blocking until that is done.

        Raises StorageError, in which case the unwritten changes stay in memory.
        """
        self._env.flush()

    def flush_step(self) -> None:
        """Take one step of a flush, beginning one if necessary. Raises as ``flush_tree`` does."""
        if not self._env.is_flushing:
            self._env.begin_flush()
        self._env.flush_step()

    def begin_flush(self) -> None:
        if self._env.has_pending and not self._env.is_flushing:
            self._env.begin_flush()

    def abort_flush(self) -> None:
        """Stop the current flush, if there is one. Unwritten changes stay in memory for a retry."""
        self._env.abort_flush()

    def _store_state(self) -> None:
        """Add the state record and the digest samples to the coming flush."""
        # Setting up the tree writes records outside any batch, so the digest and size in ``_state``
        # may be out of date. The totals in ``_env`` include those records.
        totals = self._env.totals
        state = self._state._replace(digest=totals.digest & MASK, size=totals.size)
        self._state = self._env.head = state
        self._env.amend(self._tables.meta, STATE, self._state.encode())
        if self.digests:
            packed: bytes = msgpack.packb(list(self.digests))
            self._env.amend(self._tables.meta, SAMPLES, seal(SAMPLES, packed))

    def _new_context(self) -> ApplyContext:
        ctx = ApplyContext(
            self._env.write(),
            self._tables,
            self._limits,
            self._state,
            self._tail,
            self.sessions,
            self._keys,
            self.limited,
            self.accounts,
        )
        ctx.tree.use_level(self.feature_level)
        ctx.require_level(self.feature_level)
        return ctx

    def _apply_slice(
        self, ctx: ApplyContext, entries: LogSlice, changes_max: int
    ) -> Generator[None, None, bool]:
        """Apply one slice of entries. Returns True if the batch must end, even in mid-slice.

        Most entries are single writes and take the fast path, ``apply_writes``. That function
        cannot pause, and applies at most one journal block (JOURNAL_BLOCK_ENTRIES entries) per
        call. The other commands go to ``apply_command``, which can pause.

        Pauses and batch boundaries differ between servers, so they must not affect what is stored.
        Maintenance that changes records, such as trimming the history, therefore runs at fixed
        indexes, in ``end_block``.
        """
        if entries.kind is not EntryKind.NORMAL:
            yield from _apply_other(ctx, entries)
            return False
        is_full = False
        may_end_early = changes_max > 0
        payloads, first = entries.payloads, entries.first
        count = len(payloads)
        at = 0
        while at < count and not is_full:
            if ctx.work >= STEP_OPERATIONS:
                ctx.work = 0
                yield
            start = at
            stop = min(count, block_end(block_of(first + at)) - first + 1)
            payload = payloads[at]
            must_load_acl = False
            # Transactions and long ACLs may need several steps, and ``apply_writes`` cannot pause.
            if not is_transaction(payload) and not may_have_long_acl(payload):
                try:
                    at = apply_writes(ctx, entries, at, stop)
                except UnloadedAclError:
                    # The entry at ``ctx.index`` needs a long ACL that is not cached, and has had no
                    # effect. ``apply_command`` loads the ACL in steps and retries the entry.
                    must_load_acl = True
                    at = ctx.index - first
                    ctx.index -= 1
            ctx.work += at - start
            # Use ``apply_command`` if ``apply_writes`` was skipped or could not handle the next
            # entry, but not if it merely reached ``stop`` or its limit on ACL bytes.
            if at == start or (at < stop and ctx.tree.acl_bytes <= STEP_ACL_BYTES):
                payload = payloads[at]
                changes_before = len(ctx.tree.changes)
                if (
                    may_end_early
                    and ctx.batch.results
                    and (must_load_acl or takes_long(ctx, payload))
                ):
                    return True
                yield from apply_command(ctx, first + at, payload)
                added_changes = len(ctx.tree.changes) - changes_before
                ctx.work += 1 + max(len(payload) // 32, added_changes)
                at += 1
                is_full = may_end_early and (
                    len(ctx.tree.changes) >= changes_max or ctx.totals.size > SPILL_BYTES
                )
                if added_changes > STEP_OPERATIONS:
                    yield  # Writing this command's large journal row counts as a whole step.
            if ctx.tree.acl_bytes > STEP_ACL_BYTES:
                ctx.tree.acl_bytes = 0
                # The ACLs have used up this step, so force a yield before the next entry.
                ctx.work = STEP_OPERATIONS
                is_full = may_end_early
            if not ctx.index % JOURNAL_BLOCK_ENTRIES:
                yield from end_block(ctx)
        return is_full

    def _is_sampled(self, state: State) -> bool:
        if state.applied & _SAMPLE_MASK:
            return False
        is_late = state.log_ms - self._sampled_ms >= DIGEST_SAMPLE_MS
        return is_late or not state.applied & _SAMPLE_MAX_MASK

    def _adopt(self, ctx: ApplyContext, term: int, facts: Layer) -> AppliedBatch:
        """Update the in-memory state after a batch has been committed."""
        tree = ctx.tree
        self.node_count += tree.added_nodes
        self.ephemeral_count += tree.added_ephemerals
        self.limited, self.accounts = tree.limited, tree.accounts
        self._tail = ctx.journal.tail
        self.sessions.publish(ctx.sessions)
        if facts:
            self._read_facts(facts)
        state, batch = ctx.end_batch(term)
        if state.format != self._state.format:
            # The tree's format version has risen to keep older releases from opening the tree.
            # Flush soon, because they see only the version that is in the file.
            self._env.request_flush()
        self._state = self._env.head = state
        if self._is_sampled(state):
            self._sampled_ms = state.log_ms
            self.digests.append((state.applied, state.digest))
        return batch

    # -- loading ----------------------------------------------------------------------------------

    def _load_facts(self, txn: ReadTxn) -> None:
        found = dict(txn.scan(self._tables.facts, b""))
        for key, record in found.items():
            unseal("facts", key, record)
        self._read_facts(found)
        self.accounts = Accounts().edited(
            [(key, it[CRC_BYTES:]) for key, it in found.items() if key.startswith(KEY_PREFIX)]
        )
        sampled = txn.get(SAMPLES, None, self._tables.meta)
        if sampled is not None:
            samples = msgpack.unpackb(unseal("meta", SAMPLES, sampled), use_list=False)
            self.digests.extend(samples)

    def _read_facts(self, records: Any) -> None:
        if records.get(CLUSTER):
            self.cluster_id, self.history_id = msgpack.unpackb(records[CLUSTER][CRC_BYTES:])
        if records.get(FEATURE_LEVEL):
            self.feature_level = msgpack.unpackb(records[FEATURE_LEVEL][CRC_BYTES:])
        if records.get(MEMBERSHIP):
            self.membership = records[MEMBERSHIP][CRC_BYTES:]

    def _load_tail(self, txn: ReadTxn) -> JournalTail:
        """Load the incomplete journal block to which the next entry's row belongs."""
        block = block_of(self.applied_index + 1)
        key = block_key(block)
        record = txn.get(key, None, self._tables.journal)
        return JournalTail.start(block, b"" if record is None else unseal("journal", key, record))

    def _late_tail(self) -> tuple[bytes, bytes] | None:
        """Return the key and record of the journal's last, incomplete block. Return None if the
        block is empty or the journal table already has this record. Building the record copies the
        block, so it is done on demand instead of after every batch."""
        if self._tail is self._shown_tail:
            return None
        self._shown_tail = self._tail
        return self._tail.record()

    def _load_sessions(self, txn: ReadTxn) -> None:
        table = self.sessions
        for key, record in txn.scan(self._tables.sessions, b""):
            unseal("sessions", key, record)
            row = SessionRow.decode(record)
            table.rows[row.id] = row
        counts = Counter(key[: U64.size] for key, _ in txn.scan(self._tables.ephemerals, b""))
        for key, count in counts.items():
            session = U64.unpack(key)[0]
            if session not in table.rows:
                raise missing("sessions", key, "the owner of ephemeral nodes")
            table.rows[session] = table.rows[session]._replace(ephemerals=count)
        self._replay(txn)

    def _replay(self, txn: ReadTxn) -> None:
        """Restore the sessions' sequence numbers and write results by replaying the journal from
        the last regular session checkpoint."""
        journal = self._tables.journal

        def spilled(key: bytes) -> bytes:
            record = txn.get(key, None, journal)
            if record is None:
                raise missing("journal", key, "part of a row")
            return unseal("journal", key, record)

        rows, dirty = self.sessions.rows, self.sessions.dirty
        first = block_key(block_of(last_checkpoint(self.applied_index) + 1))
        for key, record in txn.scan(journal, first):
            if len(key) != U64.size:
                continue
            for row in rows_of(unseal("journal", key, record)):
                session = rows.get(row.session)
                if session is None or not row.seq or row.revision <= session.changed_index:
                    continue
                body = body_of(row, changes_of(row, spilled))
                result = (row.code, row.revision, body)
                rows[row.session] = session.finish(row.seq, row.acked, result)
                dirty[row.session] = None


def split_batch(slices: list[LogSlice]) -> tuple[list[LogSlice], list[LogSlice]]:
    """Split the slices after the next index at which the digest may be sampled. The digest is known
    only between batches, so a batch must end at that index."""
    stop = -(-slices[0].first // DIGEST_SAMPLE_ENTRIES) * DIGEST_SAMPLE_ENTRIES
    if slices[-1].last <= stop:
        return slices, []
    at = next(at for at, entries in enumerate(slices) if entries.last > stop)
    entries = slices[at]
    now, rest = slices[:at], slices[at:]
    if entries.first <= stop:
        now.append(sub_slice(entries, entries.first, Index(stop)))
        rest[0] = sub_slice(entries, Index(stop + 1), entries.last)
    return now, rest


def _apply_other(ctx: ApplyContext, entries: LogSlice) -> Steps[None]:
    """Apply entries that are not commands: no-ops and memberships."""
    for index, payload in enumerate(entries.payloads, entries.first):
        ctx.index = index
        if entries.kind is EntryKind.CONFIG:
            ctx.put("facts", MEMBERSHIP, payload)
            publish_members(ctx, payload)
        if not index % JOURNAL_BLOCK_ENTRIES:
            yield from end_block(ctx)
