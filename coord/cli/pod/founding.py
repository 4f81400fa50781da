"""Decides whether pods with empty volumes may create a cluster, and from what. No I/O."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple

from coord.cli.pod.plan import Blocked
from coord.health.stopping import Probe
from coord.model.text import servers_listed
from coord.node.peers.bootstrap import JOIN_ONLY


@dataclass(frozen=True, slots=True)
class Declared:
    """The chart's ``bootstrap`` values."""

    replaces: str = ""
    """The id of a lost cluster that may be replaced. The new cluster gets another id, so a leftover
    value cannot replace it too."""
    backup: str = ""
    zookeeper: str = ""
    args: tuple[str, ...] = ()
    exists: bool = False
    """Whether the operator declares that a cluster exists. Unlike the state ConfigMap, the
    operator's values file survives the namespace's deletion."""

    @classmethod
    def of(cls, values: Mapping[str, Any]) -> Declared:
        return cls(
            values.get("replaces", ""),
            values.get("backup", {}).get("file", ""),
            values.get("zookeeper", ""),
            tuple(values.get("args", ())),
            bool(values.get("exists")),
        )


class Found(NamedTuple):
    """The decision to bootstrap an empty cluster. The servers themselves check that all of them are
    empty."""

    size: int


def decide(
    server: int, replicas: int, recorded: str, declared: Declared, probes: Mapping[int, Probe]
) -> Found | Declared | Blocked:
    """Decide what an empty server does. ``recorded`` is the cluster id in the state ConfigMap, or
    "". Returning ``declared`` tells the server to load the backup or the ZooKeeper data.

    Only server 1 loads data. The others replicate from server 1, so all start from the same data.
    """
    if server > replicas:
        return Blocked("this pod is beyond the StatefulSet's replicas")
    if recorded and recorded != declared.replaces:
        return Blocked(
            f"this volume is empty, but cluster {recorded} has run here: waiting for its servers."
            f" If all its volumes are lost, set the chart's value bootstrap.replaces={recorded},"
            " with bootstrap.backup to restore a backup, or without a source to start with no data"
        )
    # With no recorded id, ignore ``replaces``: it may be left over from an earlier recovery.
    if declared.exists and not recorded:
        return Blocked(
            "this volume is empty, but the chart's value bootstrap.exists says that the cluster"
            " exists: waiting for its servers. If this is its first installation, or all its"
            " volumes are lost, set bootstrap.exists=false until the pods are ready, with"
            " bootstrap.backup to restore a backup, or without a source to start with no data"
        )
    if not (declared.backup or declared.zookeeper):
        return Found(replicas)
    if server != 1:
        return Blocked("waiting for server 1 to load the data")
    others = range(2, replicas + 1)
    if unsure := [it for it in others if probes.get(it, Probe()).problem != JOIN_ONLY.reason]:
        return Blocked(f"waiting for {servers_listed(unsure)} to report an empty volume")
    return declared
