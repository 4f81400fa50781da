"""The Helm chart: generated objects, rejected values, and the preStop hook.

The hook delays the termination of a deleted pod while the quorum depends on that pod.
"""

from __future__ import annotations

import importlib.util
import json
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
import yaml

DEPLOY = Path(__file__).parents[2] / "deploy"
CHART = DEPLOY / "helm" / "coord"
EVERYTHING = (
    "replicas=5,tls.issuerRef.name=ca,monitoring.podMonitor=true,monitoring.rules=true,"
    "backup.schedule=@hourly,backup.remote=s3:bucket,backup.claim=backups,nodeSelector.disk=ssd,"
    "env[0].name=COORD_AUTH_REQUIRED,env[0].value=yes,storage.className=fast"
)


def run(*command):
    """Run a program and capture its output."""
    return subprocess.run(command, capture_output=True, text=True, check=False)


def render(values):
    """The chart's objects, by kind and name."""
    done = run("helm", "template", "coord", CHART, "--set", values)
    assert done.returncode == 0, done.stderr
    return {(it["kind"], it["metadata"]["name"]): it for it in yaml.safe_load_all(done.stdout)}


@pytest.mark.needs("helm")
def test_the_checked_in_manifests_match_the_charts_output(tmp_path):
    """If this fails, run deploy/helm/generate.sh."""

    def objects(file):
        found = yaml.safe_load_all(file.read_text(encoding="utf-8"))
        return {(it["kind"], it["metadata"]["name"]): it for it in found if it}

    assert run(DEPLOY / "helm" / "generate.sh", tmp_path).returncode == 0
    for name in ("kubernetes/coord.yaml", "kubernetes/restore.yaml", "prometheus/podmonitor.yaml"):
        assert objects(DEPLOY / name) == objects(tmp_path / name)
    alerts = "helm/coord/files/alerts.yml"
    assert (DEPLOY / alerts).read_bytes() == (tmp_path / alerts).read_bytes()


def test_the_manifest_keeps_the_immutable_fields_of_earlier_releases():
    """Kubernetes rejects an update that changes one of these fields. It compares them after it has
    applied its defaults.
    """
    found = yaml.safe_load_all((DEPLOY / "kubernetes" / "coord.yaml").read_text(encoding="utf-8"))
    (spec,) = (it["spec"] for it in found if it["kind"] == "StatefulSet")
    labels = {"app.kubernetes.io/name": "coord"}
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Gi"}}}

    assert (spec["serviceName"], spec["podManagementPolicy"]) == ("coord-peers", "Parallel")
    assert spec["selector"] == {"matchLabels": labels}
    # Argo CD shows a difference unless the template has the defaults too.
    claim |= {"volumeMode": "Filesystem"}
    kind = {"apiVersion": "v1", "kind": "PersistentVolumeClaim"}
    assert spec["volumeClaimTemplates"] == [
        kind | {"metadata": {"name": "data", "labels": labels}, "spec": claim}
    ]


@pytest.mark.needs("helm", "promtool", "kubernetes_validate")
def test_every_option_renders_valid_objects(tmp_path):
    """Custom resources are not validated against a schema, because none is available here."""
    objects = render(EVERYTHING)
    built_in, rules = tmp_path / "built_in.yaml", tmp_path / "rules.yaml"
    kinds = {"Certificate", "PodMonitor", "PrometheusRule"}
    built_in.write_text(yaml.dump_all(it for it in objects.values() if it["kind"] not in kinds))
    rules.write_text(yaml.dump(objects["PrometheusRule", "coord"]["spec"]))
    for done in (
        run(sys.executable, "-m", "kubernetes_validate", "--strict", built_in),
        run("promtool", "check", "rules", rules),
    ):
        assert done.returncode == 0, done.stdout + done.stderr

    assert "CoordNoLeader" in rules.read_text()
    issued = {it["spec"]["secretName"] for it in objects.values() if it["kind"] == "Certificate"}
    assert issued == {"coord-tls", "coord-prometheus", "coord-backup"}
    certificate = objects["Certificate", "coord"]["spec"]
    members = objects["ConfigMap", "coord-cluster"]["data"]["initial"].split(", ")
    assert len(members) == 5
    for server, addresses in (member.split("=") for member in members):
        assert f"coord://server/{server}" in certificate["uris"]
        assert addresses.partition(":")[0] in certificate["dnsNames"]


@pytest.mark.needs("helm")
@pytest.mark.parametrize(
    ("values", "trust"),
    [("replicas=3", "false"), ("env[0].name=COORD_LOCAL_TRUST_LOOPBACK,env[0].value=on", "on")],
)
def test_pods_trust_their_socket_instead_of_loopback(values, trust):
    """Behind a service mesh sidecar, trusting loopback would make every client an operator. A value
    in ``env`` replaces the default instead of duplicating the variable.
    """
    (container,) = render(values)["StatefulSet", "coord"]["spec"]["template"]["spec"]["containers"]
    local = {(it["name"], it["value"]) for it in container["env"] if "_LOCAL_" in it["name"]}
    socket = dict(local)["COORD_LOCAL_SOCKET"]

    assert local == {("COORD_LOCAL_TRUST_LOOPBACK", trust), ("COORD_LOCAL_SOCKET", socket)}
    assert {"name": "tmp", "mountPath": str(Path(socket).parent)} in container["volumeMounts"]


@pytest.mark.needs("helm")
def test_changing_replicas_does_not_change_the_pod_template():
    """A changed template would restart the pods, but the membership must change while all servers
    run.
    """
    three, five = (render(f"replicas={n}")["StatefulSet", "coord"]["spec"] for n in (3, 5))
    assert three | {"replicas": 5} == five
    declared = "replicas=1,bootstrap.backup.file=a,bootstrap.backup.claim=gone"
    declared += ",bootstrap.exists=true"
    assert json.loads(render(declared)["ConfigMap", "coord-cluster"]["data"]["bootstrap"])["exists"]
    assert render(declared)["StatefulSet", "coord"]["spec"] == three | {"replicas": 1}


@pytest.mark.needs("helm")
@pytest.mark.parametrize(
    ("values", "message"),
    [
        ("replicas=4", "must be 1, 3 or 5"),
        ("replicas=three", "must be 1, 3 or 5"),
        ("replicas=null", "must be 1, 3 or 5"),
        ("bootstrap.backup.claim=backups", "needs a file"),
        ("bootstrap.backup.file=a", "either a claim or a remote"),
        ("bootstrap.backup.file=a,bootstrap.zookeeper=zk", "not both"),
        ("bootstrap.zookeeper=zk,managed=false", "need managed"),
        ("bootstrap.replaces=yes", "replaces"),
        ("bootstrap.exists=no", "exists"),
        ("bootstrap.exists=true,managed=false", "need managed"),
        ("backup.schedule=@daily", "backup.claim or backup.remote"),
        ("backup.claim=backups", "need backup.schedule"),
        ("backup.schedule=@daily,backup.remote=bucket/coord", "REMOTE:PATH"),
        ("tls.enabled=false,tls.issuerRef.name=ca", "needs tls.enabled"),
        ("managed=false,bootstrap.exists=true", "COORD_CLUSTER_JOIN=true"),
        ("replicaCount=5", "replicaCount"),
        ("storage.storageClass=fast", "storageClass"),
        ("resources.limit.memory=4Gi", "limit"),
        ("image.tag=1", "image"),
        ("storage.size=20", "size"),
        ("tls.enabled=no", "enabled"),
        ("tls.enabled=null", "enabled"),
        ("terminationGracePeriodSeconds=null", "terminationGracePeriodSeconds"),
        ("backup.schedule=@daily,backup.claim=backups,backup.keep=0", "keep"),
        ("fullnameOverride=coord-backup", "must not end in -backup"),
        ("fullnameOverride=My.Cluster", "fullnameOverride"),
        ("podLabels.job=mine", "label job cannot be set"),
        ("extraVolumes[0].name=data", "already has a volume"),
        ("service.aliases={coord-peers}", "already has a Service"),
        ("service.aliases={two words}", "aliases"),
        ("service.nodePorts.client=30181", "need service.type"),
        ("service.type=NodePort,service.loadBalancerClass=inner", "need service.type"),
        ("global.imageRegistry=https://registry.example", "imageRegistry"),
    ],
)
def test_values_that_cannot_work_are_refused(values, message):
    done = run("helm", "template", "coord", CHART, "--set", values)
    assert done.returncode != 0
    assert message in done.stderr


UP = {"serving": True, "quorum": True, "caught-up": True, "disk": True}
BEHIND = UP | {"caught-up": False}
NO_LEADER = UP | {"quorum": False}
STUCK = UP | {"disk": False}
DELETED = UP.copy()
DOWN = {}
REPAIRED_S = 1_000


def stop_time(replicas, state_at, log, voters=None, more=lambda _address: {}, told=None):
    """When the hook returns, on a simulated clock. All servers are up from REPAIRED_S.

    ``state_at`` gives the pod's own checks, and the other pods' or None if DNS fails. ``more``
    gives other fields of a pod's /readyz.
    """
    spec = importlib.util.spec_from_file_location("hook", CHART / "files" / "wait_for_quorum.py")
    hook = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(hook)
    slept = []

    def servers():
        own, others = state_at(sum(slept)) if sum(slept) < REPAIRED_S else (UP, [UP] * 4)
        return {"own": own} | dict(enumerate(others or [])), others is not None

    def addresses(service):
        pods, has_dns = servers()
        listed = {name for name, it in pods.items() if it is UP or service == "peers"}
        return listed if has_dns else None

    def readiness(address):
        checks = servers()[0][address]
        listed = [{"check": name, "ok": is_ok, "says": ""} for name, is_ok in checks.items()]
        body = {"ready": all(checks.values()), "checks": listed, "voters": voters}
        body |= {"node": address, "reaches": range(4)}
        return body | more(address) if checks else {}

    hook.time = SimpleNamespace(monotonic=lambda: sum(slept), sleep=slept.append)
    hook.verdict = lambda: told(sum(slept)) if told else "restart"
    hook.addresses = addresses
    hook.readiness = readiness
    hook.wait(replicas, ["own"], log)
    return sum(slept)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("replicas", "own", "others", "outcome"),
    [
        (3, UP, [UP, UP], "stops"),
        (3, DOWN, [UP, UP], "stops"),
        (3, STUCK, [UP, DELETED], "stops"),
        (5, UP, [UP, UP, UP], "stops"),
        (3, UP, [UP], "waits"),
        (3, UP, [UP, DOWN], "waits"),
        (3, UP, [UP, BEHIND], "waits"),
        (3, UP, [UP, STUCK], "waits"),
        (5, UP, [UP, UP], "waits"),
        (3, UP, None, "waits"),
        (3, UP, [DELETED], "waits"),
        (3, BEHIND, [DELETED], "gives up"),
        (3, NO_LEADER, [NO_LEADER], "gives up"),
        (3, NO_LEADER, None, "gives up"),
    ],
)
def test_a_deleted_pod_stays_only_while_the_quorum_needs_it(
    replicas, own, others, outcome, tmp_path
):
    """The hook must not block an uninstall, or the restart that would repair its own pod."""
    log = tmp_path / "log"
    stopped_s = stop_time(replicas, lambda _s: (own, others), log)

    assert {0: "stops", REPAIRED_S: "waits"}.get(stopped_s, "gives up") == outcome
    assert log.exists() == (outcome == "waits")
    assert not log.exists() or json.loads(log.read_text())["cause"]


@pytest.mark.parametrize("told", ["unmanaged", "unknown"])
def test_the_hook_stops_waiting_unless_the_other_deleted_pods_will_restart(told, tmp_path):
    """The last pods have no other way to detect that the whole cluster is being stopped."""
    stopped_s = stop_time(3, lambda _s: (UP, [DELETED]), tmp_path / "log", told=lambda _s: told)
    assert 0 < stopped_s < REPAIRED_S


@pytest.mark.parametrize(("replicas", "voters", "stopped_s"), [(5, 3, 0), (3, 5, REPAIRED_S)])
def test_the_hook_prefers_the_servers_voter_count_to_an_outdated_config_map(
    replicas, voters, stopped_s, tmp_path
):
    """Otherwise a rollout right after shrinking would wait for servers that have been removed."""
    assert stop_time(replicas, lambda _s: (UP, [UP, UP]), tmp_path / "log", voters) == stopped_s


@pytest.mark.slow
@pytest.mark.parametrize(
    ("votes", "reaches", "stopped_s"), [(True, [0, 1], 3), (True, [], None), (False, [0, 1], None)]
)
def test_the_hook_counts_only_voters_that_can_reach_each_other(votes, reaches, stopped_s, tmp_path):
    """Ready servers that reach only the leader could not elect its successor."""

    def more(address):
        is_repaired = address in (2, 3)
        if is_repaired:
            return {"node": address, "votes": True, "reaches": [2, 3], "lag_limit_ms": 3_000}
        return {"node": address, "votes": votes, "reaches": reaches, "lag_limit_ms": 3_000}

    found = stop_time(3, lambda _s: (UP, [UP, UP]), tmp_path / "log", more=more)

    assert found == (stopped_s or REPAIRED_S + 3)


@pytest.mark.slow
def test_the_hook_does_not_count_a_server_that_is_ready_only_briefly(tmp_path):
    """A server stays ready for a moment after it has begun to fall behind."""

    def state_at(now_s):
        return UP, [UP, UP if now_s % 10 < 3 else BEHIND]

    found = stop_time(3, state_at, tmp_path / "log", more=lambda _pod: {"lag_limit_ms": 3_000})

    assert found == REPAIRED_S + 3


@pytest.mark.slow
@pytest.mark.parametrize("leader", ["own", 0])
def test_the_hook_does_not_count_a_voter_that_often_stops_responding(leader, tmp_path):
    """Such a voter stays ready, but writes would stop once the majority depended on it."""
    times = []

    def state_at(now_s):
        times.append(now_s)
        return UP, [UP, UP]

    def more(pod):
        silent = [1] if pod == leader and 0.5 <= times[-1] % 2 < 0.9 else []
        return {"node": pod, "reaches": [0, 1, 2, 3], "silent": silent, "lag_limit_ms": 3_000}

    assert stop_time(3, state_at, tmp_path / "log", more=more) >= REPAIRED_S


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["", "link", "disk"])
def test_the_hook_waits_for_link_and_disk_tests_newer_than_the_pods_deletion(fault, tmp_path):
    """The servers' previous tests passed just before the fault. The next ones are due after five
    seconds.
    """
    times = []

    def state_at(now_s):
        times.append(now_s)
        return UP, [UP, UP]

    def more(pod):
        now_ms = int(times[-1] * 1_000)
        broken = fault if pod == 1 else ""
        ages = dict.fromkeys(("link", "disk"), (now_ms + 1) % 5001) | {broken: now_ms + 1}
        link = {
            "round_trip_ms": 1,
            "bytes_per_s": 10**7,
            "tested_ago_ms": ages["link"],
            "losses": 0,
        }
        links = [{"peer": it, **link} for it in range(4)]
        speeds = {"sync_ms": 1, "synced_ago_ms": ages["disk"], "links": links}
        return {"node": pod, "reaches": [0, 1, 2, 3], "lag_limit_ms": 3_000, "speeds": speeds}

    found = stop_time(3, state_at, tmp_path / "log", more=more)

    assert found >= REPAIRED_S if fault else found == 5
    assert (tmp_path / "log").exists() == bool(fault)


def test_the_hook_keeps_waiting_through_a_leader_election(tmp_path):
    """No server is ready during an election, so for 30 s DNS may omit a pod as if it were
    deleted.
    """

    def state_at(now_s):
        if 100 <= now_s < 103:
            return NO_LEADER, [NO_LEADER]
        return UP, [DELETED if 103 <= now_s < 135 else UP]

    assert stop_time(3, state_at, tmp_path / "log") == REPAIRED_S


@pytest.mark.parametrize("own", [UP, NO_LEADER])
def test_a_scaled_down_pod_keeps_running_until_coord_pod_answers_stop(own, tmp_path):
    """When scaling from three pods to one, each deleted pod sees a majority of other
    ready servers.
    """

    def told(now_s):
        return "stay" if now_s < 500 else "stop"

    assert stop_time(3, lambda _s: (own, [UP, DELETED]), tmp_path / "log", told=told) == 500


@pytest.mark.slow
@pytest.mark.parametrize(
    ("others", "waits"), [([UP, DELETED], True), ([UP, UP], False), ([DELETED] * 2, False)]
)
def test_without_the_kubernetes_api_the_hook_does_not_count_other_deleted_pods(
    others, waits, tmp_path
):
    """This holds even while DNS still lists them. A rollout and an uninstall must still finish."""

    def state_at(now_s):
        return UP, [UP, UP] if now_s < 30 else others

    stopped_s = stop_time(3, state_at, tmp_path / "log", told=lambda _s: "unknown")
    assert (stopped_s >= REPAIRED_S) == waits


def test_a_single_server_stops_at_once(tmp_path):
    """The Service has already removed the pod, so waiting would only lengthen the outage."""
    assert stop_time(1, lambda _s: (UP, []), tmp_path / "log", voters=1) == 0
