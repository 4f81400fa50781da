"""``coord config from-zookeeper``: translate zoo.cfg into coord's TOML."""

from __future__ import annotations

import errno
import itertools
import json
import os
import re
import socket
import textwrap
from contextlib import closing
from pathlib import Path
from typing import Final

import click

from coord.cli.common import output
from coord.cli.server.translated_file import output_option, write_new_file
from coord.config.zookeeper.jaas import has_users, keytab_of
from coord.config.zookeeper.properties import Properties
from coord.config.zookeeper.servers import Address, parse_host, read_servers
from coord.config.zookeeper.translate import Local, Translation, translate
from coord.model.errors import ConfigError
from coord.model.networks import is_everywhere
from coord.model.text import printable
from coord_client._runtime.files import read_bytes

_FILE_BYTES_MAX: Final = 1_024 * 1_024
_ADMIN_TIMEOUT_S: Final = 3.0
_DATA_KEYS: Final = ("dataDir", "dataLogDir")
_RUN_THERE: Final = "run this in ZooKeeper's working directory, which `pwdx PID` prints"
_COMMENTS: Final = {
    "auth.kerberos_require_account": (
        "As in ZooKeeper, a Kerberos principal needs no user, and only ACLs limit it. Before you"
        " rely on roles, give each principal a user with `coord user add` and delete this setting."
    ),
}
"""The comments that precede settings in the translated file."""


@click.command("from-zookeeper")
@click.argument("zoo_cfg", type=click.Path(path_type=Path))
@click.option(
    "--id",
    "myid",
    type=click.IntRange(min=0),
    metavar="N",
    help="This server's id in ZooKeeper. Default: the file myid in dataDir.",
)
@click.option(
    "--dir",
    "directory",
    default="/var/lib/coord",
    show_default=True,
    metavar="DIR",
    help="Data directory for coord.",
)
@click.option(
    "--host",
    default="",
    metavar="NAME",
    help="This server's host name, if the file has only 0.0.0.0 or no address for it.",
)
@click.option(
    "--tls-dir",
    default="",
    metavar="DIR",
    help="This server's ca.crt, tls.crt and tls.key. Turns on TLS between servers.",
)
@click.option(
    "--jaas",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="ZooKeeper's JAAS file. The keytab in its Server section turns on Kerberos. To create"
    " its users, pass it to the import as well.",
)
@output_option
@click.option("--json", "as_json", is_flag=True, help="Print the settings and the report as JSON.")
def from_zookeeper_command(
    zoo_cfg: Path, *, myid: int | None, directory: str, host: str, tls_dir: str,
    jaas: Path | None, target: Path | None, as_json: bool,
) -> None:  # fmt: skip
    """Translate a ZooKeeper server's zoo.cfg into a file for `coord serve --config`.

    Run it for each server. It also reads myid and the dynamic configuration file. coord gets
    ZooKeeper's addresses and ports, but its own data directory. Unsupported keys are reported.
    Passwords are never copied or printed. If ZooKeeper's files have relative paths, run it in
    ZooKeeper's working directory.

    \b
    Example:
      coord config from-zookeeper /etc/zookeeper/conf/zoo.cfg -o /etc/coord/coord.toml
    """  # noqa: D301 - click's marker for text that must not be wrapped
    try:
        host = parse_host(host)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--host") from None
    paths = _Paths()
    properties = _read_configuration(zoo_cfg, paths)
    if myid is None and (servers := read_servers(properties)):
        myid = next(iter(servers)) if len(servers) == 1 else _read_myid(properties)
    directory = _absolute(directory)
    for key in _DATA_KEYS:
        theirs = paths.absolute(key, properties.text(key))
        if theirs and os.path.realpath(theirs) == os.path.realpath(directory):
            raise ConfigError(f"{directory} is ZooKeeper's {key}: choose another --dir")
        properties.used.discard(key)  # Report the key as not carried over, although it was read.
    local = Local(myid, directory, host, tls_dir and _absolute(tls_dir), is_dual_stack())
    local = local._replace(is_taken=is_taken)
    if jaas is not None:
        section = properties.text("sasl.serverconfig", "Server")
        data = read_bytes(jaas, bytes_max=_FILE_BYTES_MAX)
        local = local._replace(keytab=paths.absolute("keyTab", keytab_of(data, str(jaas), section)))
        local = local._replace(has_users=has_users(data, str(jaas), section))
    made = translate(properties, local)
    for key, store in (("tls.cert", "ssl.keyStore"), ("tls.ca", "ssl.trustStore")):
        if key in made.settings:
            made.settings[key] = paths.absolute(f"{store}.location", made.settings[key])
    made.notes.extend(paths.notes)
    if target is not None:
        write_new_file(target, _toml(made))
    if as_json:
        output.json_line(made._asdict())
        return
    if target is None:
        output.raw_value(_toml(made).encode())
    for key, reason in made.omitted.items():
        output.note(f"not carried over: {key}: {reason}")
    for note in made.notes:
        output.note(f"note: {note}")
    if target is not None:
        output.note(f"wrote {target}; check it with `coord serve --check --config {target}`")


def is_dual_stack() -> bool:
    """Whether a server that listens on [::] accepts IPv4 connections as well on this host."""
    try:
        with socket.socket(socket.AF_INET6) as probe:
            return not probe.getsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY)
    except OSError:
        return False


def is_taken(address: Address) -> bool:
    """Whether a program other than ZooKeeper's AdminServer seems to listen on ``address``.

    The command usually runs beside ZooKeeper, so a busy port gets an HTTP request that checks for
    the AdminServer. Nothing is sent to another host, unless non-local binding is enabled.
    """
    host = address.host.strip("[]")
    is_v6 = ":" in host
    try:
        socket.create_server(
            (host, address.port),
            family=socket.AF_INET6 if is_v6 else socket.AF_INET,
            dualstack_ipv6=host == "::",
        ).close()
    except (OSError, ValueError) as error:
        if getattr(error, "errno", None) == errno.EADDRINUSE:
            wildcard = is_everywhere(str(address))
            return not _is_admin_server("127.0.0.1" if wildcard else host, address.port)
    return False


def _is_admin_server(host: str, port: int) -> bool:
    from http.client import HTTPConnection, HTTPException

    try:
        with closing(HTTPConnection(host, port, timeout=_ADMIN_TIMEOUT_S)) as connection:
            connection.request("GET", "/commands/ruok")
            return bool(re.search(rb'"command"\s*:\s*"ruok"', connection.getresponse().read(1_024)))
    except (OSError, HTTPException):
        return False


def _absolute(path: str) -> str:
    return os.path.normpath(_from_here(os.path.expanduser(path)))  # noqa: PTH111 - never raises


def _from_here(path: str) -> Path:
    try:
        return Path(path).absolute()
    except OSError as error:
        raise ConfigError(
            f"{path} is relative, and the working directory no longer exists: {_RUN_THERE}"
        ) from error


class _Paths:
    """Resolves the paths in ZooKeeper's files as Java does, from the working directory.

    coord's server has another working directory, so its configuration needs absolute paths.
    """

    def __init__(self) -> None:
        self.notes: list[str] = []

    def absolute(self, key: str, path: str) -> str:
        if not path or Path(path).is_absolute():
            return path
        found = str(_from_here(path))
        note = f"the relative path in {key} became {found}"
        if not os.path.exists(found):  # noqa: PTH110 - never raises
            note += ", which was not found"
            if key not in _DATA_KEYS:  # coord's settings do not use ZooKeeper's data paths.
                note += f": delete any output file, and {_RUN_THERE}"
        self.notes.append(note)
        return found


def _read_configuration(zoo_cfg: Path, paths: _Paths) -> Properties:
    properties = Properties()
    properties.load(read_bytes(zoo_cfg, bytes_max=_FILE_BYTES_MAX), str(zoo_cfg))
    if named := properties.text("dynamicConfigFile"):
        # Also look beside zoo.cfg, which may be a copy from another host or a container.
        beside = zoo_cfg.parent / Path(named).name
        dynamic = Path(named) if os.path.exists(named) else beside  # noqa: PTH110 - never raises
        if not Path(named).is_absolute():
            dynamic = Path(paths.absolute("dynamicConfigFile", str(dynamic)))
        properties.load(read_bytes(dynamic, bytes_max=_FILE_BYTES_MAX), str(dynamic))
    return properties


def _read_myid(properties: Properties) -> int:
    from coord_client._runtime.files import read_text

    if not properties.text("dataDir"):
        raise ConfigError("dataDir is not set, so there is no myid file: pass --id")
    data_dir = Path(properties.text("dataDir"))
    path = _from_here(str(data_dir)) / "myid"
    try:
        match = re.match(r"\s*([0-9]{1,19})\s*$", read_text(path), re.MULTILINE)
    except ConfigError as error:
        remedy = "run this on the ZooKeeper server" if data_dir.is_absolute() else _RUN_THERE
        raise ConfigError(f"{error}; {remedy}, or pass --id") from error
    if match is None:
        raise ConfigError(f"{path} does not contain a server id: pass --id")
    return int(match[1])


def _toml(made: Translation) -> str:
    lines = ["# Translated from zoo.cfg. `coord config keys` describes each setting."]
    for section, keys in itertools.groupby(made.settings, lambda key: key.partition(".")[0]):
        lines += ["", f"[{section}]"]
        for key in keys:
            # These values are valid TOML when encoded as JSON, once DEL is escaped.
            value = json.dumps(made.settings[key], ensure_ascii=False).replace("\x7f", "\\u007f")
            lines += _comment(_COMMENTS.get(key, ""))
            lines.append(f"{key.partition('.')[2]} = {value}")
    if made.omitted:
        lines += ["", *_comment(f"Not carried over: {', '.join(made.omitted)}")]
    return "\n".join(lines) + "\n"


def _comment(text: str) -> list[str]:
    return textwrap.wrap(printable(text), 100, initial_indent="# ", subsequent_indent="# ")
