"""Prints the Python API, the limits and the command lines of the importable coord as JSON.

Runs as a script against any release, so it imports nothing from the tests. With the path of a
pinned ``surface.json.gz`` it describes the Python names listed there, wherever they are defined
now. Without one it finds the public names itself.
"""

from __future__ import annotations

import argparse
import contextlib
import enum
import gzip
import importlib
import inspect
import json
import pkgutil
import re
import runpy
import sys
from pathlib import Path
from unittest import mock

import click

REQUIRED = "(required)"
AT_LEAST = "(at least)"
MODULES = (
    "coord_client",
    "coord_client.caches",
    "coord_client.discovery",
    "coord_client.errors",
    "coord_client.recipes",
    "coord_client.sync",
    "coord.model.acl",
    "coord.testing",
)
"""The modules whose names the reference shows."""
LIMITS = {
    "account_changes": "GRANTS_MAX RECORDS_MAX ROLES_PER_USER_MAX TEXT_BYTES_MAX",
    "features": "FEATURE_LEVEL",
    "instances": "META_BYTES_MAX RECORD_BYTES_MAX TAGS_MAX WEIGHT_MAX",
    "limits": """
        ACL_BYTES_MAX ACL_ENTRIES_MAX CONNECTION_OUTBOX_BYTES_MAX DATA_BYTES_MAX
        EPHEMERALS_LISTED_MAX HTTP_WATCHES_MAX MULTI_BYTES_CEILING PAGE_CHILDREN_MAX PATH_BYTES_MAX
        REQUEST_BYTES_MAX RESULTS_AFTER_END_MS SESSION_TIMEOUT_MS_CEILING TAKEOVER_MS_MAX
        TTL_MS_MAX TXN_BYTES_MAX TXN_OPERATIONS_MAX VALUE_BYTES_MAX WRITES_IN_FLIGHT_MAX
    """,
    "znode": "CHILDREN_CREATED_MAX",
}
"""The constants in ``coord.model`` behind the limits that users see and that are not the default of
a setting. Their values are promised, and their names are not."""


def _public_names():
    for name in MODULES:
        module = importlib.import_module(name)
        public = (each for each in vars(module) if not each.startswith("_"))
        yield from (f"{name}:{each}" for each in getattr(module, "__all__", public))


def _literal(value):
    """The default as text; objects whose text is an address count as one value."""
    return "object" if callable(value) or " at 0x" in repr(value) else repr(value)


def describe_function(function):
    """How a function can be called: parameters by position and by name, and their defaults."""
    found = {REQUIRED: [], "(async)": inspect.iscoroutinefunction(function)}
    for position, (name, parameter) in enumerate(inspect.signature(function).parameters.items()):
        if parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
            found[parameter.kind.name] = {}
        elif name not in ("self", "cls", "_cls"):
            found[name] = {} if parameter.kind is parameter.KEYWORD_ONLY else {"position": position}
            if parameter.kind is not parameter.POSITIONAL_ONLY:
                found[name]["keyword"] = True
            if parameter.default is parameter.empty:
                found[REQUIRED].append(name)
            else:
                found[name]["default"] = _literal(parameter.default)
    return found


def _members(kind):
    special = {"__enter__", "__aenter__", "__iter__", "__aiter__", "__next__", "__anext__"}
    if not issubclass(kind, enum.Enum):
        special |= {"__init__", "__new__"}
    for base in reversed(kind.__mro__):
        if not base.__module__.startswith("coord"):
            continue
        with contextlib.suppress(KeyError, OSError, TypeError):
            source = inspect.getsource(vars(base)["__init__"])
            yield from ((name, {}) for name in re.findall(r"self\.([a-z]\w*)(?::| =)", source))
        for name in vars(base):
            if name in special or not name.startswith("_"):
                yield name, _describe(getattr(kind, name))


def _describe(value):
    if inspect.isfunction(inspect.unwrap(value)) or inspect.ismethod(value):
        return describe_function(value)
    if isinstance(value, enum.Enum):
        return {"value": value.value}
    if isinstance(value, int | str | bytes | tuple):
        return {"value": _literal(value)}
    return {}


def _python(names):
    found = {}
    for name in names:
        try:
            value = pkgutil.resolve_name(name)
        except (ImportError, AttributeError):
            continue  # The comparison reports the name as removed.
        if not inspect.isclass(value):
            found[name] = _describe(value)
            continue
        found[name] = {}
        if issubclass(value, BaseException):
            found[name]["bases"] = {base.__name__: True for base in value.__mro__[1:-3]}
        if issubclass(value, tuple):  # Programs unpack these, so a new field is a break.
            found[name]["fields"] = value._fields
        found |= {f"{name}.{member}": facts for member, facts in _members(value)}
    return found


def _parser_of(package, kind, method):
    """Run ``python -m package`` until it parses its arguments, and return the parser."""
    with (
        mock.patch.object(kind, method, autospec=True, side_effect=SystemExit) as parse,
        mock.patch.object(sys, "argv", [package]),
        contextlib.suppress(SystemExit),
    ):
        runpy.run_module(package, run_name="__main__")
    return parse.call_args.args[0]


def _option(values, default, choices, **more):
    found = {"values": values, "choices": dict.fromkeys(map(str, choices or ()), True), **more}
    if isinstance(default, int | float | str | Path) and default not in ("", argparse.SUPPRESS):
        found["default"] = str(default) if default is not False else None
    return {key: value for key, value in found.items() if value or key == "values"}


def _click(name, command):
    found = {name: {REQUIRED: []}}
    positional = [each for each in command.params if isinstance(each, click.Argument)]
    for each in command.params:
        flags = [f"#{positional.index(each)}"] if each in positional else each.opts
        for flag in (*flags, *each.secondary_opts):
            found[f"{name} {flag}"] = _option(
                0 if getattr(each, "is_flag", False) else each.nargs,
                each.default,
                getattr(each.type, "choices", ()),
                variable=each.envvar,
                repeatable=each.multiple,
            )
        if each.required:
            found[name][REQUIRED].append(flags[0])
    if isinstance(command, click.Group):
        context = click.Context(command)
        for word in command.list_commands(context):
            found |= _click(f"{name} {word}", command.get_command(context, word))
    return found


def _argparse(name, parser):
    found = {name: {REQUIRED: []}}
    positional = [each for each in parser._actions if not each.option_strings]
    for each in parser._actions:
        if each.nargs == argparse.PARSER:
            for word, command in each.choices.items():
                found |= _argparse(f"{name} {word}", command)
            continue
        flags = each.option_strings or [f"#{positional.index(each)}"]
        values = 1 if each.nargs is None else each.nargs
        found |= {f"{name} {flag}": _option(values, each.default, each.choices) for flag in flags}
        if each.required:
            found[name][REQUIRED].append(flags[0])
    return found


def _main(pinned=None):
    names = _public_names()
    if pinned:
        recorded = json.loads(gzip.decompress(Path(pinned).read_bytes()))["python"]
        names = (name for name in recorded if "." not in name.partition(":")[2])
    python = _python(names)
    limits = {
        name: {AT_LEAST: pkgutil.resolve_name(f"coord.model.{module}:{name}")}
        for module, constants in LIMITS.items()
        for name in constants.split()
    }
    coord = _parser_of("coord", click.Command, "main")
    jepsen = _parser_of("jepsen_lite", argparse.ArgumentParser, "parse_known_args")
    commands = _click("coord", coord) | _argparse("jepsen-lite", jepsen)
    json.dump({"python": python, "limits": limits, "commands": commands}, sys.stdout)


if __name__ == "__main__":
    _main(*sys.argv[1:])
