"""The replies of a running server to four-letter words, also while it is not serving."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import pytest

from coord.model import requests as rq
from coord.model.acl import OPEN
from coord.protocol.sniff import FOUR_LETTER_WORDS
from coord.server.words import admin_server, collect, machine
from coord.server.words.responder import ALWAYS, WHILE_SERVING
from tests.server.office import VERSION, Office
from tests.support.node.single import Peer, create, get, put


@pytest.fixture
def office(tmp_path: Path) -> Office:
    """All words are allowed."""
    return Office(tmp_path)


def ephemeral(path: str) -> rq.Create:
    """A request that creates an ephemeral znode."""
    return rq.Create(path, b"", OPEN, 1, 0)


def test_every_four_letter_word_that_the_listener_recognizes_has_a_reply(office: Office) -> None:
    assert {word.encode() for word in {*ALWAYS, *WHILE_SERVING}} == FOUR_LETTER_WORDS
    for word in FOUR_LETTER_WORDS:
        assert office.responder.answer(word)


@pytest.mark.parametrize("word", [b"boom", b"\xff\xfe\x00\x01", b"MNTR", b""])
def test_an_unknown_word_gets_no_reply(office: Office, word: bytes) -> None:
    assert office.responder.answer(word) is None


def test_a_word_outside_the_whitelist_gets_zookeepers_refusal_and_is_not_run(
    tmp_path: Path,
) -> None:
    office = Office(tmp_path, allowed="ruok mntr")
    client = office.single.client()
    received = client.conn.traffic.received

    assert office.ask("crst") == "crst is not executed because it is not in the whitelist.\n"
    assert client.conn.traffic.received == received
    assert office.ask("ruok") == "imok"


def test_without_a_leader_most_words_reply_not_currently_serving(office: Office) -> None:
    """``ruok`` and ``envi`` still work, and ``isro`` replies ``null``."""
    office.lose_leader()

    for word in WHILE_SERVING:
        assert office.ask(word) == "This ZooKeeper instance is not currently serving requests\n"
    assert office.ask("ruok") == "imok"
    assert office.ask("isro") == "null"
    assert office.ask("envi").startswith(f"Environment:\nzookeeper.version={VERSION}\n")


def test_a_node_that_is_cut_off_is_not_serving(office: Office) -> None:
    """Such a server refuses ZooKeeper clients, so a probe must fail."""
    office.single.node.gateway.liveness.is_cut_off = True

    assert "not currently serving" in office.ask("srvr")


def test_isro_srvr_stat_and_mntr_report_read_only_mode(tmp_path: Path) -> None:
    """Clients such as kazoo use ``isro`` to check whether a server is read-only."""
    office = Office(tmp_path, read_only=True)
    assert office.ask("isro") == "rw"
    office.lose_leader()
    office.single.node.gateway.liveness.is_cut_off = True

    assert office.ask("isro") == "ro"
    first, second, *_ = office.ask("srvr").splitlines()
    assert first == f"Zookeeper version: {VERSION}"
    assert second == "READ-ONLY mode; serving only read-only clients"
    assert "\nMode: read-only\n" in office.ask("stat")
    assert office.row("server_state") == "read-only"


def test_srvr_and_mntr_report_request_znode_watch_and_session_counts(office: Office) -> None:
    """The counts include the built-in znodes and the handshake."""
    client = office.single.client()
    client.call(create("/a", b"x" * 100))
    client.call(ephemeral("/a-e"))
    client.call(get("/a", watch=True))
    client.call(rq.Children("/", True, 1, "", 0, 0))

    text = office.ask("srvr")
    assert text.startswith(f"Zookeeper version: {VERSION}\nLatency min/avg/max: 0/")
    assert "\nReceived: 5\nSent: 5\nConnections: 2\nOutstanding: 0\n" in text
    assert f"\nZxid: {office.single.node.reader.revision:#x}\n" in text
    assert text.endswith("\nMode: standalone\nNode count: 6\n")
    assert office.row("znode_count") == "6"
    assert office.row("ephemerals_count") == "1"
    assert office.row("watch_count") == "2"
    assert office.row("global_sessions") == "1"
    assert office.row("connection_rejected") == "7"
    assert office.row("server_state") == "standalone"
    assert office.ask("isro") == "rw"


def test_approximate_data_size_follows_the_current_values_and_excludes_history(
    office: Office,
) -> None:
    client = office.single.client()
    client.call(create("/a"))
    before = int(office.row("approximate_data_size"))
    client.call(put("/a", b"x" * 1_000))
    grown = int(office.row("approximate_data_size"))
    client.call(put("/a", b""))

    assert 900 <= grown - before <= 1_500
    assert int(office.row("approximate_data_size")) < grown - 900


def test_requests_that_wait_for_the_disk_count_as_outstanding(office: Office) -> None:
    client = office.single.client()
    client.call(create("/a"))
    office.single.hands.disk_works = False
    client.send(put("/a", b"1"), put("/a", b"2"), get("/a"))

    assert office.row("outstanding_requests") == "3"
    assert "(queued=3," in office.ask("stat")


def test_stat_lists_a_connection_briefly_and_cons_in_full(office: Office) -> None:
    client = office.single.client()
    office.single.pass_ms(100)
    client.call(create("/a"))

    assert "\nClients:\n /198.51.100.7:4000[1](queued=0,recved=2,sent=2)\n\n" in office.ask("stat")
    session, revision = client.conn.session, office.single.node.reader.revision
    assert re.fullmatch(
        rf" /198\.51\.100\.7:4000\[1\]\(queued=0,recved=2,sent=2,sid={session:#x},lop=CREA,"
        rf"est=17000000\d+,to=10000,lzxid={revision:#x},lresp=\d+,llat=0,minlat=0,avglat=0,"
        r"maxlat=0\)\n\n",
        office.ask("cons"),
    )


def test_cons_shows_the_interest_flags_of_a_congested_connection(office: Office) -> None:
    """Flag 1 means that the server reads the client's requests, and flag 4 that the client is not
    reading its replies.
    """
    peer = Peer(office.single)
    office.single.node.gateway.congested(peer.conn)
    peer.conn.stop_reading()

    assert office.ask("cons") == " /198.51.100.7:4000[4](queued=0,recved=0,sent=0)\n\n"


def test_wchs_wchc_and_wchp_report_data_and_child_watches(office: Office) -> None:
    first, second = office.single.client(), office.single.client()
    first.call(create("/a"))
    first.call(get("/a", watch=True))
    first.call(rq.Children("/", True, 1, "", 0, 0))
    second.call(get("/a", watch=True))
    one, two = first.conn.session, second.conn.session

    assert office.ask("wchs") == "2 connections watching 2 paths\nTotal watches:3\n"
    assert office.ask("wchc") == f"{one:#x}\n\t/\n\t/a\n{two:#x}\n\t/a\n\n"
    assert office.ask("wchp") == f"/\n\t{one:#x}\n/a\n\t{one:#x}\n\t{two:#x}\n\n"


def test_dump_of_a_leader_lists_sessions_ephemerals_and_connections(office: Office) -> None:
    client = office.single.client()
    client.call(ephemeral("/e"))
    session = client.conn.session
    text = office.ask("dump")

    assert text.startswith("SessionTracker dump:\nSession Sets (1)/(1):\n1 expire at ")
    assert f"ephemeral nodes dump:\nSessions with Ephemerals (1):\n{session:#x}:\n\t/e\n" in text
    assert text.endswith(f"\tip: /198.51.100.7:4000 sessionId: {session:#x}\n")


def test_dump_lists_a_limited_number_of_ephemeral_znodes(
    office: Office, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Reading the ephemeral znodes is the expensive part of ``dump``."""
    for name in "abc":
        client = office.single.client()
        client.call(ephemeral(f"/{name}1"))
        client.call(ephemeral(f"/{name}2"))
    monkeypatch.setattr(collect, "LISTED_MAX", 3)

    text = office.ask("dump")
    assert "Sessions with Ephemerals (2):" in text
    assert [path for path in ("/a1", "/a2", "/b1", "/b2") if f"\t{path}\n" in text] == [
        "/a1",
        "/a2",
        "/b1",
    ]
    assert text.endswith("(3 left out)\n")


def test_listings_stop_at_the_entry_limit_and_report_how_many_were_omitted(
    office: Office, monkeypatch: pytest.MonkeyPatch
) -> None:
    for _ in range(3):
        client = office.single.client()
        client.call(get("/", watch=True))
    monkeypatch.setattr(collect, "LISTED_MAX", 2)

    assert office.ask("stat").count(" /198.51.100.7:4000") == 2
    for word in ("stat", "cons", "wchc", "wchp"):
        assert "\n(1 left out)\n" in office.ask(word)
    assert office.ask("dump").endswith("\n(2 left out)\n")
    monkeypatch.setattr(collect, "LISTED_MAX", 3)
    for word in ("stat", "cons", "wchc", "wchp", "dump"):
        assert "left out" not in office.ask(word)


def test_stat_computes_the_totals_and_lists_the_clients_in_separate_steps(
    office: Office, monkeypatch: pytest.MonkeyPatch
) -> None:
    office.single.client()
    seen: list[Any] = []
    info_of = collect._info_of
    monkeypatch.setattr(collect, "_info_of", lambda *it: seen.append(it) or info_of(*it))

    answer = office.responder.answer(b"stat")

    assert callable(answer)
    assert not seen
    assert b" /198.51.100.7:4000[1](queued=0,recved=1,sent=1)\n" in answer()

    seen.clear()
    fields = admin_server.answer(admin_server.COMMANDS["stat"], office.collector)
    assert [len(seen) for _ in admin_server.formatted_in_steps(fields)][:2] == [0, 1]


def test_outstanding_counts_pending_writes_and_queued_requests_of_all_connections(
    office: Office,
) -> None:
    first, second = office.single.client(), office.single.client()
    first.send(create("/a"), get("/a"))
    second.send(create("/b"))

    assert office.row("outstanding_requests") == "3"


@pytest.mark.uncompiled
def test_wchc_does_not_look_up_the_paths_of_connections_without_watches(
    office: Office, monkeypatch: pytest.MonkeyPatch
) -> None:
    """LISTED_MAX does not limit the number of such connections."""
    _, watcher = office.single.client(), office.single.client()
    watcher.call(get("/", watch=True))
    registry, seen = office.single.node.registry, []
    paths_of = registry.paths_of
    monkeypatch.setattr(registry, "paths_of", lambda it: seen.append(it) or paths_of(it))

    assert office.ask("wchc") == f"{watcher.conn.session:#x}\n\t/\n\n"
    assert seen == [watcher.conn]


def test_crst_resets_connection_statistics_and_srst_resets_server_statistics(
    office: Office,
) -> None:
    client = office.single.client()
    client.call(create("/a"))

    assert office.ask("crst") == "Connection stats reset.\n"
    assert "recved=0,sent=0)" in office.ask("stat")
    assert "\nReceived: 2\nSent: 2\n" in office.ask("srvr")
    assert office.ask("srst") == "Server stats reset.\n"
    assert "Latency min/avg/max: 0/0.0/0\nReceived: 0\nSent: 0\n" in office.ask("srvr")


def test_conf_lists_no_members_if_none_advertises_a_client_address(office: Office) -> None:
    text = office.ask("conf")

    assert text.startswith("clientPort=2181\n")
    assert text.endswith("peerType=0\nmembership: ")


def test_dirs_reports_the_file_sizes_of_the_data_and_log_directories_separately(
    office: Office, tmp_path: Path
) -> None:
    (tmp_path / "log").mkdir()
    (tmp_path / "log" / "data.mdb").write_bytes(bytes(100))
    (tmp_path / "reserve").write_bytes(bytes(7))
    (tmp_path / "gone").symlink_to(tmp_path / "nowhere")

    text = office.ask("dirs")
    assert text.endswith("\nlogdir_size: 100\n")
    assert 7 <= int(text.split()[1]) < 200


def test_mntr_and_envi_work_without_proc_a_user_name_or_a_working_directory(
    office: Office, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(machine, "_OPEN_DESCRIPTORS", tmp_path / "none")
    monkeypatch.setattr("os.getuid", lambda: 4_000_000_000)
    gone = tmp_path / "gone"
    gone.mkdir()
    monkeypatch.chdir(gone)
    gone.rmdir()

    assert "open_file_descriptor" not in office.ask("mntr")
    text = office.ask("envi")
    assert "\nuser.name=4000000000\n" in text
    assert text.endswith("\nuser.dir=\n")
