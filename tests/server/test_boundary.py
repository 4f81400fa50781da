"""coord.server reaches the node's core only through NodeAccess.

The import contracts in .importlinter cannot see attribute chains such as ``gateway.store``.
"""

from __future__ import annotations

import ast
from pathlib import Path

import coord.server

INTERNALS = {"admin", "driver", "forwarder", "housekeeping", "liveness", "raft", "store"}


def test_no_server_module_accesses_node_internals_directly():
    """If this test fails, add a method to NodeAccess."""
    sources = list(Path(coord.server.__file__).parent.rglob("*.py"))
    assert sources
    assert not [
        f"{path.name}:{it.lineno}: {ast.unparse(it)}"
        for path in sources
        for it in ast.walk(ast.parse(path.read_text("utf-8")))
        if isinstance(it, ast.Attribute)
        and (it.attr in INTERNALS or (it.attr == "_node" and ast.unparse(it.value) != "self"))
    ]
