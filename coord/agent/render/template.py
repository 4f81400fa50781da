"""Compile and render templates in Jinja's sandbox. Every error names its line."""

from __future__ import annotations

import json
import os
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

from coord.model.errors import BadArgumentsError, ConfigError, CoordError
from coord_client.files import read_text

SHIPPED: Final = ("haproxy", "nginx", "keepalived", "prometheus")
READERS: Final = ("instances", "services", "get", "children", "resolve")
"""The methods that templates call on the argument of ``Template.render``."""

_OWN_FAULTS: Final = (BadArgumentsError, ConfigError)
_CODE_NAME: Final = "<template>"
_WORD: Final = re.compile(r"\w[\w.:@/+=-]*", re.ASCII)


def read_template(name: str) -> str:
    """The text of a shipped template, or of the file ``name``. Raises ConfigError."""
    if name in SHIPPED:
        return (resources.files("coord.agent") / "templates" / f"{name}.j2").read_text("utf-8")
    if not os.path.lexists(name):
        raise ConfigError(
            f"the template {name} is neither a file nor a shipped template ({', '.join(SHIPPED)})"
        )
    return read_text(Path(name))


class Template:
    """A compiled template with its variables. The constructor raises ConfigError."""

    def __init__(self, name: str, text: str, variables: Mapping[str, str]) -> None:
        self._name = name
        self._variables = variables
        if not text.strip():  # A truncated template would empty the destination.
            raise self._error(None, "the file is empty")
        environment = _environment()
        try:
            tree = environment.parse(text)
            self._compiled = environment.from_string(text)
            names = jinja2.meta.find_undeclared_variables(tree)
        except jinja2.TemplateSyntaxError as error:
            raise self._error(error.lineno, error.message) from None
        except (RecursionError, SyntaxError):
            raise self._error(None, "blocks or expressions are nested too deeply") from None
        self._used = names - set(READERS)
        self.lists_services = "services" in names
        for node in tree.find_all((nodes.Include, nodes.Import, nodes.FromImport, nodes.Extends)):
            raise self._error(node.lineno, "a template cannot include other files")
        for unused in sorted(variables.keys() - self._used):
            raise ConfigError(f"--var {unused}: the template {name} has no such variable")
        missing = self._used - variables.keys() - _assigned(tree)
        for call in tree.find_all(nodes.Call):
            if isinstance(call.node, nodes.Name) and call.node.name in missing:
                known = ", ".join(READERS)
                message = (
                    f"unknown function {call.node.name!r}; coord's are {known}, endpoint, fail"
                )
                raise self._error(call.lineno, message)
        for read in _always_read(tree):
            if read.name in missing:
                raise self._error(read.lineno, f"{read.name!r} is undefined{_hint(read.name)}")

    def render(self, readers: object) -> bytes:
        """Raises ConfigError for a fault in the template, and the readers' other CoordErrors."""
        functions = {name: getattr(readers, name) for name in READERS}
        try:
            return self._compiled.render({**self._variables, **functions}).encode()
        except Exception as error:
            if isinstance(error, CoordError) and not isinstance(error, _OWN_FAULTS):
                raise
            frames = traceback.extract_tb(error.__traceback__)
            lines = [frame.lineno for frame in frames if frame.filename == _CODE_NAME]
            message = str(error) or type(error).__name__
            missing = re.fullmatch(r"'(\w+)' is undefined", message)
            if missing and missing[1] in self._used:
                message += _hint(missing[1])
            raise self._error(lines[-1] if lines else None, message) from None

    def _error(self, line: int | None, message: str | None) -> ConfigError:
        return ConfigError(f"template {self._name}{f', line {line}' if line else ''}: {message}")


def _hint(name: str) -> str:
    return f"; if it is a variable, set it with --var {name}=VALUE"


def _assigned(tree: nodes.Template) -> set[str]:
    """Jinja counts a name that is assigned only in a branch as undeclared."""
    names = {node.name for node in tree.find_all(nodes.Name) if node.ctx != "load"}
    return names | {macro.name for macro in tree.find_all(nodes.Macro)}


def _always_read(node: nodes.Node) -> Iterator[nodes.Name]:
    """Names that every rendering outputs, iterates over or passes to a reader."""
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


def _environment() -> SandboxedEnvironment:
    environment = SandboxedEnvironment(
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
    """Return the choice that ``value`` spells, ignoring case."""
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
