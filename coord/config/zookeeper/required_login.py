"""Finds the clients that ZooKeeper admits but ``auth.required`` would refuse."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from coord.config.zookeeper.properties import Properties

SCHEMES_KEY: Final = "enforce.auth.schemes"
ADMIT_ALL: Final = (
    "set `required = false` under [auth] in every server's file before the cutover. Clients"
    " without a login are then admitted too, also over HTTP, and only ACLs and TLS restrict them"
)
"""Advice on how to admit clients that have no account, with the risks."""
_CLIENTS: Final = {
    "digest": "clients that only send `addauth digest` with a name that is not a user's",
    "x509": "clients that only present a certificate",
}


def required_schemes(zoo: Properties) -> list[str]:
    """Return the schemes that satisfy ZooKeeper's login requirement, or [] if every client is
    admitted."""
    is_enforced = zoo.switch("enforce.auth.enabled")
    if zoo.switch("sessionRequireClientSASLAuth"):
        return ["sasl"]  # ZooKeeper then ignores enforce.auth.*.
    if not is_enforced:
        return []
    listed = dict.fromkeys(filter(None, map(str.strip, zoo.text(SCHEMES_KEY).split(","))))
    if "ip" in listed:
        return []  # Every connection has an ip identity.
    # ZooKeeper cannot start without a list of schemes. If the file has none, the list comes from a
    # Java flag, so assume sasl, digest and x509.
    return list(listed) or ["sasl", *_CLIENTS]


def refusals(schemes: list[str]) -> Iterator[str]:
    """Yield warnings about clients that ZooKeeper admits with one of ``schemes``, but coord would
    refuse."""
    if clients := [text for scheme, text in _CLIENTS.items() if scheme in schemes]:
        yield (
            f"auth.required will refuse {', and '.join(clients)}, and they will lose their"
            f" sessions. To keep them, {ADMIT_ALL}"
        )
    if unknown := [it for it in schemes if it != "sasl" and it not in _CLIENTS]:
        yield (
            f"coord will refuse clients that log in with {', '.join(unknown)}, which {SCHEMES_KEY}"
            " lists: change them to SASL before the cutover"
        )
