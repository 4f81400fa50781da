"""Re-exports ``StopWait`` for the stop hook of the previous release's Helm chart.

That chart can run with this release's image. If the import fails, its hook silently uses a weaker
check. Other code must use ``coord.health.stopping``.
"""

from __future__ import annotations

from coord.health.stopping import StopWait

__all__ = ["StopWait"]
