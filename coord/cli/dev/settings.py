"""Validate and complete the settings of ``coord dev --set`` before any server starts."""

from __future__ import annotations

import os
from dataclasses import replace
from pathlib import Path

from coord import config as configuration
from coord.cli.dev.layout import Layout
from coord.cli.server.serve import flags_of_settings
from coord.config.loader import DEFAULT
from coord.model.errors import ConfigError


def with_checked_settings(layout: Layout) -> Layout:
    """Return the layout with ``local.trust_loopback`` on, unless the user has chosen a value.

    Raises ConfigError for invalid settings, or if ``--set`` names one that `coord dev` manages.
    The servers inherit the environment, so its COORD_ variables and COORD_CONFIG are checked too.
    """
    given = flags_of_settings(layout.settings)
    file = os.environ.get("COORD_CONFIG")
    is_chosen = False
    for node in layout.nodes:
        own = layout.values_of(node)
        for key in given:
            if key in own or key.startswith("node."):
                raise ConfigError(f"--set {key}: this setting is managed by coord dev")
        own |= {**layout.tls_values_of(node), "local.socket": ""}
        flags = {**{key: (value, "coord dev") for key, value in own.items()}, **given}
        config = configuration.load(flags, os.environ, Path(file) if file else None)
        is_chosen = config.origins["local.trust_loopback"] != DEFAULT
    if is_chosen:
        return layout
    return replace(layout, settings=(*layout.settings, "local.trust_loopback=true"))
