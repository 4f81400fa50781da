"""Size, count and time limits."""

from __future__ import annotations

from typing import Final

KIB: Final = 1024
MIB: Final = 1024 * KIB

# --- the tree -----------------------------------------------------------------------------------
PATH_BYTES_MAX: Final = 1 * MIB
"""The longest path. Any path that fits ZooKeeper's default request size is shorter."""
NAME_BYTES_MAX: Final = PATH_BYTES_MAX - 1
SHORT_NAME_BYTES_MAX: Final = 480
"""The longest znode name that is stored as it is in an LMDB key, which holds 511 bytes. A longer
name is hashed."""
DATA_BYTES_MAX: Final = 0xFFFFF
"""The default of ZooKeeper's jute.maxbuffer, and the largest value of a native or HTTP write."""
VALUE_BYTES_MAX: Final = 16 * MIB
"""The largest value that the tree stores. To write one, raise ``zookeeper.request_bytes_max``."""
INLINE_DATA_BYTES_MAX: Final = 1 * KIB
"""Larger values are stored outside the znode's record, which creating a child rewrites."""
ACL_ID_BYTES_MAX: Final = 1_024
ACL_ENTRIES_MAX: Final = 65_536
ACL_BYTES_MAX: Final = 1 * MIB
TTL_MS_MAX: Final = 2**40 - 1

# --- transactions and frames --------------------------------------------------------------------
TXN_OPERATIONS_MAX: Final = 1_000
"""This limit and ``TXN_BYTES_MAX`` apply to native and HTTP transactions."""
TXN_BYTES_MAX: Final = 1 * MIB
TXN_HISTORY_BYTES_MAX: Final = 64 * MIB
"""The default of ``limits.multi_bytes_max``, which bounds the results of a multiRead and the
history written by one transaction. History stores every state, so even a short transaction can
write many copies of a large ACL.
"""
MULTI_BYTES_CEILING: Final = 1024 * MIB
"""The highest setting of ``limits.multi_bytes_max``."""
MULTI_OPERATION_BYTES: Final = 512
"""A multi may have one operation per this many bytes of ``limits.multi_bytes_max``. By default,
that is more operations than fit in ZooKeeper's default request size."""
FRAME_BYTES_MAX: Final = TXN_BYTES_MAX + 256 * KIB
REQUEST_BYTES_MAX: Final = 32 * MIB
"""The highest setting of ``zookeeper.request_bytes_max``."""
WRITE_BYTES_MAX: Final = REQUEST_BYTES_MAX + 8 * MIB
"""The limit on an encoded write: the request, the caller's identities and expanded ``auth`` ACL
entries."""
COMMAND_BYTES_MAX: Final = 2 * MIB
"""The largest command in one log entry. A larger write is split across several entries."""
WRITE_PART_BYTES: Final = 512 * KIB
PEER_FRAME_BYTES_MAX: Final = 8 * MIB

# --- sessions -----------------------------------------------------------------------------------
SESSION_TIMEOUT_MS_MIN: Final = 1_000
SESSION_TIMEOUT_MS_MAX: Final = 60_000
"""The default of ``sessions.timeout_ms_max``."""
SESSION_TIMEOUT_MS_CEILING: Final = 2**31 - 1
"""The highest ``sessions.timeout_ms_max``, which is the most that either protocol can express."""
SESSION_TIMEOUT_MS: Final = 10_000
TAKEOVER_MS_MAX: Final = 60_000
SESSIONS_MAX: Final = 200_000
LOCAL_SPARE: Final = 16
"""How many connections and sessions the local socket may have beyond the limits, so that a leak
does not lock out the operator."""
ZOOKEEPER_CLIENT: Final = "zookeeper"
IMPORTED_CLIENT: Final = "imported from ZooKeeper"
"""The client names of ZooKeeper clients' sessions. Apply reads them, so they must never change."""
HTTP_WATCHES_MAX: Final = 128
HTTP_WATCH_CLIENT: Final = "http watch"
"""The client name of the sessions that count towards HTTP_WATCHES_MAX."""
SESSION_ID_MAX: Final = 2**64 - 1
"""The largest session id. Ids imported from ZooKeeper use all 64 bits."""
EPHEMERALS_PER_SESSION_MAX: Final = 50_000
EPHEMERALS_LISTED_MAX: Final = 10_000
"""The most ephemeral znodes that a session report lists."""
WRITES_IN_FLIGHT_MAX: Final = 256
"""The most unacknowledged write results per session. A further write is rejected."""
RESULT_BYTES_KEPT_MAX: Final = 4 * MIB
"""The limit on a session's unacknowledged transaction results. Every server keeps them in
memory."""
RESULTS_AFTER_END_MS: Final = 10 * 60 * 1_000
SECRET_BYTES: Final = 16
"""The length of a session's secret. It equals that of ZooKeeper's session password, so that both
protocols can carry the secret."""

# --- history ------------------------------------------------------------------------------------
JOURNAL_BLOCK_ENTRIES: Final = 64
"""Log entries per journal block. Blocks end at multiples of this, so all replicas split alike."""
SESSION_FOLD_ENTRIES: Final = 1_024
"""Sessions are checkpointed at log indexes that are multiples of this. Later changes are
recovered from the journal."""
DIGEST_SAMPLE_ENTRIES: Final = 4_096
"""The digest is sampled at log indexes that are multiples of this, if ``DIGEST_SAMPLE_MS`` of log
time has passed since the last sample. With this spacing, the kept samples reach back far enough to
compare with a lagging server."""
DIGEST_SAMPLE_MS: Final = 10_000
DIGEST_SAMPLE_ENTRIES_MAX: Final = 32_768
"""Every server samples the digest at log indexes that are multiples of this, regardless of time. A
restarted server thus gets back in step with its peers."""
DIGEST_SAMPLES_KEPT: Final = 64
WRITE_BUFFER_BYTES: Final = 64 * MIB
HISTORY_ENTRIES_MAX: Final = 100_000
HISTORY_BYTES_MAX: Final = 256 * MIB
HISTORY_AGE_MS_MAX: Final = 7 * 24 * 3_600 * 1_000

# --- connections and queues ---------------------------------------------------------------------
CONNECTION_REQUESTS_MAX: Final = 1_024
"""If a connection has more pending requests than this, the server stops reading its socket."""
SESSIONLESS_IDLE_MS_MAX: Final = 30_000
"""Idle timeout of a connection without a session or a watch."""
WAITING_BYTES_MAX: Final = 4 * MIB
"""The approximate limit on a connection's queued requests. ``Connection.weigh`` enforces it by
pausing reads from the socket."""
CONNECTION_OUTBOX_BYTES_MAX: Final = 16 * MIB
"""A connection is closed if its send buffer exceeds this plus room for a large reply or event."""
NODE_WRITES_IN_FLIGHT_MAX: Final = 20_000
"""With this many pending writes, a server rejects native writes as Overloaded. Sessions can still
open and close."""
NODE_BYTES_IN_FLIGHT_MAX: Final = 16 * MIB
"""The limit on the total size of a server's pending writes that bypass flow control (see
``coord.node.gateway.writes.window``)."""
REPLY_BURST_BYTES: Final = 1 * MIB
"""If a socket has more unsent bytes than this, most further requests wait for it to drain."""
WATCHES_PER_CONNECTION_MAX: Final = 10_000_000
WATCH_BYTES_MAX: Final = 4 * 1024 * MIB
"""The default limit on the estimated memory of a server's watches. It has room for
``WATCHES_PER_CONNECTION_MAX`` watches with short paths."""
INPUT_BYTES_MAX: Final = 512 * MIB
"""The default limit on a server's partly received native and ZooKeeper requests. It applies
separately to the requests that wait for the write window."""
OUTPUT_BYTES_MAX: Final = 256 * MIB
"""The default limit on a server's unsent native and ZooKeeper replies and events."""
PAGE_CHILDREN_MAX: Final = 10_000
PINNED_LISTINGS_MAX: Final = 16
PINNED_LISTING_MS_MAX: Final = 2_000

# --- raft ---------------------------------------------------------------------------------------
TICK_MS: Final = 20
HEARTBEAT_MS: Final = 100
ELECTION_TIMEOUT_MS_MIN: Final = 400
ELECTION_TIMEOUT_MS_MAX: Final = 800
LOG_ENTRIES_KEPT_MIN: Final = 10_000
LOG_BYTES_KEPT_MAX: Final = 1024 * MIB
"""The newest log entries are kept for slow followers, even if a snapshot covers them. This limits
their total size."""
SNAPSHOT_LOG_BYTES_MIN: Final = 64 * MIB
SNAPSHOT_CHUNK_BYTES: Final = 1 * MIB
"""Obsolete, but kept for programs that import it. Raft now adapts the chunk size to the link."""
REDO_HALF_BYTES: Final = 4 * MIB
SPACE_RESERVE_BYTES: Final = 64 * MIB
MAP_BYTES: Final = 64 * 1024 * MIB
REVISION_MAX: Final = 2**53 - 1
"""The largest integer that JSON numbers hold safely."""

assert SESSION_FOLD_ENTRIES % JOURNAL_BLOCK_ENTRIES == 0
assert DIGEST_SAMPLE_ENTRIES % SESSION_FOLD_ENTRIES == 0
assert DIGEST_SAMPLE_ENTRIES_MAX % DIGEST_SAMPLE_ENTRIES == 0
assert HISTORY_ENTRIES_MAX > 2 * SESSION_FOLD_ENTRIES
assert HEARTBEAT_MS * 3 <= ELECTION_TIMEOUT_MS_MIN < ELECTION_TIMEOUT_MS_MAX
assert ELECTION_TIMEOUT_MS_MAX <= SESSION_TIMEOUT_MS_MIN
assert DATA_BYTES_MAX <= TXN_BYTES_MAX < FRAME_BYTES_MAX < COMMAND_BYTES_MAX
assert WRITE_PART_BYTES < COMMAND_BYTES_MAX <= PEER_FRAME_BYTES_MAX // 2
assert SNAPSHOT_CHUNK_BYTES < PEER_FRAME_BYTES_MAX
