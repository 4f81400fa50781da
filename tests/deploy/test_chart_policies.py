"""Which connections the chart's NetworkPolicies allow, by the rules that Kubernetes documents."""

from __future__ import annotations

from itertools import product

import pytest

from tests.deploy.rendering import ALL_OBJECTS, pods, render

pytestmark = pytest.mark.needs("helm")

NAME = "app.kubernetes.io/name"
PORTS = CLIENT, PEER, HTTP = 2181, 2281, 2381
OTHERS = {
    "shop": ("default", {"app": "shop"}),
    "stranger": ("default", {}),
    "prometheus": ("monitoring", {NAME: "prometheus"}),
    "foreign prometheus": ("other", {NAME: "prometheus"}),
    "foreign server": ("other", {NAME: "coord"}),
    "outside": (None, {}),
}
"""The namespace and the labels of everything that is not part of the chart."""
SHOP = [{"podSelector": {"matchLabels": {"app": "shop"}}}]
CLOSED = {"allowExternal": False}
DENY_ALL = {"podSelector": {}, "policyTypes": ["Ingress", "Egress"]}


def selects(selector, labels):
    """Whether a label selector matches. The chart uses only the operator In."""
    listed = all(
        labels.get(it["key"]) in it["values"] for it in selector.get("matchExpressions", ())
    )
    return listed and selector.get("matchLabels", {}).items() <= labels.items()


def is_peer(peer, namespace, labels):
    """Whether an entry of `from` or `to` covers a pod."""
    if "namespaceSelector" in peer:
        is_there = selects(peer["namespaceSelector"], {"kubernetes.io/metadata.name": namespace})
    else:
        is_there = namespace == "default"
    return is_there and selects(peer.get("podSelector", {}), labels)


class Network:
    """A release, in a namespace that by default denies all ingress and egress."""

    def __init__(self, policy, *, denies=True, base=ALL_OBJECTS, name="coord"):
        objects = render({"networkPolicy": policy, "fullnameOverride": name}, base=base)
        self.policies = [it["spec"] for it in objects.values() if it["kind"] == "NetworkPolicy"]
        self.policies += [DENY_ALL] * denies
        self.ends, self.numbers = dict(OTHERS), {}
        for pod in pods(objects):
            labels = pod["metadata"]["labels"]
            self.ends[labels[NAME].removeprefix(name).strip("-") or "server"] = ("default", labels)
            for port in pod["spec"]["containers"][0].get("ports", ()):
                self.numbers[port["name"]] = port["containerPort"]

    def allows(self, source, target, port, protocol="TCP"):
        """Both ends must agree. The egress of other pods is their owners' concern."""
        leaves = source in OTHERS or self._passes("Egress", "to", source, target, port, protocol)
        return leaves and self._passes("Ingress", "from", target, source, port, protocol)

    def visitors(self):
        """Who can reach which port of a server."""
        return {it for it in product(self.ends, PORTS) if self.allows(it[0], "server", it[1])}

    def _passes(self, kind, side, own, other, port, protocol):
        namespace, labels = self.ends[own]
        applying = [it for it in self.policies if selects(it["podSelector"], labels)]
        applying = [it for it in applying if kind in it["policyTypes"] and namespace == "default"]

        def matches(rule):
            ports = rule.get("ports", ())
            listed = {(it["protocol"], self.numbers.get(it["port"], it["port"])) for it in ports}
            peers = [is_peer(it, *self.ends[other]) for it in rule.get(side, ())]
            return (not ports or (protocol, port) in listed) and (not peers or any(peers))

        rules = [rule for it in applying for rule in it.get(kind.lower(), ())]
        return not applying or any(map(matches, rules))


def test_by_default_only_the_peer_port_is_closed():
    """The clients and the destinations of existing releases keep working."""
    network = Network({}, denies=False)
    assert network.visitors() == {*product(network.ends, (CLIENT, HTTP)), ("server", PEER)}
    assert all(network.allows(it, "outside", 9000) for it in ("server", "backup", "bootstrap"))


@pytest.mark.parametrize("denies", [True, False])
@pytest.mark.parametrize(
    ("policy", "admitted"),
    [
        (CLOSED, {("prometheus", HTTP)}),
        (CLOSED | {"metricsFrom": []}, set()),
        (CLOSED | {"metricsFrom": SHOP}, {("shop", HTTP)}),
        ({"ingressFrom": SHOP}, {("shop", CLIENT), ("shop", HTTP), ("prometheus", HTTP)}),
        (
            CLOSED
            | {"extraIngress": [{"from": SHOP, "ports": [{"protocol": "TCP", "port": CLIENT}]}]},
            {("shop", CLIENT), ("prometheus", HTTP)},
        ),
    ],
)
def test_closed_ports_admit_exactly_the_named_sources_and_the_charts_pods(policy, admitted, denies):
    """An empty list of sources must not become a rule, which would admit everyone."""
    own = {*product(["server"], PORTS), ("backup", CLIENT)}
    assert Network(policy, denies=denies).visitors() == own | admitted


@pytest.mark.parametrize("name", ["coord", "on"])
@pytest.mark.parametrize("policy", [{"ingressFrom": SHOP}, {"egress": {"enabled": True}}])
def test_the_charts_pods_work_in_a_namespace_that_denies_everything(policy, name):
    """The pods can reach each other, DNS, the Kubernetes API and an object store, but
    nothing else.
    """
    network = Network(policy, name=name)
    assert {*product(["server"], PORTS), ("backup", CLIENT)} <= network.visitors()
    assert [it for it in network.ends if network.allows(it, "bootstrap", 2481)] == ["server"]
    for pod in ("server", "backup", "bootstrap"):
        assert network.allows(pod, "outside", 53, "UDP")
        assert network.allows(pod, "outside", 443)
        assert not network.allows(pod, "outside", 9000)
        assert not network.allows(pod, "foreign server", CLIENT)
    assert network.allows("server", "outside", 6443)


def test_the_servers_reach_the_zookeeper_that_they_import():
    """A host without a port uses ZooKeeper's default port, 2181."""
    network = Network(CLOSED, base=r"bootstrap.zookeeper=a\, [::1]:2281/app:7")
    assert [it for it in (*PORTS, 1, 7) if network.allows("server", "outside", it)] == [
        CLIENT,
        PEER,
    ]


@pytest.mark.parametrize("pod", ["server", "backup", "bootstrap"])
def test_egress_can_be_extended_replaced_or_left_to_the_namespace(pod):
    """The values apply to every pod that uses the network."""
    rules = [{"ports": [{"protocol": "TCP", "port": 9000}]}]

    def reached(policy, *, denies=True):
        network = Network(CLOSED | policy, denies=denies)
        return [it for it in (443, 9000) if network.allows(pod, "outside", it)]

    assert reached({"extraEgress": rules}) == [443, 9000]
    assert reached({"egress": {"rules": rules}}) == [9000]
    assert reached({"egress": {"rules": []}}) == []
    assert reached({"egress": {"enabled": False}}) == []
    assert reached({"egress": {"enabled": False}}, denies=False) == [443, 9000]
