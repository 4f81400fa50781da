"""Locks, leader election and group membership, built on the client.

``lock.py`` and ``election.py`` use ``sequence.py`` (the wait queue) and ``hold.py`` (ownership).
``coord.model.recipes`` defines the znode layout. See ``docs/guide/recipes.md``.
"""

from __future__ import annotations

from coord.model.recipes import ForeignPathError
from coord_client.recipes.election import LeaderElection
from coord_client.recipes.group import Group, GroupView, Membership
from coord_client.recipes.hold import Hold
from coord_client.recipes.lock import Holder, Lock

__all__ = [
    "ForeignPathError",
    "Group",
    "GroupView",
    "Hold",
    "Holder",
    "LeaderElection",
    "Lock",
    "Membership",
]
