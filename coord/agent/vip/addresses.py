"""Add virtual IP addresses to this host, and renew them while it is the leader.

The lease is the time for which the leadership is certain. An address gets a lifetime
within the lease, so the kernel removes it even if this process is killed or frozen. With a short
session timeout, the kernel could be too late, so a watchdog process removes the addresses. With
on_outage = "keep", the addresses can outlast the session.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
from pathlib import Path
from typing import TYPE_CHECKING, Final

from coord.agent.failover.election import Resource, ResourceError
from coord.agent.jobs.guardian import now
from coord.agent.vip.neighbours import Neighbours
from coord.agent.vip.remover import Remover
from coord.agent.vip.settings import EXPIRY_DELAY_S, LIFETIME_MAX_S, Binding, VipSettings
from coord.model.errors import ConfigError

if TYPE_CHECKING:
    from coord.agent.failover.commands import Commands
    from coord.agent.tasks import Report
    from coord.agent.vip.netlink import Devices, State
    from coord_client.recipes import Hold

_TICK_S: Final = 0.5
_CONFLICT_REPEAT_S: Final = 60.0
_LOST: Final = "the leadership was lost or is about to expire"


def _explain(error: OSError) -> str:
    if isinstance(error, PermissionError):
        return (
            "no permission to change addresses: run as root or with CAP_NET_ADMIN and CAP_NET_RAW"
        )
    if error.errno == errno.ENODEV and error.filename:
        return f"there is no network device {error.filename}; 'ip link' lists the devices"
    return f"cannot use {error.filename or 'the network'}: {error.strerror}"


def _is_foreign(state: State) -> bool:
    return state.lifetime_s is not None and state.lifetime_s > LIFETIME_MAX_S


def _not_ours(binding: Binding) -> str:
    return f"{binding.address.ip} is on {binding.device}, but this process did not add it"


def _fields(binding: Binding) -> dict[str, str]:
    return {"address": str(binding.address), "device": binding.device}


class Addresses(Resource):
    """Addresses that move together. Call :meth:`verify` first."""

    ends_with_process = True

    def __init__(
        self, settings: VipSettings, devices: Devices, commands: Commands, report: Report
    ) -> None:
        self.key = str(settings.bindings[0].address.ip)
        self.margin_s = max(0.0, settings.margin_s - settings.grace_s)
        self.held: dict[Binding, State] = {}
        self._devices = devices
        self._commands = commands
        self._report = report
        self._neighbours = Neighbours(self.held, self._on_rival, report)
        self._remover = Remover()
        self._wake = asyncio.Event()
        self._reconfigured: set[Binding] = set()
        self._successor = ""
        self._conflict: tuple[str, float] | None = None
        self._conflict_due = 0.0
        self._has_gained = False
        self._gone_by = 0.0
        """When the last renewed address expires at the latest, unless renewed or reconfigured."""
        self._lease_end = 0.0
        self._use(settings.bindings)
        self.update(settings)

    async def verify(self) -> None:
        """Check devices and permissions now, rather than at a failover. Raises ConfigError."""
        try:
            states = await self._devices.states(self.bindings)
            await self._devices.check_permission(states[self.bindings[0]])
            self._neighbours.prepare(self.bindings)
        except OSError as error:
            raise ConfigError(_explain(error)) from None
        for (address, device), state in states.items():
            if _is_foreign(state):
                raise ConfigError(
                    f"{address.ip} is already configured on {device} by another program or the"
                    " network configuration; coord can hold it only after that has given it up"
                )

    def update(self, settings: VipSettings) -> None:
        self._settings = settings
        self._commands.settings = settings.commands
        self.outlasts_outage = settings.keeps
        self.outlasts_hold = settings.keeps or settings.is_quick
        self.obstacle = ""
        """Why the addresses that the last reload asked for cannot be used yet."""
        self._wake.set()

    def _use(self, bindings: tuple[Binding, ...]) -> None:
        self.bindings = bindings
        """The addresses in force. After a reload, they stay until the new addresses are usable."""
        addresses = " ".join(str(each.address) for each in bindings)
        self._commands.variables = {"COORD_ADDRESSES": addresses}

    def close(self) -> None:
        self._neighbours.close()

    async def problem(self) -> str | None:
        """Switch to a reload's addresses if they are usable. Return why the addresses in force
        cannot be used, or None."""
        if (wanted := self._settings.bindings) != self.bindings:
            if (obstacle := await self._problem_with(wanted)) is None:
                self._use(wanted)
                self._wake.set()
            elif obstacle != self.obstacle:
                text = f"staying with the previous addresses: {obstacle}"
                self._report.warning("addresses_postponed", text)
            self.obstacle = obstacle or ""
        return await self._problem_with(self.bindings)

    async def _problem_with(self, bindings: tuple[Binding, ...]) -> str | None:
        def is_held(binding: Binding) -> bool:
            key = binding.address.ip, binding.device
            return binding in self.held or any((a.ip, d) == key for a, d in self.held)

        try:
            for device in dict.fromkeys(each.device for each in bindings):
                if not self._devices.is_up(device):
                    return f"{device} is down or has no carrier"
            self._neighbours.prepare(bindings)
            states = await self._devices.states([each for each in bindings if not is_held(each)])
        except OSError as error:
            return _explain(error)
        for binding, state in states.items():
            # Check is_held again: this process may have added the address meanwhile.
            if state.lifetime_s is not None and not is_held(binding):
                return _not_ours(binding)
        return None

    async def serve(self, hold: Hold) -> None:
        """Add, renew and announce the addresses until cancelled. Raises ResourceError."""
        self._hold, self._successor, self._lease_end = hold, "", 0.0
        renewed_to = 0.0
        try:
            while not self._successor:
                self._wake.clear()
                settings = self._settings
                if self._is_in_doubt and not settings.keeps:
                    raise ResourceError(_LOST)
                self._neighbours.listen(enabled=settings.keeps)
                # Skip a renewal that would barely change the expiry time, because renewals wake the
                # programs that watch addresses.
                horizon = self._horizon()
                if abs(horizon - renewed_to) >= _TICK_S or self.held.keys() != set(self.bindings):
                    await self._reconcile()
                    renewed_to = horizon
                due_in_s = self._neighbours.announce_if_due(settings.announce_interval_s)
                if not self._has_gained and self.held:
                    self._has_gained = True
                    self._commands.gain(self._hold)
                await self._pause(due_in_s)
        except OSError as error:
            raise ResourceError(_explain(error)) from None
        raise ResourceError(f"another host has taken over: {self._successor}")

    async def _pause(self, limit_s: float) -> None:
        settings, is_guarded = self._settings, self._settings.needs_watchdog
        deadline = now() + self._lease_s - settings.margin_s / 2
        await self._remover.guard(tuple(self.held) if is_guarded else (), deadline)
        limit_s = min(limit_s, _TICK_S / 2 if settings.is_quick else _TICK_S)
        if is_guarded:
            limit_s = min(limit_s, self._lease_s - settings.margin_s)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(limit_s):
                await self._wake.wait()

    def resume(self, hold: Hold, *, was_replaced: bool) -> None:
        """Announce the addresses again, because another host may have held them meanwhile."""
        self._hold = hold
        self._commands.resume(hold, was_replaced=was_replaced)
        self._neighbours.begin()
        self._wake.set()

    @property
    def _lease_s(self) -> float:
        # Read the clock before remaining_s, or a freeze between the reads would extend the lease.
        at, remaining_s, grace_s = now(), self._hold.remaining_s, self._settings.grace_s
        if remaining_s or not grace_s:
            self._lease_end = at + remaining_s + grace_s
        return self._lease_end - now()

    @property
    def _is_in_doubt(self) -> bool:
        return self._lease_s <= self._settings.margin_s

    def _horizon(self) -> float:
        """A time by which the kernel would remove an address that is renewed now."""
        lease_s = self._lease_s
        certain_s = min(lease_s, LIFETIME_MAX_S + EXPIRY_DELAY_S)
        return now() + max(certain_s, self._settings.lifetime_s(lease_s) + EXPIRY_DELAY_S)

    @property
    def conflict(self) -> str:
        if self._conflict is None:
            return ""
        claim, heard_at = self._conflict
        return f"address conflict {now() - heard_at:.0f} s ago: {claim}"

    def _on_rival(self, claim: str) -> None:
        if self._is_in_doubt:
            self._successor = claim
        else:
            self._neighbours.answer()
            self._conflict = claim, now()
            if now() >= self._conflict_due:
                self._conflict_due = now() + _CONFLICT_REPEAT_S
                self._report.warning("address_conflict", f"{claim}, but this host is the leader")
        self._wake.set()

    async def _reconcile(self) -> None:
        bindings, expires_at = self.bindings, self._gone_by - EXPIRY_DELAY_S
        for binding in [each for each in self.held if each not in bindings]:
            await self._remove(binding)
        for binding, state in (await self._devices.states(bindings)).items():
            is_new = binding not in self.held
            if is_new and state.lifetime_s is not None:
                raise ResourceError(_not_ours(binding))
            if _is_foreign(state):
                # Another program has reconfigured the address, so it will stay on this host. Remain
                # the leader, or a successor would add a duplicate.
                self._note_reconfigured(binding)
                continue
            self._reconfigured.discard(binding)
            if state.lifetime_s is None:
                # While the leadership is in doubt, add no new address, and restore only one that
                # someone deleted. If it expired instead, another host may have taken over while
                # this process was frozen.
                if self._is_in_doubt and is_new and self.held:
                    continue
                if self._is_in_doubt and (is_new or now() >= expires_at):
                    raise ResourceError(f"{binding} is gone, and the leadership is in doubt")
                self._protect_secondaries(binding)
                self._neighbours.begin()
            self.held[binding] = state
            await self._renew(binding, state)
            if is_new:
                text = f"added {binding.address} to {binding.device}"
                self._report("address_added", text, **_fields(binding))
            elif state.lifetime_s is None:
                text = f"{binding} had disappeared; added it again"
                self._report.warning("address_restored", text, **_fields(binding))

    async def _renew(self, binding: Binding, state: State) -> None:
        """Set the address's lifetime. If the call was so slow that the lifetime is now too long,
        set a shorter one."""
        while lifetime_s := self._settings.lifetime_s(self._lease_s):
            self._gone_by = now() + lifetime_s + EXPIRY_DELAY_S
            try:
                await self._devices.put(binding.address, state, lifetime_s)
            except OSError as error:
                text = f"cannot add {binding.address} to {binding.device}: {error.strerror}"
                raise ResourceError(text) from None
            if self._settings.lifetime_s(self._lease_s) >= lifetime_s:
                return
            state = state._replace(lifetime_s=lifetime_s)
        raise ResourceError(_LOST)

    def _note_reconfigured(self, binding: Binding) -> None:
        if binding not in self._reconfigured:
            self._reconfigured.add(binding)
            text = f"{binding.address.ip} was reconfigured by someone else and will not be removed"
            self._report.warning("address_reconfigured", text, **_fields(binding))

    def _protect_secondaries(self, binding: Binding) -> None:
        """Enable promote_secondaries, so that removing an IPv4 address removes no others."""
        setting = Path("/proc/sys/net/ipv4/conf", binding.device, "promote_secondaries")
        try:
            if binding.address.version == 4 and setting.read_bytes().strip() == b"0":
                setting.write_bytes(b"1")
        except OSError as error:
            self._report.warning("sysctl_failed", f"cannot set {setting} to 1: {error.strerror}")

    async def _remove(self, binding: Binding, state: State | None = None) -> None:
        address, device = binding
        try:
            state = state or (await self._devices.states([binding]))[binding]
            if not _is_foreign(state):
                if state.lifetime_s is not None:
                    await self._devices.remove(address, state)
                text = f"removed {address} from {device}"
                self._report("address_removed", text, **_fields(binding))
        except OSError as error:
            if error.errno != errno.ENODEV:  # A deleted device has no addresses left.
                text = f"cannot remove {address}, waiting for it to expire: {error.strerror}"
                self._report.warning("remove_failed", text, **_fields(binding))
                await asyncio.sleep(self._gone_by - now())
        del self.held[binding]

    async def stop(self) -> bool:
        self._neighbours.listen(enabled=False)
        self._conflict = None
        states: dict[Binding, State] = {}
        with contextlib.suppress(OSError):
            states = await self._devices.states(list(self.held))
        # Remove the newest address first. Without promote_secondaries, removing a subnet's oldest
        # IPv4 address also removes the others.
        for binding in reversed(list(self.held)):
            await self._remove(binding, states.get(binding))
        await self._remover.dismiss()
        self._has_gained = False
        self._commands.lose()
        return True
