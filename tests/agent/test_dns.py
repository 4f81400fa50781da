"""The DNS zone, its wire format, and the server on real sockets."""

from __future__ import annotations

import asyncio
import contextlib
import json
import random
import socket
from collections import Counter
from dataclasses import replace

import dns.asyncquery
import dns.flags
import dns.message
import dns.name
import dns.opcode
import dns.rcode
import dns.tsig
import dns.update
import pytest

from coord.agent.dns import listener, task
from coord.agent.dns.wire import reply_to
from coord.agent.dns.zone import Zone
from coord.agent.tasks import Report
from coord.model.errors import ConfigError
from coord_client import connect
from coord_client.discovery import Instance, Service, ServiceState
from tests.support.cluster.processes import free_port
from tests.support.polling import until

ORIGIN = dns.name.from_text("coord")


def _state(name, *instances):
    return ServiceState(name, tuple(Instance(service=name, **{"port": 80, **i}) for i in instances))


LOST = Instance(service="gone", address="10.0.0.9", port=80, tags=("x",))
SERVICES = {
    "Web": _state(
        "Web",
        {"address": "10.0.0.1", "tags": ("Blue", "v1.2"), "weight": 7},
        {"address": "10.0.0.1", "port": 81},
        {"address": "10.0.0.2", "healthy": False, "tags": ("green",)},
        {"address": "10.0.0.3", "draining": True},
        {"address": "10.0.0.4", "backup": True},
        {"address": "fd00::1"},
    ),
    "db": _state("db", {"address": "db.example.com"}),
    "big": _state("big", *({"address": f"10.1.0.{n}"} for n in range(200))),
    "gone": ServiceState("gone", lost=(LOST,), retained={}),
}
ZONE = Zone(ORIGIN, SERVICES, ttl_s=5, own_addresses=["127.0.0.1"])


def _send(wire, zone=ZONE, *, is_tcp=False):
    return reply_to(wire, ORIGIN, zone, ttl_s=5, is_tcp=is_tcp)


def _ask(name, kind="A", zone=ZONE, *, is_tcp=False, **options):
    query = dns.message.make_query(name, kind, **options)
    reply = dns.message.from_wire(_send(query.to_wire(), zone, is_tcp=is_tcp))
    assert query.is_response(reply)
    return reply


def _data(section):
    return sorted(each.to_text() for rrset in section for each in rrset)


@pytest.mark.parametrize(
    ("name", "kind", "expected"),
    [
        ("wEB.Service.COORD", "A", ["10.0.0.1"]),
        ("web.service.coord", "AAAA", ["fd00::1"]),
        ("blue.web.service.coord", "SRV", ["1 1792 80 0a000001.addr.coord."]),
        ("v1.2.web.service.coord", "A", ["10.0.0.1"]),
        ("_db._tcp.service.coord", "SRV", ["1 256 80 db.example.com."]),
        ("0A000001.addr.coord", "A", ["10.0.0.1"]),
        ("coord", "NS", ["ns.coord."]),
        ("ns.coord", "A", ["127.0.0.1"]),
    ],
)
def test_answers_list_each_available_instance_once_and_keep_the_querys_case(name, kind, expected):
    reply = _ask(name, kind)

    assert _data(reply.answer) == expected
    assert reply.answer[0].name.to_text() == f"{name}."
    assert reply.answer[0].ttl == 5
    assert dns.flags.to_text(reply.flags) == "QR AA RD"


@pytest.mark.parametrize(
    ("name", "kind", "code"),
    [
        ("web.service.coord", "TXT", "NOERROR"),
        ("green.web.service.coord", "A", "NOERROR"),
        ("gone.service.coord", "A", "NOERROR"),
        ("db.service.coord", "A", "NOERROR"),
        ("2.web.service.coord", "A", "NOERROR"),
        ("service.coord", "A", "NOERROR"),
        ("_tcp.service.coord", "A", "NOERROR"),
        ("addr.coord", "A", "NOERROR"),
        ("red.web.service.coord", "A", "NXDOMAIN"),
        ("other.service.coord", "A", "NXDOMAIN"),
        ("_other._tcp.service.coord", "SRV", "NXDOMAIN"),
        ("7f000001.addr.coord", "A", "NXDOMAIN"),
        ("\\255.coord", "A", "NXDOMAIN"),
    ],
)
def test_negative_answers(name, kind, code):
    """A name that exists, or has names below it, gets NODATA instead of NXDOMAIN. Both include the
    SOA.
    """
    reply = _ask(name, kind)

    assert (dns.rcode.to_text(reply.rcode()), reply.answer) == (code, [])
    assert _data(reply.authority) == ["ns.coord. hostmaster.coord. 1 3600 600 86400 5"]


def test_retained_instances_are_served_by_service_tag_and_srv_target_name():
    state = ServiceState("gone", retained={"": (LOST,), "x": (LOST,)})
    zone = Zone(ORIGIN, {"gone": state}, ttl_s=5)

    for name in "gone.service.coord", "x.gone.service.coord", "0a000009.addr.coord":
        assert _data(_ask(name, zone=zone).answer) == ["10.0.0.9"]


def test_srv_targets_have_glue_and_are_not_compressed():
    """Some resolvers reject a compressed SRV target."""
    wire = _send(dns.message.make_query("web.service.coord", "SRV").to_wire())

    assert wire.count(b"\x080a000001\x04addr\x05coord\x00") == 2
    assert _data(dns.message.from_wire(wire).additional) == ["10.0.0.1", "fd00::1"]


def test_unanswerable_queries_get_the_matching_rcode():
    update = dns.message.from_wire(_send(dns.update.UpdateMessage("coord").to_wire()))

    assert _ask("example.com").rcode() == dns.rcode.REFUSED
    assert _ask("coord", "AXFR", is_tcp=True).rcode() == dns.rcode.REFUSED
    assert _ask("coord", "TXT", rdclass="CH").rcode() == dns.rcode.REFUSED
    assert _ask("web.service.coord", zone=None).rcode() == dns.rcode.SERVFAIL
    assert _ask("coord", use_edns=1).rcode() == dns.rcode.BADVERS
    assert update.rcode() == dns.rcode.NOTIMP


@pytest.mark.parametrize(("payload", "limit"), [(None, 512), (100, 512), (800, 800), (3000, 3000)])
def test_truncation(payload, limit):
    """A UDP reply is filled up to the negotiated size and marked; TCP has every record."""
    query = dns.message.make_query("big.service.coord", "A", payload=payload)
    wire = _send(query.to_wire())
    reply, whole = dns.message.from_wire(wire), _ask("big.service.coord", is_tcp=True)

    assert limit - 16 < len(wire) <= limit
    assert reply.flags & dns.flags.TC
    assert reply.edns == query.edns
    assert (len(whole.answer[0]), whole.flags & dns.flags.TC) == (200, 0)


@pytest.mark.parametrize("payload", [512, 1232, 8192])
def test_an_incomplete_srv_reply_is_always_the_same(payload):
    """HAProxy would treat varying records as a change of the service. At 8,192 bytes, only glue
    records are omitted.
    """
    query = dns.message.make_query("big.service.coord", "SRV", payload=payload).to_wire()

    assert len({_send(query) for _ in range(3)}) == 1


@pytest.mark.parametrize("payload", [None, 1232])
def test_an_error_reply_has_an_opt_record_only_if_the_query_had_one(payload):
    def query():
        return dns.message.make_query("coord", "A", payload=payload)

    empty, double, signed, unknown = query(), query(), query(), query()
    empty.question = []
    double.question *= 2
    signed.use_tsig(dns.tsig.Key("key", b"secret"))
    unknown.question = []
    unknown.set_opcode(dns.opcode.STATUS)
    wires = [each.to_wire() for each in (empty, double, signed, unknown)]
    replies = [dns.message.from_wire(_send(each)) for each in (*wires, query().to_wire() + b"x")]

    assert [each.edns for each in replies] == [0 if payload else -1] * 5
    assert {each.rcode() for each in replies} == {dns.rcode.FORMERR, dns.rcode.NOTIMP}


@pytest.mark.slow
def test_damaged_queries():
    """A damaged query is ignored or gets a valid reply with its id; replies are never answered."""
    good = dns.message.make_query("web.service.coord", "SRV", use_edns=0, pad=8).to_wire()
    rng = random.Random(1)
    for _ in range(1_000):
        wire = bytearray(good[: rng.choice([len(good), rng.randrange(1, len(good))])])
        for _ in range(rng.randrange(3)):
            wire[rng.randrange(len(wire))] = rng.randrange(256)
        reply = _send(bytes(wire))
        assert (reply is None) == (len(wire) < 12 or wire[2] >= 0x80)
        assert reply is None or (reply[:2] == wire[:2] and _send(reply) is None)
    assert dns.message.from_wire(_send(good[:20])).rcode() == dns.rcode.FORMERR


@pytest.mark.parametrize(
    "bad",
    [{"listen": ("a.example:53",)}, {"listen": ("::1]:0x",)}, {"domain": "a..b"}, {"ttl_s": 0.5}],
)
def test_invalid_settings(bad):
    """The error names the option."""
    with pytest.raises(ConfigError, match=f"--{next(iter(bad)).removesuffix('_s')}"):
        task.DnsSettings(**bad)


@pytest.mark.needs("dig")
async def test_dig_gets_the_healthy_instances_even_during_a_cluster_outage(coord_cluster):
    port, events = free_port(), []
    settings = task.DnsSettings(listen=(f"127.0.0.1:{port}",))

    async def dig(*options):
        command = ["dig", "@127.0.0.1", f"-p{port}", "+short", "web.service.coord", *options]
        process = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE)
        return sorted((await process.communicate())[0].decode().split())

    async with (
        connect(coord_cluster.hosts) as client,
        Service(client, "web", address="10.0.0.1", port=80),
        Service(client, "web", address="10.0.0.2", port=80) as second,
    ):
        server = asyncio.create_task(task.run(client, settings, Report(events.append)))
        await until(lambda: any(each.name == "loaded" for each in events))
        assert await dig() == ["10.0.0.1", "10.0.0.2"]
        with pytest.raises(ConfigError, match="Address already in use"):
            await task.run(client, settings, Report(events.append))

        await second.set_health(False, "down")
        while await dig() != ["10.0.0.1"]:
            await asyncio.sleep(0.01)
        coord_cluster.kill_all()
        await until(lambda: events[-1].name == "disconnected")
        assert await dig("+tcp") == ["10.0.0.1"]

        coord_cluster.heal()
        server.cancel()
        await asyncio.wait([server])
    with socket.socket(type=socket.SOCK_DGRAM) as udp:
        udp.bind(("127.0.0.1", port))


@contextlib.asynccontextmanager
async def _running(client, settings):
    """Run the task until it listens; yield its report."""
    events = []
    report = Report(events.append)
    server = asyncio.create_task(task.run(client, settings, report))
    try:
        await until(lambda: any(each.name == "listening" for each in events))
        yield report
    finally:
        server.cancel()
        await asyncio.wait([server])


async def _addresses(port, name="web.service.coord"):
    reply = await dns.asyncquery.udp(dns.message.make_query(name, "A"), "127.0.0.1", port=port)
    return _data(reply.answer)


async def test_instances_are_still_served_after_a_restart_of_the_dns_task(coord_cluster, tmp_path):
    """This holds during an outage, and after it although the instances' sessions have ended."""
    port, file = free_port(), tmp_path / "state"
    settings = task.DnsSettings(listen=(f"127.0.0.1:{port}",), state_file=file)
    file.write_text('{"revision": 1, "addresses": [], "services": 5}')
    async with connect(coord_cluster.hosts) as client:
        await Service(client, "web", address="10.0.0.1", port=80).start()
        async with _running(client, settings) as report:
            await until(lambda: report.hooks.status().ok)
    coord_cluster.kill_all()
    async with (
        connect(coord_cluster.hosts, background=True) as client,
        _running(client, settings) as report,
    ):
        assert (await _addresses(port), report.hooks.status().state) == (["10.0.0.1"], "stale")
        coord_cluster.heal()
        await until(lambda: report.hooks.status().ok)
        assert await _addresses(port) == ["10.0.0.1"]
        metrics = {each.name: each.value for each in report.hooks.status().metrics}
        assert (metrics["instances_retained"], metrics["dns_replies_total"]) == (1, 2)


async def test_a_reload_keeps_the_working_listener_if_a_new_address_is_in_use(coord_cluster):
    port = free_port()
    settings = task.DnsSettings(listen=(f"127.0.0.1:{port}",))
    async with (
        connect(coord_cluster.hosts) as client,
        Service(client, "web", address="10.0.0.1", port=80),
        _running(client, settings) as report,
    ):
        await until(lambda: report.hooks.status().ok)
        with socket.socket(type=socket.SOCK_DGRAM) as taken:
            taken.bind(("127.0.0.1", 0))
            listen = (*settings.listen, f"127.0.0.1:{taken.getsockname()[1]}")
            assert report.hooks.reload(replace(settings, listen=listen, domain="new"))
            await until(lambda: "already in use" in report.hooks.status().summary)
        assert await _addresses(port, "web.service.new") == ["10.0.0.1"]
        assert not report.hooks.reload(replace(settings, root="/other"))


@pytest.mark.integration
@pytest.mark.needs("haproxy")
async def test_haproxy_gets_every_backend_with_its_weight(coord_cluster, tmp_path):
    """The service has many instances, shared addresses, a repeated endpoint and a host name."""
    port, stats = free_port(), free_port()
    fleet = [(f"127.0.1.{n % 30 + 1}", 1000 + n, n + 1) for n in range(40)]
    fleet += [fleet[3], ("127.0.2.1", 1, 256), ("localhost", 2, 3), ("localhost", 3, 3)]
    expected = Counter()
    for address, number, weight in fleet:
        expected[address.replace("localhost", "127.0.0.1"), number] += weight
    (tmp_path / "cfg").write_text(
        f"global\n stats socket 127.0.0.1:{stats}\n"
        f"resolvers coord\n nameserver coord 127.0.0.1:{port}\n accepted_payload_size 8192\n"
        "backend web\n"
        " server-template s 50 _web._tcp.service.coord resolvers coord init-addr none\n"
        f"frontend f\n bind 127.0.0.1:{free_port()}\n"
    )

    async def servers():
        reader, writer = await asyncio.open_connection("127.0.0.1", stats)
        with contextlib.closing(writer):
            writer.write(b"show servers state\n")
            rows = [line.split() for line in (await reader.read()).decode().splitlines()[2:]]
        return {(row[4], int(row[18])): int(row[7]) for row in rows if row and row[5] == "2"}

    async with connect(coord_cluster.hosts) as client:
        await client.create("/services/web", make_parents=True)
        txn = client.transaction()
        for index, each in enumerate(fleet):
            record = dict(zip(("address", "port", "weight"), each, strict=True))
            txn.create(f"/services/web/{index}", json.dumps(record).encode())
        await txn.commit()
        async with _running(client, task.DnsSettings(listen=(f"127.0.0.1:{port}",))):
            haproxy = await asyncio.create_subprocess_exec("haproxy", "-db", "-f", tmp_path / "cfg")
            found = {}
            try:
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(60):
                        while found != expected:
                            await asyncio.sleep(0.05)
                            with contextlib.suppress(ConnectionRefusedError):
                                found = await servers()
            finally:
                haproxy.terminate()
                await haproxy.wait()
    assert found == expected


def test_a_reply_is_not_tied_to_the_interface_of_its_query():
    """Otherwise a local client that queries an address of eth0 would get no reply, because the
    reply would leave through eth0.
    """
    interface, anywhere = b"\x02\0\0\0", bytes(4)
    v4 = socket.inet_aton("192.0.2.1") * 2
    v6, link_local = (socket.inet_pton(socket.AF_INET6, each) for each in ("fd00::1", "fe80::1"))

    for level, received, sent in (
        (socket.IPPROTO_IP, interface + v4, anywhere + v4),
        (socket.IPPROTO_IPV6, v6 + interface, v6 + anywhere),
        (socket.IPPROTO_IPV6, link_local + interface, link_local + interface),
    ):
        assert listener.as_source(level, 8, received) == (level, 8, sent)


async def test_idle_connections_do_not_lock_clients_out(monkeypatch):
    """At the connection limit, the least recently used connection is closed. A stalled one times
    out.
    """
    monkeypatch.setattr(listener, "TCP_CONNECTIONS_MAX", 1)
    port, query = free_port(), dns.message.make_query("web.service.coord", "A")
    async with listener.listening("127.0.0.1", port, lambda wire, _: _send(wire)):
        idle, writer = await asyncio.open_connection("127.0.0.1", port)
        with contextlib.closing(writer):
            reply = await dns.asyncquery.tcp(query, "127.0.0.1", port=port)
            assert _data(reply.answer) == ["10.0.0.1"]
            assert await idle.read() == b""

        monkeypatch.setattr(listener, "TCP_IDLE_S", 0.05)
        stalled, writer = await asyncio.open_connection("127.0.0.1", port)
        with contextlib.closing(writer), contextlib.suppress(ConnectionResetError):
            writer.write(b"\x00")
            assert await stalled.read() == b""
