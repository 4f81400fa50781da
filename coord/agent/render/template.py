"""Compile and render templates in Jinja's sandbox. Errors name their line if it is known."""

from __future__ import annotations

import contextlib
import json
import os
import pwd
import re
import shlex
import traceback
from collections.abc import Iterator, Mapping
from importlib import resources
from pathlib import Path
from typing import Any, Final, NoReturn

import jinja2
import jinja2.meta
from jinja2 import nodes
from jinja2.sandbox import SandboxedEnvironment

from coord.agent.tasks import MissingFileError
from coord.file_lookup import exists
from coord.model.errors import BadArgumentsError, ConfigError, CoordError
from coord_client._runtime.files import read_text

SHIPPED: Final = ("haproxy", "nginx", "keepalived", "prometheus")
READERS: Final = ("instances", "services", "get", "children", "resolve")
"""The names of the template functions that read services, znodes and addresses."""

_OWN_FAULTS: Final = (BadArgumentsError, ConfigError)
_CODE_PREFIX: Final = "<template>"
_HOST: Final = "this_host"
_REFERENCES: Final = (nodes.Include, nodes.Import, nodes.FromImport, nodes.Extends)
_WORD: Final = re.compile(r"\w[\w.:@/+=-]*", re.ASCII)


def read_template(name: str) -> str:
    """The text of a shipped template, or of the file ``name``. Raises ConfigError."""
    if name in SHIPPED:
        return (resources.files("coord.agent") / "templates" / f"{name}.j2").read_text("utf-8")
    if not os.path.lexists(name):
        raise MissingFileError(
            f"the template {name} is neither a file nor a shipped template ({', '.join(SHIPPED)})"
        )
    return _read_file(Path(name))


def _read_file(path: Path) -> str:
    try:
        return read_text(path)
    except ConfigError as error:
        raise MissingFileError(str(error)) from None


def read_includes(name: str, text: str) -> dict[str, str]:
    """The texts of the templates that a template refers to, directly or not. Raises ConfigError.

    File names are relative to the directory of the template ``name``. Names must be constants. This
    keeps a znode's value from choosing a file, and reveals a wrong name before the first rendering.
    """
    found: dict[str, str] = {}
    folder, pending = Path(name).parent, [(name, text)]
    while pending:
        parent, source = pending.pop()
        for node in _parse(parent, source).find_all(_REFERENCES):
            wanted = getattr(node, "template", None)
            if not isinstance(wanted, nodes.Const) or not isinstance(wanted.value, str):
                message = "give one template name in quotes, not a variable or a list"
                raise _error(parent, node.lineno, message)
            other, path = wanted.value, folder / wanted.value
            if Path(other).is_absolute() or ".." in Path(other).parts or "\0" in other:
                message = f"cannot include {other}: give a name below the template's directory"
                raise _error(parent, node.lineno, message)
            try:
                is_missing = other not in SHIPPED and not exists(path, follow_symlinks=False)
            except OSError as error:
                message = f"cannot include {other}: {error.strerror}"
                raise _error(parent, node.lineno, message) from error
            if other in found or (is_missing and getattr(node, "ignore_missing", False)):
                continue
            try:
                found[other] = read_template(other) if other in SHIPPED else _read_file(path)
            except ConfigError as error:
                message = f"cannot include {other}: {error}"
                raise _error(parent, node.lineno, message, MissingFileError) from None
            pending.append((other, found[other]))
    return found


class Template:
    """A compiled template with its variables. The constructor raises ConfigError."""

    def __init__(
        self,
        name: str,
        text: str,
        variables: Mapping[str, str],
        includes: Mapping[str, str] | None = None,
        dest: Path | None = None,
    ) -> None:
        self._name = name
        self._variables = {_HOST: _Host(dest), **variables}
        if not text.strip():  # Refuse an empty template, which would empty the destination.
            raise _error(name, None, "the file is empty", MissingFileError)
        loader = _Loader()
        environment = _environment(loader)
        names: set[str] = set()
        trees: list[tuple[str, nodes.Template]] = []
        for part, source in ((name, text), *(includes or {}).items()):
            tree = _parse(part, source)
            # Import with context, so that macros can call functions such as instances().
            for node in tree.find_all((nodes.Import, nodes.FromImport)):
                node.with_context = True  # type: ignore[attr-defined]
            with _naming_faults(part):
                names |= jinja2.meta.find_undeclared_variables(tree)
                code = environment.compile(tree, part, _CODE_PREFIX + part)
            compiled = jinja2.Template.from_code(environment, code, environment.make_globals(None))
            if trees:
                loader.templates[part] = compiled
            else:
                self._compiled = compiled
            trees.append((part, tree))
        self._used = names - set(READERS)
        self.lists_services = "services" in names
        for unused in sorted(variables.keys() - self._used):
            raise ConfigError(f"--var {unused}: the template {name} has no such variable")
        self._check_names(trees)

    def _check_names(self, trees: list[tuple[str, nodes.Template]]) -> None:
        missing = (self._used - self._variables.keys()).difference(
            *(_assigned(t) for _, t in trees)
        )
        for part, tree in trees:
            for call in tree.find_all(nodes.Call):
                if isinstance(call.node, nodes.Name) and call.node.name in missing:
                    known = ", ".join((*READERS, "endpoint", "fail"))
                    message = f"unknown function {call.node.name!r}; coord's are {known}"
                    raise _error(part, call.lineno, message)
        for read in _always_read(trees[0][1]):
            if read.name in missing:
                message = f"{read.name!r} is undefined{_hint(read.name)}"
                raise _error(self._name, read.lineno, message)

    def render(self, readers: object) -> bytes:
        """Render. Raises CoordError, which is a ConfigError if the template or its data is bad."""
        functions = {name: getattr(readers, name) for name in READERS}
        try:
            return self._compiled.render({**self._variables, **functions}).encode()
        except Exception as error:
            if isinstance(error, CoordError) and not isinstance(error, _OWN_FAULTS):
                raise
            name, line = self._name, None
            for frame in traceback.extract_tb(error.__traceback__):
                if frame.filename.startswith(_CODE_PREFIX):
                    name, line = frame.filename.removeprefix(_CODE_PREFIX), frame.lineno
            message = str(error) or type(error).__name__
            missing = re.fullmatch(r"'(\w+)' is undefined", message)
            if missing and missing[1] in self._used:
                message += _hint(missing[1])
            elif key := re.fullmatch(r"'dict object' has no attribute ('.*')", message):
                message = f"there is no key {key[1]}; if it is optional, use .get(KEY, DEFAULT)"
            elif isinstance(error, RecursionError):
                message = "the recursion is too deep; does a template or a macro use itself?"
            raise _error(name, line, message) from None


class _Loader(jinja2.BaseLoader):
    """Serves templates that are already compiled, so that a rendering reads no file."""

    def __init__(self) -> None:
        self.templates: dict[str, jinja2.Template] = {}

    def load(
        self,
        environment: jinja2.Environment,  # noqa: ARG002
        name: str,
        globals: object = None,  # noqa: ARG002
    ) -> jinja2.Template:
        if name not in self.templates:
            raise jinja2.TemplateNotFound(name)
        return self.templates[name]


class _Host:
    """What a template may know about this host, to choose its defaults."""

    def __init__(self, dest: Path | None) -> None:
        self.dest = str(dest.absolute()) if dest else ""
        self.is_root = os.geteuid() == 0

    def exists(self, path: str) -> bool:
        return os.path.exists(path)  # noqa: PTH110 - Path raises if permission is denied.

    def has_user(self, name: str) -> bool:
        try:
            pwd.getpwnam(name)
        except KeyError:
            return False
        return True


def _error(
    name: str, line: int | None, message: str | None, kind: type[ConfigError] = ConfigError
) -> ConfigError:
    return kind(f"template {name}{f', line {line}' if line else ''}: {message}")


@contextlib.contextmanager
def _naming_faults(name: str) -> Iterator[None]:
    try:
        yield
    except jinja2.TemplateSyntaxError as error:
        raise _error(name, error.lineno, error.message) from None
    except (RecursionError, SyntaxError):
        raise _error(name, None, "blocks or expressions are nested too deeply") from None


def _parse(name: str, text: str) -> nodes.Template:
    with _naming_faults(name):
        return _environment().parse(text)


def _hint(name: str) -> str:
    return f"; if it is a variable, set it with --var {name}=VALUE"


def _assigned(tree: nodes.Template) -> set[str]:
    """Return the names that the template assigns. They must not be reported as missing, although
    Jinja lists a name as undeclared if it is assigned only in a branch."""
    names = {node.name for node in tree.find_all(nodes.Name) if node.ctx != "load"}
    names |= {node.target for node in tree.find_all(nodes.Import)}
    for node in tree.find_all(nodes.FromImport):
        names |= {each if isinstance(each, str) else each[1] for each in node.names}
    return names | {macro.name for macro in tree.find_all(nodes.Macro)}


def _always_read(node: nodes.Node) -> Iterator[nodes.Name]:
    """Yield names that are unconditionally output, iterated over or passed to one of READERS."""
    parts: list[nodes.Node] = []
    if isinstance(node, nodes.Name):
        yield node
    elif isinstance(node, nodes.Template | nodes.Output | nodes.Concat):
        parts += node.iter_child_nodes()
    elif isinstance(node, nodes.For):
        parts.append(node.iter)
    elif isinstance(node, nodes.Call) and getattr(node.node, "name", None) in READERS:
        parts += node.args[:1]
    for part in parts:
        yield from _always_read(part)


def _environment(loader: _Loader | None = None) -> SandboxedEnvironment:
    environment = SandboxedEnvironment(
        loader=loader,
        undefined=jinja2.StrictUndefined,
        extensions=["jinja2.ext.do", "jinja2.ext.loopcontrols"],
        trim_blocks=True,
        lstrip_blocks=True,
        keep_trailing_newline=True,
    )
    environment.globals.update(endpoint=_endpoint, fail=_fail)
    environment.filters.update(from_json=_from_json, one_of=_one_of, quote=_quote, word=_word)
    return environment


def _endpoint(host: object, port: object) -> str:
    return f"[{host}]:{port}" if ":" in str(host) else f"{host}:{port}"


def _fail(message: object) -> NoReturn:
    raise ValueError(str(message))


def _from_json(text: object) -> Any:
    try:
        return json.loads(str(text))
    except json.JSONDecodeError as error:
        raise ValueError(f"the value is not JSON: {error}") from None


def _one_of(value: object, *choices: object) -> object:
    for choice in choices:
        if str(value).lower() == str(choice).lower():
            return choice
    raise ValueError(f"{value!r} is not one of {', '.join(map(str, choices))}")


def _quote(value: object) -> str:
    return shlex.quote(str(value))


def _word(value: object) -> str:
    text = str(value).strip()
    if not _WORD.fullmatch(text):
        raise ValueError(f"{text[:80]!r} is not a single word")
    return text
