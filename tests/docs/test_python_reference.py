"""The Python reference has every public name, and explains each parameter, field and member."""

from __future__ import annotations

import dataclasses
import inspect
import pkgutil
import re
import runpy
from pathlib import Path

import coord_client
from coord import testing
from coord_client import caches, discovery, errors, recipes, sync

DOCS = Path(__file__).parents[2] / "docs"
TEXT = "".join(it.read_text(encoding="utf-8") for it in sorted(DOCS.glob("reference/python/*.md")))
GENERATED = re.findall(r"^\.\. auto\w+:: ([\w.]+)(\(\))?\n((?: .*\n)*)", TEXT, re.MULTILINE)
WRITTEN = re.findall(r"^\.\. py:\w+:: (\w+).*\n   :module: (\S+)", TEXT, re.MULTILINE)
CONVENTIONS = {"self", "path", "timeout_s"}  # python.md explains the last two once.


def signatures():
    """Each function, constructor and method whose parameters the reference shows, by name."""
    for name, hides_constructor, options in GENERATED:
        found = pkgutil.resolve_name(name)
        if callable(found) and not hides_constructor and not fields(found):
            yield name, found
        if inspect.isclass(found) and ":members:" in options:
            excluded = re.findall(r"\w+", options.partition(":exclude-members:")[2])
            for member, method in inspect.getmembers(found, inspect.isfunction):
                is_shown = member in vars(found) or ":inherited-members:" in options
                is_private = member.startswith("_") or ":meta private:" in (method.__doc__ or "")
                if is_shown and not is_private and member not in excluded:
                    yield f"{name}.{member}", method


def fields(kind):
    """The fields of a dataclass or named tuple, or the members of an enum."""
    if dataclasses.is_dataclass(kind):
        return [field.name for field in dataclasses.fields(kind)]
    return list(getattr(kind, "_fields", getattr(kind, "__members__", ())))


def test_every_public_name_has_one_entry():
    """A new export needs a line on one of the pages."""
    entries = [pkgutil.resolve_name(name) for name, _, _ in GENERATED]
    entries += [pkgutil.resolve_name(f"{module}:{name}") for name, module in WRITTEN]
    public = {name: it for name, it in vars(errors).items() if name.endswith("Error")}
    for module in (coord_client, caches, discovery, recipes, sync, testing):
        public |= {f"{module.__name__}.{name}": getattr(module, name) for name in module.__all__}
    del public["coord_client.errors"]
    assert not [name for name, it in public.items() if entries.count(it) != 1]


def test_every_parameter_is_explained():
    """The blocking client may leave that to the asyncio version to which it links."""
    asyncio_version = runpy.run_path(str(DOCS / "_ext/python_links.py"))["asyncio_version"]
    shown, wrong = dict(signatures()), []
    assert "coord_client.sync.SyncClient.create" in shown
    for name, function in shown.items():
        text = inspect.getdoc(function)
        parameters = set(inspect.signature(function).parameters)
        stale = set(re.findall(r":param (\w+):", text)) - parameters
        if linked := asyncio_version(name):
            text += inspect.getdoc(linked[1])
        missing = parameters - CONVENTIONS - set(re.findall(r"(?::param |``)(\w+)", text))
        wrong += [f"{name}({parameter})" for parameter in stale | missing]
    assert not wrong


def test_every_field_and_enum_member_is_explained():
    """Without a docstring, Sphinx omits it or prints "Alias for field number"."""
    explained = {}
    for name, _, _ in GENERATED:
        kind = pkgutil.resolve_name(name)
        if names := fields(kind):
            source = inspect.getsource(kind)
            found = re.findall(r'^    (\w+)(?::| =).*\n    """\S', source, re.MULTILINE)
            explained |= {f"{name}.{field}": field in found for field in names}
    assert {"coord_client.Stat.pzxid", "coord_client.CreateMode.CONTAINER"} <= explained.keys()
    assert not [name for name, is_explained in explained.items() if not is_explained]
