"""The kernel settings that let LVS drain a server.

A server is drained by setting its weight to 0, because removing it would cut its open connections.
By default, IPVS still sends that server its persistent clients, and some new connections that reuse
a recent client port. The ``keepalived`` template says which virtual server needs which setting.

coord changes the settings itself, because keepalived has no keywords for them. A keepalived script
could change them, but ``keepalived -t`` rejects the script under the default script security
options.
"""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import Final, NamedTuple

DIRECTORY: Final = Path("/proc/sys/net/ipv4/vs")


class Setting(NamedTuple):
    """A sysctl, which applies to all virtual servers in this network namespace."""

    name: str
    default: int
    value: int

    def __str__(self) -> str:
        return f"net.ipv4.vs.{self.name}={self.value}"

    def is_lacking(self) -> bool:
        """Whether the kernel still has its default. Raises OSError.

        Any other value is an operator's choice. For example, ``conn_reuse_mode=0`` avoids a delay
        of one second for reused ports before Linux 5.9.
        """
        # Until keepalived loads IPVS, the file is absent and unneeded. A later update checks again.
        with contextlib.suppress(FileNotFoundError):
            return int((DIRECTORY / self.name).read_bytes()) == self.default
        return False

    def apply(self) -> None:
        """Change the kernel's value. Raises OSError."""
        (DIRECTORY / self.name).write_bytes(b"%d\n" % self.value)


_SETTINGS: Final = (
    Setting("conn_reuse_mode", default=1, value=2),
    Setting("expire_nodest_conn", default=0, value=1),
    Setting("expire_quiescent_template", default=0, value=1),
)


def requested(rendered: bytes) -> list[Setting]:
    """Return the settings that a rendered file asks for."""
    return [each for each in _SETTINGS if f"# coord render sets {each}\n".encode() in rendered]
