"""The path from which the Helm chart's stop hook imports ``coord.health.stopping.StopWait``.

A chart can run with the image of another release, and its hook silently uses a weaker rule if the
import fails. This path must therefore stay. Nothing else may use it.
"""

from __future__ import annotations

from coord.health.stopping import StopWait

__all__ = ["StopWait"]
