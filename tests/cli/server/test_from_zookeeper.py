"""``coord config from-zookeeper``: from zoo.cfg to a configuration that starts a cluster."""

from __future__ import annotations

import asyncio
import json
import re
import sys
import threading
import tomllib
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest
from click.testing import CliRunner

from coord.cli.server import from_zookeeper
from coord.cli.server.config import config_group
from coord.cli.server.from_zookeeper import is_taken
from coord.config import load
from coord.model.errors import ConfigError
from coord_client import connect
from tests.support.cluster.processes import Cluster, ServedNode, four_letter_word, free_port
from tests.support.polling import until

ENSEMBLE = """\
tickTime=2000
dataDir=zk
clientPort=2181
server.1=a.example:2888:3888
server.2=b.example:2888:3888
server.3=c.example:2888:3888
"""
SECRET = "hunter2"


@pytest.fixture(autouse=True)
def server_2(tmp_path, monkeypatch):
    """The working directory has the data directory of ZooKeeper server 2, without IPv6."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(from_zookeeper, "is_dual_stack", lambda: False)
    monkeypatch.setattr(from_zookeeper, "is_taken", lambda _address: False)
    (tmp_path / "zk").mkdir()
    (tmp_path / "zk/myid").write_text("2\n")


def run(text, *flags):
    """The result of the command for a zoo.cfg with this content."""
    with open("zoo.cfg", "wb") as file:  # noqa: PTH123
        file.write(text if isinstance(text, bytes) else text.encode())
    arguments = ["from-zookeeper", "zoo.cfg", *flags]
    return CliRunner().invoke(config_group, arguments, catch_exceptions=False)


def translated(text, *flags):
    """The settings, the omitted keys and the notes."""
    return json.loads(run(text, "--json", *flags).stdout).values()


def test_an_ensemble_is_translated(tmp_path):
    """The file loads, and keeps the addresses and session timeouts that clients rely on."""
    directory = str(tmp_path / 'a "b"\\\n\x7fé')
    result = run(ENSEMBLE + "initLimit=10\nmystery=1\n", "--dir", directory, "-o", "etc/coord.toml")

    assert tomllib.loads((tmp_path / "etc/coord.toml").read_text()) == {
        "node": {
            "id": 2, "dir": directory, "client": "0.0.0.0:2181", "peer": "b.example:2888",
            "http": "127.0.0.1:8080", "http_names": ["b.example"],
            "advertise_client": "b.example:2181", "advertise_peer": "b.example:2888",
        },
        "cluster": {"initial": ["1=a.example:2888", "2=b.example:2888", "3=c.example:2888"]},
        "peers": {"insecure": True},
        "sessions": {"timeout_ms_min": 4_000, "timeout_ms_max": 40_000},
        "zookeeper": {"publish_addresses": False},
    }  # fmt: skip
    assert load({}, {}, tmp_path / "etc/coord.toml").node.id == 2
    omitted = [line.split(": ")[1] for line in result.stderr.splitlines() if "not carried" in line]
    assert omitted == ["dataDir", "initLimit", "mystery"]


@pytest.mark.parametrize(
    "text",
    [
        ENSEMBLE.replace("\n", "\r"),
        ENSEMBLE.replace("=", " : ").replace("\n", " \r\n\t").encode("utf-16"),
        ENSEMBLE.replace("=", " ").encode("utf-8-sig"),
        f"# Zürich \\\n{ENSEMBLE}! clientPort=1".encode("latin-1"),
        ENSEMBLE.replace(":", "\\:").replace("tickTime", "tick\\u0054ime"),
        "clientPort=1\n" + ENSEMBLE.replace(":3888", "\\\n   :3888") + "\\",
    ],
)
def test_java_properties_syntax(text):
    """Separators, escapes, continuations, comments and encodings do not change the result."""
    assert list(translated(text)) == list(translated(ENSEMBLE))


def test_a_latin_1_value_is_read_as_java_reads_it():
    Path("zk").rename("zürich")
    text = ENSEMBLE.replace("dataDir=zk", "dataDir=zürich")
    assert list(translated(text.encode("latin-1"))) == list(translated(text))


def test_a_line_that_is_only_partly_utf8_is_refused():
    with pytest.raises(ConfigError, match=r"zoo\.cfg, line 7 mixes encodings"):
        run(f"{ENSEMBLE}dataDir=zürich".encode() + b"\xe9")


@pytest.mark.parametrize(
    ("line", "peer", "client", "advertised"),
    [
        ("b:2888:3888:participant;2182", "b:2888", "0.0.0.0:2182", "b:2182"),
        ("b:2888:3888;0.0.0.0:2182", "b:2888", "0.0.0.0:2182", "b:2182"),
        ("b:2888;10.0.0.2:2182", "b:2888", "10.0.0.2:2182", "10.0.0.2:2182"),
        ("b:2888:3888|b2:2889:3889;2182", "b:2888", "0.0.0.0:2182", "b:2182"),
        ("[fd00::2]:2888:3888;[0:0:0:0:0:0:0:0]:2", "[fd00::2]:2888", "[::]:2", "[fd00::2]:2"),
    ],
)
def test_server_lines_in_a_dynamic_file(tmp_path, line, peer, client, advertised):
    """A dynamic file is also found beside a zoo.cfg that was copied from elsewhere."""
    (tmp_path / "zoo.cfg.dynamic.1f").write_text(f"server.1=a:2888:3888;2181\nserver.2={line}\n")

    settings, _, _ = translated("dataDir=zk\ndynamicConfigFile=/absent/zoo.cfg.dynamic.1f")

    found = [settings[f"node.{key}"] for key in ("peer", "client", "advertise_client")]
    assert found == [peer, client, advertised]
    assert settings["cluster.initial"] == ["1=a:2888", f"2={peer}"]


@pytest.mark.parametrize(
    ("more", "flags", "expected"),
    [
        ("server.0=z:1:2", ["--id=0"], {"node.id": 4}),
        ("server.2=b:1:2:observer", [],
         {"cluster.observer": True, "cluster.initial": ["1=a.example:2888", "3=c.example:2888"]}),
        ("server.1=a:1:2;2181\nserver.2=b:1:2;2181\nserver.3=c:1:2;2181", [],
         {"zookeeper.publish_addresses": True}),
        ("server.2=b:1:2;2181", [], {"zookeeper.publish_addresses": False}),
        ("clientPortAddress=10.0.0.2", [], {"zookeeper.publish_addresses": False}),
        ("reconfigEnabled=true", [], {"zookeeper.publish_addresses": False}),
        ("server.2=0.0.0.0:1:2", ["--host=b"],
         {"node.peer": "0.0.0.0:1", "node.advertise_peer": "b:1"}),
        ("quorumListenOnAllIPs=true", [], {"node.peer": "0.0.0.0:2888"}),
        ("clientPortAddress=::1\nadmin.enableServer=true", [],
         {"node.client": "[::1]:2181", "node.http": "[::1]:8080",
          "zookeeper.publish_addresses": False}),
        ("admin.serverPort=9090", [],
         {"node.http": "127.0.0.1:9090", "node.http_names": ["b.example"]}),
        ("server.1=b.example:1:2\nadmin.serverPort=8082", [], {"node.http": "127.0.0.1:8082"}),
        ("server.3=b.example:1:2\nadmin.enableServer=true", [], {"node.http": "127.0.0.1:8080"}),
        ("server.1=localhost:2888:3881\nserver.2=127.0.0.1:2888:3882", [],
         {"node.peer": "127.0.0.1:3882",
          "cluster.initial": ["1=localhost:3881", "2=127.0.0.1:3882", "3=c.example:2888"]}),
        ("server.4=b.example:2888:3889:observer", [], {"node.peer": "b.example:2888"}),
        ("server.2=a.example:2888:3889:observer", [],
         {"node.peer": "a.example:3889",
          "cluster.initial": ["1=a.example:2888", "3=c.example:2888"]}),
        ("admin.enableServer=false", [], {"node.http": None}),
        ("minSessionTimeout=-1\nmaxSessionTimeout=9000", [],
         {"sessions.timeout_ms_min": 4_000, "sessions.timeout_ms_max": 9_000}),
        ("minSessionTimeout=50000", [],
         {"sessions.timeout_ms_min": 50_000, "sessions.timeout_ms_max": 50_000}),
        ("maxSessionTimeout=3000", [],
         {"sessions.timeout_ms_min": 3_000, "sessions.timeout_ms_max": 3_000}),
        ("tickTime=200", [], {"sessions.timeout_ms_min": 1_000, "sessions.timeout_ms_max": 4_000}),
        ("maxCnxns=500\nmaxClientCnxns=0", [], {"limits.connections_per_address_max": 500}),
        ("maxClientCnxns=20000", [],
         {"limits.connections_max": 20_000, "limits.connections_per_address_max": 20_000}),
        ("jute.maxbuffer=0xfffff", [], {"zookeeper.request_bytes_max": 1_048_575}),
        ("4lw.commands.whitelist=ruok, gtmk", [], {"zookeeper.words": ["ruok", "srvr"]}),
        ("4lw.commands.whitelist=*", [], {"zookeeper.words": "*"}),
        ("reconfigEnabled=TRUE\nenforce.auth.enabled=true", [],
         {"zookeeper.reconfig": True, "auth.required": True}),
        ("sslQuorum=true", ["--tls-dir=/tls"],
         {"tls.peers": "required", "tls.clients": "off", "peers.insecure": None}),
        ("secureClientPort=2281\nssl.clientAuth=want", ["--tls-dir=/tls"],
         {"node.client": "0.0.0.0:2181", "tls.clients": "optional", "tls.client_auth": "optional"}),
        (("clientPort=\nsecureClientPort=2281\nssl.keyStore.location=/k.pem\n"
         "ssl.trustStore.location=/t\nssl.trustStore.type=PEM"), [],
         {"node.client": "0.0.0.0:2281", "tls.cert": "/k.pem", "tls.ca": "/t",
          "tls.clients": "required", "tls.http": "required", "tls.http_auth": None}),
    ],
)  # fmt: skip
def test_keys_are_carried_over(more, flags, expected):
    """Each line gives these settings. None means that coord's default applies."""
    settings, _, _ = translated(ENSEMBLE + more, *flags)

    assert {key: settings.get(key) for key in expected} == expected


@pytest.mark.parametrize(
    ("lines", "peer"),
    [
        ("clientPort=2181", "127.0.0.1:2281"),
        ("clientPort=2182", "127.0.0.1:2282"),
        ("clientPort=65535", "127.0.0.1:65435"),
        ("server.1=0.0.0.0:2888:3888;2181", "127.0.0.1:2281"),
        ("clientPort=2181\nserver.1=gone.example:2888:3888", "127.0.0.1:2281"),
        ("server.1=a:2888:3888;2181\nstandaloneEnabled=false", "a:2888"),
    ],
)
def test_a_single_server_needs_no_myid(lines, peer):
    """A standalone ZooKeeper opens no quorum port, and publishes no address to its clients."""
    settings, _, _ = translated(f"dataDir=absent\n{lines}")

    assert (settings["node.peer"], settings["cluster.initial"]) == (peer, [f"1={peer}"])
    is_ensemble = peer == "a:2888"
    assert ("peers.insecure" in settings) == settings["zookeeper.publish_addresses"] == is_ensemble


def test_a_standalone_peer_port_avoids_the_usual_tls_port():
    """Otherwise both ports would be 2281, and the server would not start."""
    settings, _, _ = translated("secureClientPort=2281", "--tls-dir=/tls")

    assert (settings["node.client"], settings["node.peer"]) == ("0.0.0.0:2281", "127.0.0.1:2381")


@pytest.mark.parametrize(
    ("more", "wider"),
    [
        ("", "0.0.0.0:8080"),
        ("clientPortAddress=10.0.0.2", "10.0.0.2:8080"),
        ("clientPortAddress=127.0.0.1\nadmin.serverAddress=10.0.0.2", "10.0.0.2:8080"),
    ],
)
def test_http_listens_only_on_loopback(more, wider):
    """Hosts that may reach only ZooKeeper's AdminServer must not gain access to the znodes."""
    settings, _, notes = translated(ENSEMBLE + more)

    assert settings["node.http"] == "127.0.0.1:8080"
    assert any(f'set http = "{wider}"' in note for note in notes)


@pytest.mark.parametrize(
    ("more", "reason"),
    [
        ("admin.serverPort=0", "admin.serverPort is 0"),
        ("admin.enableServer=true\nclientPort=8080", "the client or peer port"),
        ("admin.enableServer=true\nserver.1=b.example:1:2", "left to server.1"),
    ],
)
def test_http_is_off_where_its_port_may_be_taken(more, reason):
    """ZooKeeper runs with each of these files."""
    settings, _, notes = translated(ENSEMBLE + more)

    assert "node.http" not in settings
    assert any(reason in note and "set node.http" in note for note in notes)


@pytest.mark.parametrize("host", ["0.0.0.0", "127.0.0.1"])
@pytest.mark.parametrize(
    ("reply", "is_kept"),
    [
        (b'HTTP/1.0 200 OK\r\n\r\n{\n  "command" : "ruok",\n  "error" : null\n}', True),
        (b"HTTP/1.0 404 Not Found\r\n\r\nno page /commands/ruok", False),
        (b"SSH-2.0\r\n", False),
    ],
)
def test_a_busy_http_port_is_kept_only_if_zookeeper_has_it(monkeypatch, host, reply, is_kept):
    """Probes of ZooKeeper's AdminServer must keep working, but a port that another program holds
    would prevent coord from starting.
    """
    monkeypatch.setattr(from_zookeeper, "is_taken", is_taken)

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            self.wfile.write(reply)

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        text = f"{ENSEMBLE}admin.serverAddress={host}\nadmin.serverPort={server.server_port}"
        threading.Thread(target=server.handle_request, daemon=True).start()
        settings, _, notes = translated(text)

    assert ("node.http" in settings) == is_kept
    assert any("another program" in note for note in notes) != is_kept
    assert next(iter(translated(text)))["node.http"] == f"127.0.0.1:{server.server_port}"


@pytest.mark.parametrize(
    ("more", "client", "mode", "lost"),
    [
        ("clientPortAddress=127.0.0.1", "0.0.0.0:2281", "required", "clientPort"),
        ("server.2=b:1:2;localhost:2181", "0.0.0.0:2281", "required", "clientPort"),
        ("clientPortAddress=10.0.0.2", "10.0.0.2:2181", "optional", "secureClientPort"),
        ("clientPortAddress=::1\nsecureClientPortAddress=::1", "[::1]:2181", "optional",
         "secureClientPort"),
    ],
)  # fmt: skip
def test_of_two_client_ports_the_one_reachable_from_other_hosts_is_kept(more, client, mode, lost):
    """Plaintext is never accepted on more addresses than before."""
    text = f"{ENSEMBLE}secureClientPort=2281\n{more}"

    settings, omitted, _ = translated(text, "--tls-dir=/tls")

    assert (settings["node.client"], settings["tls.clients"]) == (client, mode)
    assert omitted.keys() == {"dataDir", lost}


@pytest.mark.parametrize(
    ("source", "value", "key", "nearest"),
    [
        ("jute.maxbuffer", 50 << 20, "zookeeper.request_bytes_max", 32 << 20),
        ("maxCnxns", 2**31 - 1, "limits.connections_max", 1_000_000),
        ("maxClientCnxns", 2**31 - 1, "limits.connections_per_address_max", 1_000_000),
        ("maxSessionTimeout", 2**31, "sessions.timeout_ms_max", 2**31 - 1),
        ("znode.container.checkIntervalMs", 10, "tree.reap_interval_ms", 100),
    ],
)
def test_a_limit_out_of_range_becomes_the_nearest_allowed_one(source, value, key, nearest):
    """Otherwise a jute.maxbuffer of 50 MiB would become the default of 1 MiB."""
    settings, omitted, _ = translated(f"{ENSEMBLE}{source}={value}")

    assert settings[key] == nearest
    assert f"{nearest} instead of {value}" in omitted[source]


@pytest.mark.parametrize(
    ("more", "words"), [("", "srvr"), ("4lw.commands.whitelist=ruok,stat,mntr", "mntr, srvr, stat")]
)
def test_a_note_lists_the_four_letter_words_that_a_required_login_refuses(more, words):
    assert f"refuse {words}:" in run(f"{ENSEMBLE}sessionRequireClientSASLAuth=true\n{more}").stderr
    assert "refuse" not in run(ENSEMBLE + more).stderr


@pytest.mark.parametrize(
    ("more", "option", "is_advised"),
    [
        ("", "user_a", True),
        ("", "password", False),
        ("requireClientAuthScheme=sasl", None, True),
        ("", None, False),
    ],
)
def test_sasl_users_are_left_to_the_import_with_a_note(more, option, is_advised):
    Path("jaas").write_text(f'Server {{ Module required {option}="{SECRET}"; }};')

    shown = run(ENSEMBLE + more, *(["--jaas=jaas"] if option else [])).output

    assert ("--jaas to the import" in shown) == is_advised
    assert SECRET not in shown


def test_partly_translated_keys_are_named():
    """A value that coord cannot take is reported like an unknown key."""
    more = "minSessionTimeout=5\n4lw.commands.whitelist=gtmk\nsecureClientPort=1\nmaxCnxns=0"

    _, omitted, _ = translated(ENSEMBLE + more, "--tls-dir=/tls")

    assert omitted.keys() == {"dataDir", *(line.split("=")[0] for line in more.splitlines())}


@pytest.mark.parametrize("flags", [[], ["--json"]])
def test_secrets_are_not_shown(flags):
    """This includes a secret that an editor wrapped onto the next line, where it parses
    as a key.
    """
    keys = ("ssl.keyStore.password", "DigestAuthenticationProvider.superDigest", "x.token")
    more = "".join(f"{key}={SECRET}\n" for key in keys) + f"{SECRET}\n{SECRET}Password\n"

    shown = run(ENSEMBLE + more, *flags).output

    assert SECRET not in shown
    assert all(key in shown for key in (*keys, "line 10", "line 11"))


@pytest.mark.parametrize(
    ("more", "flags", "message"),
    [
        (f"clientPort={SECRET}", [], "line 7: clientPort must be a whole number"),
        (f"dataDir=C:\\\nssl.keyStore.password={SECRET}", [], "line 7: dataDir runs into"),
        (f"server.4={SECRET}", [], "line 7: server.4 must have the form"),
        ("server.4=d:99999:1", [], "port outside"),
        ("server.02=d:1:2", [], "same id as server.2"),
        ("server.2=0.0.0.0:1:2", [], "pass --host"),
        ("server.2=b:1:2;2182", [], "clientPort differs"),
        ("sslQuorum=true", [], "pass --tls-dir"),
        ("secureClientPort=1\nssl.keyStore.location=k.jks", [], "pass --tls-dir"),
        ("dataDir=absent", [], "pass --id"),
        ("", ["--id=9"], "no server.9 line"),
        ("", ["--dir=zk"], "is ZooKeeper's dataDir"),
        ("", ["-o", "zoo.cfg"], "already exists"),
    ],
)
def test_bad_input_is_refused(more, flags, message):
    """The error says where the fault is, or which option is missing, without quoting values."""
    with pytest.raises(ConfigError, match=message) as raised:
        run(ENSEMBLE + more, *flags)

    assert SECRET not in str(raised.value)


@pytest.mark.integration
async def test_the_translated_files_start_a_cluster(tmp_path, monkeypatch):
    """Each file has only its server's client port, but the cluster learns all of them. Like
    ZooKeeper, it does not publish them.
    """
    command = [sys.executable, "-m", "coord", "serve", "--config"]
    monkeypatch.setattr(ServedNode, "command", lambda node, _: [*command, f"{node.id}.toml"])
    cluster = Cluster(tmp_path, 2)
    lines = "".join(f"server.{n}={it.peer}:{free_port()}\n" for n, it in cluster.nodes.items())
    for n, node in cluster.nodes.items():
        own = f"clientPortAddress=127.0.0.1\nclientPort={node.address[1]}\n"
        admin = f"admin.serverPort={free_port()}\n"
        run(lines + own + admin, f"--id={n}", f"--dir={node.directory}", f"-o{n}.toml")
    check = await asyncio.create_subprocess_exec(*command, "1.toml", "--check")
    assert await check.wait() == 0
    try:
        cluster.start()
        await until(lambda: "server.2=" in four_letter_word(cluster[1].client, b"conf"))
        async with connect(cluster[1].client) as client:
            members = (await client.admin.status())["members"]
            assert ",".join(it["client"] for it in members) == cluster.hosts
            assert b";" not in (await client.get("/zookeeper/config")).data
    finally:
        cluster.close()


@pytest.mark.slow
@pytest.mark.parametrize("line", ["", "clientPortAddress=0.0.0.0"])
@pytest.mark.parametrize(("is_dual_stack", "host"), [(True, "[::]"), (False, "0.0.0.0")])
def test_a_wildcard_address_listens_on_ipv6_too_or_gets_an_ipv4_only_note(
    monkeypatch, line, is_dual_stack, host
):
    """Java's wildcard address accepts both IPv4 and IPv6."""
    monkeypatch.setattr(from_zookeeper, "is_dual_stack", lambda: is_dual_stack)

    text = f"{ENSEMBLE}quorumListenOnAllIPs=true\nadmin.enableServer=true\n{line}"

    settings, _, notes = translated(text)

    listeners = [settings[f"node.{name}"] for name in ("client", "peer")]
    assert listeners == [f"{host}:{port}" for port in (2181, 2888)]
    assert any(f'http = "{host}:8080"' in note for note in notes)
    assert sum("IPv4 only" in note for note in notes) == (not is_dual_stack)


@pytest.mark.parametrize(
    ("java", "ours"), [("SHA1", "sha1"), ("SHA-256", "sha256"), ("SHA3-256", "sha3-256")]
)
def test_authentication_schemes_are_carried_over(java, ours):
    """An algorithm that coord lacks is an error, because no password would match."""
    text = ENSEMBLE + "ensembleAuthName=Prod, b\nallowSaslFailedClients=true\n"
    text += "DigestAuthenticationProvider.digestAlg="
    run(text + java, "-o", "coord.toml")

    made = load({}, {}, Path("coord.toml")).zookeeper
    assert (made.digest_algorithm, made.ensemble_names) == (ours, ("Prod", "b"))
    assert made.allow_sasl_failed_clients
    with pytest.raises(ConfigError, match=r"digestAlg must be one of.*without this line"):
        run(text + "MD5")


@pytest.mark.parametrize(
    ("more", "is_noted"),
    [("", True), ("secureClientPort=2281", False), ("client.portUnification=true", False)],
)
def test_certificates_that_clients_do_not_use_are_noted(more, is_noted):
    """--tls-dir alone leaves the client port in plaintext."""
    _, _, notes = translated(ENSEMBLE + more, "--tls-dir=/tls")

    assert any("TLS is on between servers only" in note for note in notes) == is_noted


def test_sasl_settings_come_with_their_remedies():
    said = run(ENSEMBLE + "sessionRequireClientSASLAuth=true\nletAnySaslUserDoX=anyone\n").stderr

    assert "--admin NAME" in said
    assert "every SASL user" in said


@pytest.mark.parametrize(
    ("more", "is_required", "refused"),
    [
        ("sasl", True, []),
        ("sasl , digest,", True, ["addauth digest"]),
        ("x509", True, ["present a certificate"]),
        ("sasl,custom", True, ["with custom"]),
        ("", True, ["addauth digest", "present a certificate"]),
        ("digest,ip", False, []),
        ("digest,ip\nsessionRequireClientSASLAuth=true", True, []),
        ("digest\nenforce.auth.enabled=false", False, []),
    ],
)
def test_the_clients_that_a_required_login_refuses_are_named(more, is_required, refused):
    """ZooKeeper admits these clients, so they would lose their sessions at the cutover."""
    text = f"{ENSEMBLE}enforce.auth.enabled=true\nenforce.auth.schemes={more}"

    settings, _, notes = translated(text)

    assert settings.get("auth.required", False) == is_required
    kinds = ("addauth digest", "present a certificate", "with custom")
    assert [it for it in kinds if it in "".join(notes)] == refused


def test_relative_paths_are_resolved_against_the_working_directory(tmp_path):
    """The server would refuse a relative keytab, and would not find a relative key store."""
    for name in ("zk/key.pem", "zk/dynamic"):
        (tmp_path / name).touch()
    Path("jaas").write_text('Server { a.Krb5LoginModule required keyTab="./conf/zk.keytab"; };')
    text = "secureClientPort=2281\ndynamicConfigFile=zk/dynamic\n"
    text += "ssl.keyStore.location=zk/key.pem\nssl.trustStore.location=/ca.pem"

    settings, _, notes = translated(ENSEMBLE + text, "--jaas=jaas", "-o", "etc/coord.toml")

    keytab, key = str(tmp_path / "conf/zk.keytab"), str(tmp_path / "zk/key.pem")
    assert [settings[it] for it in ("auth.keytab", "tls.cert", "tls.ca")] == [
        keytab,
        key,
        "/ca.pem",
    ]
    became = [note.partition(" became ")[2] for note in notes if " became " in note]
    assert [it.partition(":")[0] for it in became] == [
        str(tmp_path / "zk/dynamic"), str(tmp_path / "zk"), f"{keytab}, which was not found", key,
    ]  # fmt: skip


@pytest.mark.parametrize(
    ("line", "module", "is_off"),
    [
        ("", 'Krb5LoginModule required keyTab="/k"', True),
        ("kerberos.removeHostFromPrincipal=true", "", True),
        ("sessionRequireClientSASLAuth=true", 'DigestLoginModule required user_a="b"', False),
        ("", "", False),
    ],
)
def test_principals_need_no_user_if_zookeeper_may_use_kerberos(line, module, is_off):
    """Other clusters keep the default, in case they turn Kerberos on later."""
    Path("jaas").write_text(f"Server {{ a.{module}; }};")

    translated(f"{ENSEMBLE}{line}", "-o", "coord.toml", *["--jaas=jaas"] * bool(module))

    pattern = r"\n# .+\nkerberos_require_account = false\n"
    assert bool(re.search(pattern, Path("coord.toml").read_text())) == is_off


def test_a_standalone_server_gets_a_free_peer_port(monkeypatch):
    """Otherwise the check and the dry run would pass, but coord would not start at the cutover."""
    monkeypatch.setattr(from_zookeeper, "is_taken", lambda address: address.port in {2281, 2282})

    settings, _, notes = translated("clientPort=2181")

    assert (settings["node.peer"], settings["cluster.initial"]) == (
        "127.0.0.1:2283",
        ["1=127.0.0.1:2283"],
    )
    assert any("another program listens on port 2281" in note for note in notes)


def test_a_missing_data_directory_gives_only_a_note():
    _, _, notes = translated(f"{ENSEMBLE}dataDir=elsewhere", "--id=2")

    (note,) = [it for it in notes if "dataDir" in it]
    assert note.endswith("elsewhere, which was not found")


@pytest.mark.parametrize("flags", [[], ["--id=2"], ["--id=2", "--dir=data"]])
def test_a_relative_path_without_a_working_directory_is_refused(tmp_path, monkeypatch, flags):
    (tmp_path / "zoo.cfg").write_text(ENSEMBLE)
    (tmp_path / "gone").mkdir()
    monkeypatch.chdir("gone")
    (tmp_path / "gone").rmdir()

    result = CliRunner().invoke(config_group, ["from-zookeeper", f"{tmp_path}/zoo.cfg", *flags])

    assert "working directory no longer exists" in f"{result.output}{result.exception}"
