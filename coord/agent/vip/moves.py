"""Find the addresses that a reload moves to another election. No I/O.

Until all hosts have reloaded, the leaders of the old and the new election can both hold the
address.
"""

from __future__ import annotations

from collections.abc import Mapping

from coord.agent.tasks import Report

Elections = Mapping[tuple[str, str], str]
"""The election's path, including any chroot, for each IP address and device."""


def warn_of_moves(old: Elections, new: Elections, report: Report) -> None:
    """Report one warning for each pair of elections between which addresses move."""
    # Separate networks may use the same IP address. An address on a new device therefore counts as
    # the same address only if it has left its old device.
    left = {ip: path for (ip, device), path in old.items() if (ip, device) not in new}
    moves: dict[tuple[str, str], list[str]] = {}
    for (ip, device), path in new.items():
        if (before := old.get((ip, device), left.get(ip, path))) != path:
            moves.setdefault((before, path), []).append(ip)
    for (before, path), addresses in moves.items():
        text = (
            f"the election for {', '.join(addresses)} has changed from {before} to {path}. This is"
            f" safe if the other hosts' agents use {path} too, or stay stopped until they do. If"
            f" one is still running with {before}, two hosts can have the same address: stop that"
            " agent, or return this host to that election"
        )
        report.warning("election_changed", text, addresses=addresses, old_path=before, path=path)
