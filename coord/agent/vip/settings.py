"""The options of ``coord vip``, and the address lifetimes that follow from them. No I/O."""

from __future__ import annotations

import ipaddress
import math
import re
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from coord.agent.failover.commands import CommandSettings
from coord.agent.failover.election import EXPIRY_GRACE_S, SESSION_TIMEOUT_S, Election
from coord.model.errors import ConfigError

Address = ipaddress.IPv4Interface | ipaddress.IPv6Interface

EXPIRY_DELAY_S: Final = 2.0
"""How late the kernel may remove an address. It may postpone a lifetime check by a second, and its
timers may fire an eighth of their duration late."""
LIFETIME_MAX_S: Final = 8
"""The longest lifetime that coord sets. An address with a longer lifetime was configured by another
program."""
_LIFETIME_MIN_S: Final = 2
"""The shortest lifetime with a short session (``is_quick``). A shorter one could run out between
two renewals on a busy host."""
_QUICK_MARGIN_S: Final = 0.6
_FENCING_FAILOVER_MIN_S: Final = 7.0
"""The shortest --failover-time accepted with --fence-cmd. The fence command is killed if the
session is about to time out, which is more likely with a short session."""
FAILOVER_S: Final = SESSION_TIMEOUT_S + EXPIRY_GRACE_S
FAILOVER_MIN_S: Final = 3.0
FAILOVER_MAX_S: Final = 60.0
KEEP_ANNOUNCE_S: Final = 5.0
"""The default announcement interval with on_outage = "keep". A holder that is cut off from the
cluster learns of its successor from these announcements."""


def lifetime_for(remaining_s: float) -> int:
    """A lifetime that makes the kernel remove an address within ``remaining_s``; 0 if none fits."""
    return max(0, math.floor(min(remaining_s - EXPIRY_DELAY_S, LIFETIME_MAX_S)))


def parse_address(text: str) -> Address:
    """Parse ADDRESS/PREFIX. Raises ConfigError."""
    try:
        address = ipaddress.ip_interface(text)
    except ValueError:
        address = None
    if address is None or "/" not in text or "%" in text:
        raise ConfigError(f"invalid address {text!r}: give ADDRESS/PREFIX, such as 192.0.2.10/24")
    ip, network = address.ip, address.network
    if ip.is_multicast or ip.is_unspecified or ip.is_loopback or not network.prefixlen:
        raise ConfigError(f"invalid address {text}: it is not a unicast address in a subnet")
    ends = {network.network_address, network.broadcast_address}
    if ip.version == 4 and network.prefixlen < 31 and ip in ends:
        raise ConfigError(f"invalid address {text}: it is the network or broadcast address")
    return address


class Binding(NamedTuple):
    address: Address
    device: str

    def __str__(self) -> str:
        return f"{self.address} on {self.device}"


def parse_binding(text: str, default_device: str) -> Binding:
    """Parse ADDRESS/PREFIX or ADDRESS/PREFIX@DEV. Raises ConfigError."""
    address, at, own_device = text.partition("@")
    for device in (default_device, own_device) if at else (default_device,):
        if not re.fullmatch(r"[!-~]{1,15}", device) or {"/", ":"} & set(device):
            raise ConfigError(f"invalid device name {device!r}: give one such as eth0")
    return Binding(parse_address(address), own_device or default_device)


@dataclass(frozen=True, slots=True, kw_only=True)
class VipSettings:
    """The settings of addresses that move between hosts together. Raises ConfigError."""

    bindings: tuple[Binding, ...]
    election: Election
    keeps: bool = False
    """Whether a disconnected holder keeps the addresses until it learns of a successor."""
    commands: CommandSettings = field(default_factory=CommandSettings)
    announce_s: float | None = None
    """The time between repeated announcements. 0 means none, and None the default."""

    def __post_init__(self) -> None:
        seen = set()
        for address, device in self.bindings:
            if (address.ip, device) in seen:
                raise ConfigError(f"address {address.ip} is given twice")
            seen.add((address.ip, device))
        if self.announce_s and self.announce_s < 1:
            raise ConfigError("--announce-interval must be at least 1s, or 0 for none")
        failover_s = self.election.session_timeout_s + EXPIRY_GRACE_S
        if self.election.fence_cmd is not None and failover_s < _FENCING_FAILOVER_MIN_S:
            least = f"{_FENCING_FAILOVER_MIN_S:g}s"
            raise ConfigError(f"--fence-cmd needs a --failover-time of at least {least}")

    def joined(self, other: VipSettings) -> VipSettings:
        """The addresses of both as one group. Raises ConfigError if anything else differs."""
        if replace(other, bindings=self.bindings) != self:
            raise ConfigError(
                f"an earlier table has the path {self.election.path}, so the addresses move"
                " together and all other settings must be equal; use one table with"
                " address = [...], or two paths"
            )
        return replace(self, bindings=self.bindings + other.bindings)

    @property
    def claims(self) -> frozenset[str]:
        addresses = (f"address {address.ip} on {device}" for address, device in self.bindings)
        return frozenset({self.election.claim, *addresses})

    @property
    def announce_interval_s(self) -> float:
        if self.announce_s is None and self.keeps:
            return KEEP_ANNOUNCE_S
        return self.announce_s or math.inf

    @property
    def is_quick(self) -> bool:
        """Whether the session timeout is below the default. The kernel might then remove an address
        only after the session has expired."""
        return self.election.session_timeout_s < SESSION_TIMEOUT_S

    @property
    def needs_watchdog(self) -> bool:
        """Whether a watchdog has to remove the addresses if the agent is killed or frozen."""
        return self.is_quick and not self.keeps

    @property
    def grace_s(self) -> float:
        """How far the lease on the addresses extends beyond the session's timeout.

        The servers wait for a grace period before they expire a timed-out session. With a short
        timeout, the lease includes that period. Otherwise a Raft election could end the lease.
        """
        return EXPIRY_GRACE_S if self.is_quick else 0.0

    @property
    def margin_s(self) -> float:
        """The remaining lease time at which the leadership starts to be in doubt."""
        return _QUICK_MARGIN_S if self.is_quick else EXPIRY_DELAY_S + 1

    def lifetime_s(self, lease_s: float) -> int:
        """The address lifetime to set when the lease has ``lease_s`` left. A result of 0 means that
        the address must be given up."""
        if lease_s <= self.margin_s:
            return LIFETIME_MAX_S if self.keeps else 0
        if self.keeps:
            # The lease runs down during an outage, but the lifetime must not shrink with it.
            lease_s = max(lease_s, self.election.session_timeout_s * 2 / 3 + self.grace_s)
        return max(lifetime_for(lease_s), _LIFETIME_MIN_S if self.is_quick else 0)
