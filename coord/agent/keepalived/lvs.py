"""Turn virtual servers into ``[[register]]`` tables and a ``[[render]]`` table each.

The kernel's LVS keeps forwarding, and keepalived keeps programming it from the rendered file.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from ipaddress import ip_address
from typing import Any, Final

from coord.agent.keepalived.syntax import Statement, shell_command
from coord.model.instances import WEIGHT_MAX

Table = dict[str, Any]

_VARIABLES: Final = (
    ("balance", ("lb_algo", "lvs_sched"), ("rr", "wrr", "lc", "wlc", "sh"), "wlc"),
    ("forward", ("lb_kind", "lvs_method"), ("NAT", "DR", "TUN"), "NAT"),
    ("protocol", ("protocol",), ("TCP", "UDP"), "TCP"),
)
"""A variable of the keepalived template, its keywords, its values and keepalived's default."""
_CHECKERS: Final = ("TCP_CHECK", "HTTP_GET", "SSL_GET", "SMTP_CHECK", "MISC_CHECK")


def lvs_tables(root: Statement, config_id: str) -> Iterator[tuple[str, str, Table]]:
    """The kind of each table, a description of its source, and its keys."""
    seen = set()
    for server in root.find("virtual_server"):
        if (endpoint := _endpoint(server.words[1:])) is None:
            server.omit("only a virtual server with one address and port can be translated")
            continue
        if server.text("protocol").upper() not in {"", "TCP", "UDP"}:
            server.omit("only TCP and UDP can be translated")
            continue
        variables: Table = {"vip": endpoint[0], "port": endpoint[1]} | _variables(server)
        name = re.sub(r"\W", "-", f"{variables['protocol'].lower()}-{endpoint[0]}-{endpoint[1]}")
        if name in seen:
            server.omit("an earlier virtual server has this address and port")
            continue
        seen.add(name)
        server.is_used = True
        render = {
            "template": "keepalived",
            "dest": f"/etc/keepalived/coord-{name}.conf",
            "var": {"service": name, **variables},
            "check": "keepalived -t -f {}",
            "reload": "systemctl reload-or-restart keepalived",
        }
        yield "render", " ".join(server.words), render
        for real, table in _instances(server, endpoint[1], config_id):
            if variables["forward"] != "NAT":  # The packets keep their port, whatever is checked.
                table["port"] = endpoint[1]
            yield "register", " ".join(real.words), {"name": name, **table}


def _endpoint(words: list[str], default_port: int = 0) -> tuple[str, int] | None:
    try:
        address, port = ip_address(words[0]), int(words[1]) if words[1:] else default_port
    except (ValueError, IndexError):
        return None
    return (str(address), port) if 0 < port < 65_536 and "%" not in words[0] else None


def _variables(server: Statement) -> Table:
    variables = {}
    for name, keywords, values, default in _VARIABLES:
        given = server.text(*keywords).lower() or default.lower()
        variables[name] = next((each for each in values if each.lower() == given), default)
        if variables[name].lower() != given:
            server.find(*keywords)[-1].omit(f"the template offers only {', '.join(values)}")
    return variables


def _instances(server: Statement, port: int, config_id: str) -> Iterator[tuple[Statement, Table]]:
    seen = set()
    host = re.sub(r"\W", "_", config_id, flags=re.ASCII)[:40] or "host"
    for real in server.find("real_server", "sorry_server"):
        endpoint = _endpoint(real.words[1:], port)
        weight = real.number("weight", high=WEIGHT_MAX)
        if endpoint is None or endpoint in seen or weight == 0:
            real.omit("its address is invalid or repeated, or its weight is 0")
            continue
        seen.add(endpoint)
        real.is_used = True
        table: Table = {
            "address": endpoint[0],
            "port": endpoint[1],
            # Each load balancer registers the server under its own id, so neither waits for the
            # other. The template lists a server once.
            "id": f"{host}-{endpoint[0]}-{endpoint[1]}",
            "weight": max(1, int(weight or 1)),
            "drain_time": 0,
        }
        if real.keyword == "sorry_server":
            table["backup"] = True
        yield real, table | _checks(server, real, endpoint)


def _checks(server: Statement, real: Statement, endpoint: tuple[str, int]) -> Table:
    found: dict[str, list[str]] = {}
    timeouts, retries = [], []
    for checker in real.take(*_CHECKERS):
        words = [checker.text("connect_ip") or endpoint[0]]
        target = _endpoint([*words, checker.text("connect_port") or str(endpoint[1])])
        if target is None:
            checker.omit("its connect_ip or connect_port is invalid")
            continue
        host_port = f"[{target[0]}]:{target[1]}" if ":" in target[0] else "{}:{}".format(*target)
        if checker.keyword == "MISC_CHECK":
            commands = filter(None, map(shell_command, checker.find("misc_path")[-1:]))
            found.setdefault("check_cmd", []).extend(commands)
        elif checker.keyword == "HTTP_GET" and checker.find("url"):
            _add_urls(found, host_port, (checker, real, server))
        else:
            found.setdefault("check_tcp", []).append(host_port)
            if checker.keyword != "TCP_CHECK":
                checker.remark("the request; only the TCP connection is checked")
        timeouts.append(checker.number("connect_timeout", "misc_timeout", low=0.01) or 5)
        count = checker.number("retry", "nb_get_retry")
        retries.append(1 if count is None else int(count))
    if not any(found.values()):
        return {}
    table: Table = {}
    for key, values in found.items():
        if unique := list(dict.fromkeys(values)):
            table[key] = unique if len(unique) > 1 else unique[0]
    interval_s = real.number("delay_loop", low=0.01) or server.number("delay_loop", low=0.01) or 60
    tuning = {"check_timeout": max(timeouts), "rise": 1, "fall": max(retries) + 1}
    return {**table, "interval": interval_s, **tuning}


def _add_urls(found: dict[str, list[str]], host_port: str, scopes: tuple[Statement, ...]) -> None:
    """The URLs of one instance share their expected status and their Host header."""
    for url in scopes[0].take("url"):
        path = url.text("path").removeprefix("/")
        found.setdefault("check_http", []).append(f"http://{host_port}/{path}")
        codes = [word for line in url.take("status_code") for word in line.words[1:]]
        if not all(re.fullmatch(r"[2-5]\d\d(-[2-5]\d\d)?", each, re.ASCII) for each in codes):
            codes = []
            for line in url.find("status_code"):
                line.omit("it needs status codes from 200 to 599")
        status = [",".join(codes) or "200-299"]
        if found.setdefault("check_status", status) != status:
            url.remark(f"its status; all URLs of the server expect {found['check_status'][0]}")
        name = next(filter(None, (each.text("virtualhost") for each in (url, *scopes))), "")
        header = [f"Host: {name}"] if name else []
        if found.setdefault("check_header", header) != header:
            url.remark("its virtualhost; all URLs of the server get that of the first")
