"""Load the agent's file. Each table becomes the arguments of a command, which validates them."""

from __future__ import annotations

import contextlib
import copy
import difflib
import importlib
import os
import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple, cast

import click

from coord.agent import waiting
from coord.agent.config import Document, Key
from coord.agent.supervisor import NamedTask
from coord.agent.tasks import MissingFileError, Task
from coord.cli.agent.runner import TaskCommand
from coord.cli.common import context, credentials, system_text, tls
from coord.cli.common.parsing import SHELL_COMMAND
from coord.model.errors import ConfigError, CoordError
from coord.tls.files import CERT_FILE, TlsFiles
from coord_client._network.hosts import join_hosts, parse_connect_string

if TYPE_CHECKING:
    from coord.agent.cron.task import CronSettings
    from coord.agent.dns.task import DnsSettings
    from coord.agent.register import RegisterSettings
    from coord.agent.render.task import RenderSettings
    from coord.agent.vip.moves import Elections
    from coord.agent.vip.settings import VipSettings

KINDS: Final = {
    "register": "register_command",
    "render": "render_command",
    "dns": "dns_command",
    "vip": "vip_command",
    "elect": "elect_task_command",
    "cron": "cron_command",
}
"""The name of each task kind's click command in ``coord.cli.agent.<kind>``."""

_SCALARS: Final = frozenset({str, int, float})
_NAMING_KEYS: Final = ("name", "dest", "address", "addresses", "path")
_REPEATABLE_NAMES: Final = frozenset({"register", "dns"})
_NOT_IN_FILE: Final = frozenset({"as_json", "auth_user", "once", "show"})


@click.command()
@context.data_options
def _connection(target: context.Target) -> None:
    click.get_current_context().meta["target"] = target


_AUTH_FILE: Final = next(each for each in _connection.params if each.name == "auth_file")
# This copy of the option accepts a missing auth file, so that the agent can wait for the file.
_LATE_AUTH_FILE: Final = copy.copy(_AUTH_FILE)
_LATE_AUTH_FILE.type = click.Path(dir_okay=False, readable=False, path_type=Path)
CONNECTION_PARAMS: Final = [
    _LATE_AUTH_FILE if it is _AUTH_FILE else it for it in _connection.params
]
METRICS_PARAM: Final = click.Option(
    ["--metrics-listen"],
    metavar="ADDRESS:PORT",
    help="Serve Prometheus metrics at /metrics on this address.",
)


class Config(NamedTuple):
    """A validated file. ``connection`` has the options that ``target`` was made from."""

    document: Document
    target: context.Target
    connection: Mapping[str, Any]
    tables: Mapping[Key, NamedTask]
    tasks: list[NamedTask]
    metrics_listen: str | None = None
    waits_for: str = ""
    """Why the credential or TLS files cannot be used, or "". If set, ``target`` has no credentials
    or TLS settings."""

    @property
    def is_complete(self) -> bool:
        """Whether the connection settings and all tasks have been built."""
        return not (self.waits_for or any(waiting.is_stand_in(it.task) for it in self.tasks))

    @property
    def absent_credentials(self) -> list[Path]:
        """Optional credential files that have supplied no credentials, but may do so later."""
        target, directory = self.target, self.connection["tls_dir"]
        found = [target.auth_file] if target.auth_file and not target.auth else []
        if directory and tls.environment_of(target.tls).get("COORD_TLS_CERT") == "":
            found.append(directory / CERT_FILE)
        return found

    @property
    def vip_elections(self) -> Elections:
        """The election path for each virtual IP address and device."""
        chroot = parse_connect_string(self.connection["hosts"]).chroot
        tasks = [each.task for each in self.tasks if each.kind == "vip"]
        groups = [cast("VipSettings", it.settings) for it in tasks if not waiting.is_stand_in(it)]
        return {
            (str(address.ip), device): chroot + group.election.path
            for group in groups
            for address, device in group.bindings
        }

    def connects_like(self, other: Config) -> bool:
        """Whether a connection that was made for ``other`` serves this file too."""
        mine, theirs = (
            (each.connection, each.target.auth, tls.environment_of(each.target.tls))
            for each in (self, other)
        )
        return mine == theirs


def load(path: Path, overrides: Mapping[str, Any], *, may_wait: bool = False) -> Config:
    """Validate the file without starting anything. Raises ConfigError.

    ``overrides`` are connection options from the command line or the environment. With
    ``may_wait``, files that the configuration names may be missing, and :func:`read_late_files`
    retries them.
    """
    document = Document.read(path)
    with _parse_top(document) as parsed:
        connection = {**parsed.params, **overrides}
        metrics_listen = connection.pop("metrics_listen")
        try:
            _ = parse_connect_string(connection["hosts"])
        except CoordError as error:
            raise click.UsageError(f"--hosts: {error}") from None
    target, waits_for = _target(document, connection)
    if waits_for and not (may_wait and _may_connect_later(connection)):
        raise ConfigError(waits_for)
    tables: dict[Key, NamedTask] = {}
    for kind, key, values in _task_tables(document):
        try:
            task = _task(document, kind, key, values)
        except MissingFileError as error:
            if not may_wait:
                raise
            task = waiting.stand_in(str(error))
        tables[key] = NamedTask(_name(kind, values), task)
    if not tables:
        # A failed copy can leave an empty file. Accepting it on a reload would stop every task.
        kinds = ", ".join(f"[[{kind}]]" for kind in KINDS)
        raise document.error((), f"there are no tasks: add one of {kinds}")
    tasks = _tasks(document, tables)
    return Config(document, target, connection, tables, tasks, metrics_listen, waits_for)


def read_late_files(found: Config) -> Config:
    """Retry the files that ``found`` waits for.

    An invalid file is treated as still missing, because it may be half written.
    """
    document, tables = found.document, dict(found.tables)
    if found.waits_for or any(map(_has_contents, found.absent_credentials)):
        target, waits_for = _target(document, found.connection)
        found = found._replace(target=target, waits_for=waits_for)
    for kind, key, values in _task_tables(document):
        name, task = tables[key]
        if waiting.is_stand_in(task):
            try:
                tables[key] = NamedTask(name, _task(document, kind, key, values))
                _ = _tasks(document, tables)
            except ConfigError as error:
                tables[key] = NamedTask(name, waiting.stand_in(str(error)))
    return found._replace(tables=tables, tasks=_tasks(document, tables))


def _may_connect_later(connection: Mapping[str, Any]) -> bool:
    """Whether the arrival of files can make the connection settings valid."""
    try:
        _ = credentials.credentials_of(None, None)
        if connection["tls"] is not False and not connection["tls_dir"]:
            _ = TlsFiles.of(None, None, connection["tls_cert"], connection["tls_key"])
    except ConfigError:
        return False
    # Do not retry a pipe. A second read would find it empty, and the agent would connect without
    # credentials.
    file = connection["auth_file"]
    return not (file and os.path.exists(file) and not os.path.isfile(file))  # noqa: PTH110, PTH113


def _has_contents(path: Path) -> bool:
    with contextlib.suppress(OSError):
        return path.stat().st_size > 0
    return False


def _parse_top(document: Document) -> contextlib.AbstractContextManager[click.Context]:
    top = {key: value for key, value in document.values.items() if key not in KINDS}
    return _Table(document, (), [*CONNECTION_PARAMS, METRICS_PARAM]).parse(top)


def _target(document: Document, connection: Mapping[str, Any]) -> tuple[context.Target, str]:
    """Read the credentials and certificates. If that fails, the second value says why."""
    try:
        with _parse_top(document) as parsed:
            _ = _AUTH_FILE.type(connection["auth_file"], _AUTH_FILE, parsed)
            parsed.invoke(_connection, **connection)
            return parsed.meta["target"], ""
    except ConfigError as error:
        bare = context.Target(connection["hosts"], connection["timeout_s"], connection["as_json"])
        return bare, str(error)


def _tasks(document: Document, tables: Mapping[Key, NamedTask]) -> list[NamedTask]:
    tasks: list[NamedTask] = []
    uses: Counter[str] = Counter()
    owners: dict[str, int] = {}
    for key, (name, task) in tables.items():
        kind = str(key[0])
        uses[name] += 1
        is_taken = uses[name] > 1
        is_copy = not waiting.is_stand_in(task) and any(each.task == task for each in tasks)
        if is_copy or (is_taken and kind not in _REPEATABLE_NAMES):
            raise document.error(key, f"an earlier table already defines {name}")
        claims, index = _exclusive_claims(kind, task), len(tasks)
        for claim in sorted(claims & owners.keys()):
            earlier = tasks[index := owners[claim]]
            is_group = kind == "vip" and claim == cast("VipSettings", task.settings).election.claim
            if not is_group or earlier.task.run != task.run:
                raise document.error(key, f"[{kind}] {earlier.name} already uses the {claim}")
            try:
                tasks[index] = NamedTask(earlier.name, _join_vips(earlier.task, task))
            except CoordError as error:
                raise document.error(key, f"[{kind}] {error}") from None
        if index == len(tasks):
            tasks.append(NamedTask(f"{name} #{uses[name]}" if is_taken else name, task))
        owners |= dict.fromkeys(claims, index)
    return [_with_own_instances(each, tasks) for each in tasks]


def _with_own_instances(named: NamedTask, tasks: Sequence[NamedTask]) -> NamedTask:
    """Give a render task the service instances that ``tasks`` register under its root."""
    if named.kind != "render" or waiting.is_stand_in(named.task):
        return named
    render = cast("RenderSettings", named.task.settings)
    found = [each.task.settings for each in tasks if each.kind == "register"]
    own = [it.instance for it in cast("list[RegisterSettings]", found) if it.root == render.root]
    settings = render.with_own_instances(tuple(own))
    return NamedTask(named.name, replace(named.task, settings=settings))


def _exclusive_claims(kind: str, task: Task) -> frozenset[str]:
    if kind == "cron":
        return frozenset({f"path {cast('CronSettings', task.settings).path}"})
    if kind == "dns":  # Two tasks may use one port on different addresses.
        endpoints = cast("DnsSettings", task.settings).endpoints
        return frozenset(f"port {port} of {address}" for address, port in endpoints if port)
    return frozenset() if kind == "register" else task.claims


def _join_vips(first: Task, second: Task) -> Task:
    """Merge two vip tasks with the same election path, so that they do not compete to lead."""
    settings = cast("VipSettings", first.settings).joined(cast("VipSettings", second.settings))
    return Task(first.run, settings, settings.claims)


def _task_tables(document: Document) -> Iterator[tuple[str, Key, dict[str, Any]]]:
    for kind, found in document.values.items():
        if kind not in KINDS:
            continue
        if isinstance(found, dict):
            yield kind, (kind,), found
        elif isinstance(found, list) and all(isinstance(each, dict) for each in found):
            yield from ((kind, (kind, index), each) for index, each in enumerate(found))
        else:
            raise document.error((kind,), f"{kind} must be a table: write [[{kind}]]")


def _task(document: Document, kind: str, key: Key, values: dict[str, Any]) -> Task:
    command = getattr(importlib.import_module(f"coord.cli.agent.{kind}"), KINDS[kind])
    assert isinstance(command, TaskCommand)
    with _Table(document, key, command.task_params).parse(values) as parsed:
        return command.build(**parsed.params)


def _name(kind: str, values: Mapping[str, Any]) -> str:
    subject = next((values[each] for each in _NAMING_KEYS if each in values), None)
    if isinstance(subject, list):
        subject = subject[0]
    return kind if subject is None else f"{kind} {subject}"


def file_keys(params: Sequence[click.Parameter]) -> dict[str, click.Parameter]:
    return {_key_of(each): each for each in params if each.name not in _NOT_IN_FILE}


def _key_of(param: click.Parameter) -> str:
    return max(param.opts, key=len).lstrip("-").replace("-", "_")


def _may_pass(error: Exception) -> bool:
    """Whether the error may be temporary, because it concerns this host and not the file's text."""
    if isinstance(error, click.BadParameter) and error.param is not None:
        # The owner's account may come from a directory service that starts later.
        return error.param.name in {"template", "owner"}
    return isinstance(error, MissingFileError | OSError)


class _Table:
    """One table of the file, read as the given command-line parameters."""

    def __init__(self, document: Document, key: Key, params: Sequence[click.Parameter]) -> None:
        self._document = document
        self._key = key
        self._command = click.Command("", params=list(params), add_help_option=False)
        self._params = file_keys(params)
        self._given: dict[str, tuple[Key, Any]] = {}

    @contextlib.contextmanager
    def parse(self, values: dict[str, Any]) -> Iterator[click.Context]:
        """Yield the parsed context. A UsageError, CoordError or OSError, even from the ``with``
        block, becomes a ConfigError with a file location."""
        self._collect(values, self._key, "")
        options: list[str] = []
        arguments: list[str] = []
        for name, param in self._params.items():
            if name in self._given:
                words = self._words(name, param)
                is_command = name == "command" or param.metavar == SHELL_COMMAND
                if is_command and (problem := system_text.problem_of("".join(words))):
                    raise self._error(self._given[name][0], f"{name}: {problem}")
                (arguments if isinstance(param, click.Argument) else options).extend(words)
            elif param.required:
                raise self._error(self._key, f"missing key {name}")
        try:
            with self._command.make_context("", [*options, "--", *arguments]) as parsed:
                yield parsed
        except (click.UsageError, CoordError, OSError) as error:
            explained = self._explain(error)
            raise (MissingFileError(str(explained)) if _may_pass(error) else explained) from None

    def _collect(self, values: dict[str, Any], key: Key, prefix: str) -> None:
        for written, value in values.items():
            name, location = prefix + written.replace("-", "_"), (*key, written)
            if isinstance(value, dict) and any(n.startswith(f"{name}_") for n in self._params):
                self._collect(value, location, f"{name}_")  # `dir` in [tls] means `tls_dir`.
                continue
            singular = self._params.get(name.removesuffix("s"))
            if name not in self._params and singular is not None and singular.multiple:
                name = name.removesuffix("s")
            if name == "addresses" and "address" in self._params:
                name = "address" if self._params["address"].nargs == -1 else name
            if name not in self._params:
                raise self._error(location, f"unknown key {name!r}; {self._hint(name)}")
            if name in self._given:
                raise self._error(location, f"{name} is set twice")
            self._given[name] = location, value

    def _hint(self, name: str) -> str:
        if self._key and name in map(_key_of, CONNECTION_PARAMS):
            return "connection settings go above the first table"
        if self._key and name == _key_of(METRICS_PARAM):
            return "it goes above the first table"
        known = [*self._params, *(() if self._key else KINDS)]
        close = difflib.get_close_matches(name.lower(), known, n=1)
        return f"did you mean {close[0]!r}?" if close else f"the keys are {', '.join(known)}"

    def _words(self, name: str, param: click.Parameter) -> list[str]:
        location, value = self._given[name]
        flag = max(param.opts, key=len)
        if isinstance(param, click.Option) and param.is_flag:
            if not isinstance(value, bool):
                raise self._error(location, f"{name} must be true or false")
            return [flag] if value else param.secondary_opts[:1]
        if isinstance(value, bool) and getattr(param, "flag_value", None) == "":
            return [f"{flag}="] if value else []  # True acts like the option without a value.
        if name == "mode" and type(value) is int and self._document.is_octal(location, value):
            value = f"{value:03o}"
        if name == "command" and isinstance(value, str):
            value = ["/bin/sh", "-c", value] if value.strip() else []
        if isinstance(value, dict) and param.metavar == "NAME=VALUE":
            if not all(type(each) in _SCALARS for each in value.values()):
                raise self._error(location, f"each value of {name} must be a string or a number")
            value = [f"{variable}={each}" for variable, each in value.items()]
        is_list = param.multiple or param.nargs == -1 or name == "hosts"
        items = value if is_list and isinstance(value, list) else [value]
        if not all(type(each) in _SCALARS and "\0" not in str(each) for each in items):
            wanted = "a string or an array of strings" if is_list else "a string or a number"
            raise self._error(location, f"{name} must be {wanted}")
        words = [str(each) for each in items]
        if not words and (param.required or name == "hosts"):
            raise self._error(location, f"{name} must not be empty")
        if name == "hosts":
            try:
                words = [join_hosts(words)]
            except CoordError as error:
                raise self._error(location, str(error)) from None
        if isinstance(param.type, click.Path):
            folder, builtin = (
                self._document.path.absolute().parent,
                getattr(param.type, "names", ()),
            )
            words = [each if each in builtin else str(folder / each) for each in words]
        return words if isinstance(param, click.Argument) else [f"{flag}={each}" for each in words]

    def _explain(self, error: Exception) -> CoordError:
        """Replace the option names in a command's error with the file's keys. Locate the error at
        the first key or value that its message mentions."""
        message = error.message if isinstance(error, click.UsageError) else str(error)
        if isinstance(error, click.BadParameter) and error.param is not None:
            message = f"{_key_of(error.param)}: {message}"
        for name in self._params:
            message = re.sub(rf"(?<![\w'\"-])--{name.replace('_', '-')}(?![\w-])", name, message)
        mentions = []
        for name, (location, value) in self._given.items():
            texts = [value] if isinstance(value, str) and len(value) > 2 else []
            pattern = "|".join(map(re.escape, (name, *texts)))
            if found := re.search(rf"(?<!\w)(?:{pattern})(?!\w)", message, re.IGNORECASE):
                mentions.append((found.start(), -found.end(), location))
        return self._error(min(mentions)[2] if mentions else self._key, message)

    def _error(self, location: Key, message: str) -> CoordError:
        return self._document.error(
            location, f"[{self._key[0]}] {message}" if self._key else message
        )
