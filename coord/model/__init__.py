"""Types and rules shared by the server and the client.

Examples are client requests (``requests``), log entries (``commands``) and applied changes
(``events``). The package uses no I/O, clock or randomness. Only ``stopping``, a re-export for the
Helm chart, imports another part of coord.
"""

from __future__ import annotations

import importlib
import typing

if not typing.TYPE_CHECKING:

    def __getattr__(name: str) -> object:
        """Import the submodules listed below on first use. In older releases, importing the client
        also imported these submodules, and programs may rely on that."""
        if name in {
            "inherit_rules", "instances", "kerberos", "recipe_steps", "recipes", "user_input",
        }:  # fmt: skip
            return importlib.import_module(f"{__name__}.{name}")
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
