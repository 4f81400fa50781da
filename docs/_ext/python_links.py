"""A Sphinx extension that adds links to the Python reference.

Docstrings name errors without markup, and those of the blocking client are complete, so that both
read well in ``help()``. On the site, errors become links, and a link replaces repeated text.
"""

from __future__ import annotations

import inspect
import re
from typing import TYPE_CHECKING, Any

import coord_client
from coord_client import errors

if TYPE_CHECKING:
    from sphinx.application import Sphinx

_ERRORS = {
    name: f"{module.__name__}.{name}"
    for module in (coord_client, errors)
    for name in dir(module)
    if name.endswith("Error")
}
_RENAMED = {"Election": "LeaderElection", "Stream": "WatchStream"}
# The first two alternatives consume code and existing links, which must stay as they are.
_NAME = re.compile(r"``.*?``|`.*?`|\b[A-Z]\w+(?:\.[a-z_]+)?", re.DOTALL)
# These parts are for git hosts. On the site they would repeat the docstrings.
_GENERATED = re.compile(r"<!-- generated: .*?<!-- end -->", re.DOTALL)


def _find(name: str) -> tuple[str, object] | None:
    """The object that a name such as ``Lock.acquire`` means, and the name of its entry."""
    first, _, member = name.partition(".")
    if first not in coord_client.__all__:
        return None
    owner = getattr(coord_client, first)
    if not member:
        return f"coord_client.{first}", owner
    if not hasattr(owner, member):
        return None
    definer = next(base.__name__ for base in owner.__mro__ if member in vars(base))
    shown = definer if definer in coord_client.__all__ else first
    return f"coord_client.{shown}.{member}", getattr(owner, member)


def asyncio_version(name: str) -> tuple[str, object] | None:
    """The full name and the object of the counterpart of an entry of the blocking client."""
    if not name.startswith("coord_client.sync."):
        return None
    first, _, member = name.removeprefix("coord_client.sync.").removeprefix("Sync").partition(".")
    found = _find(f"{_RENAMED.get(first, first)}.{member}")
    if found is None and first == "Client":  # For example, work_queue() makes a WorkQueue.
        recipe = member.title().replace("_", "")
        return _find(_RENAMED.get(recipe, recipe))
    return found


def _link(match: re.Match[str]) -> str:
    name = match[0]
    if name in _ERRORS:
        return f":exc:`~{_ERRORS[name]}`"
    # A single word, such as "Hold", may be a verb.
    if re.search(r"[a-z][A-Z.]", name) and (found := _find(name)):
        return f":obj:`{name} <{found[0]}>`"
    return name


def _link_docstring(_app: Sphinx, _kind: str, name: str, *arguments: Any) -> None:
    lines = arguments[-1]
    text = "\n".join(lines).strip()
    if not text:
        return
    if found := asyncio_version(name):
        target, counterpart = found
        known = " ".join((inspect.getdoc(counterpart) or "").split())
        summary, *rest = text.split("\n\n")
        own = [part for part in rest if " ".join(part.split()) not in known]
        link = f":obj:`{target.removeprefix('coord_client.')} <{target}>`"
        text = "\n\n".join([summary, *own, f"For details, see the asyncio version, {link}."])
    lines[:] = [*_NAME.sub(_link, text).splitlines(), ""]


def _hide_reprs(*arguments: Any) -> tuple[str, str] | None:
    """Sphinx cannot parse or link a signature that has a default such as ``<object object>``."""
    signature, returns = arguments[-2:]
    return (re.sub(r"<[^<>]+>", "...", signature), returns) if signature else None


def _link_page(_app: Sphinx, page: str, source: list[str]) -> None:
    if page.startswith("reference/python/"):
        source[0] = _GENERATED.sub("", source[0])
    if page.startswith("reference/python"):
        for name, target in _ERRORS.items():
            source[0] = re.sub(rf"(?<=\s)`{name}`", f"{{py:exc}}`~{target}`", source[0])


def setup(app: Sphinx) -> dict[str, bool]:
    """Register the extension."""
    app.connect("autodoc-process-docstring", _link_docstring)
    app.connect("autodoc-process-signature", _hide_reprs)
    app.connect("source-read", _link_page)
    return {"parallel_read_safe": True}
