"""Turn virtual servers into ``[[render]]`` and ``[[register]]`` tables.

After the migration, keepalived still configures the kernel's LVS, but from the rendered file.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Iterator
from ipaddress import ip_address
from typing import Any, Final

from coord.agent.keepalived.scripts import report_user, shell_command
from coord.agent.keepalived.syntax import Statement
from coord.agent.keepalived.timing import Timing, one_or_list, shared_timing
from coord.model.instances import WEIGHT_MAX

Table = dict[str, Any]
Scopes = tuple[Statement, ...]
"""Blocks in order of precedence, such as a checker, its real server and its virtual server."""

_VARIABLES: Final = (
    ("balance", ("lb_algo", "lvs_sched"), ("rr", "wrr", "lc", "wlc", "sh"), "wlc"),
    ("forward", ("lb_kind", "lvs_method"), ("NAT", "DR", "TUN"), "NAT"),
    ("protocol", ("protocol",), ("TCP", "UDP"), "UDP"),
)
"""Rows of: template variable, keepalived keywords, supported values, keepalived's default."""
_CHECKERS: Final = ("TCP_CHECK", "HTTP_GET", "SSL_GET", "SMTP_CHECK", "MISC_CHECK")
_LVS_WEIGHT_MAX: Final = 2**31 - 1
_PERSISTENCE_S: Final = 360
_PERSISTENCE_MAX_S: Final = 31 * 86_400
_KEEP: Final = "keep this block in keepalived.conf"


def lvs_tables(root: Statement, config_id: str) -> Iterator[tuple[str, str, Table]]:
    """Yield each table's kind, a description of its source, and its keys."""
    seen = set()
    host = re.sub(r"\W", "_", config_id, flags=re.ASCII)[:40] or "host"
    for server in root.find("virtual_server"):
        if (endpoint := _endpoint(server.words[1:])) is None:
            server.omit(f"only a virtual server with one address and port is translated; {_KEEP}")
            continue
        if server.text("protocol").upper() not in {"", "TCP", "UDP"}:
            server.omit(f"only TCP and UDP are translated; {_KEEP}")
            continue
        variables: Table = {"vip": endpoint[0], "port": endpoint[1]} | _variables(server)
        name = re.sub(r"\W", "-", f"{variables['protocol'].lower()}-{endpoint[0]}-{endpoint[1]}")
        if name in seen:
            server.omit("an earlier virtual server has this address and port; merge them")
            continue
        seen.add(name)
        server.is_used = True
        if variables["balance"] == "sh":
            server.take("sh-fallback")  # The template sets this option for "sh".
        instances = dict(_instances(server, endpoint[1], is_nat=variables["forward"] == "NAT"))
        _scale_weights(server, [*instances.values()])
        tag = _tag([*instances.values()], host)
        if not all(_connects(each) for each in instances.values() if "backup" not in each):
            variables["tcp_check"] = "no"
        render = {
            "template": "keepalived",
            "dest": f"/etc/keepalived/coord-{name}.conf",
            "var": {"service": name, "tag": tag, **variables},
            "check": "keepalived -t -f {}",
            "reload": "systemctl reload-or-restart keepalived",
        }
        yield "render", " ".join(server.words), render
        for real, table in instances.items():
            # Each load balancer registers the server under its own id, because only one agent at a
            # time can register a given id. The template merges the duplicates.
            own = {"id": f"{host}-{table['id']}", "tag": tag}
            yield "register", " ".join(real.words), {"name": name, **table, **own}


def _scale_weights(server: Statement, instances: list[Table]) -> None:
    highest = max((each["weight"] for each in instances), default=0)
    if highest > WEIGHT_MAX:
        server.remark(f"its weights are scaled to the range 1 to {WEIGHT_MAX}", is_risk=False)
        for each in instances:
            each["weight"] = max(1, round(each["weight"] * WEIGHT_MAX / highest))


def _tag(instances: list[Table], host: str) -> str:
    """Return a tag that hosts share only if they list the same servers with the same checks.

    A host forwards only to instances with its tag. For example, if two database hosts each list
    only themselves, neither forwards to the other. The tag also depends on ``host`` if there are
    check commands or loopback addresses, which test different things on each host.
    """
    text = json.dumps(sorted(instances, key=lambda each: each["id"]))
    if re.search(r'check_cmd|(?<![\d.])127\.|["[]::1[]"]', text):
        text += host
    return f"servers-{hashlib.sha256(text.encode()).hexdigest()[:8]}"


def _connects(instance: Table) -> bool:
    """Whether a TCP or HTTP check targets the server's own port, like the template's check."""
    targets = json.dumps([instance.get("check_tcp"), instance.get("check_http")])
    own = re.escape(_host_port(instance["address"], instance["port"]))
    return re.search(rf'"(http://)?{own}["/]', targets) is not None


def _host_port(address: str, port: int) -> str:
    return f"[{address}]:{port}" if ":" in address else f"{address}:{port}"


def _endpoint(words: list[str], default_port: int = 0) -> tuple[str, int] | None:
    try:
        address, port = ip_address(words[0]), int("".join(words[1:2]) or 0) or default_port
    except (ValueError, IndexError):
        return None
    return (str(address), port) if 0 < port < 65_536 and "%" not in words[0] else None


def _variables(server: Statement) -> Table:
    variables: Table = {}
    for name, keywords, values, default in _VARIABLES:
        given = server.text(*keywords)
        if name == "protocol":  # keepalived ignores the case of this value.
            given = given.upper()
        variables[name] = given if given in values else default
        for line in server.find(*keywords)[-1:]:
            if variables[name] != given or line.words[2:]:
                offer = f"the template offers only {', '.join(values)}, without options"
                line.omit(f"{offer}, and uses {variables[name]}; choose one, or {_KEEP}")
    if not server.text("protocol"):
        server.remark("it names no protocol, which means UDP in keepalived 2; add the protocol")
    if server.find("persistence_granularity") or server.find("persistence_timeout"):
        seconds = (
            server.number("persistence_timeout", high=_PERSISTENCE_MAX_S)
            if server.text("persistence_timeout")
            else _PERSISTENCE_S
        )
        if seconds:
            variables["persistence"] = int(seconds)
    return variables


def _instances(server: Statement, port: int, *, is_nat: bool) -> Iterator[tuple[Statement, Table]]:
    seen = set()
    default_weight = server.number("weight", low=1, high=_LVS_WEIGHT_MAX) or 1
    server.text("sorry_server")
    for real in [*server.find("real_server"), *server.find("sorry_server")[-1:]]:
        endpoint = _endpoint(real.words[1:], port)
        weight = real.number("weight", high=_LVS_WEIGHT_MAX)
        if endpoint is None or endpoint in seen:
            real.omit("its address is invalid or repeated; correct or remove it")
            continue
        if weight == 0:
            if real.find("FILE_CHECK") or any(each.find("misc_dynamic") for each in real.children):
                real.omit("no check raises its weight from 0 any more; give it a fixed weight")
            else:
                real.omit("its weight is 0, so it gets no new connections", is_risk=False)
            continue
        seen.add(endpoint)
        real.is_used = True
        table: Table = {
            "address": endpoint[0],
            "port": endpoint[1] if is_nat else port,  # Only NAT changes the port of a packet.
            "id": f"{endpoint[0]}-{endpoint[1]}",
            "weight": max(1, int(weight or default_weight)),
            "drain_time": 0,
        }
        if real.keyword == "sorry_server":
            table["backup"] = True
        yield real, table | _checks(server, real, endpoint)


def _checks(server: Statement, real: Statement, endpoint: tuple[str, int]) -> Table:
    found: dict[str, list[str]] = {}
    timings = {}
    for checker in real.take(*_CHECKERS):
        words = [checker.text("connect_ip") or endpoint[0], checker.text("connect_port")]
        if (target := _endpoint(words, endpoint[1])) is None:
            checker.omit("its connect_ip or connect_port is invalid; correct it")
            continue
        if checker.keyword == "MISC_CHECK":
            report_user(checker.first("user"))
            command = checker.text("misc_path") and shell_command(checker.find("misc_path")[-1])
            if not command:
                checker.omit("it has no valid misc_path; correct it")
                continue
            found.setdefault("check_cmd", []).append(command)
        elif checker.keyword == "HTTP_GET":
            if not any(each.text("path") for each in checker.find("url")):
                checker.omit("keepalived ignores it too; give it a url with a path")
                continue
            _add_urls(found, _host_port(*target), (checker, real, server))
        else:
            found.setdefault("check_tcp", []).append(_host_port(*target))
            if checker.keyword != "TCP_CHECK":
                for line in checker.take("url", "helo_name", "enable_sni"):
                    line.children.clear()  # Report the nested lines only in the remark below.
                checker.remark(
                    "only the TCP connection is checked, so a server that answers with errors"
                    " still gets requests; add a check_cmd to its table, such as"
                    " `curl -fsk https://ADDRESS:PORT/PATH` for SSL_GET"
                )
        timings[checker] = _timing((checker, real, server))
    if not timings:
        return {}
    table = {key: one_or_list(values) for key, values in found.items() if values}
    return table | shared_timing(timings)._asdict()


def _inherited(scopes: Scopes, keyword: str, default: float, low: float = 0.01) -> float:
    values = (each.number(keyword, low=low) for each in scopes)
    return next((each for each in values if each is not None), default)


def _timing(scopes: Scopes) -> Timing:
    checker = scopes[0]
    is_http, is_script = checker.keyword.endswith("_GET"), checker.keyword == "MISC_CHECK"
    retries = checker.number("retry", "nb_get_retry") if is_http else checker.number("retry")
    if retries is None:
        retries = _inherited(scopes[1:], "retry", 0 if is_script else 1, low=0)
    if is_script:
        timeout_s = checker.number("misc_timeout") or _inherited(scopes[2:], "delay_loop", 60)
    else:
        timeout_s = _inherited(scopes, "connect_timeout", 5)
    # The agent has no separate retry delay. Use the mean of keepalived's regular interval and all
    # its retry delays, so that detection takes the same total time if checks fail without delay.
    retrying_s = int(retries) * _inherited(scopes, "delay_before_retry", 3 if is_http else 1)
    fall = int(retries) + 1
    interval_s = round((_inherited(scopes, "delay_loop", 60) + retrying_s) / fall, 2)
    return Timing(interval_s, timeout_s, rise=1, fall=fall)


def _add_urls(found: dict[str, list[str]], host_port: str, scopes: Scopes) -> None:
    """A real server's first valid HTTP_GET URL sets the expected status and Host header for all its
    HTTP checks."""
    for url in scopes[0].take("url"):
        if not (path := url.text("path")):
            url.omit("keepalived ignores a url without a path", is_risk=False)
            continue
        found.setdefault("check_http", []).append(f"http://{host_port}/{path.removeprefix('/')}")
        codes = [word for line in url.take("status_code") for word in line.words[1:]]
        if not all(re.fullmatch(r"[2-5]\d\d(-[2-5]\d\d)?", each, re.ASCII) for each in codes):
            codes = []
            for line in url.find("status_code"):
                line.omit("200-299 is expected instead; give status codes from 200 to 599")
        status = [",".join(codes) or "200-299"]
        instead = "replace this URL with a check_cmd"
        if found.setdefault("check_status", status) != status:
            url.remark(f"all URLs of a server must return {found['check_status'][0]}; {instead}")
        name = next(filter(None, (each.text("virtualhost") for each in (url, *scopes))), "")
        header = [f"Host: {name}"] if name else []
        if found.setdefault("check_header", header) != header:
            url.remark(f"all URLs of a server get the virtualhost of the first; {instead}")
