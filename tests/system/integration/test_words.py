"""Four-letter words sent to real servers over sockets."""

from __future__ import annotations

import re

import pytest
from kazoo.client import KazooClient
from kazoo.exceptions import NotReadOnlyCallError
from kazoo.protocol.states import KeeperState

from tests.support.cluster.processes import READY_WITHIN_S, Cluster, four_letter_word
from tests.system.integration.conftest import MakeCluster

pytestmark = pytest.mark.needs("kazoo")

NOT_SERVING = "This ZooKeeper instance is not currently serving requests\n"


def mode(cluster: Cluster, node: int) -> str:
    """The mode that ``srvr`` reports, or "" while the server is not serving."""
    found = re.search(
        r"^Mode: (.*)$", four_letter_word(cluster[node].client, b"srvr"), re.MULTILINE
    )
    return found[1] if found else ""


def serving(cluster: Cluster) -> dict[int, str]:
    """The mode of each server, once all are serving. A ready server may not report a mode yet."""
    while not all((modes := {node: mode(cluster, node) for node in cluster.nodes}).values()):
        pass
    return modes


@pytest.fixture
def cluster(make_cluster: MakeCluster) -> Cluster:
    """Three nodes as they are by default."""
    made = make_cluster(3)
    made.start()
    return made


def test_default_words_report_the_state_before_and_after_quorum_loss(cluster: Cluster) -> None:
    modes = serving(cluster)
    assert sorted(modes.values()) == ["follower", "follower", "leader"]
    leader = next(node for node, part in modes.items() if part == "leader")
    followers = [node for node in modes if node != leader]
    rows = dict(
        line.split("\t") for line in four_letter_word(cluster[leader].client, b"mntr").splitlines()
    )
    assert rows["zk_server_state"] == "leader"
    assert rows["zk_learners"] == rows["zk_synced_followers"] == "2"
    assert int(rows["zk_open_file_descriptor_count"]) > 5
    follower = cluster[followers[0]].client
    assert "zk_synced_followers" not in four_letter_word(follower, b"mntr")
    for node in cluster.nodes.values():
        line = rf"^server\.{node.id}={node.peer}:\d+:participant$"
        assert re.search(line, four_letter_word(follower, b"conf"), re.MULTILINE)
    assert four_letter_word(follower, b"ruok\n") == "imok"
    assert four_letter_word(follower, b"isro") == "rw"
    assert int(four_letter_word(follower, b"dirs").split()[3]) > 0
    refusal = "crst is not executed because it is not in the whitelist.\n"
    assert four_letter_word(follower, b"crst") == refusal

    for gone in (leader, followers[1]):
        cluster[gone].kill()
    while mode(cluster, followers[0]):
        pass
    assert four_letter_word(follower, b"stat") == four_letter_word(follower, b"mntr") == NOT_SERVING
    assert four_letter_word(follower, b"ruok") == "imok"
    assert four_letter_word(follower, b"isro") == "null"
    assert four_letter_word(follower, b"envi").startswith("Environment:\nzookeeper.version=3.9.")


def test_server_without_a_quorum_serves_read_only_clients_if_enabled(
    make_cluster: MakeCluster,
) -> None:
    cluster = make_cluster(3)
    for node in cluster.nodes.values():
        node.start(cluster.initial, "--set", "zookeeper.read_only=true")
    for node in cluster.nodes.values():
        node.wait_ready()
    serving(cluster)
    for gone in (1, 2):
        cluster[gone].kill()
    while mode(cluster, 3) != "read-only":
        pass
    assert four_letter_word(cluster[3].client, b"isro") == "ro"

    client = KazooClient(cluster[3].client, read_only=True)
    client.start(READY_WITHIN_S)
    assert client.get_children("/") == ["zookeeper"]
    assert client.client_state == KeeperState.CONNECTED_RO
    with pytest.raises(NotReadOnlyCallError):
        client.create("/a")
    client.stop()
    client.close()


def test_words_setting_enables_all_words_or_none(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(1)
    cluster[1].start(cluster.initial, environment={"COORD_ZOOKEEPER_WORDS": "*"})
    cluster[1].wait_ready()
    assert serving(cluster) == {1: "standalone"}
    assert four_letter_word(cluster[1].client, b"srst") == "Server stats reset.\n"
    assert four_letter_word(cluster[1].client, b"dump").startswith("SessionTracker dump:\n")

    cluster[1].kill()
    cluster[1].start(cluster.initial, "--set", "zookeeper.words=")
    cluster[1].wait_ready()
    assert four_letter_word(cluster[1].client, b"ruok") == ""
