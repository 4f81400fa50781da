"""Local copies of znodes, kept current by watches, and live configuration built on them."""

from __future__ import annotations

from coord_client.caches.cache import Cache, ChildrenCache, NodeCache, TreeCache, Updates
from coord_client.caches.config import ConfigValues, DecodeError, LiveConfig
from coord_client.caches.contents import CacheChange, CachedNode, CacheUpdate, Snapshot

__all__ = [
    "Cache",
    "CacheChange",
    "CacheUpdate",
    "CachedNode",
    "ChildrenCache",
    "ConfigValues",
    "DecodeError",
    "LiveConfig",
    "NodeCache",
    "Snapshot",
    "TreeCache",
    "Updates",
]
