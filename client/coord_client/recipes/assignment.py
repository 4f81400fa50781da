"""Assigns partitions to members by rendezvous hashing with bounded load.

Every member computes the assignment itself. All versions of coord must agree on the result, or a
partition could be left without an owner during a rolling upgrade.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from hashlib import blake2s


def assign(members: Mapping[str, frozenset[str]]) -> Iterator[tuple[str, str]]:
    """Yield (partition, member), given the partitions that each member accepts.

    If all members accept the same partitions, their shares differ by at most one.
    """

    def score(member: str, partition: str) -> bytes:
        return blake2s(f"{member}/{partition}".encode(), digest_size=8).digest()

    partitions = sorted(set[str]().union(*set(members.values())))
    share, spare = divmod(len(partitions), len(members) or 1)
    load = dict.fromkeys(members, 0)
    for partition in partitions:
        limit = share + (spare > 0)
        *_, owner = min(
            (max(load[name] + 1, limit), score(name, partition), name)
            for name, accepted in members.items()
            if partition in accepted
        )
        load[owner] += 1
        spare -= load[owner] > share
        yield partition, owner


def may_stay(
    wanted: frozenset[str],
    owners: Mapping[str, str],
    earlier: Mapping[str, frozenset[str]],
    lists: Mapping[str, frozenset[str]],
) -> set[str]:
    """Return those of a member's ``wanted`` partitions that need not move to their ``owners`` yet.

    ``owners`` is the result of ``assign``. ``earlier`` and ``lists`` give the partitions that each
    member accepted before and accepts now.

    A member offers a failing partition to others by omitting it from its list. ``assign`` then also
    moves healthy partitions to even out the load, which would restart them. So while the members'
    lists differ, a partition may stay if its assigned owner already accepted it in ``earlier``.
    Nothing may stay if the set of members or the set of partitions has changed.

    Staying is safe, because in all versions of coord the assigned owner waits until the current
    owner's znode is deleted.
    """
    before = set[str]().union(*set(earlier.values()))
    # A member's empty list is read back as {""}, so ignore that name. A wanted partition does not
    # count as removed, because all members may be offering it at once.
    added, removed = owners.keys() - before - {""}, before - owners.keys() - wanted - {""}
    if added or removed or earlier.keys() != lists.keys() or len(set(lists.values())) == 1:
        return set()
    return {name for name in wanted if name in owners and name in earlier[owners[name]]}
