"""Two SolrCloud nodes, which keep their cluster state and elect their leaders in coord."""

from __future__ import annotations

import os
from contextlib import ExitStack
from functools import partial

from tests.support.cluster.processes import HOST, free_port
from tests.support.polling import repeat_for
from tests.system.apps.harness import (
    coord_cluster,
    http,
    kill_leader,
    owners,
    running,
    say,
    wait_for,
)

SESSION_S = 30
_STOP_PORT_OFFSET = -1_000


def _run(program, work_dir, port, hosts):
    work_dir.mkdir()
    environment = {
        **os.environ,
        "SOLR_HOST_BIND": HOST,
        "SOLR_HOST_ADVERTISE": HOST,
        "SOLR_HOME": str(work_dir),
        "SOLR_LOGS_DIR": str(work_dir / "logs"),
        "SOLR_PID_DIR": str(work_dir),
        "SOLR_HEAP": "256m",
        "GC_TUNE": "-XX:+UseSerialGC -XX:TieredStopAtLevel=1",
        "ZK_CLIENT_TIMEOUT": str(SESSION_S * 1_000),
    }
    # conda-forge installs the Java that Solr needs beside it.
    if (java := program.parent / "java").exists():
        environment["SOLR_JAVA_HOME"] = str(java.resolve().parents[1])
    command = [program, "start", "-f", "--force", "-p", str(port), "-z", hosts]
    return running(command, work_dir.with_suffix(".log"), env=environment)


def _collections(url, query):
    return http(f"{url}/admin/collections?action={query}")


def _create(url, name):
    reply = _collections(url, f"CREATE&name={name}&numShards=1&replicationFactor=2")
    assert len(reply["success"]) == 2, reply


def _replicas(url):
    state = _collections(url, "CLUSTERSTATUS")["cluster"]["collections"]["books"]
    return state["shards"]["shard1"]["replicas"].values()


def _leader(url):
    return next((it["base_url"] for it in _replicas(url) if it.get("leader")), None)


def _count(url):
    return http(f"{url}/books/select?q=*:*&rows=0&distrib=false")["response"]["numFound"]


def survive_leader_kill(directory, program):
    """Both nodes keep their sessions and index throughout; Solr's own failover works afterwards."""
    ports = [free_port((0, _STOP_PORT_OFFSET)) for _ in range(2)]
    urls = [f"http://{HOST}:{port}/solr" for port in ports]
    added = []

    def index(url):
        http(f"{url}/books/update?commit=true", [{"id": str(len(added))}])
        added.append(url)

    with coord_cluster(directory) as cluster, ExitStack() as stack:
        nodes = {}
        for port, url in zip(ports, urls, strict=True):
            work_dir = directory / f"solr-{port}"
            nodes[url] = stack.enter_context(_run(program, work_dir, port, cluster.hosts))
            wait_for("Solr", partial(_collections, url, "LIST"))
        _create(urls[0], "books")
        version = http(f"{urls[0]}/admin/info/system")["lucene"]["solr-spec-version"]
        say(f"Solr {version} has a collection with two replicas")
        live = [f"/live_nodes/{HOST}:{port}_solr" for port in ports]
        sessions = owners(cluster.hosts, *live)

        kill_leader(cluster)
        repeat_for(SESSION_S + 10, partial(index, urls[0]))
        assert owners(cluster.hosts, *live) == sessions, "a Solr node lost its session"
        # Solr 10 deletes and recreates its own znodes after any reconnection, even within one
        # session. So the shard's leader may change, and a replica may have to recover.
        wait_for("recovery", lambda: {it["state"] for it in _replicas(urls[0])} == {"active"})
        index(urls[1])
        assert [_count(url) for url in urls] == [len(added)] * 2
        _create(urls[1], "films")
        say(f"both sessions survived; {len(added)} updates and none failed")

        nodes.pop(_leader(urls[0])).terminate()
        (survivor,) = nodes
        wait_for("a new shard leader", lambda: _leader(survivor) == survivor)
        index(survivor)
        assert _count(survivor) == len(added)
        say("stopped the shard's leader; the replica took over with every document")
