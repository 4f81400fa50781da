"""The exact output of each four-letter word, which monitoring programs parse."""

from __future__ import annotations

import re
from dataclasses import replace

import pytest

from coord.model.limits import MIB
from coord.server.words import listings, render
from coord.server.words.info import (
    ConnectionInfo,
    Deadline,
    DirectoryInfo,
    Latency,
    MonitorInfo,
    QuorumInfo,
    ServerInfo,
    SessionsInfo,
    WatchCounts,
    WatchInfo,
    Watching,
)
from tests.server.office import SETTINGS, VERSION

FOLLOWER = ServerInfo(
    version=VERSION,
    mode="follower",
    latency=Latency(0, 4.285714, 14),
    received=18,
    sent=17,
    connections=2,
    outstanding=3,
    zxid=0x10000000B,
    nodes=11,
)
LEADER = replace(FOLLOWER, mode="leader")
CLIENT = ConnectionInfo(
    address="127.0.0.1:33110",
    is_read=True,
    is_congested=False,
    queued=0,
    received=10,
    sent=9,
    session=0x3000018CD410000,
    last_operation="PING",
    established_ms=1795270171385,
    timeout_ms=10_000,
    last_xid=8,
    last_zxid=0x10000000B,
    last_response_ms=1635840,
    last_latency_ms=1,
    latency=Latency(0, 4.9, 9),
)
STRANGER = ConnectionInfo("127.0.0.1:33174", False, True, 5, 1, 0)
MONITORED = MonitorInfo(
    server=LEADER,
    ephemerals=3,
    sessions=4,
    watches=5,
    data_bytes=418,
    open_descriptors=48,
    max_descriptors=20_000,
    uptime_ms=10_989,
    voters=3,
    snapshots=1,
    entries_applied=12,
    connections_refused=7,
    quorum=QuorumInfo(learners=3, synced_followers=2, synced_observers=1),
)
SERVER_LINES = """\
Latency min/avg/max: 0/4.2857/14
Received: 18
Sent: 17
Connections: 2
Outstanding: 3
Zxid: 0x10000000b
"""


def test_srvr_of_a_follower_has_zookeepers_format() -> None:
    """Health probes look for the ``Mode`` line."""
    assert render.srvr(FOLLOWER) == (
        f"Zookeeper version: {VERSION}\n{SERVER_LINES}Mode: follower\nNode count: 11\n"
    )


def test_srvr_of_a_leader_adds_a_line_of_proposal_sizes() -> None:
    """The sizes are not measured, so they are -1, as in ZooKeeper before its first proposal."""
    assert render.srvr(LEADER) == (
        f"Zookeeper version: {VERSION}\n{SERVER_LINES}Mode: leader\nNode count: 11\n"
        "Proposal sizes last/min/max: -1/-1/-1\n"
    )


def test_srvr_and_stat_of_a_read_only_server_have_a_read_only_line() -> None:
    info = replace(FOLLOWER, mode="read-only")

    assert render.srvr(info) == (
        f"Zookeeper version: {VERSION}\nREAD-ONLY mode; serving only read-only clients\n"
        f"{SERVER_LINES}Mode: read-only\nNode count: 11\n"
    )
    assert "READ-ONLY mode; serving only read-only clients\nClients:\n" in render.stat(info, [])


def test_an_average_latency_of_zero_is_printed_as_a_decimal() -> None:
    """Parsers expect a decimal number."""
    info = replace(FOLLOWER, latency=Latency(0, 0.0, 0))

    assert "Latency min/avg/max: 0/0.0/0\n" in render.srvr(info)


def test_stat_lists_the_clients_after_the_version() -> None:
    clients = [render.connection(it, brief=True) for it in (STRANGER, CLIENT)]

    assert render.stat(FOLLOWER, clients) == (
        f"Zookeeper version: {VERSION}\n"
        "Clients:\n"
        " /127.0.0.1:33174[4](queued=5,recved=1,sent=0)\n"
        " /127.0.0.1:33110[1](queued=0,recved=10,sent=9)\n"
        "\n"
        f"{SERVER_LINES}Mode: follower\nNode count: 11\n"
    )


def test_cons_adds_session_fields_only_for_connections_with_a_session() -> None:
    """An unknown xid is omitted."""
    lines = [render.connection(it, brief=False) for it in (STRANGER, CLIENT)]
    assert listings.cons(lines) == (
        " /127.0.0.1:33174[4](queued=5,recved=1,sent=0)\n"
        " /127.0.0.1:33110[1](queued=0,recved=10,sent=9,sid=0x3000018cd410000,lop=PING,"
        "est=1795270171385,to=10000,lcxid=0x8,lzxid=0x10000000b,lresp=1635840,llat=1,minlat=0,"
        "avglat=4,maxlat=9)\n"
        "\n"
    )

    assert ",to=10000,lzxid=" in render.connection(CLIENT._replace(last_xid=-1), brief=False)


def test_mntr_prints_tab_separated_rows_with_zookeepers_names() -> None:
    assert render.mntr(MONITORED) == (
        f"zk_version\t{VERSION}\n"
        "zk_server_state\tleader\n"
        "zk_peer_state\tleading - broadcast\n"
        "zk_ephemerals_count\t3\n"
        "zk_num_alive_connections\t2\n"
        "zk_avg_latency\t4.2857\n"
        "zk_min_latency\t0\n"
        "zk_max_latency\t14\n"
        "zk_outstanding_requests\t3\n"
        "zk_znode_count\t11\n"
        "zk_global_sessions\t4\n"
        "zk_local_sessions\t0\n"
        "zk_packets_sent\t17\n"
        "zk_packets_received\t18\n"
        "zk_watch_count\t5\n"
        "zk_approximate_data_size\t418\n"
        "zk_open_file_descriptor_count\t48\n"
        "zk_max_file_descriptor_count\t20000\n"
        "zk_uptime\t10989\n"
        "zk_quorum_size\t3\n"
        "zk_snap_count\t1\n"
        "zk_commit_count\t12\n"
        "zk_connection_rejected\t7\n"
        "zk_learners\t3\n"
        "zk_followers\t3\n"
        "zk_synced_followers\t2\n"
        "zk_synced_non_voting_followers\t0\n"
        "zk_synced_observers\t1\n"
        "zk_pending_syncs\t0\n"
    )


def test_mntr_omits_quorum_and_descriptor_rows_that_have_no_value() -> None:
    """A standalone server has no quorum, and descriptor counts are available only on Linux."""
    alone = replace(MONITORED.server, mode="standalone")
    text = render.mntr(
        replace(MONITORED, server=alone, quorum=None, open_descriptors=None, max_descriptors=None)
    )

    for name in ("descriptor", "quorum_size", "peer_state", "followers", "learners"):
        assert name not in text


def test_monitoring_agents_can_read_mntr_and_srvr() -> None:
    """The regular expressions are those of Telegraf, Datadog's agent and aiozk."""
    telegraf = re.compile(r"^zk_(\w[\w.\-]*)\s+([\w.\-]+)")
    for line in render.mntr(MONITORED).splitlines():
        assert telegraf.match(line)
    datadog = re.compile(r"Zookeeper version: ([^.]+)\.([^.]+)\.([^-]+)", re.IGNORECASE)
    aiozk = re.compile(rb"Zookeeper version: (\d+)\.(\d+)\.(\d+)-.*")
    first = render.srvr(FOLLOWER).splitlines()[0]

    assert datadog.match(first)
    assert aiozk.match(first.encode())
    latency = re.compile(r"^Latency min/avg/max: ([0-9.]+)/([0-9.]+)/([0-9.]+)$", re.MULTILINE)
    assert latency.search(render.srvr(FOLLOWER))


def test_wchs_prints_the_counts_of_connections_paths_and_watches() -> None:
    assert listings.wchs(WatchCounts(1, 3, 4)) == (
        "1 connections watching 3 paths\nTotal watches:4\n"
    )


WATCHING = (
    Watching(0x2A, "/app"),
    Watching(0x2B, "/app"),
    Watching(0x2A, "/"),
    Watching(0x2A, "/"),
)


def test_wchc_groups_watches_by_session_and_wchp_by_path_without_duplicates() -> None:
    assert listings.wchc(WatchInfo(WATCHING)) == "0x2a\n\t/app\n\t/\n0x2b\n\t/app\n\n"
    assert listings.wchp(WatchInfo(WATCHING)) == "/app\n\t0x2a\n\t0x2b\n/\n\t0x2a\n\n"
    assert listings.wchc(WatchInfo(())) == "\n"
    assert listings.wchp(WatchInfo(WATCHING[:1], 3)) == "/app\n\t0x2a\n(3 left out)\n\n"


SESSIONS = SessionsInfo(
    sessions=((0x2A, 10_000), (0x2B, 4_000)),
    deadlines=None,
    ephemerals=((0x2A, ("/app/a", "/app/b")),),
    connections=(Deadline(1_795_270_188_000, "ip: /127.0.0.1:33226 sessionId: 0x2a"),),
)
REST_OF_DUMP = (
    "ephemeral nodes dump:\n"
    "Sessions with Ephemerals (1):\n"
    "0x2a:\n"
    "\t/app/a\n"
    "\t/app/b\n"
    "Connections dump:\n"
    "Connections Sets (1)/(1):\n"
    "1 expire at Sat Nov 21 14:09:48 UTC 2026:\n"
    "\tip: /127.0.0.1:33226 sessionId: 0x2a\n"
)


def test_dump_of_a_follower_lists_sessions_with_their_timeouts() -> None:
    """Only the leader has their deadlines."""
    assert listings.dump(SESSIONS) == (
        f"SessionTracker dump:\nGlobal Sessions(2):\n0x2a\t10000ms\n0x2b\t4000ms\n{REST_OF_DUMP}"
    )


def test_dump_of_a_leader_groups_sessions_by_expiry_time() -> None:
    """Times are rounded up to two seconds, and the earliest comes first."""
    deadlines = (
        Deadline(1_795_270_184_000, "0x2b"),
        Deadline(1_795_270_180_001, "0x2c"),
        Deadline(1_795_270_182_000, "0x2a"),
    )
    assert listings.dump(replace(SESSIONS, deadlines=deadlines)) == (
        "SessionTracker dump:\n"
        "Session Sets (2)/(3):\n"
        "2 expire at Sat Nov 21 14:09:42 UTC 2026:\n"
        "\t0x2a\n"
        "\t0x2c\n"
        "1 expire at Sat Nov 21 14:09:44 UTC 2026:\n"
        f"\t0x2b\n{REST_OF_DUMP}"
    )


def test_a_listing_is_truncated_at_the_size_limit_with_a_count_of_omitted_lines() -> None:
    """After the first line that does not fit, shorter lines are omitted too."""
    assert listings.bounded(["aa", "bb"], 6) == "aa\nbb\n"
    assert listings.bounded(["aa", "bbb", "c"], 6) == "aa\n(2 left out)\n"

    paths = (f"/{'x' * 500}{number}" for number in range(5_000))
    many = listings.wchp(WatchInfo(tuple(Watching(1, path) for path in paths)))
    assert len(many) <= MIB + 100
    assert many.endswith(" left out)\n\n")


def test_the_omitted_count_includes_entries_that_the_collector_skipped() -> None:
    path = "/" + "x" * MIB
    watches = WatchInfo((Watching(1, path),), 500)

    assert listings.wchc(watches) == "0x1\n(501 left out)\n\n"
    assert listings.wchp(watches) == "(502 left out)\n\n"
    assert listings.dump(SessionsInfo((), None, ((1, (path,)),), (), 500)).endswith(
        "0x1:\n(503 left out)\n"
    )


def test_conf_names_settings_as_zookeeper_does() -> None:
    """The last line, the membership version, has no trailing newline."""
    assert render.conf(SETTINGS, DirectoryInfo(70_000, 4_000)) == (
        "clientPort=2181\n"
        "secureClientPort=-1\n"
        "dataDir=/var/lib/coord\n"
        "dataDirSize=70000\n"
        "dataLogDir=/var/lib/coord\n"
        "dataLogSize=4000\n"
        "tickTime=20\n"
        "maxClientCnxns=60\n"
        "minSessionTimeout=4000\n"
        "maxSessionTimeout=40000\n"
        "clientPortListenBacklog=-1\n"
        "serverId=3\n"
        "initLimit=40\n"
        "syncLimit=40\n"
        "electionAlg=3\n"
        "electionPort=2281\n"
        "quorumPort=2281\n"
        "peerType=0\n"
        "membership: \n"
        "server.3=a:2281:2281:participant;a:2181\n"
        "version=1"
    )


def test_envi_prints_key_value_pairs_and_dirs_prints_sizes() -> None:
    assert render.envi([("zookeeper.version", VERSION), ("os.name", "Linux")]) == (
        f"Environment:\nzookeeper.version={VERSION}\nos.name=Linux\n"
    )
    assert render.dirs(DirectoryInfo(70_000, 4_000)) == ("datadir_size: 70000\nlogdir_size: 4000\n")


@pytest.mark.parametrize(
    ("lines", "text"),
    [
        ([], ""),
        (["ab", "\tcd"], "ab\n\tcd\n"),
        (["ab", "\tcde"], "ab\n(1 left out)\n"),
        (["ab", "\tcé"], "ab\n(1 left out)\n"),
        (["a\nb"], "a\\nb\n"),
    ],
)
def test_a_listing_is_escaped_and_limited_in_bytes(lines: list[str], text: str) -> None:
    """Newlines count towards the limit. Tabs are not escaped."""
    assert listings.bounded(iter(lines), 7) == text
