"""The settings of an election, and the interface of what its leader runs."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from coord.model import errors
from coord.model.errors import ConfigError
from coord.model.limits import SESSION_TIMEOUT_MS
from coord.model.paths import check_path

if TYPE_CHECKING:
    from coord.agent.checks import Check
    from coord_client.recipes import Hold

FENCE_TIMEOUT_S: Final = 60.0
SESSION_TIMEOUT_S: Final = SESSION_TIMEOUT_MS / 1_000
EXPIRY_GRACE_S: Final = 2.0
"""The servers' minimum grace period before a timed-out session expires (``GRACE_MS``)."""
PRIORITY: Final = 100
"""The default priority. A candidate that has it publishes no priority."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Election:
    """Where and when to campaign. Raises ConfigError."""

    path: str
    identity: str
    check: Check | None = None
    fence_cmd: str | None = None
    fence_timeout_s: float = FENCE_TIMEOUT_S
    priority: int = PRIORITY
    preempt_after_s: float | None = None
    """How long to wait before displacing a leader of lower priority. None means never."""
    session_timeout_s: float = SESSION_TIMEOUT_S

    def __post_init__(self) -> None:
        try:
            check_path(self.path)
        except errors.BadArgumentsError as error:
            raise ConfigError(f"invalid --path: {error}") from None
        if not self.identity or not self.identity.isprintable():
            raise ConfigError("--identity must be printable text and not empty")
        check_shell_command("--fence-cmd", self.fence_cmd)
        if not self.fence_timeout_s > 0:
            raise ConfigError("--fence-timeout must be greater than zero")

    @property
    def claim(self) -> str:
        """A key by which the agent finds tasks that use the same election path."""
        return f"path {self.path}"

    def can_become(self, other: Election) -> bool:
        """Whether a candidate can switch to ``other`` without resigning or leaving the queue."""
        fixed = ("path", "identity", "session_timeout_s")
        return all(getattr(self, name) == getattr(other, name) for name in fixed)


def check_shell_command(option: str, command: str | None) -> None:
    if command is not None and (not command.strip() or "\0" in command):
        raise ConfigError(f"{option} must be a shell command")


class ResourceError(Exception):
    """The resource cannot run here now. A leader resigns and campaigns again later."""


class Resource:
    """Base class for what the leader runs."""

    key = ""
    """Identifies the resource on its machine. It may be empty."""
    margin_s = 0.0
    """A safety margin. The leadership is in doubt once the session could expire within this
    time."""
    ends_with_session = True
    """Whether a silent leader may be replaced without fencing once its session has ended."""
    ends_with_process = False
    """Whether a restarted agent may assume that its old resource ended, even if ``key`` changed."""
    outlasts_hold = False
    """Whether the resource may keep running while the leadership is in doubt."""
    outlasts_outage = False
    """Whether the resource keeps running without the leadership, until there is a successor."""

    async def problem(self) -> str | None:
        """Return why this host cannot run the resource now, or None. This is polled."""
        return None

    async def clear(self) -> bool:
        """Stop a leftover instance on this host, if supported. Return False if the stop failed."""
        return True

    async def serve(self, hold: Hold) -> None:
        """Start the resource and watch it until cancelled. Raises ResourceError or ConfigError."""
        raise NotImplementedError

    def resume(self, hold: Hold, *, was_replaced: bool) -> None:
        """Continue :meth:`serve` under ``hold``, once the leadership is confirmed or regained.

        ``was_replaced`` means that another host may have led in between.
        """
        raise NotImplementedError

    async def stop(self) -> bool:
        """Undo :meth:`serve`, however far it got. Return whether the resource counts as stopped."""
        return True
