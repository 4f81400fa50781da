"""Znodes, stats, errors and transactions, tested with the native and the ZooKeeper protocol."""

from __future__ import annotations

import pytest

from coord.model import requests as rq
from coord.model.acl import ADMIN, ALL, CREATE, READ, Acl
from coord.model.znode import CreateMode
from tests.support.node.single import Single
from tests.system.behaviour.clients import (
    Client,
    LocalClient,
    children,
    create,
    delete,
    exists,
    get,
    multi,
    put,
)
from tests.system.behaviour.conftest import NewClient

SEQUENTIAL = int(CreateMode.PERSISTENT_SEQUENTIAL)
NO_NODE, NO_AUTH, BAD_VERSION, NODE_EXISTS, NOT_EMPTY = -101, -102, -103, -110, -111
BAD_ARGUMENTS, NO_CHILDREN_FOR_EPHEMERALS, INVALID_ACL = -8, -108, -114


# --- nodes and their Stats ------------------------------------------------------------------------


def test_stat_reflects_create_set_and_child_changes(client: Client) -> None:
    made = client.call(create("/a", b"one"))
    path, born = made.body
    assert path == "/a"
    assert born["czxid"] == born["mzxid"] == born["pzxid"] == made.revision
    assert born["ctime"] == born["mtime"] > 0
    assert (born["version"], born["cversion"], born["aversion"]) == (0, 0, 0)
    assert (born["ephemeral_owner"], born["data_length"], born["num_children"]) == (0, 3, 0)

    changed = client.call(put("/a", b"seven!!"))
    (stat,) = changed.body
    same_as_before = {"czxid", "ctime", "cversion", "aversion", "pzxid", "num_children"}
    assert {key: stat[key] for key in same_as_before} == {key: born[key] for key in same_as_before}
    assert stat["mzxid"] == changed.revision > made.revision
    assert (stat["version"], stat["data_length"]) == (1, 7)
    assert client.ok(get("/a")) == (b"seven!!", stat)
    assert client.ok(exists("/a")) == (stat,)

    child = client.call(create("/a/b"))
    names, parent = client.ok(children("/a"))
    assert names == ["b"]
    assert parent["pzxid"] == child.revision
    assert (parent["cversion"], parent["num_children"], parent["version"]) == (1, 1, 1)

    gone = client.call(delete("/a/b", 0))
    (parent,) = client.ok(exists("/a"))
    assert parent["pzxid"] == gone.revision
    assert (parent["cversion"], parent["num_children"]) == (2, 0)
    assert client.ok(delete("/a", 1)) == ()
    assert client.code(exists("/a")) == NO_NODE


@pytest.mark.parametrize("data", [b"", b"\0", bytes(range(256)), b"x" * 1_025, b"y" * 900_000])
def test_binary_and_large_values_are_read_back_unchanged(client: Client, data: bytes) -> None:
    client.ok(create("/a", data))
    assert client.ok(get("/a"))[0] == data
    client.ok(put("/a", b"-"))
    client.ok(put("/a", data))
    assert client.ok(get("/a"))[0] == data


def test_unusual_names_are_accepted_and_listed_in_byte_order(client: Client) -> None:
    names = ["a b", "-", "...", ".x", "é", "日本", "a" * 200]
    client.ok(create("/d"))
    for name in names:
        assert client.ok(create(f"/d/{name}"))[0] == f"/d/{name}"
    assert client.ok(children("/d"))[0] == sorted(names, key=str.encode)


def test_sequence_number_counts_all_children_ever_created(client: Client) -> None:
    client.ok(create("/q"))
    assert client.ok(create("/q/n-", mode=SEQUENTIAL))[0] == "/q/n-0000000000"
    client.ok(create("/q/plain"))
    client.ok(delete("/q/plain"))
    assert client.ok(create("/q/m-", mode=SEQUENTIAL))[0] == "/q/m-0000000002"
    assert client.ok(create("/q/", mode=SEQUENTIAL))[0] == "/q/0000000003"
    ids = client.send(*[create("/q/n-", mode=SEQUENTIAL)] * 20)
    numbers = [client.answer(identity).body[0][-10:] for identity in ids]
    assert numbers == [f"{number:010}" for number in range(4, 24)]


# --- errors ---------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize(
    ("request_", "code"),
    [
        (get("/none"), NO_NODE),
        (exists("/none"), NO_NODE),
        (children("/none"), NO_NODE),
        (rq.GetAcl("/none", 1), NO_NODE),
        (put("/none", b""), NO_NODE),
        (delete("/none"), NO_NODE),
        (delete("/none/x"), NO_NODE),
        (create("/none/x"), NO_NODE),
        (rq.SetAcl("/none", (Acl(ALL, "world", "anyone"),), -1), NO_NODE),
        (create("/a"), NODE_EXISTS),
        (create("/"), NODE_EXISTS),
        (put("/a", b"", 7), BAD_VERSION),
        (delete("/a", 7), BAD_VERSION),
        (delete("/a", 0), NOT_EMPTY),
        (rq.SetAcl("/a", (Acl(ALL, "world", "anyone"),), 7), BAD_VERSION),
        (create("/e/x"), NO_CHILDREN_FOR_EPHEMERALS),
        (create("/e/x", mode=SEQUENTIAL), NO_CHILDREN_FOR_EPHEMERALS),
        (create("/x", acl=()), INVALID_ACL),
        (rq.SetAcl("/a", (), -1), INVALID_ACL),
        (create("relative"), BAD_ARGUMENTS),
        (create("/a/.."), BAD_ARGUMENTS),
        (create("/a/"), BAD_ARGUMENTS),
        (create("/a/\x01"), BAD_ARGUMENTS),
        (create("/x", mode=9), BAD_ARGUMENTS),
        (create("/x", mode=int(CreateMode.PERSISTENT_TTL), ttl_ms=2**40), BAD_ARGUMENTS),
        (put("/a/", b""), BAD_ARGUMENTS),
        (put("a", b""), BAD_ARGUMENTS),
        (delete("a"), BAD_ARGUMENTS),
        (delete("/"), BAD_ARGUMENTS),
        (delete("/zookeeper"), BAD_ARGUMENTS),
        (delete("/zookeeper/config"), BAD_ARGUMENTS),
    ],
)
def test_invalid_request_returns_its_error_code_and_changes_nothing(
    client: Client, request_: rq.Request, code: int
) -> None:
    client.ok(create("/a"))
    client.ok(create("/a/b"))
    client.ok(create("/e", mode=int(CreateMode.EPHEMERAL)))
    before = client.ok(exists("/a")), client.ok(exists("/e")), client.ok(children("/"))

    assert client.code(request_) == code

    assert (client.ok(exists("/a")), client.ok(exists("/e")), client.ok(children("/"))) == before


# --- transactions ---------------------------------------------------------------------------------


def test_operations_of_a_transaction_apply_in_order_at_one_revision(client: Client) -> None:
    client.ok(create("/q"))
    client.ok(create("/old"))
    answer = client.call(
        multi(
            create("/t", b"1"),
            put("/t", b"22", 0),
            rq.Check("/t", 1),
            create("/q/n-", mode=SEQUENTIAL),
            create("/q/n-", mode=SEQUENTIAL),
            delete("/old"),
        )
    )

    assert answer.code == 0
    made, changed, checked, first, second, deleted = answer.body
    assert [result[0] for result in answer.body] == [0] * 6
    assert (checked, deleted) == ((0,), (0,))
    assert (made[1], first[1], second[1]) == ("/t", "/q/n-0000000000", "/q/n-0000000001")
    stats = [changed[1], *(client.ok(exists(path))[0] for path in (first[1], second[1]))]
    assert {stat["mzxid"] for stat in stats} == {answer.revision}
    assert (changed[1]["version"], changed[1]["data_length"]) == (1, 2)
    assert client.ok(get("/t")) == (b"22", changed[1])
    assert client.ok(children("/"))[0] == ["q", "t", "zookeeper"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("failing", "code"),
    [
        (rq.Check("/a", 3), BAD_VERSION),
        (rq.Check("/none", -1), NO_NODE),
        (create("/a"), NODE_EXISTS),
        (delete("/none"), NO_NODE),
        (put("/a", b"", 9), BAD_VERSION),
        (create("/none/x"), NO_NODE),
    ],
)
def test_a_failed_transaction_has_no_effect(
    client: Client, failing: rq.Operation, code: int
) -> None:
    """Earlier operations report 0, the failing one its error code, and later ones -2."""
    client.ok(create("/a", b"kept"))
    before = client.ok(get("/a")), client.ok(children("/"))

    answer = client.call(multi(create("/b"), put("/a", b"x"), failing, delete("/a"), create("/c")))

    assert answer.code == code
    assert answer.body == ((0,), (0,), (code,), (-2,), (-2,))
    assert (client.ok(get("/a")), client.ok(children("/"))) == before


def test_empty_transaction_succeeds_with_no_results(client: Client) -> None:
    assert client.ok(multi()) == ()


# --- order ----------------------------------------------------------------------------------------


def test_pipelined_reads_see_earlier_writes_but_not_later_ones(client: Client) -> None:
    client.ok(create("/a"))
    requests: list[rq.Request] = []
    for number in range(30):
        requests += [put("/a", b"%d" % number), get("/a"), exists("/a")]

    ids = client.send(*requests)

    answers = [client.answer(identity) for identity in ids]
    assert [answer.body[0] for answer in answers[1::3]] == [b"%d" % n for n in range(30)]
    assert [answer.body[0]["version"] for answer in answers[2::3]] == list(range(1, 31))
    assert [message for message in client.received if message in answers] == answers
    revisions = [answer.revision for answer in answers]
    assert revisions == sorted(revisions)


def test_pipelined_valid_and_failing_requests_are_answered_in_order(client: Client) -> None:
    ids = client.send(
        create("/a"), create("/a"), put("/a", b"1", 5), put("/a", b"2"), get("/none"), get("/a")
    )

    answers = [client.answer(identity) for identity in ids]
    assert [answer.code for answer in answers] == [0, NODE_EXISTS, BAD_VERSION, 0, NO_NODE, 0]
    assert answers[-1].body[0] == b"2"
    assert client.received[-6:] == answers


def test_read_after_sync_sees_the_acknowledged_write_of_another_client(
    client: Client, new: NewClient
) -> None:
    other = new()
    (identity,) = client.send(rq.Sync("/x"))
    other.ok(create("/x", b"1"))
    assert client.answer(identity).code == 0
    assert client.ok(rq.Sync("/x")) == ("/x",)
    assert client.ok(get("/x"))[0] == b"1"


# --- permissions ----------------------------------------------------------------------------------

ALICE = rq.Auth("digest", b"alice:secret")
OWN = (Acl(ALL, "auth", ""),)
LOOK = (*OWN, Acl(READ, "world", "anyone"))


def test_operations_fail_with_no_auth_until_the_client_authenticates(
    client: Client, new: NewClient
) -> None:
    owner, stranger = client, new()
    owner.ok(ALICE)
    owner.ok(create("/own", b"x", acl=OWN))
    owner.ok(create("/own/child", acl=OWN))
    owner.ok(create("/look", b"y", acl=LOOK))

    denied: list[rq.Request] = [
        get("/own"), exists("/own"), children("/own"), put("/own", b""), create("/own/n"),
        delete("/own/child"), rq.GetAcl("/own", 1), put("/look", b""), create("/look/n"),
        rq.SetAcl("/look", (Acl(ALL, "world", "anyone"),), -1),
    ]  # fmt: skip
    assert [stranger.code(request) for request in denied] == [NO_AUTH] * len(denied)
    assert stranger.ok(get("/look"))[0] == b"y"
    failed = stranger.call(multi(create("/mine"), rq.Check("/own", -1)))
    assert failed.body == ((0,), (NO_AUTH,))

    stranger.ok(ALICE)
    assert [stranger.code(request) for request in denied] == [0] * len(denied)


def test_acl_is_stored_and_set_acl_increments_only_aversion(client: Client) -> None:
    """The ``auth`` scheme is stored as the caller's digest identity."""
    client.ok(ALICE)
    _, born = client.ok(create("/a", acl=LOOK))
    acl, stat = client.ok(rq.GetAcl("/a", 1))
    assert stat == born
    (perms, scheme, who), everybody = acl
    assert (perms, scheme) == (ALL, "digest")
    assert who.startswith("alice:")
    assert "secret" not in who
    assert everybody == (READ, "world", "anyone")

    changed = (Acl(ADMIN | READ, "digest", who), Acl(READ | CREATE, "world", "anyone"))
    (stat,) = client.ok(rq.SetAcl("/a", changed, 0))
    assert (stat["aversion"], stat["version"], stat["mzxid"]) == (1, 0, born["mzxid"])
    assert client.ok(rq.GetAcl("/a", 1)) == ([tuple(entry) for entry in changed], stat)
    assert client.code(rq.SetAcl("/a", changed, 0)) == BAD_VERSION
    assert client.code(put("/a", b"")) == NO_AUTH


def test_auth_acl_from_an_unauthenticated_client_is_invalid(client: Client) -> None:
    assert client.code(create("/a", acl=OWN)) == INVALID_ACL


# --- both protocols at once -----------------------------------------------------------------------


def test_native_and_zookeeper_clients_see_the_same_tree(single: Single) -> None:
    clients = [LocalClient(single, name) for name in ("native", "zookeeper")]
    for each in clients:
        each.open()
        each.ok(ALICE)
    one, other = clients
    for first, second in ((one, other), (other, one)):
        made = first.ok(create("/a", b"v", acl=OWN))
        first.ok(create("/a/s-", mode=SEQUENTIAL))
        second.ok(create("/a/s-", mode=SEQUENTIAL))
        for request in (get("/a"), children("/a"), rq.GetAcl("/a", 1)):
            assert first.ok(request) == second.ok(request)
        assert first.ok(children("/a"))[0] == ["s-0000000000", "s-0000000001"]
        assert second.ok(get("/a"))[1]["czxid"] == made[1]["czxid"]
        second.ok(multi(delete("/a/s-0000000000"), delete("/a/s-0000000001"), delete("/a")))
