"""Constructs a node's parts from the configuration. The caller starts the node."""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

import coord
from coord.app.local_socket import default_path
from coord.app.parts import NodeLoop, Parts
from coord.app.waiting import INSTANCE
from coord.config.bounds import ticks
from coord.config.loader import is_loopback
from coord.config.parsers import optional_digest
from coord.config.values import AUTO_SOCKET
from coord.health.reports import NetworkStatus
from coord.health.server_network import Contact, ServerNetwork
from coord.model.causes import Cause
from coord.model.errors import (
    ConfigError,
    CorruptionError,
    ForeignDataError,
    OverloadedError,
    StorageError,
)
from coord.model.features import FEATURE_LEVEL
from coord.model.kerberos import Acceptor, Naming, parse_rules
from coord.model.safe_advice import if_majority_holds_data, rejoin_empty, replace_unreadable
from coord.model.user_input import decode_text
from coord.node.gateway.auth.audit import Audit
from coord.node.node import Node
from coord.node.peers.bootstrap import InitialMember, digest_of
from coord.node.peers.hello import PROCESS_BYTES, Hello
from coord.node.peers.roster import Roster
from coord.node.peers.transport import DIAL_DELAY_MS_MAX, DIAL_TIMEOUT_S, PeerTransport
from coord.node.settings import NodeSettings
from coord.raft.config import RaftConfig
from coord.raft.types import NodeId
from coord.server.audit_file import AuditFile
from coord.store.datadir import origin
from coord.store.datadir.check_process import UnreadableError
from coord.store.datadir.open import StoreOptions, open_member_store
from coord.store.log.direct_log_writer import writer_of
from coord.store.log.log_writer import MeasuredLogWriter
from coord.store.recovery.snapshot_store import SnapshotPolicy
from coord.store.recovery.tree_recovery import OnlyMemberError

if TYPE_CHECKING:
    from coord.app.tls import ServerTls
    from coord.config import Config
    from coord.node.ports import Host
    from coord.store.datadir.open import MemberStore

SNAPSHOT_TURNS: Final = 5
"""A server's id modulo this number sets its snapshot delay, so that servers take their snapshots at
different times."""
_LOOPBACK_REDIAL_MS: Final = 100
_DISCOVERY_MARGIN_S: Final = 0.3


def initial_members(config: Config) -> tuple[InitialMember, ...]:
    return tuple(
        InitialMember(NodeId(member.id), member.peer, member.client, member.http)
        for member in config.cluster.initial
    )


def open_store(config: Config, parts: Parts) -> MemberStore:
    """Open the data directory. Raises StorageError or a subclass."""
    storage = config.storage
    options = StoreOptions(
        NodeId(config.node.id),
        parts.random_bytes,
        snapshots=SnapshotPolicy(
            storage.snapshot_log_bytes,
            storage.log_entries_kept,
            delay_eighths=config.node.id % SNAPSHOT_TURNS,
        ),
        reserve_bytes=storage.reserve_bytes,
        quota_bytes=storage.quota_bytes,
        map_bytes=storage.map_bytes,
        write_buffer_bytes=storage.write_buffer_bytes,
        allow_remote_file_system=storage.allow_any_filesystem,
    )
    try:
        store = open_member_store(config.node.dir, options)
    except UnreadableError as error:
        advice = replace_unreadable(config.node.dir)
        raise UnreadableError(f"{error}\n  The server cannot start. {advice}") from error
    except OnlyMemberError as error:
        raise CorruptionError(
            f"{error}\n  The server cannot start, and is its cluster's only member. Run `coord"
            f" repair --dir {config.node.dir}`, which recovers the data if it can, and otherwise"
            " explains how to restore it from a backup"
        ) from error
    except CorruptionError as error:
        hosts = ",".join(m.client for m in config.cluster.initial if m.id != config.node.id)
        repair = f"coord repair --dir {config.node.dir} --hosts {hosts or 'A_PEER'}"
        advice = if_majority_holds_data(f"run `{repair}`, which moves the damaged files aside")
        raise CorruptionError(
            f"{error}\n  The server cannot start because its data is damaged. To recover, {advice}"
        ) from error
    try:
        _refuse_copy(config.node.dir, store)
    except StorageError:
        store.close(clean=False)
        raise
    return store


def _refuse_copy(directory: Path, store: MemberStore) -> None:
    """Raise ForeignDataError if ``directory`` is detected as a copy and the cluster has other
    members, because a copy may lack acknowledged writes."""
    _, membership, _ = store.log.initial_state()
    if len(membership.members) > 1 and origin.is_copy(directory):
        raise ForeignDataError(
            f"{directory}: is a copy of this server's data directory, so it may lack acknowledged"
            " writes.\n  If the directory was moved while the server was stopped, and the original"
            f" has not been used since, run: coord repair --dir {directory} --moved\n  For any"
            f" other copy, such as a file-level backup, {rejoin_empty(directory)}"
        )
    origin.claim(directory)


def hello_of(config: Config, store: MemberStore) -> Hello:
    _, membership, _ = store.log.initial_state()
    return Hello(
        node_id=NodeId(config.node.id),
        incarnation=store.incarnation,
        process=os.urandom(PROCESS_BYTES),
        cluster_id=store.cluster_id or b"",
        history_id=store.machine.history_id,
        empty=store.is_empty() or store.log.is_unlisted,
        membership=membership,
        initial=digest_of(initial_members(config)),
        feature_level=FEATURE_LEVEL,
        version=coord.__version__,
        peer=config.node.advertise_peer,
        client=config.node.advertise_client,
        http=_http_of(config),
        observer=config.cluster.observer,
        publish_client=config.zookeeper.publish_addresses == "true",
        upgrade_hold=config.upgrade.hold,
    )


def _http_of(config: Config) -> str:
    """The HTTP address that the other servers' web UI links to. A loopback address is withheld if
    they are on other hosts, where it would name the wrong server."""
    listed = next((m for m in config.cluster.initial if m.id == config.node.id), None)
    if listed is not None:
        return listed.http
    http = config.node.http
    return (
        "" if http and is_loopback(http) and not is_loopback(config.node.advertise_peer) else http
    )


def moved_members(config: Config, hello: Hello) -> dict[str, str]:
    """Return log fields for the members whose configured peer address differs from the stored
    one."""
    configured = {NodeId(member.id): member.peer for member in config.cluster.initial}
    configured[hello.node_id] = hello.peer
    return {
        f"node-{known.id}": f"{known.peer} → {configured[known.id]}"
        for known in hello.membership.members
        if configured.get(known.id, known.peer) != known.peer
    }


def make_tls(config: Config) -> ServerTls | None:
    """The server's TLS, or None if it has none. Raises ConfigError."""
    if not config.tls.is_enabled:
        return None
    try:
        from coord.app.tls import ServerTls  # noqa: PLC0415 - cryptography is slow to import
    except ModuleNotFoundError as error:
        text = f"TLS needs the package {error.name}: install coord[server]"
        raise ConfigError(text).because(Cause.UNSUITABLE) from error
    return ServerTls(config)


def make_kerberos(config: Config) -> Acceptor | None:
    """The Kerberos ticket verifier, or None without a keytab. Raises ConfigError."""
    auth = config.auth
    if not auth.keytab:
        return None
    try:
        from coord.app.kerberos import Keytab  # noqa: PLC0415 - gssapi is optional
    except ImportError as error:
        text = f"auth.keytab needs coord[kerberos]: {error}"
        raise ConfigError(text).because(Cause.UNSUITABLE) from error
    rules = parse_rules(auth.kerberos_rules)
    naming = Naming(rules, auth.kerberos_remove_host, auth.kerberos_remove_realm)
    keytab = Keytab(auth.keytab, naming)
    try:
        keytab.keys()
    except OverloadedError as error:
        raise ConfigError(f"auth.keytab: {error}") from error
    return keytab


@contextlib.contextmanager
def open_audit(config: Config) -> Iterator[Audit | None]:
    """The audit log, or None if there is none. Raises ConfigError."""
    file = config.audit.file
    if not file:
        yield None
        return
    try:
        sink = AuditFile(Path(file), config.node.id)
    except OSError as error:
        raise ConfigError(f"audit.file: cannot open {file}: {error.strerror}") from error
    with contextlib.closing(sink):
        yield Audit(sink, reads=config.audit.reads)


def make_transport(
    config: Config,
    store: MemberStore,
    hello: Hello,
    parts: Parts,
    on_fatal: Callable[[BaseException], None],
    tls: ServerTls | None = None,
) -> PeerTransport:
    roster = Roster(
        hello.node_id,
        {NodeId(member.id): member.peer for member in config.cluster.initial},
        {NodeId(node): address for node, address in config.peers.dial.items()},
    )
    roster.set_members(hello.membership, 0)
    redial_ms = _LOOPBACK_REDIAL_MS if is_loopback(hello.peer) else DIAL_DELAY_MS_MAX
    return PeerTransport(
        hello,
        roster,
        applied_index=lambda: store.machine.applied_index,
        jitter=parts.jitter,
        on_fatal=on_fatal,
        redial_ms_max=redial_ms,
        tls=tls.peers() if tls else None,
    )


def network_of(config: Config, transport: PeerTransport) -> ServerNetwork:
    node = config.node
    reaches = tuple(Contact(it.node_id, it.client, not it.empty) for it in transport.reached())
    return ServerNetwork(
        node.id, node.peer, node.advertise_peer, node.client, node.advertise_client, reaches
    )


def discovery_s(config: Config) -> float:
    """How long a server that has just started waits for running peers to connect to it."""
    if is_loopback(config.node.advertise_peer):
        return _LOOPBACK_REDIAL_MS / 1_000 + _DISCOVERY_MARGIN_S
    return DIAL_TIMEOUT_S + DIAL_DELAY_MS_MAX / 1_000 + _DISCOVERY_MARGIN_S


def raft_config(config: Config, store: MemberStore) -> RaftConfig:
    raft = config.raft
    made = RaftConfig(
        NodeId(config.node.id),
        store.incarnation,
        election_ticks_min=ticks(raft.election_timeout_ms_min),
        election_ticks_max=ticks(raft.election_timeout_ms_max),
        heartbeat_ticks=ticks(raft.heartbeat_ms),
        stuck_commit_ticks=ticks(raft.stuck_commit_ms),
    )
    made.validate()
    return made


def with_secrets(config: Config) -> Config:
    """Return ``config`` with the superuser digest read from its file. Raises ConfigError, which
    never quotes a secret."""
    make_kerberos(config)  # Only checks the keytab, which each login reads again.
    file = config.zookeeper.super_digest_file
    if not file:
        return config
    try:
        digest: str = optional_digest(decode_text(Path(file).read_bytes(), file).strip())
    except OSError as error:
        raise ConfigError(f"zookeeper.super_digest_file: {file}: {error.strerror}") from error
    except ValueError:
        digest = ""
    if not digest:
        raise ConfigError(f"zookeeper.super_digest_file: {file} must contain one USER:DIGEST")
    return replace(config, zookeeper=replace(config.zookeeper, super_digest=digest))


def _socket_path(config: Config) -> str:
    is_default = config.local.socket == AUTO_SOCKET
    return str(default_path(config.node.dir)) if is_default else config.local.socket


def settings_of(config: Config, store: MemberStore) -> NodeSettings:
    return NodeSettings(
        raft_config(config, store),
        session_timeout_ms_min=config.sessions.timeout_ms_min,
        session_timeout_ms_max=config.sessions.timeout_ms_max,
        reap_interval_ms=config.tree.reap_interval_ms,
        feature_level=FEATURE_LEVEL,
        hold=config.upgrade.hold,
        auto_transfer=config.raft.auto_transfer,
        stall_ms=config.raft.election_timeout_ms_max,
        drift_ppm=config.sessions.drift_ppm,
        version=coord.__version__,
        cluster_name=config.cluster.name,
        super_digest=config.zookeeper.super_digest,
        digest_algorithm=config.zookeeper.digest_algorithm,
        ensemble_names=config.zookeeper.ensemble_names,
        allow_sasl_failed_clients=config.zookeeper.allow_sasl_failed_clients,
        reconfig=config.zookeeper.reconfig,
        read_only=config.zookeeper.read_only,
        linearizable_reads=config.zookeeper.linearizable_reads,
        auth_required=config.auth.required,
        trust_loopback=config.local.trust_loopback == "true",
        loopback_passwords=config.local.trust_loopback != "false",
        local_socket=_socket_path(config),
        stop_notice=config.local.stop_notice,
        kerberos=make_kerberos(config),
        kerberos_remove_realm=config.auth.kerberos_remove_realm,
        kerberos_require_account=config.auth.kerberos_require_account,
        multi_bytes_max=config.limits.multi_bytes_max,
        sessions_max=config.limits.sessions_max,
        ephemerals_per_session_max=config.limits.ephemerals_per_session_max,
        watches_per_connection_max=config.limits.watches_per_connection_max,
        watch_bytes_max=config.limits.watch_bytes_max,
        input_bytes_max=config.limits.input_bytes_max,
    )


def make_node(
    config: Config,
    store: MemberStore,
    transport: PeerTransport,
    host: Host,
    parts: Parts,
    on_fatal: Callable[[BaseException], None],
    tls: ServerTls | None = None,
    audit: Audit | None = None,
) -> tuple[Node, MeasuredLogWriter, NodeLoop]:
    """Build the node, its log writer and its loop adapter. Call this on the event loop."""
    loop = asyncio.get_running_loop()
    node_loop = NodeLoop(loop)
    writer = writer_of(
        store.log, loop.call_soon_threadsafe, loop.add_reader, direct=config.storage.direct_io
    )
    store.attach(loop.call_soon_threadsafe, writer)

    def network_status() -> NetworkStatus:
        return {
            "tls": tls.status() if tls else None,
            "link_faults": transport.link_faults(),
            "foreign_peers": transport.foreign_peers(),
            "directory": str(config.node.dir),
            "instance": INSTANCE,
            "network": network_of(config, transport),
        }

    node = Node(
        replace(settings_of(config, store), network_status=network_status),
        store,
        parts.clock,
        node_loop,
        transport,
        writer,
        parts.random_bytes,
        parts.jitter,
        on_fatal,
        offload=node_loop.offload,
        audit=audit,
        host=host,
    )
    node.membership_manager.shown(node.id, transport.own.as_dict())
    return node, writer, node_loop
