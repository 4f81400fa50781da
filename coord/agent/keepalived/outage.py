"""Choose what the holder of an address or role does while it cannot reach the cluster.

A host that takes over announces its addresses on the network. The old holder may keep its role only
if it would receive these announcements, which tell it to step down. The translation assumes that
a device's announcements arrive if VRRP used multicast on that device.
"""

from __future__ import annotations

from typing import Final

from coord.agent.keepalived.syntax import Statement
from coord.agent.vip.settings import Binding

_RELEASE: Final = (
    "so a holder that loses the cluster may never learn of its successor; to prevent two primaries,"
    ' the table has on_outage = "release", which leaves no primary while the cluster is down; set'
    ' "keep" on all hosts if two primaries do no harm'
)
_HEARD: Final = ", or if the hosts do hear each other's announcements"


def on_outage(instances: list[Statement], bindings: list[Binding], without_arp: set[str]) -> str:
    """Return "keep" if announcements would arrive on any VRRP instance's device, else "release".
    One instance is enough, because a sync group steps down together."""
    devices = {each.device for each in bindings}
    obstacles = [found for each in instances if (found := _obstacle(each, devices, without_arp))]
    if len(obstacles) < len(instances):
        for line, _ in obstacles:
            if not line.is_used:
                line.omit("the group hears a successor on another device", is_risk=False)
        return "keep"
    for line, reason in obstacles:
        report = line.remark if line.is_used else line.omit
        report(f"{reason}, {_RELEASE}{_HEARD if devices - without_arp else ''}")
    return "release"


def _obstacle(
    instance: Statement, devices: set[str], without_arp: set[str]
) -> tuple[Statement, str] | None:
    if unicast := instance.find("unicast_peer", "vrrp_unicast_peer"):
        return unicast[0], "networks that need unicast usually drop announcements of an address"
    if not devices:
        return instance, "it has no address to announce"
    device = instance.text("interface")
    if device not in devices:
        return instance, "no address is on the interface on which the hosts hear each other"
    if device in without_arp:
        return instance, f"{device} has no Ethernet ARP to announce an address with"
    return None
