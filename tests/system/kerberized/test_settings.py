"""The parts of Kerberos support that need no KDC."""

from __future__ import annotations

import importlib
import os
import sys

import pytest

from coord.app.wiring import make_kerberos
from coord.config import load
from coord.config.zookeeper.jaas import keytab_of
from coord.config.zookeeper.properties import Properties
from coord.config.zookeeper.translate import Local, translate
from coord.model.errors import AuthFailedError, BadArgumentsError, ConfigError, OverloadedError
from coord.model.kerberos import TOKEN_BYTES_MAX, Naming, Step, parse_rules
from coord.model.requests import Auth
from coord_client._network.kerberos import Login, parse_login, token_for
from tests.support.node import zookeeper as zk
from tests.support.node.single import Single
from tests.support.zookeeper import jute

JAAS = """\
/* Server { keyTab="/old"; }; */
QuorumServer { com.sun.security.auth.module.Krb5LoginModule required keyTab="/quorum"; };
Server {
  com.sun.security.auth.module.Krb5LoginModule required // keyTab="/no"
  keyTab = "/etc/zoo keeper.keytab"
  principal="zookeeper/a@A";
};
Digest { org.apache.zookeeper.server.auth.DigestLoginModule required user_a="b"; };
"""


@pytest.mark.parametrize(
    ("principal", "rules", "remove", "name"),
    [
        ("a/h@R", "DEFAULT", "", "a/h@R"),
        ("a/h@R", "DEFAULT", "host", "a@R"),
        ("a/h@R", "DEFAULT", "realm", "a/h"),
        ("a/h@R", "DEFAULT", "host realm", "a"),
        ("a/h@OTHER", "DEFAULT", "host realm", "a/h@OTHER"),
        ("a/b/c@R", "DEFAULT", "host realm", "a/b/c@R"),
        ("a@OTHER", "RULE:[1:$1@$0](.*@OTHER)s/@.*//\nDEFAULT", "realm", "a"),
        ("a@OTHER", "RULE:[1:$1@$0]", "realm", "a@OTHER"),
        ("aa/h@R", "RULE:[1:x] RULE:[2:$1](a)s/a/c/ RULE:[2:$1$2]s/a/b/", "", "bah/h@R"),
        ("aa@R", r"RULE:[1:$1]s/(a)/$1\$/g", "realm", "a$a$"),
    ],
)
def test_principal_is_mapped_to_a_name_by_the_first_matching_rule(principal, rules, remove, name):
    """The rule gives the short name. The host and the realm are appended unless they are
    removed.
    """
    naming = Naming(parse_rules(rules), "host" in remove, "realm" in remove)
    assert naming.name_of(principal, "R") == name


@pytest.mark.parametrize(
    "rules", ["default", "RULE:[1:$2]", "RULE:[1:$]", "RULE:[1:$1]([)", "RULE:[1:$1]s/a/$1/"]
)
def test_invalid_rules_are_rejected_when_they_are_parsed(rules):
    """The error must appear when the configuration is loaded, not at a login."""
    with pytest.raises(ValueError, match="must"):
        parse_rules(rules)


@pytest.mark.parametrize("prefix", ["FILE:", "file:/", "file://", "ANY:FILE:", "SRVTAB:"])
def test_a_keytab_loses_the_prefixes_that_java_removes(prefix):
    data = f'Server {{ a.Krb5LoginModule required keyTab="{prefix}/etc/zk.keytab"; }};'
    assert keytab_of(data.encode(), "f", "Server") == "/etc/zk.keytab"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_keytab_is_read_from_the_named_jaas_section_ignoring_comments(encoding):
    data = JAAS.replace("\n", "\r\n").encode(encoding)
    assert keytab_of(data, "f", "Server") == "/etc/zoo keeper.keytab"
    assert not keytab_of(data, "f", "Digest")
    with pytest.raises(ConfigError, match="no complete Client section"):
        keytab_of(data, "f", "Client")
    with pytest.raises(ConfigError, match="absolute path"):
        keytab_of(JAAS.replace("/etc", "${home}").encode(), "f", "Server")


def test_kerberos_settings_are_translated_from_zoo_cfg():
    """As in ZooKeeper, only lowercase ``true`` enables a setting. A missing JAAS file
    gets a note.
    """
    properties = Properties()
    text = b"clientPort=2181\nkerberos.removeHostFromPrincipal=true\n"
    text += b"kerberos.removeRealmFromPrincipal=True"
    properties.load(text, "zoo.cfg")
    made = translate(properties, Local(None, "/data", keytab="/keytab"))
    auth = {key: value for key, value in made.settings.items() if key.startswith("auth.")}
    assert auth == {
        "auth.keytab": "/keytab",
        "auth.kerberos_remove_host": True,
        "auth.kerberos_require_account": False,
    }
    assert "exact word true" in made.omitted["kerberos.removeRealmFromPrincipal"]
    assert any("--jaas" in note for note in translate(properties, Local(None, "/data")).notes)


@pytest.mark.parametrize(("slash", "quoted"), [(b"\\\\", r"\QA.B\E"), (b"\\", "QA.BE")])
def test_translation_of_quoted_rules(slash, quoted):
    """Cloudera Manager quotes realms. Backslashes that were not doubled get a note."""
    properties = Properties()
    text = rb"security.auth_to_local=RULE:[1:$1@$0]s/@\QA.B\E$//".replace(b"\\", slash)
    properties.load(b"clientPort=2181\n" + text, "zoo.cfg")
    made = translate(properties, Local(None, "/data"))
    assert made.settings["auth.kerberos_rules"] == f"RULE:[1:$1@$0]s/@{quoted}$//"
    assert any("backslashes" in note for note in made.notes) == ("\\" not in quoted)


def test_translating_required_sasl_adds_a_note_about_the_local_socket():
    """Principals can log in at once, but none of them can create the first administrator."""
    properties = Properties()
    properties.load(b"clientPort=2181\nsessionRequireClientSASLAuth=true", "zoo.cfg")
    notes = translate(properties, Local(None, "/data", keytab="/keytab")).notes
    assert any("--hosts unix:" in note for note in notes)


def test_native_token_is_accepted_up_to_token_bytes_max():
    """Tickets from Active Directory can be longer than any other credential."""
    lengths = []

    class Acceptor:
        def accept(self, token):
            lengths.append(len(token))
            return Step(name="ann")

    peer = Single(kerberos=Acceptor(), kerberos_require_account=False).client()
    assert peer.call(Auth("kerberos", bytes(TOKEN_BYTES_MAX))).code == 0
    assert peer.call(Auth("kerberos", bytes(TOKEN_BYTES_MAX + 1))).code == AuthFailedError.code
    assert lengths == [TOKEN_BYTES_MAX]


def test_parse_login_reads_known_options_and_rejects_others():
    """A misspelled option must not fall back on the ticket cache."""
    assert parse_login(b"keytab=/a b, principal=c") == Login("c", "/a b")
    for text in (b"ann", b"keytab=", b"keytabs=/a"):
        with pytest.raises(BadArgumentsError):
            parse_login(text)


async def test_server_and_client_name_the_kerberos_extra_if_gssapi_is_missing(
    monkeypatch, tmp_path
):
    monkeypatch.setitem(sys.modules, "gssapi", None)
    monkeypatch.delitem(sys.modules, "coord.app.kerberos", raising=False)
    given = {"node.id": 1, "node.dir": str(tmp_path), "auth.keytab": "/keytab"}
    given["cluster.initial"] = "1=127.0.0.1:2281"
    with pytest.raises(ConfigError, match=r"coord\[kerberos\]"):
        make_kerberos(load({key: (value, "test") for key, value in given.items()}, {}, None))
    with pytest.raises(AuthFailedError, match=r"coord\[kerberos\]"):
        await token_for(b"", "localhost")


@pytest.mark.parametrize(("size", "reason"), [(1, "auth.keytab"), (TOKEN_BYTES_MAX, "longer than")])
def test_refused_tokens_are_rate_limited(caplog, size, reason):
    """Once limited, a client is disconnected without the final AuthFailed."""
    single, answers = Single(), []
    for _ in range(70):
        peer = zk.zoo(single)
        (xid,) = peer.send(zk.Request(102, jute.buffer(b"\x60" + bytes(size))))
        single.run()
        assert peer.is_closed()
        answers.append(peer.reply(xid))
    assert (answers[0].err, answers[-1]) == (-115, None)
    assert any(reason in getattr(record, "reason", "") for record in caplog.records)


@pytest.mark.needs("gssapi")
def test_unreadable_keytab_is_reported_as_permission_denied(monkeypatch, tmp_path):
    keytab = importlib.import_module("coord.app.kerberos").Keytab(str(tmp_path), Naming())
    monkeypatch.setattr("os.access", lambda _path, mode: mode == os.F_OK)  # Root may read anything.

    with pytest.raises(OverloadedError, match="permission denied"):
        keytab.keys()
