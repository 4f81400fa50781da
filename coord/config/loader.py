"""Merges defaults, file, environment and flags, and validates combinations of settings."""

from __future__ import annotations

import difflib
from collections.abc import Iterable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from coord.config.bounds import broken_bounds, followed_defaults
from coord.config.memory import lowered_defaults
from coord.config.options import OPTIONS
from coord.config.parsers import show_bytes
from coord.config.values import AUTO_SOCKET, SECTIONS, Config
from coord.model import variables
from coord.model.errors import ConfigError
from coord.model.networks import is_everywhere
from coord.model.user_input import decode_text
from coord.tls.files import TlsFiles

DEFAULT: Final = "default"
FOLLOWS: Final = f"{DEFAULT} that follows"
"""Starts the origin of a default that another setting has moved."""
_TABLES: Final = frozenset({"cluster.initial", "peers.dial"})
"""Keys whose value may itself be a table in the file."""
_CLIENT_VARIABLES: Final = frozenset({"COORD_AUTH_FILE"})
"""Variables that look like server settings, but belong to client commands."""
_PREFIXES: Final = tuple(f"COORD_{section.upper()}_" for section in SECTIONS)
_GUESSES: Final = {
    "node.id": "ID SERVER_ID MY_ID",
    "node.dir": "DIR DATA_DIR DATADIR",
    "node.client": "CLIENT CLIENT_PORT",
    "node.peer": "PEER PEER_PORT",
    "node.http": "HTTP HTTP_PORT",
    "node.advertise_client": "ADVERTISE_CLIENT",
    "node.advertise_peer": "ADVERTISE_PEER",
    "cluster.initial": "INITIAL INITIAL_CLUSTER MEMBERS",
    "cluster.join": "JOIN",
    "cluster.observer": "OBSERVER",
    "peers.insecure": "INSECURE_PEERS",
    "log.format": "JSON_LOGS",
}
"""Wrong names that users may guess for each setting's variable, without the COORD_ prefix."""
_LISTENERS: Final = ("peers", "clients", "http")

_Layer = dict[str, tuple[Any, str]]
"""Maps each key to (raw value, origin)."""


def load(
    flags: Mapping[str, tuple[Any, str]],
    environment: Mapping[str, str],
    file: Path | None,
    memory_limit: int | None = None,
    *,
    listens: bool = True,
) -> Config:
    """Load and validate the configuration. ``flags`` maps keys to (value, flag name).
    A small ``memory_limit``, in bytes, lowers some defaults. ``listens=False``, for a command that
    opens no port, accepts settings such as ``tls.client_auth`` while TLS is off.

    Raises a ConfigError that lists the problems.
    """
    problems: list[str] = []
    from_file = _from_file(file, problems) if file is not None else {}
    layers = [
        {option.key: (option.default, DEFAULT) for option in OPTIONS.values()},
        from_file,
        _from_environment(environment, problems),
        _from_flags(flags, problems),
    ]
    merged: _Layer = {}
    for layer in layers:
        merged.update(layer)
    assert merged.keys() == OPTIONS.keys()
    values = _parsed(merged, problems)
    origins = {key: origin for key, (_, origin) in merged.items()}
    warnings = _cancelled(from_file, merged) + _misspelled(environment, merged)
    if not problems:
        given = {key for key, origin in origins.items() if origin != DEFAULT}
        for key, (value, cause) in followed_defaults(values, given).items():
            values[key], origins[key] = value, f"{FOLLOWS} {cause}"
        problems += broken_bounds(values, origins) + _broken_relations(values)
    if not problems and listens:
        # Requiring client certificates without TLS is an error. But a user who gives
        # tls.mode and all three listeners' modes may just have copied every default. In that case,
        # a setting that equals its default gets only a warning.
        is_listing = all(origins[f"tls.{name}"] != DEFAULT for name in ("mode", *_LISTENERS))
        for key, text in _needing_tls(values, origins):
            is_default = is_listing and values[key] == OPTIONS[key].default
            (problems if values[key] == "required" and not is_default else warnings).append(text)
        warnings += _ignored_tls_switch(environment, values)
    if problems:
        raise ConfigError(_listed(problems + warnings))  # A warning may explain a problem.
    if memory_limit is not None:
        for key, value in lowered_defaults(memory_limit, values["limits.multi_bytes_max"]).items():
            if origins[key] == DEFAULT:
                values[key] = value
                origins[key] = f"{DEFAULT} for a memory limit of {show_bytes(memory_limit)}"
    return replace(_built(values, origins), warnings=tuple(warnings))


def describe(config: Config) -> list[tuple[str, str, str]]:
    """Return (key, value, origin) for every setting."""
    return [
        (key, option.show(config.plain[key]), config.origins[key])
        for key, option in OPTIONS.items()
    ]


def http_names(config: Config) -> set[str]:
    """Names to accept in the Host header: ``node.http_names`` and the hosts in this server's HTTP
    and advertised addresses."""
    node = config.node
    addresses = [node.http, node.advertise_client, node.advertise_peer]
    for member in config.cluster.initial:
        if member.id == node.id:
            addresses += [member.peer, member.client, member.http]
    return {*node.http_names, *(each.rpartition(":")[0].lower() for each in addresses if each)}


def tls_files(config: Config) -> TlsFiles:
    """The server's certificate files. Raises ConfigError."""
    tls = config.tls
    files = TlsFiles.of(tls.dir, tls.ca, tls.cert, tls.key)
    if files.cert is None:
        raise ConfigError(f"tls.dir: {tls.dir} has no tls.crt; pass one server's own directory")
    return files


# --- layers -------------------------------------------------------------------------------------


def _from_file(file: Path, problems: list[str]) -> _Layer:
    import tomllib  # noqa: PLC0415 - a node without a file starts sooner without it

    try:
        tables = tomllib.loads(decode_text(file.read_bytes(), str(file)).replace("\r", "\n"))
    except OSError as error:
        raise ConfigError(f"cannot read {file}: {error.strerror}") from error
    except tomllib.TOMLDecodeError as error:
        raise ConfigError(f"{file} is not valid TOML: {error}") from error
    layer: _Layer = {}
    for key, value in _flattened("", tables):
        if key in OPTIONS:
            layer[key] = (value, f"file {file}")
        else:
            problems.append(f"{key} (file {file}): no such key{_nearest(key, OPTIONS)}")
    return layer


def _flattened(prefix: str, table: Mapping[str, Any]) -> Iterable[tuple[str, Any]]:
    for name, value in table.items():
        key = f"{prefix}{name}"
        if isinstance(value, Mapping) and key not in _TABLES:
            yield from _flattened(f"{key}.", value)
        else:
            yield key, value


def _from_environment(environment: Mapping[str, str], problems: list[str]) -> _Layer:
    """Read the ``COORD_SECTION_NAME`` variables. An unknown name is an error only within a known
    section."""
    by_variable = {option.variable: option for option in OPTIONS.values()}
    layer: _Layer = {}
    for variable, raw in environment.items():
        if not variable.startswith(_PREFIXES) or variable in _CLIENT_VARIABLES:
            continue
        option = by_variable.get(variable)
        if option is not None:
            layer[option.key] = (raw, f"environment {variable}")
        elif not variables.is_of_kubernetes(variable, raw):
            near = _nearest(variable, by_variable)
            problems.append(f"environment {variable}: no such variable{near}")
    return layer


def _from_flags(flags: Mapping[str, tuple[Any, str]], problems: list[str]) -> _Layer:
    """Read the flags. Reject non-empty secrets, because any process can read a command line."""
    layer: _Layer = {}
    for key, (value, name) in flags.items():
        if OPTIONS[key].is_secret and value:
            problems.append(
                f"{key} (flag {name}): other users can read secrets on a command line. Use"
                f" {key}_file, {OPTIONS[key].variable}, or the configuration file"
            )
        else:
            layer[key] = (value, f"flag {name}")
    return layer


def _nearest(name: str, known: Iterable[str]) -> str:
    names = list(known)
    close = difflib.get_close_matches(name, names, n=1, cutoff=0.6)
    tail = name.rpartition(".")[2]
    close = close or [other for other in names if other.rpartition(".")[2] == tail][:1]
    return f"; did you mean {close[0]}?" if close else f". Known: {', '.join(names)}"


# --- checks -------------------------------------------------------------------------------------


def _parsed(merged: _Layer, problems: list[str]) -> dict[str, Any]:
    values: dict[str, Any] = {}
    for key, (raw, origin) in merged.items():
        option = OPTIONS[key]
        if raw is None:
            flag = {"node.id": "--id", "node.dir": "--dir", "cluster.initial": "--initial"}[key]
            problems.append(f"{key} is not set ({flag}, {option.variable}, or in the file)")
            continue
        try:
            values[key] = option.parse(raw)
        except ValueError as error:
            shown = "(not shown)" if option.is_secret else repr(raw)
            problems.append(f"{key} = {shown} ({origin}): {error}")
    return values


def _cancelled(from_file: _Layer, merged: _Layer) -> list[str]:
    """Warn about empty values that override the file. Shells and Compose expand an unset variable
    to an empty value."""
    return [
        f"{merged[key][1]} is empty, which cancels {key} of the {origin}"
        for key, (raw, origin) in from_file.items()
        if raw and merged[key][0] == ""
    ]


def _misspelled(environment: Mapping[str, str], merged: _Layer) -> list[str]:
    """Warn about variables that look like a misspelling of a setting's variable.

    A script may use such a variable to build the setting's value. So there is no warning if the
    setting comes from a flag, or if its value contains the variable's value.
    """
    keys = {option.variable: key for key, option in OPTIONS.items()}
    known = {variable: _GUESSES.get(key, "").split() for variable, key in keys.items()}
    found = []
    for name, meant in variables.misspellings(environment, known):
        raw, origin = merged[keys[meant]]
        is_passed_on = origin.startswith("flag") or environment[name] in str(raw)
        if not is_passed_on and not name.startswith(_PREFIXES):
            found.append(variables.describe(name, meant))
    return found


def _broken_relations(values: Mapping[str, Any]) -> list[str]:
    found = []
    if values["node.client"] == values["node.peer"]:
        found.append(f"node.client and node.peer are both {values['node.peer']}")
    if values["zookeeper.super_digest"] and values["zookeeper.super_digest_file"]:
        found.append("zookeeper.super_digest and zookeeper.super_digest_file are both set: use one")
    if values["node.id"] in values["peers.dial"]:
        found.append(f"peers.dial must not include this server ({values['node.id']})")
    found += _misplaced_socket(values["local.socket"], values["node.dir"])
    return found + _nowhere(values) + _incomplete_tls(values) + _exposed(values)


def _misplaced_socket(socket: str, data: Path) -> list[str]:
    """Require a chosen socket to be outside the data directory. It stays when the server stops, but
    many tools cannot copy a socket, and a restore needs an empty directory."""
    path = Path(socket)
    is_outside = path.is_absolute() and not path.is_relative_to(data.absolute())
    if is_outside or socket in {"", AUTO_SOCKET}:
        return []
    return [f"local.socket ({socket}) must be auto, or an absolute path outside node.dir"]


def _tls_mode(values: Mapping[str, Any], listener: str) -> str:
    has_files = any(values[f"tls.{name}"] for name in ("dir", "cert", "key"))
    default = "required" if has_files else "off"
    return str(values[f"tls.{listener}"] or values["tls.mode"] or default)


def _incomplete_tls(values: Mapping[str, Any]) -> list[str]:
    modes = {listener: _tls_mode(values, listener) for listener in _LISTENERS}
    if values["tls.dir"] or {values["tls.mode"], *modes.values()} == {"off"}:
        return []
    verifies = {
        "peers": "required",
        "clients": values["tls.client_auth"],
        "http": values["tls.http_auth"] or values["tls.client_auth"],
    }
    used = [listener for listener, mode in modes.items() if mode != "off"]
    if (used or values["tls.ca"]) and not values["tls.cert"]:
        return ["TLS needs the server's certificate: set tls.dir (--tls-dir), or tls.cert"]
    if not values["tls.ca"] and any(verifies[listener] != "off" for listener in used):
        return ["tls.ca is not set: it is needed to verify the certificates of peers and clients"]
    return []


def _needing_tls(values: Mapping[str, Any], origins: Mapping[str, str]) -> list[tuple[str, str]]:
    """Return (key, message) for each explicit setting that has no effect because TLS is off.

    A setting is not reported if the user has explicitly turned TLS off.
    """
    served = {"tls.client_auth": "clients", "tls.http_auth": "http", "tls.crl": "clients"}
    remedy = 'set tls.dir (--tls-dir), or set tls.mode = "off" to serve plaintext'
    return [
        (key, f"{key} = {values[key]} ({origins[key]}) needs the server's certificate: {remedy}")
        for key, listener in served.items()
        if origins[key] != DEFAULT
        and values[key] not in {"", "off"}
        and _tls_mode(values, listener) == "off"
        and not (values[f"tls.{listener}"] or values["tls.mode"])
    ]


def _ignored_tls_switch(environment: Mapping[str, str], values: Mapping[str, Any]) -> list[str]:
    is_on = environment.get("COORD_TLS", "").lower() in {"1", "true", "yes", "on", "required"}
    if is_on and not any(values[f"tls.{name}"] for name in ("dir", "cert", "mode")):
        return ["TLS is off: COORD_TLS is for clients, and a server needs tls.dir (--tls-dir)"]
    return []


def _advertised(values: Mapping[str, Any], kind: str) -> str:
    listed = next((m for m in values["cluster.initial"] if m.id == values["node.id"]), None)
    found = values[f"node.advertise_{kind}"] or (listed and getattr(listed, kind))
    return str(found or values[f"node.{kind}"])


def _nowhere(values: Mapping[str, Any]) -> list[str]:
    """Reject advertised wildcard addresses. A peer or client that dials one reaches its own
    host."""
    return [
        f"{who} cannot connect to the wildcard address {address}: use --advertise-{kind}"
        f" (node.advertise_{kind}) to set a reachable address"
        for kind, who in (("peer", "other servers"), ("client", "clients"))
        if is_everywhere(address := _advertised(values, kind))
    ]


def _exposed(values: Mapping[str, Any]) -> list[str]:
    mode = _tls_mode(values, "peers")
    if values["peers.insecure"] or mode == "required":
        return []
    remedy = "Set tls.peers = required" if mode == "optional" else "Use --tls-dir (tls.dir)"
    listeners = [("node.peer", values["node.peer"])]
    listeners += [
        (f"cluster.initial, server {member.id}", member.peer)
        for member in values["cluster.initial"]
    ]
    return [
        f"{key} = {address} is not loopback and peers are not authenticated: any host that can"
        f" reach it can change the data. {remedy}, or --insecure-peers (peers.insecure) on a"
        " network you trust"
        for key, address in listeners
        if not is_loopback(address)
    ]


def is_loopback(address: str) -> bool:
    """Whether the host in "host:port" is written as localhost, ::1 or 127.x.x.x."""
    host = address.rpartition(":")[0].removeprefix("[").removesuffix("]")
    parts = host.split(".")
    is_v4 = len(parts) == 4 and all(part.isdigit() for part in parts)
    return host in {"localhost", "::1"} or (is_v4 and parts[0] == "127")


def _listed(problems: list[str]) -> str:
    if len(problems) == 1:
        return f"the configuration is not valid: {problems[0]}"
    return "the configuration is not valid:\n" + "\n".join(f"  - {each}" for each in problems)


# --- result -------------------------------------------------------------------------------------


def _built(values: dict[str, Any], origins: Mapping[str, str]) -> Config:
    sections: dict[str, Any] = {}
    for name, kind in SECTIONS.items():
        prefix = f"{name}."
        own = {k.removeprefix(prefix): v for k, v in values.items() if k.startswith(prefix)}
        sections[name] = kind(**own)
    config = Config(**sections, plain=values, origins=origins)
    advertised = replace(
        config.node,
        advertise_client=_advertised(values, "client"),
        advertise_peer=_advertised(values, "peer"),
    )
    modes = {listener: _tls_mode(values, listener) for listener in _LISTENERS}
    zookeeper = replace(config.zookeeper, publish_addresses=_publishes(values))
    return replace(config, node=advertised, tls=replace(config.tls, **modes), zookeeper=zookeeper)


def _publishes(values: Mapping[str, Any]) -> str:
    """Resolve "auto" in ``zookeeper.publish_addresses`` to "true" or "false".

    Curator replaces its connect string with the published addresses, and before 5.6 drops its
    chroot in doing so. Only clients that use reconfig need the addresses.
    """
    if values["zookeeper.publish_addresses"] != "auto":
        return str(values["zookeeper.publish_addresses"])
    return "true" if values["zookeeper.reconfig"] else "false"
