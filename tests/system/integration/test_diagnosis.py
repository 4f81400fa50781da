"""How the commands, the log and the HTTP API report misconfigured real servers."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import urllib.request
from types import SimpleNamespace

import pytest

from tests.support.cluster.commands import run_coord
from tests.support.cluster.processes import HOST, READY_WITHIN_S, free_port, initial_members
from tests.support.polling import wait_until


def coord(cluster, *words):
    """The output of a command."""
    done = run_coord(*words, "--hosts", cluster.hosts)
    return done.stdout + done.stderr


def wait_logged(node, text):
    """Wait until the server has logged the text."""
    wait_until(lambda: text in node.log(), text)


def test_wrong_peer_port_is_reported_as_a_cut_off_server(make_cluster):
    """Server 3 can connect to the others, so the cluster forms, but it never receives an entry."""
    cluster, wrong, http = make_cluster(3), f"{HOST}:{free_port()}", f"{HOST}:{free_port()}"
    initial = cluster.initial.replace(cluster[3].peer, wrong)
    for n in (1, 2, 3):
        cluster[n].start(initial, *(("--set", f"node.http={http}") if n == 1 else ()))
    fault = f"server 1 cannot connect to server 3 at {wrong}: Connection refused"
    cluster[1].wait_ready()
    wait_logged(cluster[1], fault)
    wait_logged(cluster[3], "no connection arrives")

    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://{http}/v1/cluster", timeout=READY_WITHIN_S) as reply:
        page = json.load(reply)
    assert [it["unfit"] for it in page["members"]] == [False, False, True]
    listing = coord(cluster, "member", "list")
    for text in (coord(cluster, "status"), coord(cluster, "doctor"), listing, str(page)):
        assert fault in text
        assert "server 3 cut off" in text
        assert "catching up" not in text
    assert "survives 0" in listing
    assert page["fault_tolerance"]["survives"] == 0


def test_status_reports_servers_that_do_not_listen_at_their_advertised_address(make_cluster):
    cluster = make_cluster(2)
    wrong = {n: f"{HOST}:{free_port()}" for n in (1, 2)}
    for n in wrong:
        named = cluster[n].peer.replace(HOST, "localhost")  # The status shows what it resolved to.
        cluster[n].start(f"1={wrong[1]},2={wrong[2]}", "--peer", named)
    for source, target in (1, 2), (2, 1):
        wait_logged(cluster[source], f"server {target} at {wrong[target]}: Connection refused")

    shown = coord(cluster, "status")
    for n, address in wrong.items():
        assert f"listens for peers on {cluster[n].peer} (node.peer), advertises {address}" in shown
    assert "start server" not in shown


def test_unwritable_data_directory_is_reported_by_the_server_that_exits(make_cluster):
    """The other server can only report the refused connection."""
    cluster = make_cluster(2)
    denied = cluster[2]
    denied.directory.mkdir(0o500)
    as_user = ["setpriv", "--bounding-set=-dac_override"] if os.geteuid() == 0 else []
    command = [*as_user, *denied.command(cluster.initial)]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=120)
    assert done.returncode == 74
    assert str(denied.directory) in done.stderr
    assert "cannot write to the data directory" in done.stderr

    cluster[1].start(cluster.initial)
    fault = f"server 2 at {denied.peer}: Connection refused"
    wait_logged(cluster[1], fault)
    for words in (["status"], ["doctor"], ["member", "list"]):
        shown = coord(cluster, *words)
        assert fault in shown
        assert "start server 2" in shown


def test_non_member_and_planned_stop_are_reported_as_such(make_cluster):
    """The non-member must not be shown as a follower, nor the stop as a crash."""
    cluster = make_cluster(2)
    cluster[1].start(initial_members([cluster[1]]))
    cluster[1].wait_ready()
    cluster[2].start(cluster.initial)
    wait_logged(cluster[1], "coord member add 2")
    wait_logged(cluster[2], "serving")
    for command in ("status", "doctor"):
        assert "server 2 is not a member" in coord(cluster, command)

    assert run_coord("member", "add", "2", "--hosts", cluster[1].socket).returncode == 0
    cluster[2].wait_ready()
    cluster[2].stop()
    wait_logged(cluster[1], "peer stopped")
    assert "its connection closed" not in cluster[1].log()


@pytest.mark.parametrize("has_formed", [True, False])
def test_duplicate_server_id_is_reported_with_both_addresses(make_cluster, has_formed):
    """The real server 2 must not be shown as having no data, nor a formed cluster as leaderless."""
    cluster = make_cluster(3)
    real, wrong, initial = cluster[2], cluster[3], cluster.initial
    if has_formed:
        cluster.start()
        wrong.stop()
        shutil.rmtree(wrong.directory)
    else:
        cluster[1].start(cluster.initial)
        real.start(cluster.initial)
    wrong.id = 2
    wrong.start(initial)
    wait_logged(cluster[1], "is a server id used twice")
    both = f"{real.client} and {wrong.client} both run as server 2"
    wait_until(lambda: both in coord(cluster, "status"), both, every_s=0.2)

    for words in (["status"], ["doctor"], ["member", "list"]):
        shown = coord(cluster, *words)
        assert both in shown
        assert (f"keep server 2 at {real.client}" in shown) is has_formed
        assert ("serving, led by" in shown) is has_formed
        for false in ("no data", "no majority", "2 cannot vote", "(cut off)"):
            assert false not in shown
    if has_formed:
        for hosts in (cluster[1].client, f"{cluster[1].client},{wrong.client}"):
            for command in ("status", "doctor"):
                assert both in coord(SimpleNamespace(hosts=hosts), command)


def test_status_of_a_wiped_server_names_the_survivor_and_suggests_a_restore(make_cluster):
    """The majority has lost its data, so advice to wait for a leader would be wrong."""
    cluster = make_cluster(3)
    cluster.start()
    for n in (1, 2):
        cluster[n].kill()
        cluster[n].wipe()
    for n in (1, 2):
        cluster[n].start(cluster.initial)
    first, verdict = (
        SimpleNamespace(hosts=cluster[1].client),
        "servers 1 and 2 cannot vote: no data",
    )
    wait_until(lambda: verdict in coord(first, "status"), verdict, every_s=0.2)

    shown = coord(first, "status")
    assert cluster[3].client in shown
    assert "`coord restore`" in shown


def test_duplicate_advertised_address_is_reported_until_it_is_corrected(make_cluster):
    """The servers still reach each other through cluster.initial, so the cluster could seem
    healthy.
    """
    cluster = make_cluster(3)
    copied = ("--advertise-peer", cluster[2].peer, "--advertise-client", cluster[2].client)
    for n in (1, 2, 3):
        cluster[n].start(cluster.initial, *(copied if n == 3 else ()))
    wait_logged(cluster[3], "members share an address")

    for words in (["status"], ["doctor"], ["member", "list"]):
        shown = coord(cluster, *words)
        assert f"servers 2 and 3 advertise the same peer address, {cluster[2].peer}" in shown
        assert "healthy," not in shown

    cluster[3].stop()
    cluster.start(3)
    wait_until(
        lambda: "healthy, led by" in coord(cluster, "status"), "a healthy status", every_s=0.2
    )
