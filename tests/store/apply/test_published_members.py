"""The contents of /zookeeper/config, and when they change."""

from __future__ import annotations

from dataclasses import replace

import pytest

from coord.model import errors, requests
from coord.model.acl import READ, READ_ONLY, SUPER, Acl
from coord.model.errors import CorruptionError
from coord.raft.types import EntryKind, Incarnation, Member, MemberRole, Membership, NodeId
from coord.store.engine.memory_kv import MemoryEnvironment
from tests.support.store.tree_fixtures import Log, changes_of, contents, log

__all__ = ["log"]

PATH = "/zookeeper/config"


def member(number: int, client: str, role: MemberRole = MemberRole.VOTER, peer: str = "") -> Member:
    """A member whose peer address is 10.0.0.N:7000 unless one is given."""
    peer = peer or f"10.0.0.{number}:7000"
    return Member(NodeId(number), Incarnation(7), role, peer, client)


def configure(log: Log, *members: Member) -> None:
    """Apply a membership entry."""
    log.apply_all(Membership(members).encode(), kind=EntryKind.CONFIG)


def published(log: Log) -> str:
    """The data of /zookeeper/config."""
    found = log.reader.get(PATH)
    assert found is not None
    return found[0].decode()


def test_the_first_membership_is_published(log: Log) -> None:
    """A new cluster's log begins with its membership. Roles are listed under ZooKeeper's names."""
    configure(
        log,
        member(1, "a.example:2181"),
        member(2, "[fd00::2]:2182", MemberRole.LEARNER),
        member(3, "10.0.0.3:2183", MemberRole.JOINING, "[fd00::3]:7003"),
    )

    assert published(log) == (
        "server.1=10.0.0.1:7000:7001:participant;a.example:2181\n"
        "server.2=10.0.0.2:7000:7001:observer;[fd00::2]:2182\n"
        "server.3=[fd00::3]:7003:7004:observer;10.0.0.3:2183\n"
        "version=1"
    )


def test_the_election_port_stays_in_range_if_the_peer_port_is_65535(log: Log) -> None:
    """The election port is only listed; no server listens on it."""
    configure(log, member(1, "a:1", peer="10.0.0.1:65535"))

    assert published(log).startswith("server.1=10.0.0.1:65535:65534:participant;a:1\n")


def test_a_membership_change_updates_the_config_znodes_data_stat_and_history(log: Log) -> None:
    """The version in the data is the revision in hexadecimal."""
    configure(log, member(1, "a:1"))
    log.skip_to(29)
    change = log.apply_all(
        Membership((member(1, "a:1"), member(2, "b:2"))).encode(), kind=EntryKind.CONFIG
    ).changes[0]

    assert published(log).endswith("participant;b:2\nversion=1e")
    stat = log.stat(PATH)
    assert (stat.version, stat.mzxid, stat.mtime_ms) == (2, 30, 0)
    assert (change.path, change.revision, change.stat) == (PATH, 30, stat.pack())
    assert [row["revision"] for row in changes_of(log.reader, PATH)] == [30, 1]
    assert list(log.reader.changes_after(29)) == [change]
    log.reopen()
    assert published(log).endswith("1e")


def test_a_membership_with_the_same_servers_does_not_change_the_config_znode(log: Log) -> None:
    """A joint membership and the next one list the same servers, and watches must fire
    only once.
    """
    one, two = member(1, "a:1"), member(2, "b:2")
    log.apply_all(Membership((one, two), (one,)).encode(), kind=EntryKind.CONFIG)
    again = log.apply_all(Membership((one, two)).encode(), kind=EntryKind.CONFIG)

    assert not again.changes
    assert published(log).endswith("version=1")


@pytest.mark.parametrize(
    ("client", "peer"),
    [
        ("", ""),
        ("0.0.0.0:2181", ""),
        ("[::]:2181", ""),
        ("*:2181", ""),
        (":2181", ""),
        ("host", ""),
        ("host:0", ""),
        ("host:65536", ""),
        ("::1:2181", ""),
        ("a:1;b:2", ""),
        ("a:1\n", ""),
        ("a:1", "0.0.0.0:7000"),
    ],
)
def test_nothing_is_published_if_any_address_is_invalid_or_a_wildcard(
    log: Log, client: str, peer: str
) -> None:
    """Curator would replace its server list with addresses that it cannot connect to."""
    bad = member(2, client, peer=peer)
    configure(log, member(1, "a:1"), bad)
    assert log.stat(PATH).version == 0

    configure(log, member(1, "a:1"))
    assert published(log)
    configure(log, member(1, "a:1"), bad)
    assert published(log) == ""
    assert log.stat(PATH).version == 2


def test_the_config_znode_is_read_only_except_for_the_superuser(log: Log) -> None:
    """The next membership entry overwrites the superuser's data."""
    configure(log, member(1, "a:1"))
    acl = log.reader.acl(PATH)
    assert acl is not None
    assert acl[0] == READ_ONLY
    assert log.set(PATH, b"mine").code == errors.NoAuthError.code

    assert log.write(requests.Set(PATH, b"mine", -1), who=(SUPER,)).code == 0
    configure(log, member(1, "a:1"))
    assert published(log).endswith("version=4")


def test_a_membership_is_published_even_if_the_config_znode_has_a_long_acl(log: Log) -> None:
    """This internal write cannot pause to load the ACL."""
    acl = tuple(Acl(READ, "digest", f"reader-{n}:{'x' * 400}") for n in range(30))
    assert log.write(requests.SetAcl(PATH, acl, -1), who=(SUPER,)).code == 0

    configure(log, member(1, "a:1"))

    assert published(log).startswith("server.1=")


def test_memberships_give_the_same_state_in_one_batch_or_in_separate_batches() -> None:
    members = [Membership((member(1, "a:1"),)).encode(), Membership((member(1, "b:1"),)).encode()]
    logs = [Log(MemoryEnvironment()), Log(MemoryEnvironment())]
    for made in logs:
        made.now_ms = 5
        made.create("/a")
    logs[0].apply_all(*members, kind=EntryKind.CONFIG)
    for one in members:
        logs[1].apply_all(one, kind=EntryKind.CONFIG)

    assert logs[0].machine.digest == logs[1].machine.digest
    assert contents(logs[0].env) == contents(logs[1].env)


def test_an_undecodable_membership_raises_corruption_error(log: Log) -> None:
    with pytest.raises(CorruptionError):
        log.apply_all(b"nonsense", kind=EntryKind.CONFIG)


def test_no_client_address_is_published_if_one_member_disables_publish_client(log):
    """With a partial list, Curator would stop using the other servers."""
    configure(log, member(1, "a:1"), replace(member(2, "b:2"), publish_client=False))

    assert published(log) == (
        "server.1=10.0.0.1:7000:7001:participant\n"
        "server.2=10.0.0.2:7000:7001:participant\n"
        "version=1"
    )


def test_a_server_that_has_not_started_is_listed_as_requested(log):
    """ZooKeeper repeats the line of a reconfig request, wildcard addresses included."""
    awaited = member(2, "0.0.0.0:3", MemberRole.LEARNER, "0.0.0.0:1")
    configure(log, member(1, "a:1"), replace(awaited, election_port=9))

    assert "\nserver.2=0.0.0.0:1:9:observer;0.0.0.0:3\n" in published(log)
