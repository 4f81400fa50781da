"""ZooKeeper's AdminServer commands: the facts of the four-letter words under its JSON keys."""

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
    from coord.server.words.facts import ConnectionFacts

TOKENS_AT_ONCE: Final = 500
_ENCODER: Final = json.JSONEncoder(indent=2, separators=(",", " : "))
_NOT_MEASURED: Final = {"last_buffer_size": -1, "min_buffer_size": -1, "max_buffer_size": -1}


class Command(NamedTuple):
    """``name`` is the one that replies carry, whichever name was requested."""

    name: str
    run: Callable[[Collector], Mapping[str, Any]]


def answer(command: Command, collector: Collector) -> dict[str, Any]:
    """The fields of the reply. ``formatted_in_steps`` computes those that are generators."""
    if not collector.is_serving():
        return _not_serving(command)
    return {**command.run(collector), "command": command.name, "error": None}


def not_serving(command: Command) -> str:
    """The body of the reply of a server without a quorum."""
    return formatted(_not_serving(command))


def _not_serving(command: Command) -> dict[str, Any]:
    return {"command": command.name, "error": NOT_SERVING.strip()}


def formatted(fields: Mapping[str, Any]) -> str:
    """JSON with ZooKeeper's spacing, because scripts search it for text like `"error" : null`."""
    return _ENCODER.encode(fields) + "\n"


def formatted_in_steps(fields: Mapping[str, Any]) -> Steps[str]:
    """``formatted`` in steps. Indented JSON is encoded by Python code, a token at a time."""
    values = {}
    for name, value in fields.items():
        values[name] = (yield from value) if isinstance(value, Generator) else value
    tokens, pieces = _ENCODER.iterencode(values), []
    while piece := "".join(islice(tokens, TOKENS_AT_ONCE)):
        pieces.append(piece)
        yield
    return "".join(pieces) + "\n"


def _server_stats(collector: Collector) -> dict[str, Any]:
    facts, sizes = collector.server(), collector.directories()
    return {
        "version": facts.version,
        "read_only": facts.mode == render.READ_ONLY,
        "server_stats": {
            "packets_sent": facts.sent,
            "packets_received": facts.received,
            "client_response_stats": _NOT_MEASURED,
            "server_state": facts.mode,
            "outstanding_requests": facts.outstanding,
            "min_latency": facts.latency.min,
            "avg_latency": round(facts.latency.avg, 4),
            "max_latency": facts.latency.max,
            "data_dir_size": sizes.data_bytes,
            "log_dir_size": sizes.log_bytes,
            "last_processed_zxid": facts.zxid,
            "num_alive_client_connections": facts.connections,
            "uptime": collector.uptime_ms(),
        },
        "client_response": _NOT_MEASURED,
        **({"proposal_stats": _NOT_MEASURED} if facts.mode == render.LEADER else {}),
        "node_count": facts.nodes,
    }


def _connection(facts: ConnectionFacts, *, brief: bool) -> dict[str, Any]:
    row = {
        "remote_socket_address": facts.address,
        "interest_ops": render.interest_ops(facts),
        "outstanding_requests": facts.queued,
        "packets_received": facts.received,
        "packets_sent": facts.sent,
    }
    if brief:
        return row
    return row | {
        "session_id": facts.session,
        "last_operation": facts.last_operation,
        "established": facts.established_ms,
        "session_timeout": facts.timeout_ms,
        "last_cxid": facts.last_xid,
        "last_zxid": facts.last_zxid,
        "last_response_time": facts.last_response_ms,
        "last_latency": facts.last_latency_ms,
        "min_latency": facts.latency.min,
        "avg_latency": int(facts.latency.avg),
        "max_latency": facts.latency.max,
    }


def _rows(collector: Collector, *, brief: bool) -> Steps[list[dict[str, Any]]]:
    """It pauses first, because the totals may just have passed over all connections."""
    yield
    clients = collector.clients(brief=brief)
    yield
    rows = [_connection(facts, brief=brief) for facts in clients.connections]
    yield
    return rows


def _connections(collector: Collector, *, brief: bool = False) -> dict[str, Any]:
    # ZooKeeper lists the clients of its second port separately. coord has one port.
    return {"connections": _rows(collector, brief=brief), "secure_connections": []}


def _stats(collector: Collector) -> dict[str, Any]:
    return _server_stats(collector) | _connections(collector, brief=True)


def _configuration(collector: Collector) -> dict[str, Any]:
    facts = collector.settings()
    return {
        "client_port": facts.client_port,
        "data_dir": facts.data_dir,
        "data_log_dir": facts.data_dir,
        "tick_time": facts.tick_ms,
        "max_client_cnxns": facts.connections_per_address_max,
        "min_session_timeout": facts.session_timeout_ms_min,
        "max_session_timeout": facts.session_timeout_ms_max,
        "server_id": facts.node,
        "client_port_listen_backlog": -1,
    }


def _leader(collector: Collector) -> dict[str, Any]:
    facts = collector.leader()
    return {"is_leader": facts.is_this_server, "leader_id": facts.id, "leader_ip": facts.host}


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
