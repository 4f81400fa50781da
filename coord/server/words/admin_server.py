"""ZooKeeper's AdminServer commands, which report the values of four-letter words as JSON."""

from __future__ import annotations

import json
from collections.abc import Callable, Generator, Mapping
from itertools import islice
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from coord.server.words import render
from coord.server.words.collect import Collector
from coord.server.words.responder import NOT_SERVING

if TYPE_CHECKING:
    from coord.model.steps import Steps
    from coord.server.words.info import ConnectionInfo

TOKENS_AT_ONCE: Final = 500
_ENCODER: Final = json.JSONEncoder(indent=2, separators=(",", " : "))
_NOT_MEASURED: Final = {"last_buffer_size": -1, "min_buffer_size": -1, "max_buffer_size": -1}


class Command(NamedTuple):
    """An AdminServer command. Replies carry ``name``, even if an alias was requested."""

    name: str
    run: Callable[[Collector], Mapping[str, Any]]


def answer(command: Command, collector: Collector) -> dict[str, Any]:
    """Return the reply's fields. A value may be a generator, which ``formatted_in_steps`` runs."""
    if not collector.is_serving():
        return _not_serving(command)
    return {**command.run(collector), "command": command.name, "error": None}


def not_serving(command: Command) -> str:
    return formatted(_not_serving(command))


def _not_serving(command: Command) -> dict[str, Any]:
    return {"command": command.name, "error": NOT_SERVING.strip()}


def formatted(fields: Mapping[str, Any]) -> str:
    """JSON with ZooKeeper's spacing, because scripts search it for text like `"error" : null`."""
    return _ENCODER.encode(fields) + "\n"


def formatted_in_steps(fields: Mapping[str, Any]) -> Steps[str]:
    """Like ``formatted``, but in steps, because indented JSON is encoded in slow pure Python."""
    values = {}
    for name, value in fields.items():
        values[name] = (yield from value) if isinstance(value, Generator) else value
    tokens, pieces = _ENCODER.iterencode(values), []
    while piece := "".join(islice(tokens, TOKENS_AT_ONCE)):
        pieces.append(piece)
        yield
    return "".join(pieces) + "\n"


def _server_stats(collector: Collector) -> dict[str, Any]:
    info, sizes = collector.server(), collector.directories()
    return {
        "version": info.version,
        "read_only": info.mode == render.READ_ONLY,
        "server_stats": {
            "packets_sent": info.sent,
            "packets_received": info.received,
            "client_response_stats": _NOT_MEASURED,
            "server_state": info.mode,
            "outstanding_requests": info.outstanding,
            "min_latency": info.latency.min,
            "avg_latency": round(info.latency.avg, 4),
            "max_latency": info.latency.max,
            "data_dir_size": sizes.data_bytes,
            "log_dir_size": sizes.log_bytes,
            "last_processed_zxid": info.zxid,
            "num_alive_client_connections": info.connections,
            "uptime": collector.uptime_ms(),
        },
        "client_response": _NOT_MEASURED,
        **({"proposal_stats": _NOT_MEASURED} if info.mode == render.LEADER else {}),
        "node_count": info.nodes,
    }


def _connection(info: ConnectionInfo, *, brief: bool) -> dict[str, Any]:
    row = {
        "remote_socket_address": info.address,
        "interest_ops": render.interest_ops(info),
        "outstanding_requests": info.queued,
        "packets_received": info.received,
        "packets_sent": info.sent,
    }
    if brief:
        return row
    return row | {
        "session_id": info.session,
        "last_operation": info.last_operation,
        "established": info.established_ms,
        "session_timeout": info.timeout_ms,
        "last_cxid": info.last_xid,
        "last_zxid": info.last_zxid,
        "last_response_time": info.last_response_ms,
        "last_latency": info.last_latency_ms,
        "min_latency": info.latency.min,
        "avg_latency": int(info.latency.avg),
        "max_latency": info.latency.max,
    }


def _rows(collector: Collector, *, brief: bool) -> Steps[list[dict[str, Any]]]:
    """List the connections. The first yield keeps this scan and the one in ``_server_stats`` in
    separate steps."""
    yield
    clients = collector.clients(brief=brief)
    yield
    rows = [_connection(info, brief=brief) for info in clients.connections]
    yield
    return rows


def _connections(collector: Collector, *, brief: bool = False) -> dict[str, Any]:
    # ZooKeeper lists the clients of its TLS port separately. coord has one client port.
    return {"connections": _rows(collector, brief=brief), "secure_connections": []}


def _stats(collector: Collector) -> dict[str, Any]:
    return _server_stats(collector) | _connections(collector, brief=True)


def _configuration(collector: Collector) -> dict[str, Any]:
    info = collector.settings()
    return {
        "client_port": info.client_port,
        "data_dir": info.data_dir,
        "data_log_dir": info.data_dir,
        "tick_time": info.tick_ms,
        "max_client_cnxns": info.connections_per_address_max,
        "min_session_timeout": info.session_timeout_ms_min,
        "max_session_timeout": info.session_timeout_ms_max,
        "server_id": info.node,
        "client_port_listen_backlog": -1,
    }


def _leader(collector: Collector) -> dict[str, Any]:
    info = collector.leader()
    return {"is_leader": info.is_this_server, "leader_id": info.id, "leader_ip": info.host}


_SHORT: Final = {
    "conf": Command("configuration", _configuration),
    "config": Command("configuration", _configuration),
    "cons": Command("connections", _connections),
    "isro": Command("is_read_only", lambda it: {"read_only": it.mode() == render.READ_ONLY}),
    "lead": Command("leader", _leader),
    "mntr": Command("monitor", lambda it: dict(render.monitor_rows(it.monitor()))),
    "ruok": Command("ruok", lambda _: {}),
    "srvr": Command("server_stats", _server_stats),
    "stat": Command("stats", _stats),
}
COMMANDS: Final = {**_SHORT, **{command.name: command for command in _SHORT.values()}}
