"""Validation of TLS settings and certificate files."""

from __future__ import annotations

import codecs
import re
import shlex
import subprocess
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization

from coord import config
from coord.app.failures import may_pass
from coord.app.tls import ServerTls
from coord.model.errors import ConfigError
from coord.tls.certificates import load_certificates, subject_of
from tests.support.tls.pki import Pki, configured

PAGE = Path(__file__).parents[2] / "docs" / "operations" / "tls.md"
ALWAYS, AFTER_A_RUN, NEVER = (True, True), (False, True), (False, False)


def retries(error):
    """Whether a supervisor is told to retry a new server, and one that has run before."""
    return tuple(may_pass(error, has_run=has_run) for has_run in (False, True))


def load(environment=(), **values):
    """The configuration of a server outside loopback."""
    flags = {"node.id": 1, "node.dir": "d", "cluster.initial": "1=a.example:2281"}
    flags |= {key.replace("_", ".", 1): value for key, value in values.items()}
    return config.load({key: (it, "test") for key, it in flags.items()}, dict(environment), None)


def test_tls_dir_makes_tls_required_unless_a_listener_sets_another_mode():
    """With tls.dir, a non-loopback server does not need peers.insecure."""
    tls = load(tls_dir="d", tls_http="off").tls
    assert (tls.peers, tls.clients, tls.http) == ("required", "required", "off")
    assert not load(peers_insecure=True).tls.is_enabled


@pytest.mark.parametrize(
    ("values", "said"),
    [
        ({"tls_dir": "d", "tls_mode": "optional"}, "peers are not authenticated"),
        ({"tls_dir": "d", "tls_peers": "off"}, "peers are not authenticated"),
        ({"tls_mode": "required"}, "needs the server's certificate"),
        ({"tls_ca": "ca.crt", "peers_insecure": True}, "needs the server's certificate"),
        ({"tls_cert": "tls.crt"}, "tls.ca is not set"),
    ],
)
def test_incomplete_tls_is_refused(values, said):
    """A server never runs with less protection than its settings suggest."""
    with pytest.raises(ConfigError, match=said):
        load(**values)


def test_the_client_variable_coord_auth_file_is_not_read_as_a_server_setting():
    """COORD_AUTH_FILE was released before the section [auth]."""
    assert not load({"COORD_AUTH_FILE": "f"}, peers_insecure=True).auth.required


def in_utf16(file):
    return file.read_text().encode("utf-16")


def encrypted(pki):
    """A key with a password."""
    encryption = serialization.BestAvailableEncryption(b"secret")
    form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
    return pki.ca.key.private_bytes(*form, encryption)


@pytest.mark.parametrize(
    ("name", "content", "said", "retried"),
    [
        ("ca.crt", lambda _: b"", "contains no PEM certificate", ALWAYS),
        ("ca.crt", lambda _: Pki(None).ca.certificate_pem(), "unknown CA", AFTER_A_RUN),
        (
            "ca.crt",
            lambda pki: (pki.ca.certificate_pem() * 2)[:-99],
            "incomplete certificate",
            ALWAYS,
        ),
        ("tls.crt", lambda pki: pki.ca.certificate_pem()[:-99], "incomplete", ALWAYS),
        (
            "ca.crt",
            lambda pki: pki.ca.certificate_pem().replace(b"MII", b"AAA"),
            "damaged",
            AFTER_A_RUN,
        ),
        ("tls.crt", lambda _: b"\x30\x82\x01\x00", "convert it to PEM", NEVER),
        (
            "tls.key",
            lambda pki: pki.ca.certificate_pem(),
            "contains no PEM private key",
            AFTER_A_RUN,
        ),
        ("tls.key", lambda _: b"", "contains no PEM private key", ALWAYS),
        ("tls.key", lambda pki: pki.ca.key_pem()[:-99], "", ALWAYS),
        ("tls.key", lambda pki: pki.ca.key_pem(), "is not the key of", AFTER_A_RUN),
        ("tls.key", encrypted, "is encrypted", NEVER),
        ("tls.crt", lambda pki: in_utf16(pki.server() / "tls.crt"), "UTF-16; save it", NEVER),
        ("tls.key", lambda pki: in_utf16(pki.server() / "tls.key"), "UTF-16; save it", NEVER),
        ("tls.key", lambda _: bytes(227), "contains no PEM private key", AFTER_A_RUN),
    ],
)
def test_the_error_for_a_bad_tls_file_names_the_file_and_the_fault(
    pki, name, content, said, retried
):
    directory = pki.server()
    (directory / name).write_bytes(content(pki))
    with pytest.raises(ConfigError, match=f"{name}.*{said}") as caught:
        ServerTls(configured(directory))
    assert retries(caught.value) == retried


@pytest.mark.parametrize(
    ("make", "said", "retried"),
    [
        (lambda pki: pki.server(age_days=40), "expired on", ALWAYS),
        (lambda pki: pki.server(age_days=-2), "is not valid until", ALWAYS),
        (lambda pki: pki.server(2), "URI:coord://server/1", NEVER),
        (lambda pki: pki.client(), "CN=alice.* is not a certificate for server 1", NEVER),
        (lambda pki: pki.directory, "has no tls.crt", AFTER_A_RUN),
        (lambda pki: pki.directory / "missing", "does not exist", AFTER_A_RUN),
    ],
)
def test_a_server_refuses_a_certificate_that_peers_would_refuse(pki, make, said, retried):
    """The fault is reported when the files are loaded, instead of at the next connection."""
    with pytest.raises(ConfigError, match=said) as caught:
        ServerTls(configured(make(pki)))
    assert retries(caught.value) == retried


def test_files_saved_on_windows_work(pki):
    """They have a byte order mark and CRLF; a CA bundle may also have comments."""
    directory = pki.server()
    for file in directory.iterdir():
        text = "# Autorité\n" * (file.name == "ca.crt") + file.read_text()
        file.write_bytes(codecs.BOM_UTF8 + text.replace("\n", "\r\n").encode())
    assert ServerTls(configured(directory)).status()["subject"] == "CN=server-1"


@pytest.mark.needs("openssl")
def test_the_manuals_openssl_command_makes_a_server_certificate(tmp_path):
    """The test uses an RSA CA that has none of the extensions that `coord certs` adds."""
    (command,) = re.findall(r"    (openssl req (?:.*\\\n)+.*)", PAGE.read_text(encoding="utf-8"))
    ca = "openssl req -x509 -newkey rsa:2048 -noenc -subj /CN=ca -keyout ca.key -out ca.crt"
    for each in (ca, command.replace("\\\n", "")):
        subprocess.run(shlex.split(each), cwd=tmp_path, check=True, capture_output=True)
    assert ServerTls(configured(tmp_path)).http_names == {"a.example"}


def test_subjects_are_written_as_java_writes_them(pki):
    """ACLs copied from ZooKeeper must keep matching."""

    class Certificate:
        subject = x509.Name.from_rfc4514_string(
            r"1.2.840.113549.1.9.1=a@b,CN=x=y\, Zoë,OU=\ a\ ,O=acme,C=DE"
        )

    expected = r"1.2.840.113549.1.9.1=#1603614062,CN=x\=y\, Zoë,OU=\ a\ ,O=acme,C=DE"
    assert subject_of(Certificate) == expected
    assert subject_of(load_certificates(pki.client() / "tls.crt")[0]) == "CN=alice"
