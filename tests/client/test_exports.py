"""Programs can import every type that they need for their annotations."""

from __future__ import annotations

import inspect
import re
import typing

import pytest

import coord_client
from coord.model import requests as rq
from coord_client import errors, sync

PLUMBING = re.compile(
    r"Client\.(change_feed|submit)|Operations\.(committed|request)"
    r"|(Admin|Cancellable|Client|ConfigValues|Job|Pick|Snapshot|Sync\w+|Transaction|Updates|View"
    r"|WatchStream|_SharedLock)\.__init__"
)
"""Members that only the library calls, and that stay public because they were released."""
BUILT_BY_METHODS = {rq.Check, rq.Compare, rq.Create, rq.Delete, rq.Set, rq.SetAcl}
"""``Operations.add`` takes these, but programs call ``check``, ``create`` and so on instead."""


def _classes_in(hint):
    if isinstance(hint, list):  # The arguments of a Callable.
        parts = hint
    else:
        parts = typing.get_args(hint)
        kind = typing.get_origin(hint) or hint
        if inspect.isclass(kind) and kind.__module__.startswith("coord"):
            yield kind
    for part in parts:
        yield from _classes_in(part)


def _annotated(value):
    """The function itself, or a class with its public methods and properties."""
    yield value
    for base in getattr(value, "__mro__", ()):
        if base.__module__.startswith("coord"):
            for name, member in vars(base).items():
                is_public = not name.startswith("_") or name.endswith("__")
                is_public &= name != "__new__"  # In a NamedTuple, it only repeats the fields.
                function = getattr(member, "fget", None) or getattr(member, "__func__", member)
                if is_public and inspect.isfunction(function):
                    yield function


def _public_hints(value):
    return [hint for name, hint in typing.get_type_hints(value).items() if name[0] != "_"]


@pytest.mark.parametrize("module", [coord_client, sync], ids=lambda module: module.__name__)
def test_types_in_signatures_are_exported(module):
    exported = [getattr(each, name) for each in (coord_client, module) for name in each.__all__]
    missing = set()
    for name in module.__all__:
        value = getattr(module, name)
        for each in _annotated(value) if callable(value) else ():
            if PLUMBING.fullmatch(each.__qualname__) or ":meta private:" in (each.__doc__ or ""):
                continue
            for hint in _public_hints(each):
                missing |= {
                    f"{kind.__module__}.{kind.__name__} in {each.__qualname__}"
                    for kind in _classes_in(hint)
                    if kind not in (*exported, *vars(errors).values(), *BUILT_BY_METHODS)
                }
    assert not missing, "\n".join(sorted(missing))


def test_types_of_attributes_are_exported():
    """These attributes have no annotations, so the test of signatures does not cover them."""
    client = coord_client.connect("localhost")
    assert isinstance(client.admin, coord_client.Admin)
    assert isinstance(coord_client.ReadWriteLock(client, "/a").read, coord_client.BaseLock)


def test_blocking_and_async_clients_have_the_same_signatures():
    """The blocking client's signatures are written by hand, so they could drift apart."""

    def parameters(method):
        return [
            (it.name, it.kind, it.default) for it in inspect.signature(method).parameters.values()
        ]

    shared = [
        name
        for name, member in vars(sync.SyncClient).items()
        if inspect.isfunction(member) and name[0] != "_" and hasattr(coord_client.Client, name)
    ]
    assert {"create", "get", "watch"} <= set(shared)
    for name in shared:
        expected = parameters(getattr(coord_client.Client, name))
        assert parameters(getattr(sync.SyncClient, name)) == expected, name
