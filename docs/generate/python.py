"""What a git host shows of the Python reference. The site shows the docstrings in its place."""

from __future__ import annotations

import ast
import inspect
import itertools
import pkgutil
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from docs.generate.markdown import inline, table

_REPOSITORY: Final = Path(__file__).parents[2]
_ENTRY: Final = re.compile(r"^\.\. auto(class|exception|function|data):: ([\w.]+)", re.MULTILINE)
_PARAMETER: Final = re.compile(r"^:param (\w+): (.*(?:\n .*)*)", re.MULTILINE)


def sources(page: str) -> Iterator[str]:
    """Link to the files that have the docstrings of a page's entries."""
    modules = [
        name.rpartition(".")[0] if kind == "data" else pkgutil.resolve_name(name).__module__
        for kind, name in _ENTRY.findall(page)
    ]
    links = [f"[`{it}`](../../../{_file(it)})" for it in dict.fromkeys(modules)]
    yield (
        f"The docstrings in {', '.join(links)} describe the names below."
        " `make docs` builds a site that shows them on this page."
    )


def parameters(name: str) -> Iterator[str]:
    """A function's summary and parameters."""
    function = pkgutil.resolve_name(name)
    docstring = inspect.getdoc(function) or ""
    texts = dict(_PARAMETER.findall(docstring))
    rows = [
        (f"`{key}`", "" if it.default is it.empty else f"`{it.default!r}`", _prose(texts[key]))
        for key, it in inspect.signature(function).parameters.items()
    ]
    yield f"`{name}`: " + _prose(docstring.partition("\n\n")[0])
    yield table(("argument", "default", "description"), rows)


def members(name: str) -> Iterator[str]:
    """An enum's members. Their docstrings exist only in the source."""
    enum = pkgutil.resolve_name(name)
    module = ast.parse((_REPOSITORY / _file(enum.__module__)).read_text(encoding="utf-8"))
    classes = {it.name: it.body for it in module.body if isinstance(it, ast.ClassDef)}
    texts = {
        ast.unparse(member.targets[0]): ast.literal_eval(following.value)
        for member, following in itertools.pairwise(classes[enum.__name__])
        if isinstance(member, ast.Assign) and isinstance(following, ast.Expr)
    }
    rows = [(f"`{member}`", _prose(texts[member])) for member in enum.__members__]
    yield table((f"`{enum.__name__}`", "description"), rows)


def _file(module: str) -> str:
    """The path in the repository. ``__file__`` could name a compiled or an installed copy."""
    path = ("client/" if module.startswith("coord_client") else "") + module.replace(".", "/")
    return f"{path}/__init__.py" if (_REPOSITORY / path).is_dir() else f"{path}.py"


def _prose(docstring: str) -> str:
    return inline(re.sub(r":\w+:`~?", "`", docstring).replace("``", "`"))
